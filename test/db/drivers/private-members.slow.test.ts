/**
 * Every undocumented member of Drizzle and the drivers that `src` uses. Each title names the members,
 * and after the colon the files that depend on them. Add a test here before using another.
 */

import { once } from "node:events";
import { pathToFileURL } from "node:url";
import { sql } from "drizzle-orm";
import { integer, pgTable, withReplicas } from "drizzle-orm/pg-core";
import { drizzle as drizzlePglite } from "drizzle-orm/pglite";
import pg from "pg";
import postgres from "postgres";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { isUnmodifiedClient } from "../../../src/db/destination.js";
import {
  forgetRefusedLogin,
  isDrizzlePool,
  isOnPGlite,
} from "../../../src/db/drivers/drizzle-postgres.js";
import { getPlainCommand, LastWrite } from "../../../src/db/drivers/last-write.js";
import { sendPipeline } from "../../../src/db/drivers/pipeline.js";
import { queryTogether } from "../../../src/db/drivers/query-together.js";
import { StatementCache } from "../../../src/db/drivers/statement-cache.js";
import { canPipeline } from "../../../src/db/drivers/transact-node-postgres.js";
import {
  copyWith,
  getSession,
  hasOriginalMethod,
  isDatabaseWrapped,
  isDeclaredAs,
  withMethods,
  withPoolMethods,
} from "../../../src/db/drivers/wrappers.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { createEmptyDatabase, type TestDatabase } from "../../support/database.js";
import { DRIVERS, IS_POSTGRES_JS_3, loadDrizzlePostgres } from "../../support/drivers.js";
import { installFixture } from "../../support/matrix/install-fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { openPglite } from "../../support/pglite.js";

const modulesOf = (fixture: string) =>
  `${installFixture(`test/support/matrix/${fixture}`)}/node_modules`;
const load = (fixture: string, path: string) =>
  import(pathToFileURL(`${modulesOf(fixture)}/${path}`).href);
const PID = "select pg_backend_pid() as pid";
const ECHO = { name: "echo", text: "select $1::text as echo", values: ["a"] };

let database: TestDatabase;
beforeAll(async () => {
  database = await createEmptyDatabase();
});
afterAll(() => database.drop());

describe.for(DRIVERS)("Drizzle on $driver", ({ open }) => {
  function openDb() {
    const { db, close } = open(database.url);
    onTestFinished(close);
    return db;
  }

  test("db.session.client is the pool, and is used synchronously: wrappers.ts, destination.ts", async () => {
    const db = openDb();
    const fail = () => Promise.reject(new Error("intercepted"));
    const methods = () => ({ connect: fail, begin: fail, transaction: fail });
    await expect(
      withPoolMethods(db, methods, () => db.transaction(async () => {})),
    ).rejects.toThrow("intercepted");
    expect(getSession(db).client).toBe(db.$client);
  });

  test("tx.session.client gets the queries of that transaction alone: transact-*.ts, prepare*.ts", async () => {
    const db = openDb();
    await db.transaction(async (tx) => {
      const session = getSession<object>(tx);
      expect(session).not.toBe(getSession(db));
      const { client } = session;
      const send = vi.fn<() => Promise<object>>(async () => ({ rows: [] }));
      session.client = withMethods(client, { query: send, unsafe: send });
      await tx.execute(sql`not sent`);
      session.client = client;
      expect(send).toHaveBeenCalledOnce();
    });
  });

  test("tx.session.options reaches its savepoints alone, and nestedIndex never falls: transaction-owner.ts", async () => {
    const db = openDb();
    const read = async (tx: object) => [Object(tx).session.options, Object(tx).nestedIndex ?? 0];
    const options = { ...Object(db).session.options };
    await db.transaction(async (tx) => {
      Object(tx).session.options = options;
      expect(Object(tx).nestedIndex ?? 0).toBe(0);
      const [inSavepoint, depth] = await tx.transaction(read);
      expect(inSavepoint).toBe(options);
      expect(depth).toBe(
        getSession(tx) === (await tx.transaction(async (each) => getSession(each))) ? 1 : 0,
      );
    });
    expect((await db.transaction(read))[0]).not.toBe(options);
  });

  test("tx.session.logger sees each statement, and tx.session can be a copy: nested-transactions.ts", async () => {
    await openDb().transaction(async (tx) => {
      const logQuery = vi.fn<(text: string) => void>();
      Object(tx).session = copyWith(getSession(tx), { logger: { logQuery } });
      await tx.execute(sql`select 1`);
      expect(logQuery.mock.calls.map(([text]) => text)).toEqual(["select 1"]);
    });
  });

  test("entityKind, session.transaction and session.prepareQuery look unwrapped, also with replicas: wrappers.ts", () => {
    const db = openDb();
    expect([db, withReplicas(db, [db])].map(isDatabaseWrapped)).toEqual([false, false]);
  });

  test("db.dialect is shared with its transactions: destination.ts, transact-in-test.ts", async () => {
    const db = openDb();
    expect(Object(db).dialect).toBeTypeOf("object");
    expect(await db.transaction(async (tx) => Object(tx).dialect)).toBe(Object(db).dialect);
  });

  test("SQL.toQuery renders a whole statement: executor.ts", async () => {
    expect([...(await drizzleExecutor(openDb()).run(ECHO))]).toEqual([{ echo: "a" }]);
  });

  test("_pulseQueue, unsafe.length or outsideTransaction identifies the pool: destination.ts", () => {
    expect(isUnmodifiedClient(openDb().$client)).toBe(true);
  });
});

describe("drizzle-orm/node-postgres", () => {
  async function connect() {
    const client = new pg.Client(database.url).on("error", () => undefined);
    await client.connect();
    onTestFinished(() => client.end());
    return Object(client);
  }

  test("session.options.logger, and the texts of BEGIN, COMMIT and ROLLBACK: destination.ts, transaction-client.ts", async () => {
    const texts: string[] = [];
    const logger = { logQuery: (text: string) => void texts.push(text) };
    const db = drizzle({ client: database.pool, logger });
    await db.transaction(async () => {});
    await db.transaction(async (tx) => tx.rollback()).catch(() => undefined);
    expect(texts).toEqual(["begin", "commit", "begin", "rollback"]);
    expect(Object(db).session.options.logger).toBe(logger);
  });

  test("a builder's config.returning, and Client.Query's handlers: last-write.ts", async () => {
    const insert = () =>
      drizzle({ client: database.pool })
        .insert(pgTable("t", { n: integer() }))
        .values({ n: 1 });
    expect([insert(), insert().returning()].map(getPlainCommand)).toEqual(["INSERT", undefined]);
    const write = new LastWrite(Object(pg.Client).Query, "INSERT");
    write.complete("INSERT 0 7");
    expect(await write.result).toMatchObject({ command: "INSERT", rowCount: 7, rows: [] });
  });

  test("pool.Client and pool.options: node-postgres.ts", () => {
    const pool = Object(new pg.Pool({ password: "secret" }));
    expect([pool.Client, pool.options.password]).toEqual([pg.Client, "secret"]);
  });

  test("the pool drops an ended client: transaction-client.ts", async () => {
    const pool = new pg.Pool({ connectionString: database.url });
    onTestFinished(() => pool.end());
    const client = Object(await pool.connect());
    void client.end();
    client.release();
    expect(pool.totalCount).toBe(0);
  });

  test("pool._clients, _remove and _pulseQueue free a slot, and release still works: node-postgres.ts", async () => {
    const pool = Object(new pg.Pool({ connectionString: database.url, max: 1 }));
    onTestFinished(() => pool.end());
    const client = await pool.connect();
    const waiting = pool.query("select");
    expect(pool._clients).toContain(client);
    pool._remove(client);
    pool._pulseQueue();
    await waiting;
    client.release();
    expect([pool.totalCount, pool.idleCount]).toEqual([1, 1]);
  });

  test("client._pulseQueryQueue, client.pipeline and the signature of query: destination.ts, transact-node-postgres.ts", async () => {
    const client = await connect();
    expect([isUnmodifiedClient(client), canPipeline(client)]).toEqual([true, true]);
    const hasPipelineMode = "_pulsePipelinedQueryQueue" in client;
    expect(canPipeline(Object(new pg.Client({ pipeline: true } as pg.ClientConfig)))).toBe(
      !hasPipelineMode,
    );
  });

  test("client.processID and client.connectionParameters: node-postgres.ts, destination.ts", async () => {
    const client = await connect();
    expect((await client.query(PID)).rows).toEqual([{ pid: client.processID }]);
    const { hostname: host, port } = new URL(database.url);
    expect(client.connectionParameters).toMatchObject({
      host,
      port: Number(port),
      database: database.name,
    });
    client.connectionParameters.query_timeout = 1;
    await expect(client.query("select pg_sleep(0.2)")).rejects.toThrow("Query read timeout");
  });

  test("client.readyForQuery and 'drain': node-postgres.ts", async () => {
    const client = await connect();
    void client.query(PID);
    expect(client.readyForQuery).toBe(false);
    await once(client, "drain");
    expect(client.readyForQuery).toBe(true);
  });

  test("client.connection.stream is the socket: node-postgres.ts, transaction-client.ts, hedged-executor.ts", async () => {
    const client = await connect();
    expect(client.connection.stream.bytesRead).toBeGreaterThan(0);
    const pending = client.query(PID);
    client.connection.stream.destroy();
    await expect(pending).rejects.toThrow("Connection terminated");
  });

  test("the protocol methods and events of client.connection, and a query's handlers: pipeline.ts, statement-cache.ts", async () => {
    const client = await connect();
    const events: string[] = [];
    client.connection.on("commandComplete", ({ text }: { text: string }) => events.push(text));
    client.connection.on("errorMessage", ({ code }: { code: string }) => events.push(code));
    client.connection.close({ type: "S", name: "absent" });
    expect(
      await sendPipeline(client, StatementCache.forClient(client), [ECHO, "bogus", ECHO]),
    ).toMatchObject({ rows: [[{ echo: "a" }]], error: { code: "42601" } });
    expect(events).toEqual(["SELECT 1", "42601"]);
  });

  test("Client.Query collects the results of what its submit sends: query-together.ts", async () => {
    const client = await connect();
    const results = await queryTogether(client, client.constructor.Query, [
      "begin",
      ECHO,
      "commit",
    ]);
    expect(results.map(({ rows }) => rows)).toEqual([[], [{ echo: "a" }], []]);
  });

  test("query calls connection.parse and connection.bind synchronously: prepared-executor.ts", async () => {
    const client = await connect();
    const spies = ["parse", "bind"].map((name) => vi.spyOn(client.connection, name));
    const pending = client.query(ECHO.text, ECHO.values);
    expect(spies.map(({ mock }) => mock.calls.length)).toEqual([1, 1]);
    await pending;
  });

  test("Neon's pool._clients, _remove and _pulseQueue: node-postgres.ts", async () => {
    const { Pool } = await load("neon-serverless", "@neondatabase/serverless/index.mjs");
    const { _clients, _remove, _pulseQueue } = new Pool();
    expect([_clients, typeof _remove, typeof _pulseQueue]).toEqual([[], "function", "function"]);
  });

  test("Neon's pool.hasFetchUnsupportedListeners and client: destination.ts, transact-node-postgres.ts", async () => {
    const { Pool, Client } = await load("neon-serverless", "@neondatabase/serverless/index.mjs");
    const adapter = await load("neon-serverless", "drizzle-orm/neon-serverless/index.js");
    expect(isUnmodifiedClient(new Pool())).toBe(true);
    expect([canPipeline(new Client()), isDatabaseWrapped(adapter.drizzle(new Pool()))]).toEqual([
      true,
      false,
    ]);
  });
});

describe.for(["installed", "3.4.12"])("postgres.js, %s", (version) => {
  async function connect(options: object = {}) {
    const create =
      version === "installed"
        ? postgres
        : (await load("postgres-js-3.4.12", "postgres/src/index.js")).default;
    const client = create(database.url, { max: 1, ...options });
    onTestFinished(() => client.end({ timeout: 0 }));
    return { client, create };
  }

  test("sql.options opens an equal client once `shared` is cleared: postgres-js.ts", async () => {
    const { client, create } = await connect();
    expect(Object.keys(client.options)).toEqual(expect.arrayContaining(["ssl", "socket"]));
    const copy = create({ ...client.options, shared: undefined });
    onTestFinished(() => copy.end());
    expect([...(await copy`select current_database() as name`)]).toEqual([{ name: database.name }]);
  });

  test("result.state.pid and the onnotify option: postgres-js.ts", async () => {
    const received: unknown[] = [];
    const { client } = await connect({
      onnotify: (...args: unknown[]) => received.push(args.slice(0, 2)),
    });
    await client.unsafe("listen a; notify a, 'b'");
    const result = await client.unsafe(PID);
    expect([result.state.pid, received]).toEqual([result[0].pid, [["a", "b"]]]);
  });

  test("the signature of sql.begin: transact-postgres-js.ts", async () => {
    expect(isDeclaredAs((await connect()).client.begin, "begin")).toBe(true);
  });

  test("options.max_pipeline: max-pipeline.ts", async () => {
    expect((await connect()).client.options.max_pipeline).toBe(100);
  });

  test("stats, rollback and queue_timeout tell 4 from 3.4: hedged-executor.ts, transact-postgres-js.ts, max-pipeline.ts", async () => {
    const { client } = await connect();
    const isV4 = version === "installed" && !IS_POSTGRES_JS_3;
    const hasRollback = await client.begin((tx: object) => "rollback" in tx);
    expect(["stats" in client, hasRollback, "queue_timeout" in client.options]).toEqual([
      isV4,
      isV4,
      isV4,
    ]);
  });
});

test("postgres.js 3.4's onexecute option and connection.reserved: *-postgres-js.ts", async () => {
  const client = (await load("postgres-js-3.4.12", "postgres/src/index.js")).default(database.url);
  onTestFinished(() => client.end());
  const seen: { reserved: unknown }[] = [];
  await client.begin(async (tx: postgres.Sql) => {
    await tx.unsafe(PID, [], { onexecute: (it: never) => seen.push(it) } as object);
    expect(seen[0]?.reserved).toBeTypeOf("function");
  });
  expect(seen[0]?.reserved).toBeNull();
});

test.for(["3.4.4", "3.4.12"])(
  "postgres.js %s's connection.execute, and a query's strings, active and retried: watch-commit.ts",
  async (version) => {
    const { default: create } = await load(`postgres-js-${version}`, "postgres/src/index.js");
    const client = create(database.url, { max: 1 });
    onTestFinished(() => client.end());
    await client.begin(() => {});
    const seen: { query: object; active: boolean }[] = [];
    const onexecute = (connection: { execute(query: { active: boolean }): unknown }) => {
      const execute = connection.execute.bind(connection);
      connection.execute = (query) => execute(query) && seen.push({ query, active: query.active });
      return true;
    };
    await client.begin((tx: postgres.Sql) =>
      tx.unsafe("deallocate all", [], { onexecute } as object),
    );
    const { strings, retried } = Object(seen[0]?.query);
    expect([strings[0], seen[0]?.active, retried.code]).toEqual(["commit", true, "26000"]);
  },
);

describe("drizzle-orm/postgres", () => {
  async function openPool() {
    const open = await loadDrizzlePostgres(`${modulesOf("drizzle-v1")}/drizzle-orm`);
    const { db, close } = open({ url: database.url });
    onTestFinished(close);
    return Object(db.$client);
  }

  test("the pool's brand and cfg: drizzle-postgres.ts", async () => {
    const pool = await openPool();
    expect([isDrizzlePool(pool), isOnPGlite(pool), pool.cfg.database]).toEqual([
      true,
      false,
      database.name,
    ]);
  });

  test("pool.transaction is a class method, and acquires through withTx: transact-drizzle-postgres.ts", async () => {
    const pool = await openPool();
    const acquire = vi.fn<() => unknown>(() => pool.acquire());
    const self = withMethods(pool, { acquire, withTx: pool.withTx });
    const client = await pool.transaction.call(self, {}, async (it: object) => it);
    expect(acquire).toHaveResolvedWith(client);
    expect([hasOriginalMethod(pool, "transaction"), hasOriginalMethod(client, "query")]).toEqual([
      true,
      true,
    ]);
  });

  test("a pool keeps a refused login in broken: drizzle-postgres.ts", async () => {
    const pool = await openPool();
    pool.trip(Object.assign(new Error("refused"), { code: "28P01" }));
    await expect(pool.acquire()).rejects.toThrow("refused");
    forgetRefusedLogin(pool);
    pool.release(await pool.acquire());
  });

  test("a connection's backendKey, cfg, stats, onMessage, socket and state: drizzle-postgres.ts, destination.ts", async () => {
    const connection = await (await openPool()).acquire();
    expect((await connection.query(PID, [], { mode: "object" })).rows).toEqual([
      { pid: connection.backendKey.pid },
    ]);
    expect([connection.cfg.database, connection.stats.inflight]).toEqual([database.name, 0]);
    const onMessage = vi.spyOn(connection, "onMessage");
    await connection.query("listen a");
    await connection.query("notify a");
    expect(onMessage).toHaveBeenCalledWith(
      "A".charCodeAt(0),
      expect.any(Buffer),
      expect.any(Number),
      expect.any(Number),
    );
    connection.socket.destroy();
    await expect.poll(() => connection.state).toBe("closed");
  });
});

test("PGlite's describeQuery, and tx.closed: destination.ts, transact.ts", async () => {
  const { client, close } = await openPglite();
  onTestFinished(close);
  const db = drizzlePglite(client);
  expect([isUnmodifiedClient(client), isDatabaseWrapped(db)]).toEqual([true, false]);
  const session = await db.transaction(async (tx) => {
    expect(getSession(tx).client).toHaveProperty("closed", false);
    return getSession(tx);
  });
  expect(session.client).toHaveProperty("closed", true);
});

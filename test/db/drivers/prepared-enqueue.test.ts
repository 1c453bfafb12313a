import { type Logger, sql } from "drizzle-orm";
import { createQueue, defineJob, type EnqueueOptions } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { DrizzleQueryError } from "../../../src/db/errors/query-error.js";
import { sqlState } from "../../../src/db/errors/sql-errors.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { createEventSpy } from "../../support/events.js";
import { instrumentPg } from "../../support/instrument-pg.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";

const jobs = { job: defineJob({ payload: z.object({ n: z.int() }) }) };
const role = uniqueRole("tenant");
let database: TestDatabase;
let nowMs = 0;
let cleanups: (() => Promise<void>)[] = [];

beforeAll(async () => {
  database = await createDatabase();
  await database.pool.query(`
    create role ${role};
    alter table queue_jobs set (autovacuum_enabled = off);
    create function forget() returns void language plpgsql as $$ begin execute 'deallocate all'; end $$;
    create procedure call_forget() language plpgsql as $$ begin perform forget(); end $$`);
});
afterAll(async () => {
  await database.drop();
  await dropRoles(role);
});
beforeEach(async () => {
  vi.spyOn(performance, "now").mockImplementation(() => nowMs);
  // With a frozen clock, all enqueues but a queue's first use the same form of the statement.
  vi.spyOn(Date, "now").mockReturnValue(Date.now());
  await database.pool.query("truncate queue_jobs");
});
afterEach(async () => {
  vi.restoreAllMocks();
  for (const cleanup of cleanups.reverse()) await cleanup();
  cleanups = [];
});

const withUniqueKey = () => ({ idempotencyKey: crypto.randomUUID() });
const jobCount = async () => (await database.pool.query("select from queue_jobs")).rowCount;

/** Creates an app whose pool has one connection. */
function createApp(options: { pool?: object; logger?: Logger; preparedStatements?: boolean } = {}) {
  const pool = new pg.Pool({ connectionString: database.url, max: 1, ...options.pool });
  cleanups.push(() => pool.end());
  const db = drizzle({ client: pool, logger: options.logger ?? false });
  const queue = createQueue({ jobs, preparedStatements: options.preparedStatements });
  const enqueue = (enqueueOptions: EnqueueOptions = withUniqueKey(), n = 1) =>
    db.transaction((tx) => queue.enqueue(tx, "job", { n }, enqueueOptions));
  const repeat = async (count: number, getOptions: () => EnqueueOptions = withUniqueKey) => {
    for (let n = 0; n < count; n += 1) await enqueue(getOptions());
  };
  /** Counts the executions of the connection's prepared statements since they were last parsed. */
  const runs = async (plans = "generic_plans + custom_plans") =>
    Number((await pool.query(`select sum(${plans}) from pg_prepared_statements`)).rows[0].sum);
  return { pool, db, queue, enqueue, repeat, runs };
}

/** Creates an app whose prepared enqueue has run nine times and now uses a cached generic plan. */
async function createBusyApp(options?: Parameters<typeof createApp>[0]) {
  const app = createApp(options);
  await app.repeat(10);
  expect([await app.runs(), await app.runs("generic_plans")]).toEqual([9, 4]);
  return app;
}

describe("a prepared enqueue on drizzle-orm/node-postgres", () => {
  test("detects duplicate and conflicting idempotency keys", async () => {
    const { enqueue, runs } = await createBusyApp();
    const key = withUniqueKey();
    const { id } = await enqueue(key);
    expect(await enqueue(key)).toMatchObject({ id, created: false, status: "queued" });
    await expect(enqueue(key, 2)).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
    expect([await runs(), await jobCount()]).toEqual([12, 11]);
  });

  test.each([{}, { delay: { hours: 1 } }])(
    "prepares an enqueue that has no idempotency key: %j",
    async (options) => {
      const { repeat, runs } = createApp();
      await repeat(10, () => options);
      expect([await runs("generic_plans"), await jobCount()]).toEqual([4, 10]);
    },
  );

  test("an enqueue rolls back with its transaction, even if it is not awaited", async () => {
    const { db, queue, runs } = await createBusyApp();
    const rolledBack = db.transaction(async (tx) => {
      void queue.enqueue(tx, "job", { n: 1 }, withUniqueKey());
      tx.rollback();
    });
    await expect(rolledBack).rejects.toThrow("Rollback");
    expect([await runs(), await jobCount()]).toEqual([10, 10]);
  });

  test("the statement survives the rollback of the savepoint that prepared it", async () => {
    const { db, queue, enqueue, runs } = createApp();
    await enqueue();
    await db.transaction(async (tx) => {
      const rolledBack = tx.transaction(async (nested) => {
        await queue.enqueue(nested, "job", { n: 1 }, withUniqueKey());
        nested.rollback();
      });
      await expect(rolledBack).rejects.toThrow("Rollback");
      await queue.enqueue(tx, "job", { n: 1 }, withUniqueKey());
    });
    expect([await runs(), await jobCount()]).toEqual([2, 2]);
  });

  test("prepares the statement again if the first try failed because the transaction was already aborted", async () => {
    const { db, queue, enqueue, runs } = createApp();
    await enqueue();
    const aborted = db.transaction(async (tx) => {
      expect(await tx.execute(sql`select 1 / 0`).catch(sqlState)).toBe("22012");
      const { client } = Reflect.get(tx, "session");
      if (!client.readyForQuery) await new Promise((resolve) => client.once("drain", resolve));
      await queue.enqueue(tx, "job", { n: 1 }, withUniqueKey());
    });
    await expect(aborted).rejects.toBeInstanceOf(DrizzleQueryError);
    await expect(aborted).rejects.toMatchObject({ cause: { code: "25P02" } });
    await enqueue();
    expect([await runs(), await jobCount()]).toEqual([1, 2]);
  });

  test.each([
    "discard all",
    "deallocate all",
    "do $$ begin perform forget(); end $$",
    "call call_forget()",
  ])("prepares the statement again after %s", async (reset) => {
    const { pool, repeat, runs } = await createBusyApp();
    await pool.query(reset);
    await repeat(2);
    expect([await runs(), await jobCount()]).toEqual([2, 12]);
  });

  test("if a SQL function deallocates the statement, only the next enqueue fails, suggesting preparedStatements: false", async () => {
    const { pool, enqueue, repeat, runs } = await createBusyApp();
    await pool.query("select forget()");
    await expect(enqueue()).rejects.toMatchObject({
      message: expect.stringContaining("preparedStatements: false"),
      cause: { code: "26000" },
    });
    await repeat(3);
    expect([await runs(), await jobCount()]).toEqual([0, 13]);
  });

  test("prepares the statement again after a reconnect", async () => {
    const { pool, repeat, runs } = await createBusyApp();
    const { rows } = await pool.query("select pg_backend_pid() as pid");
    const lost = new Promise((resolve) => pool.on("error", resolve));
    await database.pool.query("select pg_terminate_backend($1)", [rows[0].pid]);
    await lost;
    await repeat(3);
    expect([await runs(), await jobCount()]).toEqual([2, 13]);
  });

  test("replans after a pause, so a sequential scan chosen for a small table does not persist", async () => {
    await database.pool.query("vacuum analyze queue_jobs");
    const { db, queue, repeat, runs } = await createBusyApp();
    const countSeqScans = () =>
      db.transaction(async (tx) => {
        const query = sql`select pg_stat_get_xact_numscans('queue_jobs'::regclass) as scans`;
        const scans = async () => Number((await tx.execute(query)).rows[0]?.["scans"]);
        const before = await scans();
        await queue.enqueue(tx, "job", { n: 1 }, withUniqueKey());
        return (await scans()) - before;
      });
    await database.pool.query(`insert into queue_jobs (queue, name, payload, idempotency_key)
      select 'default', 'job', '{}', n from generate_series(1, 3000) n`);
    expect(await countSeqScans()).toBe(1);
    nowMs += 3_000;
    await repeat(10);
    expect([await countSeqScans(), await runs("generic_plans")]).toEqual([0, 5]);
  });

  test("prepares at most 32 statements per connection", async () => {
    const { db, pool } = createApp();
    for (let n = 0; n < 35; n += 1) {
      await pool.query(
        `create view t${n}_jobs as table queue_jobs; create view t${n}_workers as table queue_workers`,
      );
      const queue = createQueue({ jobs, tables: { prefix: `t${n}_` } });
      await db.transaction((tx) => queue.enqueue(tx, "job", { n }));
      await pool.query(`drop view t${n}_jobs, t${n}_workers`);
    }
    const { rowCount } = await pool.query("select from pg_prepared_statements");
    expect([rowCount, await jobCount()]).toEqual([32, 35]);
  });

  test.each([
    ["a new column", "alter table queue_jobs add column added int default 1", 11],
    ["a new column type", "alter table queue_jobs alter max_attempts type bigint", 11],
    [
      "a recreated table",
      "alter table queue_jobs rename to old_jobs; create table queue_jobs (like old_jobs including all)",
      1,
    ],
  ])("keeps working after a migration with %s", async (_, migration, count) => {
    const migrated = await createDatabase();
    cleanups.push(() => migrated.drop());
    const { enqueue, runs } = await createBusyApp({ pool: { connectionString: migrated.url } });
    await migrated.pool.query(migration);
    await enqueue();
    const { rowCount } = await migrated.pool.query("select from queue_jobs");
    expect([await runs(), rowCount]).toEqual([10, count]);
  });

  test("still inserts into the original jobs table after search_path changes to a schema with another one", async () => {
    const { pool, enqueue, runs } = await createBusyApp();
    await pool.query("create schema other create table queue_jobs (); set search_path = other");
    await enqueue();
    expect([await runs(), await jobCount()]).toEqual([10, 11]);
  });

  test("enforces the current role's privileges, even if another role prepared the statement", async () => {
    const { pool, enqueue, runs } = await createBusyApp();
    await pool.query(`set role ${role}`);
    await expect(enqueue()).rejects.toMatchObject({ cause: { code: "42501" } });
    expect([await runs(), await jobCount()]).toEqual([10, 10]);
  });

  test("obeys a row security policy created after the statement was prepared", async () => {
    const secured = await createDatabase();
    cleanups.push(() => secured.drop());
    await secured.pool.query(`grant all on all tables in schema public to ${role}`);
    const pool = { connectionString: secured.url, options: `-c role=${role}` };
    const { enqueue, runs } = await createBusyApp({ pool });
    await secured.pool.query(`alter table queue_jobs enable row level security;
      create policy ones on queue_jobs using (payload ->> 'n' = '1')`);
    await enqueue();
    await expect(enqueue(withUniqueKey(), 2)).rejects.toThrow("row-level security");
    expect(await runs()).toBe(11);
  });

  test("works with the app's type parsers", async () => {
    const { INT4, INT8 } = pg.types.builtins;
    for (const type of [INT4, INT8]) {
      const parser = pg.types.getTypeParser(type);
      cleanups.push(async () => pg.types.setTypeParser(type, parser));
      pg.types.setTypeParser(type, (text) => ({ text }));
    }
    const { enqueue } = await createBusyApp();
    expect((await enqueue()).id).toBeGreaterThan(10);
  });

  test("Drizzle's logger and OpenTelemetry record the same query as for an unprepared enqueue", async () => {
    const spans = instrumentPg({
      enhancedDatabaseReporting: true,
      responseHook: (span, { data }) => span.setAttribute("rows", data.rowCount ?? 0),
    });
    const observe = async (preparedStatements: boolean) => {
      const logQuery = vi.fn<Logger["logQuery"]>();
      const { repeat, runs } = createApp({ logger: { logQuery }, preparedStatements });
      const before = spans().length;
      await repeat(3, () => ({}));
      const traced = spans()
        .slice(before)
        .map(({ name, attributes }) => ({ name, attributes }));
      return { logged: logQuery.mock.calls, traced, runs: await runs() };
    };
    const unprepared = await observe(false);
    expect([unprepared.logged.length, unprepared.traced.length, unprepared.runs]).toEqual([
      9, 9, 0,
    ]);
    expect(await observe(true)).toEqual({ ...unprepared, runs: 2 });
  });
});

describe("the fallback to an unprepared enqueue on drizzle-orm/node-postgres", () => {
  async function enqueueFive({ repeat, runs }: ReturnType<typeof createApp>) {
    await repeat(5);
    return { prepared: await runs(), jobs: await jobCount() };
  }

  test("does not prepare with preparedStatements: false", async () => {
    expect(await enqueueFive(createApp({ preparedStatements: false }))).toEqual({
      prepared: 0,
      jobs: 5,
    });
  });

  test("does not prepare on a connection that rarely enqueues", async () => {
    const { enqueue, runs } = createApp();
    for (let n = 0; n < 3; n += 1, nowMs += 3_000) await enqueue();
    expect(await runs()).toBe(0);
  });

  test("does not prepare an enqueue if another statement is still running on its connection", async () => {
    const { db, queue, runs } = await createBusyApp();
    await db.transaction(async (tx) => {
      const forgotten = tx.execute(sql`deallocate all`).execute();
      await Promise.all([forgotten, queue.enqueue(tx, "job", { n: 1 }, withUniqueKey())]);
    });
    expect([await runs(), await jobCount()]).toEqual([0, 11]);
  });

  test.skipIf(!hasPgBouncer()).each(["transaction", "session"] as const)(
    "does not prepare behind PgBouncer in %s mode",
    async (mode) => {
      const bouncer = await startPgBouncer(database.url, 1, { mode });
      cleanups.push(() => bouncer.stop());
      expect(await enqueueFive(createApp({ pool: { connectionString: bouncer.url } }))).toEqual({
        prepared: 0,
        jobs: 5,
      });
    },
  );

  test("does not prepare if a tracer adds a comment to the SQL", async () => {
    // OpenTelemetry leaves our statements alone, because they already have a comment.
    const query = Reflect.get(pg.Client.prototype, "query");
    const spy = vi.spyOn(pg.Client.prototype, "query");
    spy.mockImplementation(function (this: pg.Client, config: unknown, ...rest: unknown[]) {
      const { text } = Object(config);
      const traced = text ? { ...Object(config), text: `${text} /* trace */` } : config;
      return Reflect.apply(query, this, [traced, ...rest]);
    });
    expect(await enqueueFive(createApp())).toEqual({ prepared: 0, jobs: 5 });
  });

  test("does not prepare if a tracer sends its own statement first", async () => {
    instrumentPg({ enableTraceContextPropagation: true });
    expect(await enqueueFive(createApp())).toEqual({ prepared: 0, jobs: 5 });
  });

  test("does not prepare if the app wraps the client's query method", async () => {
    const app = createApp();
    app.pool.on("connect", (client) => Object.assign(client, { query: client.query.bind(client) }));
    expect(await enqueueFive(app)).toEqual({ prepared: 0, jobs: 5 });
  });

  test("does not prepare if the client is a Proxy", async () => {
    const Client = new Proxy(pg.Client, {
      construct: (Target, [config]) => new Proxy(new Target(config), {}),
    });
    expect(await enqueueFive(createApp({ pool: { Client } }))).toEqual({ prepared: 0, jobs: 5 });
  });

  test.runIf("pipeline" in new pg.Client())("does not prepare in pipeline mode", async () => {
    expect(await enqueueFive(createApp({ pool: { pipeline: true } }))).toEqual({
      prepared: 0,
      jobs: 5,
    });
  });

  test("does not prepare if the driver sends Bind without calling connection.bind()", async () => {
    const query = pg.Query.prototype as unknown as { prepare: (wire: object) => void };
    const { prepare } = query;
    vi.spyOn(query, "prepare").mockImplementation(function (this: unknown, wire: object) {
      prepare.call(
        this,
        Object.create(wire, { bind: { value: Object.getPrototypeOf(wire).bind } }),
      );
    });
    expect(await enqueueFive(createApp())).toEqual({ prepared: 0, jobs: 5 });
  });
});

test.each([true, false])(
  "a handler's commit() obeys the queue's option preparedStatements: %s",
  async (preparedStatements) => {
    const { db, queue, runs } = createApp({ preparedStatements });
    await queue.enqueueNow(db, "job", { n: 1 });
    const last = await queue.enqueueNow(db, "job", { n: 2 });
    const spy = createEventSpy();
    const worker = createWorker({
      queue,
      db,
      concurrency: 2,
      instrumentation: spy.listener,
      handlers: { job: ({ commit }) => commit(async () => {}) },
    });
    await worker.start();
    await spy.next("job.done", ({ jobId }) => jobId === last.id);
    vi.restoreAllMocks();
    await worker.stop();
    expect((await runs()) > 0).toBe(preparedStatements);
  },
);

test.each(["preparedStatements", "prepareBehindProxy"])("%s must be a boolean", (option) => {
  expect(() => createQueue({ jobs, [option]: "false" })).toThrow(`createQueue(): ${option}`);
});

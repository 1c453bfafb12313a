import { sql } from "drizzle-orm";
import type * as Adapter from "drizzle-orm/postgres-js";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import postgres from "postgres";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { withResolvers } from "../../../src/base/with-resolvers.js";
import { sqlState } from "../../../src/db/errors/sql-errors.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/postgres-js-drizzle.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";

type Tx = TxOf<Adapter.PostgresJsDatabase>;
type CommitCallback = (tx: Tx) => Promise<unknown>;

const queue = createQueue({ jobs: { work: defineJob({ payload: z.object({}), maxAttempts: 1 }) } });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (n int unique deferrable initially deferred)");
});
beforeEach(async () => {
  await fixture.rows("delete from effects; delete from queue_jobs");
});
afterAll(() => fixture.close());

const insert = (tx: Tx, n = 1) => tx.execute(sql.raw(`insert into effects values (${n})`));
const divideByZero = (tx: Tx) => tx.execute(sql`select 1 / 0`);
const readEffects = async () =>
  (await fixture.rows<{ n: number }>("select n from effects order by n")).map(({ n }) => n);

/** Starts a worker on a pool of one connection, so a leaked connection blocks the next commit. */
async function startWorker(options: object = {}, extras: { url?: string } = {}) {
  const proxy = await createTcpProxy(extras.url ?? fixture.url);
  const workerConnections = new Set<number>();
  let roundTrips = 0;
  let lastDirection = "";
  proxy.intercept((chunk, direction, { id }) => {
    if (chunk.includes("drizzle-queue ")) workerConnections.add(id);
    if (workerConnections.has(id)) return "pass";
    if (direction === "toServer" && lastDirection === "toClient") roundTrips += 1;
    lastDirection = direction;
    return "pass";
  });
  const notices: unknown[] = [];
  const client = postgres(proxy.url, { max: 1, onnotice: (it) => notices.push(it), ...options });
  const db = drizzle({ client });
  await client`select 1`;
  let next: { effect: CommitCallback; done(error?: unknown): void };
  const worker = createWorker({
    queue,
    db,
    isolationLevel: "read committed",
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      work: ({ commit }) =>
        commit(async (tx) => void (await next.effect(tx))).then(() => next.done(), next.done),
    },
  });
  await worker.start();
  onTestFinished(async () => {
    await worker.stop();
    await client.end({ timeout: 1 });
    await proxy.close();
  });
  const commit = async (effect: CommitCallback) => {
    roundTrips = 0;
    const ended = new Promise((done) => {
      next = { effect, done };
    });
    await queue.enqueueNow(fixture.db, "work", {}, { idempotencyKey: crypto.randomUUID() });
    return { error: await ended, roundTrips };
  };
  return { client, db, commit, notices };
}

describe("commit on postgres.js", () => {
  test("takes 6 round trips at most, except while preparing, even after a migration and a session reset", async () => {
    const { client, commit } = await startWorker();
    expect((await commit(insert)).roundTrips).toBeLessThanOrEqual(6);
    // The second commit prepares our statements, for which version 3.4 takes one more.
    expect((await commit((tx) => insert(tx, 2))).roundTrips).toBeLessThanOrEqual(7);
    await fixture.rows("alter table queue_jobs add column added int");
    await client`reset all`;
    expect((await commit((tx) => insert(tx, 3))).roundTrips).toBeLessThanOrEqual(6);
    expect(await readEffects()).toEqual([1, 2, 3]);
  });

  test.each(["the transaction", "a savepoint"])(
    "a write in %s does not autocommit after the driver has reconnected",
    async (scope) => {
      const { client, commit } = await startWorker();
      const reconnected = withResolvers<void>();
      const late = withResolvers<unknown>();
      const effect: CommitCallback = async (tx) => {
        const [row] = await tx.execute(sql`select pg_backend_pid() as pid`);
        await fixture.rows("select pg_terminate_backend($1)", [row?.["pid"]]);
        await reconnected.promise;
        late.resolve(await insert(tx).catch(() => "rejected"));
      };
      const { error } = await commit(
        scope === "a savepoint" ? (tx) => tx.transaction(effect) : effect,
      );
      expect(error).toBeInstanceOf(Error);
      await client`select 1`;
      reconnected.resolve();
      expect(await late.promise).toBe("rejected");
      expect(await readEffects()).toEqual([]);
    },
  );

  test("runs at READ COMMITTED under a stricter default, even if a wrapper queries first and hides errors", async () => {
    const { db, commit } = await startWorker({
      connection: { default_transaction_isolation: "serializable" },
    });
    const transaction = db.transaction.bind(db);
    db.transaction = (run, config) =>
      transaction((tx) => insert(tx).then(() => run(tx)), config).catch((error) => error);
    const levels: unknown[] = [];
    await commit(async (tx) => levels.push(...(await tx.execute(sql`show transaction_isolation`))));
    expect(levels).toEqual([{ transaction_isolation: "read committed" }]);
    expect(await readEffects()).toEqual([1]);
  });

  test.each(["a failed COMMIT", "the callback's error"])(
    "rejects and writes nothing if a lookalike of sql.begin hides %s",
    async (fault) => {
      const { client, commit } = await startWorker();
      const original = client.begin;
      Object(client).begin = function begin(run: (tx: unknown) => Promise<unknown>) {
        return original((tx) => run(tx).catch(() => undefined)).catch(() => undefined);
      };
      const fail: CommitCallback =
        fault === "a failed COMMIT" ? insert : () => Promise.reject(new Error("No."));
      expect((await commit((tx) => insert(tx).then(() => fail(tx)))).error).toBeInstanceOf(Error);
      expect(await readEffects()).toEqual([]);
    },
  );

  test("rolls back and keeps the connection if a wrapper stops waiting for the transaction", async () => {
    const { client, db, commit } = await startWorker();
    const [timeout, resumed] = [withResolvers<never>(), withResolvers<void>()];
    const transaction = db.transaction.bind(db);
    db.transaction = (run) =>
      Promise.race([Promise.resolve(run).then(transaction), timeout.promise]);
    const getPid = async () => (await client`select pg_backend_pid() as pid`)[0];
    const pid = await getPid();
    const { error } = await commit(async (tx) => {
      await insert(tx);
      timeout.reject(new Error("Too slow."));
      await resumed.promise;
    });
    resumed.resolve();
    expect(error).toMatchObject({ message: "Too slow." });
    expect([await getPid(), await readEffects()]).toEqual([pid, []]);
  });

  test("applies the app's transforms and custom types in the commit callback", async () => {
    const big = { to: 20, from: [20], serialize: String, parse: BigInt };
    const { commit } = await startWorker({ transform: postgres.camel, types: { big } });
    const effect: CommitCallback = async (tx) =>
      expect([...(await tx.execute(sql`select 7::int8 as big_one`))]).toEqual([{ bigOne: 7n }]);
    expect((await commit(effect)).error).toBeUndefined();
  });

  const rawClient = (tx: Tx): postgres.TransactionSql => Object(tx).session.client;

  test("supports named savepoints on the driver's client", async () => {
    const { commit } = await startWorker();
    await commit((tx) => rawClient(tx).savepoint("x", (it) => it`insert into effects values (1)`));
    expect(await readEffects()).toEqual([1]);
  });

  test.runIf(hasPgBouncer())("commits behind PgBouncer with default options", async () => {
    const pooler = await startPgBouncer(fixture.url, 2);
    onTestFinished(() => pooler.stop());
    const { commit } = await startWorker({}, { url: pooler.url });
    expect((await commit(loseLease)).error).toMatchObject({ code: "LEASE_LOST" });
    await commit((tx) => insert(tx, 2));
    expect(await readEffects()).toEqual([2]);
  });
});

async function loseLease(tx: Tx): Promise<void> {
  await insert(tx);
  await fixture.rows("update queue_jobs set lease_version = lease_version + 1");
}

describe.each([
  { path: "by default", options: {} },
  { path: "without prepared statements", options: { prepare: false } },
])("postgres.js $path", ({ options }) => {
  test("rolls back a job's writes if its lease is lost, its callback swallows a SQL error, or COMMIT fails", async () => {
    const { commit, notices } = await startWorker(options);
    expect((await commit(loseLease)).error).toMatchObject({ code: "LEASE_LOST" });
    const caught = await commit((tx) => insert(tx).then(() => divideByZero(tx).catch(() => {})));
    expect(sqlState(caught.error)).toBe("25P02");
    const deferred = await commit((tx) => insert(tx).then(() => insert(tx)));
    expect(deferred.error).toMatchObject({ code: "23505" });
    await commit((tx) => insert(tx, 2));
    expect(await readEffects()).toEqual([2]);
    expect(notices).toEqual([]);
  });

  test("rolls back only the savepoint in which a query failed", async () => {
    const { commit } = await startWorker(options);
    const { error } = await commit(async (tx) => {
      await tx.transaction(async (outer) => {
        await insert(outer);
        const thrown = outer.transaction((inner) => insert(inner, 2).then(() => inner.rollback()));
        await expect(thrown).rejects.toThrow("Rollback");
      });
      const caught = tx.transaction((inner) => divideByZero(inner).catch(() => {}));
      await expect(caught).rejects.toMatchObject({ code: "22012" });
      await insert(tx, 3);
    });
    expect(error).toBeUndefined();
    expect(await readEffects()).toEqual([1, 3]);
  });
});

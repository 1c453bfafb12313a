import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { runScheduleNow } from "../../../src/features/schedules/run-now.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

type Tx = TxOf<NodePgDatabase>;

const job = defineJob({ payload: z.object({}), maxAttempts: 2, backoff: () => 0 });
const keyed = defineJob({ payload: z.object({}), idempotencyKey: () => "key" });
const queue = createQueue({
  messages: { paid: z.object({}) },
  jobs: { plain: job, commits: job, steps: job, batched: job, parent: job, keyed },
});
const admin = createAdmin({ queue });

const refusal = (remedy: string): object => ({
  code: "NOT_A_TRANSACTION",
  message: expect.stringContaining(remedy),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const countJobs = async (): Promise<number> =>
  (await fixture.rows("select from queue_jobs")).length;
const enqueue = (tx: Tx): Promise<unknown> => queue.enqueue(tx, "plain", {});

const WRITES: Readonly<Record<string, (tx: Tx) => Promise<unknown>>> = {
  enqueue,
  enqueueMany: (tx) => queue.enqueueMany(tx, [{ name: "plain", payload: {} }]),
  enqueueNow: (tx) => queue.enqueueNow(tx, "plain", {}),
  send: (tx) => queue.send(tx, "paid", "a", {}),
  sendNow: (tx) => queue.sendNow(tx, "paid", "a", {}),
  schedule: (tx) => queue.schedule(tx, "plain", {}, { key: "a", cron: "0 0 * * *" }),
  cancel: (tx) => admin.cancel(tx, 1),
  "cancel with children": (tx) => admin.cancel(tx, 1, { withChildren: true }),
  requeueMany: (tx) => admin.requeueMany(tx, [1]),
  reschedule: (tx) => admin.reschedule(tx, 1, { runAt: new Date() }),
  updateJob: (tx) => admin.updateJob(tx, 1, { priority: 0 }),
  deleteJob: (tx) => admin.deleteJob(tx, 1),
  pauseQueue: (tx) => admin.pauseQueue(tx, "default"),
  resumeQueue: (tx) => admin.resumeQueue(tx, "default"),
  pauseJobs: (tx) => admin.pauseJobs(tx, "plain"),
  resumeJobs: (tx) => admin.resumeJobs(tx, "plain"),
  pauseSchedule: (tx) => admin.pauseSchedule(tx, "a"),
  resumeSchedule: (tx) => admin.resumeSchedule(tx, "a"),
  pauseUserSchedule: (tx) => admin.pauseUserSchedule(tx, { name: "plain", key: "a" }),
  setLimit: (tx) => admin.setLimit(tx, { queue: "default" }, null),
  setThrottle: (tx) => admin.setThrottle(tx, { queue: "default" }, { duration: { hours: 1 } }),
  clearThrottle: (tx) => admin.clearThrottle(tx, { queue: "default" }),
};

async function expectWritesRefused(tx: Tx, remedy: string): Promise<void> {
  for (const [name, write] of Object.entries(WRITES))
    expect(await write(tx).catch((error: unknown) => error), name).toMatchObject(refusal(remedy));
}

const forwardTo = (pool: pg.Pool, target: object): pg.Pool =>
  new Proxy(target as pg.Pool, {
    get(_, key) {
      const value: unknown = Reflect.get(pool, key);
      return typeof value === "function" ? value.bind(pool) : value;
    },
  });

describe("a pool that Drizzle does not recognize", () => {
  let pool: pg.Pool;
  let sent: string[];
  beforeEach(() => {
    pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
    sent = [];
    const query = pool.query.bind(pool);
    Reflect.set(pool, "query", (config: pg.QueryConfig, values?: unknown[]) => {
      sent.push(config.text);
      return query(config, values);
    });
  });
  afterEach(() => pool.end());

  /** Has the shape of the `sql` of `@vercel/postgres`. */
  const openCallable = (): NodePgDatabase => drizzle({ client: forwardTo(pool, () => {}) });

  test.each<[string, () => object]>([
    ["a lazy proxy", () => forwardTo(pool, {})],
    ["a callable proxy", () => forwardTo(pool, () => {})],
    ["a facade", () => ({ query: pool.query, connect: () => pool.connect() })],
  ])("behind %s, every write in a transaction or savepoint is refused unsent", async (_, wrap) => {
    await drizzle({ client: wrap() as pg.Pool }).transaction(async (tx) => {
      await expectWritesRefused(tx, "createPool()");
      await tx.transaction((nested) => expectWritesRefused(nested, "createPool()"));
    });
    expect(sent).toEqual(["begin", "savepoint sp1", "release savepoint sp1", "commit"]);
  });

  test("calls that need no transaction work", async () => {
    const db = openCallable();
    const { id } = await queue.enqueueNow(db, "plain", {});
    expect(await db.transaction((tx) => admin.getJob(tx, id))).toMatchObject({ id });
    expect(await admin.cancel(db, id)).toBe("cancelled");
  });

  test("a call on db survives the rollback of a transaction that has leaked into the pool", async () => {
    const db = openCallable();
    const { id } = await queue.enqueueNow(db, "plain", {});
    const other = db.transaction(async (tx) => {
      await queue.enqueueNow(db, "plain", {});
      await admin.cancel(db, id);
      tx.rollback();
    });
    await expect(other).rejects.toThrow("Rollback");
    expect([await countJobs(), (await fixture.job(id))?.status]).toEqual([2, "cancelled"]);
  });

  test.each([false, true])(
    "only handlers that need a transaction fail (delayed by a wrapper: %s)",
    async (isDelayed) => {
      const db = openCallable();
      const transaction = db.transaction.bind(db);
      if (isDelayed)
        db.transaction = (...args) => Promise.resolve().then(() => transaction(...args));
      const write = vi.fn<() => void>();
      const handlers = defineHandlers(queue, db, {
        plain: () => {},
        keyed: () => {},
        commits: ({ commit }) => commit(write),
        steps: ({ step }) => step.commit("write", write),
        batched: {
          batch: { max: 1 },
          run: ({ commit }) => commit(write),
        },
        parent: ({ step }) => step.job("keyed", {}),
      });
      const names = ["plain", "commits", "steps", "batched", "parent"] as const;
      for (const name of names) await queue.enqueueNow(db, name, {});
      await drainJobs({ queue, db, handlers });
      expect(
        await fixture.rows(
          "select name, status from queue_jobs where status = 'done' or queue_jobs::text like '%createPool()%' order by id",
        ),
      ).toEqual(names.map((name) => ({ name, status: name === "plain" ? "done" : "failed" })));
      expect(await countJobs()).toBe(names.length);
      expect(write).not.toHaveBeenCalled();
      expect(sent.includes("begin")).toBe(isDelayed);
    },
  );

  test("schedules and runHandler are refused before BEGIN", async () => {
    const db = openCallable();
    const scheduler = createScheduler({
      queue,
      db,
      schedules: { tick: { job: "plain", payload: {}, cron: "* * * * * *" } },
      instrumentation: fixture.spy.listener,
    });
    await expect(scheduler.start()).rejects.toMatchObject(refusal("createPool()"));
    await expect(
      runScheduleNow(db, queue as never, { name: "tick" } as never),
    ).rejects.toMatchObject(refusal("createPool()"));
    expect(
      await runHandler({
        queue,
        db,
        name: "commits",
        payload: {},
        handlers: { commits: ({ commit }) => commit(() => {}) },
      }),
    ).toMatchObject({ error: refusal("createPool()") });
    expect(sent.filter((text) => text.startsWith("begin"))).toEqual([]);
  });
});

// Older versions of node-postgres do not report whether a connection is in a transaction.
describe.runIf("getTransactionStatus" in pg.Client.prototype)(
  "a transaction that has ended",
  () => {
    test("refuses every write", async () => {
      await expectWritesRefused(await fixture.db.transaction(async (tx) => tx), "has ended");
      expect(await countJobs()).toBe(0);
    });

    test("refuses an enqueue after its commit", async () => {
      const single = createQueue({ jobs: { job } });
      const leaked: Tx[] = [];
      const handlers = defineHandlers(single, fixture.db, {
        job: ({ commit }) => commit(async (tx) => void leaked.push(tx)),
      });
      await single.enqueueNow(fixture.db, "job", {});
      await drainJobs({ queue: single, db: fixture.db, handlers });
      await expect(enqueue(leaked[0] as Tx)).rejects.toMatchObject(refusal("has ended"));
    });
  },
);

describe("a single Client", () => {
  let client: pg.Client;
  let db: NodePgDatabase;
  beforeEach(async () => {
    client = new pg.Client(fixture.url);
    await client.connect();
    db = drizzle({ client });
  });
  afterEach(() => client.end());

  test("accepts one transaction at a time, with savepoints and proxies", async () => {
    await db.transaction(async (tx) => {
      await enqueue(tx);
      await enqueue(new Proxy(tx, {}));
      await tx.transaction(enqueue);
    });
    await expect(db.transaction((tx) => enqueue(tx).then(() => tx.rollback()))).rejects.toThrow(
      "Rollback",
    );
    await db.transaction(enqueue);
    expect(await countJobs()).toBe(4);
  });

  test("accepts a transaction after two others have overlapped", async () => {
    await db.transaction(enqueue);
    const read = (): Promise<unknown> => db.transaction((tx) => tx.execute("select 1"));
    await Promise.all([read(), read()]);
    await db.transaction(enqueue);
    expect(await countJobs()).toBe(2);
  });

  test("accepts a transaction inside the app's own BEGIN, and keeps the earlier writes", async () => {
    await db.transaction(enqueue);
    await client.query("begin");
    await queue.enqueueNow(db, "plain", {});
    await db.transaction(enqueue);
    expect(await countJobs()).toBe(3);
  });
});

import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import {
  type BatchHandlerFor,
  createWorker,
  type HandlerFor,
  type WorkerSettings,
} from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { deliverMessages, pruneSteps } from "../../../src/features/steps/sql/wake.js";
import { createEventSpy } from "../../support/events.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";

const job = { payload: z.string(), backoff: { seconds: 0 } };
const queue = createQueue({
  jobs: defineJobs({
    pay: defineJob({ ...job, result: z.string().optional() }),
    keyed: defineJob({ ...job, result: z.string(), idempotencyKey: (key) => key }),
  }),
  messages: { approved: z.string() },
});
type PayHandler =
  | HandlerFor<typeof queue, "pay", Fixture["db"]>
  | BatchHandlerFor<typeof queue, "pay", Fixture["db"]>;
const admin = createAdmin({ queue });
const IN_ONE_HOUR = { delay: { hours: 1 } };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (payload text)");
});
beforeEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
  await restartIds();
});
afterAll(() => fixture.close());

const restartIds = () => fixture.rows("alter table queue_jobs alter id restart");
const enqueuePay = async (payload: string, options = {}) =>
  (await queue.enqueueNow(fixture.db, "pay", payload, options)).id;
const readEffects = async () =>
  (await fixture.rows<{ payload: string }>("select payload from effects")).map(
    (row) => row.payload,
  );
const insertEffectSql = (payload: string) => sql`insert into effects values (${payload})`;

async function start(pay: PayHandler, settings: WorkerSettings = {}) {
  const spy = createEventSpy();
  const worker = createWorker({
    queue,
    db: fixture.db,
    handlers: { pay, keyed: ({ payload }) => `of ${payload}` },
    instrumentation: spy.listener,
    pollInterval: { milliseconds: 50 },
    ...settings,
  });
  await worker.start();
  return {
    spy,
    [Symbol.asyncDispose]: async () => void (await worker.stop({ gracePeriod: { seconds: 0 } })),
  };
}

describe("a handler still running after a database restore", () => {
  const write = (payload: string) => (tx: Pick<Fixture["db"], "execute">) =>
    tx.execute(insertEffectSql(payload)).then(() => undefined);

  /** Handlers that each attempt a different kind of write once `wait` resolves. */
  const staleHandlers = {
    returns: (wait) => () => wait().then(() => undefined),
    throws: (wait) => () => wait().then(() => Promise.reject(new Error("old"))),
    commits:
      (wait) =>
      ({ commit }) =>
        wait().then(() => commit(write("old"))),
    "commits a batch": (wait) => ({
      batch: { max: 5 },
      run: ({ commit }) => wait().then(() => commit((tx) => write("old")(tx).then(() => ["old"]))),
    }),
    "commits a step":
      (wait) =>
      ({ step }) =>
        step.commit("pay", (tx) => wait().then(() => write("old")(tx))),
    "takes its first step":
      (wait) =>
      ({ step }) =>
        wait().then(() => step("pay", () => write("old")(fixture.db))),
    "reports progress":
      (wait) =>
      async ({ progress }) => {
        await wait();
        progress({ note: "old" });
      },
  } satisfies Record<string, (wait: () => Promise<void>) => PayHandler>;

  /** Simulated restores, keyed by what job id 1 refers to afterwards. */
  const restores = {
    "a new job with the same id": async () => {
      await fixture.rows("delete from queue_jobs");
      await restartIds();
      await enqueuePay("new");
    },
    "the same job, claimed again with the same lease version": () =>
      fixture.rows(`update queue_jobs set status = 'queued', lease_version = 0, attempts = 0,
        lease_until = null, locked_by = null, started_at = null`),
  };

  describe.for(Object.entries(restores))("%s", ([, restore]) => {
    test.for(Object.entries(staleHandlers))(
      "writes nothing when the stale handler %s",
      async ([, createHandler]) => {
        const [began, restored] = [createGate(), createGate()];
        await enqueuePay("old");
        const wait = (): Promise<void> => {
          began.open();
          return restored.opened;
        };
        // Pausing the queue stops the old worker from claiming the new job. The update below
        // simulates another worker's claim.
        await using old = await start(createHandler(wait), { concurrency: 1 });
        await began.opened;
        await admin.pauseQueue(fixture.db, "default");
        await restore();
        await fixture.rows(`update queue_jobs set status = 'running', lease_version = 1, attempts = 1,
          lease_until = now() + interval '1 hour', locked_by = 'another', started_at = now()`);
        const before = await fixture.rows("select * from queue_jobs");
        restored.open();
        await old.spy.next("lease.lost");
        await old[Symbol.asyncDispose]();
        expect(await fixture.rows("select * from queue_jobs")).toEqual(before);
        expect(await readEffects()).toEqual([]);
        expect(await fixture.rows("select from queue_steps")).toEqual([]);
      },
    );
  });

  test("aborts the stale handler and runs the new job if the same worker claims a reused id", async () => {
    const began = createGate();
    let reason: unknown;
    await using worker = await start(async ({ payload, signal, commit }) => {
      if (payload === "old") {
        began.open();
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
        reason = signal.reason;
      }
      await commit(write(payload));
    });
    await enqueuePay("old");
    await began.opened;
    await restores["a new job with the same id"]();
    await worker.spy.next("job.done");
    expect(reason).toMatchObject({ code: "LEASE_LOST" });
    expect(await readEffects()).toEqual(["new"]);
  });
});

describe("a job that reuses the id of a deleted job", () => {
  const DOWNGRADE_STEPS_SQL = "update queue_steps set job_created_at = null";
  const pay: PayHandler = async ({ step, payload }) => {
    await step("pay", () => fixture.db.execute(insertEffectSql(payload)).then(() => payload));
    await step.waitFor("approved", payload);
    return payload;
  };

  /** Deletes job 1 but leaves its steps, including a pending wait. */
  async function createOrphanedSteps(): Promise<void> {
    await using worker = await start(pay);
    await enqueuePay("old");
    await worker.spy.next("job.waits");
    await worker[Symbol.asyncDispose]();
    await fixture.rows("delete from queue_jobs");
    await restartIds();
  }

  test.for(["select", DOWNGRADE_STEPS_SQL])(
    "does not replay the deleted job's steps (%s)",
    async (change) => {
      await createOrphanedSteps();
      await fixture.rows(change);
      const id = await enqueuePay("new");
      expect((await admin.listSteps(fixture.db, id)).steps).toEqual([]);
      await fixture.db.transaction((tx) => queue.send(tx, "approved", "new", "yes"));
      await using worker = await start(pay);
      await worker.spy.next("job.done");
      expect(await readEffects()).toEqual(["old", "new"]);
    },
  );

  test("is not woken by a message for the deleted job", async () => {
    await createOrphanedSteps();
    const id = await enqueuePay("new", IN_ONE_HOUR);
    const before = await fixture.job(id);
    await fixture.db.transaction((tx) => queue.send(tx, "approved", "old", "yes"));
    const executor = drizzleExecutor(fixture.db);
    await deliverMessages(executor, tableNames(), 0);
    expect(await fixture.job(id)).toEqual(before);
    expect(await pruneSteps(executor, tableNames(), 0)).toMatchObject({ deleted: 2 });
  });

  test("replays the steps that version 0.2.0 recorded for the job itself", async () => {
    await using worker = await start(pay);
    await enqueuePay("old");
    await worker.spy.next("job.waits");
    await fixture.rows(DOWNGRADE_STEPS_SQL);
    await fixture.db.transaction((tx) => queue.send(tx, "approved", "old", "yes"));
    await worker.spy.next("job.done");
    expect(await readEffects()).toEqual(["old"]);
  });

  test("does not change the result that waitForJob returns for a duplicate enqueue of the deleted job", async () => {
    await using worker = await start(({ step }) => step.job("keyed", "a"), {
      retention: { done: 0 },
    });
    await queue.enqueueNow(fixture.db, "keyed", "a");
    await worker.spy.next("job.done");
    await restartIds();
    const other = await enqueuePay("other", IN_ONE_HOUR);
    const before = await fixture.rows("select * from queue_jobs");

    const duplicate = await queue.enqueueNow(fixture.db, "keyed", "a");
    expect(duplicate.id).toBe(other);
    expect(
      await queue.waitForJob(fixture.db, duplicate, { timeout: { seconds: 5 } }),
    ).toMatchObject({
      status: "done",
      result: "of a",
    });
    await enqueuePay("parent");
    await worker.spy.next("job.done");
    expect(await fixture.rows("select * from queue_jobs")).toEqual(before);
  });

  test("the journal keeps a separate entry for each job with the same id", async () => {
    await using worker = await start(() => undefined, { retention: { done: "journal" } });
    for (const key of ["first", "second", "third"]) {
      await restartIds();
      await queue.enqueueNow(fixture.db, "keyed", key);
      await worker.spy.next("job.done");
    }
    const keys: unknown[] = [];
    for (let after: string | undefined, more = true; more; more = after !== undefined) {
      const { entries, next } = await admin.listJournal(fixture.db, { id: 1, limit: 1, after });
      keys.push(...entries.map(({ id, idempotencyKey }) => [id, idempotencyKey]));
      after = next ?? undefined;
    }
    expect(keys).toEqual([
      [1, "third"],
      [1, "second"],
      [1, "first"],
    ]);
  });
});

test("a new step does not reschedule a child job that 0.2.0 left behind under the same step id", async () => {
  await fixture.rows("alter table queue_steps alter id restart");
  const orphanId = await enqueuePay("stray", IN_ONE_HOUR);
  const { availableAt } = (await admin.getJob(fixture.db, orphanId)) ?? {};
  // The lease prevents the worker from converting this legacy row at startup.
  await fixture.rows(`update queue_jobs set parent_id = 1, available_at = available_at + interval '876576 hours',
    status = 'running', lease_until = now() + interval '1 hour'`);
  await using worker = await start(({ step }) => step.job("keyed", "a"));
  const id = await enqueuePay("parent");
  await worker.spy.next("job.done", ({ jobId }) => jobId === id);
  expect(await admin.getJob(fixture.db, orphanId)).toMatchObject({ availableAt });
});

test("a new step that gets a deleted step's id does not wait for the deleted step's child jobs", async () => {
  await fixture.rows("alter table queue_steps alter id restart");
  await enqueuePay("stray", IN_ONE_HOUR);
  await fixture.rows("update queue_jobs set parent_id = 1");
  await using worker = await start(({ step }) => step.job("keyed", "a"));
  const id = await enqueuePay("parent");
  await worker.spy.next("job.done", ({ jobId }) => jobId === id);
  expect(await fixture.job(id)).toMatchObject({ result: "of a" });
});

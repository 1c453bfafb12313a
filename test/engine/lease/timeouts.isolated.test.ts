import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, isAttemptError } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({});
const createTimeoutQueue = (timeoutMs: number, delayMs: number) =>
  createQueue({
    jobs: defineJobs({
      slow: defineJob({
        payload,
        lease: { seconds: 2 },
        timeout: { milliseconds: timeoutMs },
        maxAttempts: 3,
        backoff: { milliseconds: delayMs },
      }),
      normal: defineJob({ payload }),
    }),
  });
const queue = createTimeoutQueue(150, 400);
/** For tests whose retry must commit before it times out, even on a busy machine. */
const longTimeoutQueue = createTimeoutQueue(1_500, 1_500);

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (job_id bigint, attempt int)");
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

const neverResolves = new Promise<void>(() => {});
const baseOptions = () => ({
  queue,
  db: fixture.db,
  pollInterval: { milliseconds: 50 },
  instrumentation: fixture.spy.listener,
});

test("a timeout aborts the handler's signal and retries the job", async () => {
  await using worker = createWorker({
    ...baseOptions(),
    handlers: {
      normal: () => {},
      slow: async ({ job, signal }) => {
        if (job.attempt > 1) return;
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
        throw signal.reason;
      },
    },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "slow", {});

  await fixture.spy.next("job.done");

  const job = await fixture.job(id);
  expect(job).toMatchObject({ status: "done", attempts: 2 });
  expect(job?.errors).toMatchObject([
    { attempt: 1, code: "ATTEMPT_TIMED_OUT", name: "AttemptError" },
  ]);
});

test("a signal first accessed after the timeout is already aborted", async () => {
  const gate = createGate();
  const reasons: unknown[] = [];
  await using worker = createWorker({
    ...baseOptions(),
    handlers: {
      normal: () => {},
      slow: async (context) => {
        if (context.job.attempt > 1) return;
        await gate.opened;
        reasons.push(context.signal.reason);
      },
    },
  });
  await worker.start();
  await queue.enqueueNow(fixture.db, "slow", {});
  await fixture.spy.next("attempt.errored");
  gate.open();
  await fixture.spy.next("job.done");
  expect(reasons.map((reason) => isAttemptError(reason, "ATTEMPT_TIMED_OUT"))).toEqual([true]);
});

test("rejects a commit after the timeout, and retries only after the backoff", async () => {
  const gate = createGate();
  const errors: unknown[] = [];
  await using worker = createWorker({
    ...baseOptions(),
    queue: longTimeoutQueue,
    handlers: {
      normal: () => {},
      slow: async ({ job, commit }) => {
        if (job.attempt === 1) await gate.opened;
        await commit(async (tx) => {
          await tx.execute(sql`insert into effects values (${job.id}, ${job.attempt})`);
        }).catch((error: unknown) => errors.push(error));
      },
    },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "slow", {});
  await fixture.spy.next("attempt.errored");
  const waiting = await fixture.job(id);
  gate.open();
  await fixture.spy.next("job.done");

  expect(errors).toHaveLength(1);
  expect(isAttemptError(errors[0], "ATTEMPT_TIMED_OUT")).toBe(true);
  expect(waiting).toMatchObject({ status: "queued", attempts: 1 });
  expect(await fixture.rows("select job_id::int, attempt from effects")).toEqual([
    { job_id: id, attempt: 2 },
  ]);
  const job = await fixture.job(id);
  expect(job).toMatchObject({ status: "done", attempts: 2 });
  expect(job?.startedMs).toBeGreaterThanOrEqual(Date.parse(job?.errors[0]?.at ?? "") + 1_500);
});

test("frees the slots of hung handlers, and stop() still returns", async () => {
  await using worker = createWorker({
    ...baseOptions(),
    concurrency: 2,
    handlers: { normal: () => {}, slow: () => neverResolves },
  });
  await worker.start();
  const stuckIds = [];
  for (let n = 0; n < 2; n += 1) {
    stuckIds.push((await queue.enqueueNow(fixture.db, "slow", {}, { maxAttempts: 1 })).id);
  }
  await fixture.spy.next("job.failed");
  await fixture.spy.next("job.failed");
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: 30 }, () => ({ name: "normal" as const, payload: {} })),
    ),
  );

  await waitUntil("all normal jobs are done", () => fixture.spy.all("job.done").length === 30);

  expect((await fixture.spy.next("handler.stuck")).stuck).toBe(1);
  expect((await fixture.spy.next("handler.stuck")).stuck).toBe(2);
  const report = await worker.stop({ gracePeriod: { milliseconds: 50 } });
  expect([...report.abandoned].sort((a, b) => a - b)).toEqual(stuckIds);
  expect(
    await fixture.rows("select status, count(*)::int from queue_jobs group by 1 order by 1"),
  ).toEqual([
    { status: "done", count: 30 },
    { status: "failed", count: 2 },
  ]);
});

test("retries a job whose commit callback hangs", async () => {
  const gate = createGate();
  await using worker = createWorker({
    ...baseOptions(),
    queue: longTimeoutQueue,
    handlers: {
      normal: () => {},
      slow: async ({ job, commit }) => {
        await commit(async (tx) => {
          await tx.execute(sql`insert into effects values (${job.id}, ${job.attempt})`);
          if (job.attempt === 1) await gate.opened;
        });
      },
    },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "slow", {});

  await fixture.spy.next("job.done", () => true, 15_000);

  expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 2 });
  expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 2 }]);
  // Resume the first attempt, whose commit must now be rejected.
  gate.open();
  expect(await worker.stop()).toEqual({ released: 0, abandoned: [] });
  expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 2 }]);
});

test("a commit that waited for the app's pool beyond the timeout writes nothing", async () => {
  const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
  const busyClient = await pool.connect();
  let effects = 0;
  await using worker = createWorker({
    ...baseOptions(),
    db: drizzle(pool),
    handlers: {
      normal: () => {},
      slow: async ({ commit, signal }) => {
        const committing = commit(async () => {
          effects += 1;
        });
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
        busyClient.release();
        await committing;
      },
    },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "slow", {}, { maxAttempts: 1 });

  await fixture.spy.next("job.failed");

  expect(effects).toBe(0);
  expect(await fixture.job(id)).toMatchObject({ status: "failed", attempts: 1 });
  await worker.stop();
  await pool.end();
});

test("stop() lists an abandoned job once even if two of its attempts are stuck", async () => {
  const worker = createWorker({
    ...baseOptions(),
    handlers: { normal: () => {}, slow: () => neverResolves },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "slow", {});
  await fixture.spy.next("job.started", ({ attempt }) => attempt === 2);
  expect((await worker.stop({ gracePeriod: { seconds: 0 } })).abandoned).toEqual([id]);
});

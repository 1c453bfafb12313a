import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import {
  createGate,
  type Fixture,
  openFixture,
  waitUntilRegistered,
} from "../../support/fixture.js";
import { auditLeases, recordLeases } from "../../support/lease-audit.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({});
const jobs = defineJobs({
  call: defineJob({ payload, queue: "calls" }),
  note: defineJob({ payload }),
});
const buildItems = <N extends keyof typeof jobs>(name: N, count: number) =>
  Array.from({ length: count }, () => ({ name, payload: {} }));

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await recordLeases(fixture.pool);
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate leases");
});
afterAll(() => fixture.close());

const countUnfinished = async (): Promise<number> =>
  (await fixture.rows("select from queue_jobs where finished_at is null")).length;

/** Starts `count` workers with ten slots each. By default their handlers return immediately. */
async function startWorkers(
  count: number,
  queue: Parameters<typeof createWorker<typeof jobs, Fixture["db"]>>[0]["queue"],
  { call, pollIntervalMs = 50 }: { call?: () => Promise<void>; pollIntervalMs?: number } = {},
) {
  const workers = Array.from({ length: count }, () =>
    createWorker({
      queue,
      db: fixture.db,
      pollInterval: { milliseconds: pollIntervalMs },
      instrumentation: fixture.spy.listener,
      handlers: { call: async () => call?.(), note: () => undefined },
    }),
  );
  for (const worker of workers) await worker.start();
  const stop = () =>
    Promise.all(workers.map((worker) => worker.stop({ gracePeriod: { seconds: 1 } })));
  // Stop the workers even if the test fails, or they would claim the next test's jobs.
  onTestFinished(async () => void (await stop()));
  return { stop };
}

test("enforces a queue's running limit and rate limit across three workers", async () => {
  const limits = { calls: { running: 4, starts: { count: 30, perMs: 500 } } };
  const queue = createQueue({ jobs, limits });
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, buildItems("call", 100)));
  const workers = await startWorkers(3, queue);
  await waitUntil("all jobs are done", async () => (await countUnfinished()) === 0);
  await workers.stop();
  const { mostAtOnce, mostStarts, starts } = await auditLeases(fixture.pool, "calls", 500);
  expect({ mostAtOnce, starts }).toEqual({ mostAtOnce: 4, starts: 100 });
  // A slow machine may not reach the rate limit.
  expect(mostStarts).toBeLessThanOrEqual(30);
});

test("a limited and an unlimited queue do not starve each other", async () => {
  const queue = createQueue({ jobs, limits: { calls: { running: 2 } } });
  await fixture.db.transaction(async (tx) => {
    await queue.enqueueMany(tx, buildItems("note", 10_000));
    await queue.enqueueMany(tx, buildItems("call", 200));
  });
  const workers = await startWorkers(1, queue);
  // The first job of each queue is enough. Running all jobs takes 30 s on a busy machine.
  for (const name of ["call", "note"])
    await fixture.spy.next("job.done", ({ jobName }) => jobName === name);
  await workers.stop();
  const done = fixture.spy.all("job.done").map(({ jobName }) => jobName);
  expect(done.indexOf("call")).toBeLessThan(5_000);
  expect(done.indexOf("note")).toBeLessThan(200);
});

test("explainJob reports a queue's limit, and the job starts when the running job finishes", async () => {
  const queue = createQueue({ jobs, limits: { calls: { running: 1 } } });
  const [, next] = await fixture.db.transaction((tx) =>
    queue.enqueueMany(tx, buildItems("call", 2)),
  );
  const gate = createGate();
  // Use a long poll interval, so the job cannot be started by a poll.
  const workers = await startWorkers(1, queue, {
    call: () => gate.opened,
    pollIntervalMs: 600_000,
  });
  await fixture.spy.next("job.started");
  await waitUntilRegistered(fixture);
  await expect(createAdmin({ queue }).explainJob(fixture.db, next?.id ?? 0)).resolves.toEqual([
    {
      reason: "limited",
      text: 'Queue "calls" has reached its limit: 1 of 1 jobs running.',
    },
  ]);
  gate.open();
  await fixture.spy.next("job.done", ({ jobId }) => jobId === next?.id);
  await workers.stop();
});

test("a paused queue with a limit runs no jobs until it is resumed", async () => {
  const queue = createQueue({ jobs, limits: { calls: { running: 1 } } });
  const admin = createAdmin({ queue });
  await admin.pauseQueue(fixture.db, "calls");
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(tx, [...buildItems("call", 1), ...buildItems("note", 1)]),
  );
  const workers = await startWorkers(1, queue);
  await fixture.spy.next("queue.paused");
  await fixture.spy.next("job.done", ({ jobName }) => jobName === "note");
  await admin.resumeQueue(fixture.db, "calls");
  await fixture.spy.next("job.done", ({ jobName }) => jobName === "call");
  await workers.stop();
  // Claims from other queues must not report the paused queue as resumed.
  expect(fixture.spy.all("queue.paused")).toHaveLength(1);
  expect(fixture.spy.all("queue.resumed")).toHaveLength(1);
});

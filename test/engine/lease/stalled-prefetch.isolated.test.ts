import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { forEveryJob, openFixture } from "../../support/fixture.js";
import { createSkippableClock } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const JOB_COUNT = 300;

const options = { payload: z.number(), lease: { minutes: 10 } };
const queue = createQueue({
  jobs: {
    plain: defineJob(options),
    batched: defineJob(options),
    ordered: defineJob({ ...options, orderingKey: (n) => n % 20 }),
    limited: defineJob({ ...options, queue: "limited", limitKey: (n) => n % 20 }),
    separate: defineJob({ ...options, queue: "separate" }),
  },
  limits: { limited: { running: 100, perKey: { running: 5 } } },
});

const fixture = await openFixture();
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const listAttempts = (type: "job.claimed" | "job.started" | "job.released"): string[] =>
  fixture.spy.all(type).map(({ jobId, leaseVersion }) => `${jobId}/${leaseVersion}`);

test.for([
  { runner: "worker", name: "plain" },
  { runner: "worker", name: "batched" },
  { runner: "worker", name: "ordered" },
  { runner: "worker", name: "limited" },
  { runner: "worker", name: "separate" },
  { runner: "drain", name: "plain" },
] as const)(
  "$runner releases stalled $name jobs, and then runs each once",
  async ({ runner, name }) => {
    const { db, spy } = fixture;
    const items = Array.from({ length: JOB_COUNT }, (_, payload) => ({ name, payload }));
    await db.transaction((tx) => queue.enqueueMany(tx, items));
    const clock = createSkippableClock(spy);
    const stalled = new Set<string>();
    // Simulates a block whenever any job is prefetched, so that no prefetched job ever starts.
    const run = (): undefined => {
      const past = new Set([
        ...listAttempts("job.started"),
        ...listAttempts("job.released"),
        ...stalled,
      ]);
      const waiting = listAttempts("job.claimed").filter((attempt) => !past.has(attempt));
      for (const attempt of waiting) stalled.add(attempt);
      if (waiting.length > 0) clock.skip(1_000);
    };
    const batched = { batch: { max: 2 }, run };
    const handlers = { ...forEveryJob(queue, run), batched };
    const setup = { queue, db, handlers, concurrency: 1, instrumentation: spy.listener };

    if (runner === "drain") await createDrain({ ...setup, maxDuration: { minutes: 10 } }).now();
    else {
      const worker = createWorker({ ...setup, queueConcurrency: { separate: 1 } });
      await worker.start();
      await waitUntil("all jobs are done", () => spy.all("job.done").length === JOB_COUNT);
      await worker.stop();
    }

    expect(stalled.size).toBeGreaterThan(0);
    expect(listAttempts("job.started").filter((attempt) => stalled.has(attempt))).toEqual([]);
    expect(await fixture.rows("select distinct status, attempts from queue_jobs")).toEqual([
      { status: "done", attempts: 1 },
    ]);
  },
);

test("drainJobs finishes the jobs that it has released", async () => {
  const { db, spy } = fixture;
  const items = Array.from({ length: JOB_COUNT }, (_, payload) => ({
    name: "plain" as const,
    payload,
  }));
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  const clock = createSkippableClock(spy);
  let runs = 0;
  const handlers = forEveryJob(queue, (): undefined => {
    runs += 1;
    if (runs % 70 === 0) clock.skip(1_000);
  });
  await drainJobs({ queue, db, handlers, concurrency: 1, timeout: { minutes: 1 } });
  expect(runs).toBe(JOB_COUNT);
  expect(await fixture.rows("select from queue_jobs where lease_version > 1")).not.toEqual([]);
});

import { createQueue, defineJob, defineJobs, FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin, type JobActivity } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const backoff = { seconds: 0 };
const payload = z.object({});
const queue = createQueue({
  jobs: defineJobs({
    returns: defineJob({ payload }),
    commits: defineJob({ payload, queue: "mails" }),
    errors: defineJob({ payload, backoff, maxAttempts: 3 }),
    fails: defineJob({ payload }),
    snoozes: defineJob({ payload }),
    sleeps: defineJob({ payload }),
    falters: defineJob({ payload, backoff }),
    breaks: defineJob({ payload }),
    hangs: defineJob({ payload, backoff, timeout: { milliseconds: 50 }, maxAttempts: 1 }),
  }),
});
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

let isBroken = false;

const start = async (db = fixture.db) => {
  const worker = createWorker({
    queue,
    db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      returns: () => undefined,
      commits: async ({ commit }) => {
        await commit(() => undefined);
      },
      errors: ({ job }) => {
        if (!job.isLastAttempt) throw new Error("not yet");
      },
      fails: () => {
        throw new FailJob("never");
      },
      snoozes: ({ job }) => {
        if (Date.now() - Number(job.createdAt) < 100)
          throw new SnoozeJob({ delay: { milliseconds: 100 } });
      },
      sleeps: async ({ step }) => {
        await step.sleep("nap", { seconds: 0.1 });
      },
      breaks: async ({ step }) => {
        await step("first", () => 1);
        await step("second", () => {
          if (isBroken) throw new FailJob("broken");
        });
      },
      falters: async ({ job, step }) => {
        await step.sleep("day", { days: 1 });
        await step("second try", () => {
          if (job.attempt === 1) throw new Error("not yet");
        });
      },
      hangs: () => new Promise<undefined>(() => undefined),
    },
  });
  await worker.start();
  return worker;
};

const enqueue = (name: keyof typeof queue.jobs) =>
  fixture.db.transaction((tx) => queue.enqueueMany(tx, [{ name, payload: {} }]));

/** Returns the recorded [done, failed, retried] counts by job name. */
const countsByName = async (): Promise<object> => {
  const activity = await admin.activity(fixture.db, { period: "week" });
  const counts = ({ name, done, failed, retried }: JobActivity) => [name, [done, failed, retried]];
  return Object.fromEntries(activity.map(counts));
};

test("a worker's statistics count attempts as done, failed or retried", async () => {
  const worker = await start();
  for (const name of ["returns", "commits", "errors", "snoozes", "sleeps"] as const) {
    await enqueue(name);
    await fixture.spy.next("job.done", ({ jobName }) => jobName === name);
  }
  for (const name of ["fails", "hangs"] as const) {
    await enqueue(name);
    await fixture.spy.next("job.failed", ({ jobName }) => jobName === name);
  }
  // Counts are only written when the minute ends or the worker stops.
  await worker.stop({ gracePeriod: { seconds: 0 } });
  expect(await countsByName()).toEqual({
    returns: [1, 0, 0],
    commits: [1, 0, 0],
    errors: [1, 0, 2],
    snoozes: [1, 0, 0],
    sleeps: [1, 0, 0],
    fails: [0, 1, 0],
    hangs: [0, 1, 0],
  });
});

test("a job with steps records one duration, from its first step until it finishes", async () => {
  const worker = await start();
  const { id } = await queue.enqueueNow(fixture.db, "falters", {});
  await fixture.spy.next("job.waits");
  await fixture.rows(
    "update queue_steps set started_at = started_at - interval '1 day', due_at = due_at - interval '1 day'",
  );
  await admin.runNow(fixture.db, id);
  const { durationMs } = await fixture.spy.next("job.done");
  await worker.stop({ gracePeriod: { seconds: 0 } });
  const [activity] = await admin.activity(fixture.db, { period: "week" });
  expect(activity).toMatchObject({ done: 1, retried: 1 });
  expect(durationMs / 86_400_000).toBeCloseTo(1, 2);
  expect((activity?.tookMs?.median ?? 0) / 86_400_000).toBeCloseTo(1, 0);
  expect(
    await fixture.rows(
      "select sum(times)::int as timed from queue_activity, unnest(took) as times where minutes = 1",
    ),
  ).toEqual([{ timed: 1 }]);
});

test.each([{ fromStart: true }, { from: "second" }])(
  "the time that a job spent failed is not run time after a requeue with %o",
  async (options) => {
    isBroken = true;
    const worker = await start();
    const { id } = await queue.enqueueNow(fixture.db, "breaks", {});
    await fixture.spy.next("job.failed");
    await fixture.rows(
      "update queue_steps set started_at = started_at - interval '1 day', ended_at = ended_at - interval '1 day'",
    );
    isBroken = false;
    await admin.requeue(fixture.db, id, options);
    const { durationMs } = await fixture.spy.next("job.done");
    await worker.stop({ gracePeriod: { seconds: 0 } });
    const [activity] = await admin.activity(fixture.db, { period: "week" });
    expect(durationMs).toBeLessThan(3_600_000);
    expect(activity?.tookMs?.p99).toBeLessThan(3_600_000);
  },
);

test("records how long due jobs waited and how long their handlers ran", async () => {
  await enqueue("hangs");
  await fixture.rows(
    "update queue_jobs set available_at = now() - interval '1 hour', created_at = now() - interval '2 hours'",
  );
  const startMs = performance.now();
  const worker = await start();
  await fixture.spy.next("job.failed");
  const elapsedMs = performance.now() - startMs;
  await worker.stop({ gracePeriod: { seconds: 0 } });
  const [{ waitedMs, tookMs } = { waitedMs: null, tookMs: null }] = await admin.activity(
    fixture.db,
    {
      period: "day",
    },
  );
  expect((waitedMs?.median ?? 0) / 3_600_000).toBeGreaterThan(0.9);
  expect((waitedMs?.median ?? 0) / 3_600_000).toBeLessThan(1.1);
  expect(tookMs?.p99).toBeGreaterThanOrEqual(45);
  // The histogram rounds by up to 10 %.
  expect(tookMs?.p99).toBeLessThan(1.1 * elapsedMs);
});

test("activity statistics add up the job counts of several workers", async () => {
  const workers = await Promise.all([start(), start(), start()]);
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: 300 }, () => ({ name: "returns" as const, payload: {} })),
    ),
  );
  for (let done = 0; done < 300; done += 1) await fixture.spy.next("job.done");
  await Promise.all(workers.map((worker) => worker.stop()));
  expect(await countsByName()).toEqual({ returns: [300, 0, 0] });
  expect(fixture.spy.all("statement.errored")).toEqual([]);
});

test("the worker that recovers a dead worker's job adds the lost attempt to the activity statistics", async () => {
  const insertExpiredSql = `
    insert into queue_jobs (queue, name, payload, status, attempts, max_attempts, lease_until)
    select 'default', 'returns', '{}', 'running', 1, most, now() - interval '1 second' from unnest(array[1, 2]) as most`;
  await fixture.rows(insertExpiredSql);
  const worker = await start();
  await fixture.spy.next("job.done");
  await fixture.spy.next("job.failed");
  await worker.stop();
  expect(await countsByName()).toEqual({ returns: [1, 1, 1] });
});

test("drainJobs records no activity", async () => {
  await enqueue("returns");
  await drainJobs({
    queue,
    db: fixture.db,
    handlers: { returns: () => undefined },
    only: ["returns"],
  });
  expect(await countsByName()).toEqual({});
});

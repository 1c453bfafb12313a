import { createQueue, defineJob, defineJobs, FailJob, SnoozeJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, forEveryJob, openFixture } from "../../support/fixture.js";

const payload = z.object({});
const queue = createQueue({
  jobs: defineJobs({
    quick: defineJob({ payload, maxAttempts: 3, backoff: { milliseconds: 40 } }),
    growing: defineJob({
      payload,
      backoff: { base: { minutes: 1 }, max: { hours: 1 }, jitter: 0 },
    }),
    standard: defineJob({ payload }),
    long: defineJob({ payload, maxAttempts: 12, backoff: { seconds: 0 } }),
    picky: defineJob({
      payload,
      maxAttempts: 7,
      retryIf: (error, { attempt, maxAttempts }) =>
        error instanceof RangeError && attempt === 1 && maxAttempts === 7,
    }),
    undecided: defineJob({
      payload,
      retryIf: () => {
        throw new Error("no decision");
      },
    }),
    broken: defineJob({ payload, backoff: () => Number.NaN }),
    asynchronous: defineJob({
      payload,
      backoff: (async () => {
        throw new Error("too late");
      }) as never,
      retryIf: (async () => {
        throw new Error("too late");
      }) as never,
    }),
  }),
});

interface Context {
  readonly job: { readonly attempt: number; readonly isLastAttempt: boolean };
}

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createTestWorker = (handler: (context: Context) => void) =>
  createWorker({
    queue,
    db: fixture.db,
    handlers: forEveryJob(queue, handler),
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
  });

describe("retry backoff", () => {
  test("retries after the job's configured backoff", async () => {
    await using worker = createTestWorker(({ job }) => {
      if (job.attempt === 1) throw new Error("not yet");
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "quick", {});

    await fixture.spy.next("job.done");

    const job = await fixture.job(id);
    expect(job).toMatchObject({ status: "done", attempts: 2, leaseVersion: 2 });
    expect(job?.errors).toMatchObject([{ attempt: 1, name: "Error", message: "not yet" }]);
    // Both timestamps come from the server's clock, with at least millisecond precision.
    expect(job?.startedMs).toBeGreaterThanOrEqual(Date.parse(job?.errors[0]?.at ?? "") + 40);
  });

  test("doubles the delay on each retry with exponential backoff", async () => {
    await using worker = createTestWorker(() => {
      throw new Error("no");
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "growing", {});
    const delays: number[] = [];
    for (const attempt of [1, 2, 3]) {
      await fixture.spy.next("attempt.errored", (event) => event.attempt === attempt);
      const job = await fixture.job(id);
      delays.push(((job?.availableMs ?? 0) - Date.parse(job?.errors.at(-1)?.at ?? "")) / 60_000);
      await fixture.rows("update queue_jobs set available_at = now() where id = $1", [id]);
    }
    expect(delays.map((delay) => Math.round(delay * 100) / 100)).toEqual([1, 2, 4]);
  });

  test("waits about five seconds by default", async () => {
    await using worker = createTestWorker(() => {
      throw new Error("no");
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "standard", {});
    await fixture.spy.next("attempt.errored");
    const job = await fixture.job(id);
    const delayMs = (job?.availableMs ?? 0) - Date.parse(job?.errors[0]?.at ?? "");
    expect(delayMs).toBeGreaterThanOrEqual(3_749);
    expect(delayMs).toBeLessThanOrEqual(5_001);
  });

  test("falls back to the default delay if backoff returns NaN", async () => {
    await using worker = createTestWorker(() => {
      throw new Error("no");
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "broken", {});
    const { retryInMs } = await fixture.spy.next("attempt.errored");
    expect(retryInMs).toBeGreaterThanOrEqual(3_750);
    expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 1 });
  });
});

describe("maxAttempts", () => {
  test("fails the job after its last attempt and keeps each attempt's error", async () => {
    const lastAttemptFlags: boolean[] = [];
    await using worker = createTestWorker(({ job }) => {
      lastAttemptFlags.push(job.isLastAttempt);
      throw new Error(`attempt ${job.attempt}`);
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "quick", {});

    await fixture.spy.next("job.failed");

    expect(lastAttemptFlags).toEqual([false, false, true]);
    const job = await fixture.job(id);
    expect(job).toMatchObject({
      status: "failed",
      outcome: "failed",
      attempts: 3,
      lastError: "Error: attempt 3",
    });
    expect(job?.errors.map(({ attempt }) => attempt)).toEqual([1, 2, 3]);
    expect(fixture.spy.all("attempt.errored")).toHaveLength(2);
  });

  test("keeps only the last ten errors", async () => {
    await using worker = createTestWorker(({ job }) => {
      throw new Error(`attempt ${job.attempt}`);
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "long", {});
    await fixture.spy.next("job.failed");
    const job = await fixture.job(id);
    expect(job?.errors.map(({ attempt }) => attempt)).toEqual([3, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
  });

  test("can be overridden per job at enqueue time", async () => {
    await using worker = createTestWorker(() => {
      throw new Error("no");
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "quick", {}, { maxAttempts: 1 });
    await fixture.spy.next("job.failed");
    expect(await fixture.job(id)).toMatchObject({ status: "failed", attempts: 1 });
  });
});

describe("retryIf", () => {
  test("retries a job only for the errors that retryIf accepts", async () => {
    await using worker = createTestWorker(({ job }) => {
      throw job.attempt === 1 ? new RangeError("try again") : new TypeError("hopeless");
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "picky", {});
    await fixture.spy.next("attempt.errored");
    expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 1 });
    await fixture.rows("update queue_jobs set available_at = now() where id = $1", [id]);
    await fixture.spy.next("job.failed");
    expect(await fixture.job(id)).toMatchObject({ status: "failed", attempts: 2 });
  });

  test("retries the job if retryIf throws", async () => {
    await using worker = createTestWorker(() => {
      throw new Error("no");
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "undecided", {});
    await fixture.spy.next("attempt.errored");
    const job = await fixture.job(id);
    expect(job).toMatchObject({ status: "queued", attempts: 1 });
    expect(job?.errors).toMatchObject([{ message: "no" }]);
  });
});

test.each([
  ["undecided", { retryIf: "no decision" }],
  [
    "broken",
    { backoff: "backoff must be a function that returns a duration or a number, got NaN." },
  ],
  [
    "asynchronous",
    {
      backoff: "backoff must not be an async function.",
      retryIf: "retryIf must not be an async function.",
    },
  ],
] as const)(
  "reports a faulty backoff or retryIf function once per job name: %s",
  async (name, faults) => {
    await using worker = createTestWorker(() => {
      throw new Error("no");
    });
    await worker.start();
    for (let nth = 0; nth < 3; nth += 1) await queue.enqueueNow(fixture.db, name as "broken", {});
    for (let nth = 0; nth < 3; nth += 1) {
      const { retryInMs } = await fixture.spy.next("attempt.errored");
      expect(retryInMs).toBeGreaterThan(3_000);
    }
    const events = fixture.spy.all("option.errored");
    expect(events.every(({ jobName }) => jobName === name)).toBe(true);
    expect(events).toHaveLength(Object.keys(faults).length);
    const messages = events.map(({ option, error }) => [option, error.message] as const);
    expect(Object.fromEntries(messages)).toEqual(faults);
  },
);

describe("FailJob, SnoozeJob and retry timing", () => {
  test("FailJob fails the job immediately even if attempts remain", async () => {
    await using worker = createTestWorker(() => {
      throw new FailJob("the account was closed", { cause: new Error("410") });
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "quick", {});
    await fixture.spy.next("job.failed");
    expect(await fixture.job(id)).toMatchObject({
      status: "failed",
      attempts: 1,
      lastError: "FailJob: the account was closed",
    });
  });

  test("SnoozeJob runs the job again later and uses up no attempt", async () => {
    let starts = 0;
    await using worker = createTestWorker(({ job }) => {
      starts += 1;
      expect(job.attempt).toBe(1);
      if (starts <= 5) throw new SnoozeJob({ delay: { milliseconds: 1 } });
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "quick", {});
    await fixture.spy.next("job.done");
    expect(starts).toBe(6);
    expect(fixture.spy.all("job.snoozed")).toHaveLength(5);
    expect(await fixture.job(id)).toMatchObject({
      status: "done",
      attempts: 1,
      leaseVersion: 6,
      errors: [],
    });
  });

  test("a retry starts on time regardless of the poll interval", async () => {
    await using worker = createWorker({
      queue,
      db: fixture.db,
      handlers: forEveryJob(queue, ({ job }: Context) => {
        if (job.attempt === 1) throw new Error("once");
      }),
      pollInterval: { hours: 1 },
      // Disables LISTEN, so no notification can wake the worker.
      throughPooler: true,
      instrumentation: fixture.spy.listener,
    });
    const { id } = await queue.enqueueNow(fixture.db, "quick", {});
    await worker.start();
    await fixture.spy.next("attempt.errored");
    await fixture.spy.next("job.done");
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 2 });
  });

  test("SnoozeJob makes the job due after its delay", async () => {
    await using worker = createTestWorker(() => {
      throw new SnoozeJob({ delay: { seconds: 90 } });
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "quick", {});
    await fixture.spy.next("job.snoozed");
    const job = await fixture.job(id);
    expect(job).toMatchObject({ status: "queued", attempts: 0, lockedBy: null });
    expect((job?.availableMs ?? 0) - (job?.startedMs ?? 0)).toBeGreaterThanOrEqual(90_000);
  });
});

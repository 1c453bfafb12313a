/** Which aborts by a drain's deadline use an attempt. */
import { once } from "node:events";
import { createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS, type DriverUnderTest } from "../support/drivers.js";
import { createGate, openFixture } from "../support/fixture.js";
import { createSkippableClock, NEVER_MS, setTiming } from "../support/timing.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const CALL_MINUTES = 50;

const settings = {
  payload: z.null(),
  lease: { days: 1 },
  timeout: null,
  maxAttempts: 2,
  backoff: { hours: 1 },
};
const job = defineJob(settings);
const queue = createQueue({
  jobs: {
    urgent: defineJob({ ...settings, priority: 0 }),
    throws: job,
    returns: job,
    "no retries": defineJob({ ...settings, retryIf: () => false }),
    step: job,
    "step with one try": job,
    batch: job,
    snoozes: job,
    "step before the abort": job,
    "step after the abort": job,
    "hands over": defineJob({ ...settings, doneOnReturn: true }),
  },
});
const admin = createAdmin({ queue });
type Name = keyof typeof queue.jobs;
type Context = { readonly signal: AbortSignal };

interface Call {
  /** How long the work takes. @default longer than any call */
  readonly minutes?: number;
  /** How long an urgent job holds the only slot. */
  readonly urgentMinutes?: number;
  readonly startupMinutes?: number;
}

function createApp({ open }: DriverUnderTest, concurrency = 1) {
  const { db, close } = open(fixture.url);
  onTestFinished(close);
  setTiming({ drainGraceMs: 0, afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
  const clock = createSkippableClock(fixture.spy);
  const hookErrors: unknown[] = [];
  const lastAttempts: boolean[] = [];
  let calls = 0;

  async function call({ minutes = Infinity, urgentMinutes = 0, startupMinutes = 0 }: Call = {}) {
    calls += 1;
    const leftMinutes = CALL_MINUTES - urgentMinutes - startupMinutes;
    async function work({ signal }: Context): Promise<void> {
      clock.skip(Math.min(minutes, leftMinutes) * 60_000 - 3_000);
      if (minutes >= leftMinutes) await once(signal, "abort");
      signal.throwIfAborted();
    }
    const handlers = defineHandlers(queue, {
      urgent: () => clock.skip(urgentMinutes * 60_000),
      throws: work,
      returns: (context) => work(context).catch(() => undefined),
      "no retries": work,
      step: (context) =>
        context
          .step("work", () => work(context))
          .finally(() => lastAttempts.push(context.job.isLastAttempt)),
      "step with one try": (context) =>
        context.step("work", () => work(context), { maxAttempts: 1 }),
      batch: {
        batch: { max: 10 },
        async run({ jobs }) {
          await work(jobs[0] as Context).catch((error) => jobs.map((each) => each.reject(error)));
        },
      },
      snoozes: (context) =>
        work(context).catch(() => Promise.reject(new SnoozeJob({ delay: { seconds: 0 } }))),
      async "step before the abort"(context) {
        await context.step(`part ${calls}`, () => null);
        await context.step("rest", () => work(context));
      },
      async "step after the abort"({ step }) {
        await step(`part ${calls}`, async () => {
          clock.skip(CALL_MINUTES * 60_000 - 3_000);
          await fixture.spy.next("job.done", ({ jobName }) => jobName === "hands over");
        });
        await step("rest", () => null);
      },
      "hands over": ({ signal }) => once(signal, "abort").then(() => undefined),
    });
    if (urgentMinutes > 0) await queue.enqueueNow(db, "urgent", null);
    await fixture.rows("update queue_jobs set available_at = least(available_at, now())");
    return createDrain({
      queue,
      db,
      handlers,
      concurrency,
      maxDuration: { minutes: CALL_MINUTES },
      instrumentation: [
        fixture.spy.listener,
        {
          event: ({ type }) =>
            void (type === "worker.started" && clock.skip(startupMinutes * 60_000)),
        },
      ],
      around: (_, run) =>
        run().catch((error: unknown) => {
          hookErrors.push(Object(error).code);
          throw error;
        }),
    }).now();
  }

  const enqueue = async (name: Name) => (await queue.enqueueNow(db, name, null)).id;
  return { call, enqueue, hookErrors, lastAttempts };
}

describe.for(DRIVERS)("on $driver", (driver) => {
  test.for(["throws", "returns", "no retries", "step", "step with one try", "batch"] as const)(
    "the job %j times out in each whole call, fails, and finishes after a requeue",
    async (name) => {
      const { call, enqueue, hookErrors, lastAttempts } = createApp(driver);
      const id = await enqueue(name);
      const { nextDueAt, ...first } = await call();
      expect(first).toEqual({ done: 0, retrying: 1, failed: 0, cutOff: 0 });
      expect(nextDueAt?.getTime()).toBeGreaterThan(Date.now() + 50 * 60_000);
      expect(await call()).toEqual({ done: 0, retrying: 0, failed: 1, cutOff: 0, nextDueAt: null });
      expect(await fixture.job(id)).toMatchObject({
        attempts: 2,
        lastError: expect.stringMatching(/^ATTEMPT_TIMED_OUT.* whole call.* Raise maxDuration/),
      });
      expect(hookErrors).toEqual(["ATTEMPT_TIMED_OUT", "ATTEMPT_TIMED_OUT"]);
      expect(lastAttempts).toEqual(name === "step" ? [false, true] : []);
      await admin.requeue(fixture.db, id);
      expect(await call({ minutes: 10 })).toMatchObject({ done: 1 });
    },
  );

  test("a batch that is too long is split for free, and then each job times out alone", async () => {
    const { call, enqueue } = createApp(driver);
    const [first, second] = [await enqueue("batch"), await enqueue("batch")];
    for (let calls = 0; calls < 2; calls += 1)
      expect(await call()).toMatchObject({ cutOff: 2, retrying: 0 });
    expect(await call()).toMatchObject({ cutOff: 0, retrying: 1 });
    expect([await fixture.job(first), await fixture.job(second)]).toMatchObject([
      { attempts: 1 },
      { attempts: 0 },
    ]);
  });
});

const [driver] = DRIVERS as [DriverUnderTest];

test.for<[string, Name, Call]>([
  ["starts late during a peak of urgent jobs", "throws", { minutes: 45, urgentMinutes: 11 }],
  ["has no retries, and starts late", "no retries", { minutes: 45, urgentMinutes: 11 }],
  ["starts late after a slow startup", "throws", { minutes: 45, startupMinutes: 11 }],
  ["snoozes at the abort", "snoozes", {}],
  ["finishes a step in each call", "step before the abort", {}],
])("a job that %s keeps its attempts, and then finishes", async ([, name, busy]) => {
  const { call, enqueue, hookErrors } = createApp(driver);
  const id = await enqueue(name);
  for (let calls = 0; calls < 3; calls += 1)
    expect(await call(busy)).toMatchObject({ cutOff: 1, retrying: 0, failed: 0 });
  expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0, errors: [] });
  expect(hookErrors).toEqual([]);
  await call({ minutes: 45 });
  expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1 });
});

test("work that ends just after the abort is kept, and is no timeout", async () => {
  const { call, enqueue } = createApp(driver, 2);
  await enqueue("hands over");
  const id = await enqueue("step after the abort");
  expect(await call()).toMatchObject({ done: 1, cutOff: 1, retrying: 0 });
  expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
});

test.for([
  ["waits for its turn behind a job that finishes late", 30, { cutOff: 1, retrying: 0 }],
  ["runs beside a quick job of its name", 1, { cutOff: 0, retrying: 1 }],
] as const)(
  "only a job that is too long uses an attempt: one that %s",
  async ([, minutes, expected]) => {
    setTiming({ drainGraceMs: 0, afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
    const clock = createSkippableClock(fixture.spy);
    const { id } = await queue.enqueueNow(fixture.db, "throws", null);
    await queue.enqueueNow(fixture.db, "throws", null);
    const bothStarted = createGate();
    const result = await createDrain({
      queue,
      db: fixture.db,
      only: ["throws"],
      maxDuration: { minutes: CALL_MINUTES },
      instrumentation: fixture.spy.listener,
      handlers: {
        async throws({ job, signal }) {
          if (job.id === id) return bothStarted.opened.then(() => clock.skip(minutes * 60_000));
          bothStarted.open();
          await fixture.spy.next("job.done");
          clock.skip((CALL_MINUTES - minutes) * 60_000 - 3_000);
          await once(signal, "abort");
          signal.throwIfAborted();
        },
      },
    }).now();
    expect(result).toMatchObject({ done: 1, ...expected });
  },
);

test.for([
  ["is overtaken by a slow job, in its tenth call", 9, true, { cutOff: 1, retrying: 0 }],
  ["is overtaken by a slow job, in its eleventh call", 10, true, { cutOff: 0, retrying: 1 }],
  ["waits behind a slow job, in its eleventh call", 10, false, { cutOff: 1, retrying: 0 }],
] as const)(
  "beside slow jobs of its name, a job that is too long ends: one that %s",
  async ([, earlierCalls, isOvertaken, expected]) => {
    setTiming({ drainGraceMs: 0, afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
    const clock = createSkippableClock(fixture.spy);
    const first = await queue.enqueueNow(fixture.db, "throws", null);
    const second = await queue.enqueueNow(fixture.db, "throws", null);
    const { id } = isOvertaken ? first : second;
    await fixture.rows("update queue_jobs set lease_version = $2 where id = $1", [
      id,
      earlierCalls,
    ]);
    const bothStarted = createGate();
    const result = await createDrain({
      queue,
      db: fixture.db,
      only: ["throws"],
      maxDuration: { minutes: CALL_MINUTES },
      instrumentation: fixture.spy.listener,
      handlers: {
        async throws({ job, signal }) {
          if (job.id === second.id) bothStarted.open();
          if (job.id !== id) return bothStarted.opened.then(() => clock.skip(30 * 60_000));
          await fixture.spy.next("job.done");
          clock.skip((CALL_MINUTES - 30) * 60_000 - 3_000);
          await once(signal, "abort");
          signal.throwIfAborted();
        },
      },
    }).now();
    expect(result).toMatchObject({ done: 1, ...expected });
  },
);

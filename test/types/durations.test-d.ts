import { drizzle } from "drizzle-orm/node-postgres";
import {
  type Backoff,
  createQueue,
  type Duration,
  defineJob,
  defineJobs,
  type JobSettings,
  type QueueLimits,
  SnoozeJob,
  type StartLimit,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, type StepOptions } from "drizzle-queue/worker";
import pg from "pg";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

const payload = z.object({ n: z.number() });
const time: Duration = { minutes: 1, milliseconds: 500 };
const jobs = defineJobs({ report: defineJob({ payload, lease: time, timeout: null }) });
const limits: QueueLimits = { default: { starts: { count: 1, per: time } } };
const queue = createQueue({ jobs, limits });
const db = drizzle(new pg.Pool());
const handlers = { report: () => undefined };

test("every time option accepts a Duration", async () => {
  expectTypeOf({ backoff: time, timeout: time }).toExtend<JobSettings & StepOptions>();
  defineJob({ payload, backoff: { base: time, max: time, factor: 3 } });
  defineJob({ payload, backoff: (attempt) => ({ seconds: 2 ** attempt }) });
  const job = await queue.enqueueNow(db, "report", { n: 1 }, { delay: time });
  await queue.waitForJob(db, job, { timeout: time });
  const worker = createWorker({
    queue,
    db,
    handlers,
    pollInterval: time,
    retention: { done: time },
  });
  await worker.stop({ gracePeriod: time });
  createDrain({
    queue,
    db,
    maxDuration: time,
    handlers: { report: (job) => void expectTypeOf(job.payload).toEqualTypeOf<{ n: number }>() },
    schedules: { daily: { job: "report", cron: "@daily", payload: { n: 1 }, maxLate: time } },
  });
  throw new SnoozeJob({ delay: time, throttle: "queue" });
});

test("a bare number, a misspelt unit and a missing duration do not compile", () => {
  // @ts-expect-error a bare number
  defineJob({ payload, timeout: 5_000 });
  // @ts-expect-error a bare number
  defineJob({ payload, backoff: 5_000 });
  // @ts-expect-error a misspelt unit
  defineJob({ payload, lease: { second: 5 } });
  // @ts-expect-error a misspelt unit
  defineJob({ payload, backoff: { second: 5 } });
  // @ts-expect-error `max` is required
  defineJob({ payload, backoff: { base: time } });
  // @ts-expect-error a string is not a valid time
  defineJob({ payload, backoff: () => "5s" });
  // @ts-expect-error `backoff` must be synchronous
  defineJob({ payload, backoff: async () => time });
  // @ts-expect-error a rate needs a period
  createQueue({ jobs, limits: { default: { starts: { count: 1 } } } });
  // @ts-expect-error the two forms of the option are mutually exclusive
  createQueue({ jobs, limits: { default: { starts: { count: 1, per: time, perMs: 5 } } } });
  // @ts-expect-error a snooze needs a delay
  throw new SnoozeJob({ throttle: "queue" });
});

test("definitions and limits expose their durations in milliseconds", async () => {
  expectTypeOf(jobs.report.leaseMs).toEqualTypeOf<number>();
  expectTypeOf(jobs.report.timeoutMs).toEqualTypeOf<number | null>();
  expectTypeOf(jobs.report.backoff).toEqualTypeOf<Backoff | undefined>();
  expectTypeOf(new SnoozeJob({ delay: time }).delayMs).toEqualTypeOf<number>();
  expectTypeOf(queue.limits["default"]?.starts).toEqualTypeOf<StartLimit | undefined>();
  const [override] = await createAdmin({ queue }).listOverrides(db);
  expectTypeOf(override?.limit.perKey?.starts).toEqualTypeOf<StartLimit | undefined>();
});

test("a rate that the library has returned can be passed back", () => {
  expectTypeOf<{ default: { starts: StartLimit } }>().toExtend<QueueLimits>();
  createQueue({ jobs, limits: queue.limits });
  const admin = createAdmin({ queue });
  void admin
    .listOverrides(db)
    .then(([first]) => first && admin.setLimit(db, { queue: "a" }, first.limit));
});

test("a backoff whose second parameter is not the error does not compile", () => {
  const withDefault = (attempt: number, baseMs = 1_000) => attempt * baseMs;
  const withOptions = (attempt: number, options?: { baseMs?: number }) =>
    attempt * (options?.baseMs ?? 1);
  // @ts-expect-error it would get the error as `baseMs`
  defineJob({ payload, backoff: withDefault });
  // @ts-expect-error it would get the error as `options`
  defineJob({ payload, backoff: withOptions });
  // @ts-expect-error the same, in place
  defineJob({ payload, backoff: (attempt, baseMs = 1_000) => attempt * baseMs });
  // @ts-expect-error the same, for a step
  void ({ backoff: withDefault } satisfies StepOptions);
  defineJob({ payload, backoff: (attempt) => withDefault(attempt) });
});

import { drizzle } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  defineJobs,
  type IntervalUserScheduleOptions,
  type UserScheduleOptions,
} from "drizzle-queue";
import { createDashboard } from "drizzle-queue/dashboard";
import { createScheduler, type Occurrence, type Schedules } from "drizzle-queue/scheduler";
import { createWorker, type WorkerOptions } from "drizzle-queue/worker";
import pg from "pg";
import { describe, expectTypeOf, test } from "vitest";
import { z } from "zod";

const jobs = defineJobs({
  report: defineJob({
    payload: z.object({ day: z.string(), format: z.enum(["pdf", "csv"]).default("pdf") }),
  }),
  sweep: defineJob({ payload: z.object({}) }),
  tick: defineJob({ payload: z.void() }),
  anything: defineJob({ payload: z.unknown() }),
});
const queue = createQueue({ jobs });
const db = drizzle(new pg.Pool());
const cron = "0 3 * * *";

test("Schedules takes either cron or every", () => {
  const every = { minutes: 90 };
  const schedules: Schedules<typeof jobs> = {
    derived: { job: "report", every, payload: ({ dueAt }) => ({ day: dueAt.toISOString() }) },
    // @ts-expect-error: both cron and every
    both: { job: "tick", every, cron },
    // @ts-expect-error: an interval has no time zone
    zoned: { job: "tick", every, timeZone: "UTC" },
    // @ts-expect-error: the payload is missing
    empty: { job: "report", every },
  };
  createWorker({ queue, db, only: ["tick"], handlers: { tick() {} }, schedules });
  createDashboard({ queue, db, basePath: "/", authorize: () => true, schedules });
  type Declared = NonNullable<WorkerOptions<typeof jobs, typeof db, "tick">["schedules"]>;
  expectTypeOf<Declared[string]["timeZone"]>().toEqualTypeOf<string | undefined>();
  void ((declared: Declared): Schedules<typeof jobs> => declared);
});

describe("createScheduler", () => {
  test("accepts the scheduled job's payload, or a function that returns it", () => {
    createScheduler({
      queue,
      db,
      schedules: {
        fixed: { job: "report", cron, payload: { day: "2026-01-01" } },
        derived: {
          job: "report",
          cron,
          payload: (occurrence) => {
            expectTypeOf(occurrence).toEqualTypeOf<Occurrence>();
            return { day: occurrence.dueAt.toISOString(), format: "csv" };
          },
        },
        tick: { job: "tick", cron },
        anything: { job: "anything", cron, payload: ({ dueAt }) => [dueAt.toISOString()] },
        sweep: { job: "sweep", cron, payload: {}, options: { priority: 1 }, overlap: "skip" },
      },
    });
  });

  test("schedules that would be rejected at run time do not compile", () => {
    createScheduler({
      queue,
      db,
      schedules: {
        // @ts-expect-error no job has this name
        misspelt: { job: "reprot", cron, payload: { day: "" } },
        // @ts-expect-error the day is a string
        wrong: { job: "report", cron, payload: { day: 1 } },
        // @ts-expect-error a payload function must return the job's payload type
        derived: { job: "report", cron, payload: () => ({ day: 1 }) },
        // @ts-expect-error the payload is not optional
        without: { job: "report", cron },
        // @ts-expect-error a scheduled job is due at its occurrence
        delayed: { job: "report", cron, payload: { day: "" }, options: { delay: { days: 1 } } },
        // @ts-expect-error a fixed key would be the same for every occurrence
        keyed: { job: "report", cron, payload: { day: "" }, options: { idempotencyKey: "x" } },
        // @ts-expect-error not a valid `overlap` value
        overlapping: { job: "report", cron, payload: { day: "" }, overlap: "queue" },
      },
    });
    // @ts-expect-error schedules are required
    createScheduler({ queue, db });
  });

  test("accepts separately declared schedules", () => {
    const schedules = {
      nightly: { job: "report", cron, payload: ({ dueAt }) => ({ day: dueAt.toISOString() }) },
    } satisfies Schedules<typeof jobs>;
    createScheduler({ queue, db, schedules });
  });
});

test("a user schedule takes its job's payload without the dueAtField property", async () => {
  createScheduler({ queue, db, userSchedules: true });
  const when = { key: "ada", cron };
  await db.transaction(async (tx) => {
    const { nextDueAt } = await queue.schedule(tx, "report", {}, { ...when, dueAtField: "day" });
    expectTypeOf(nextDueAt).toEqualTypeOf<Date | null>();
    // @ts-expect-error The day is missing.
    await queue.schedule(tx, "report", {}, when);
    const partial: Omit<{ day: string; format: "pdf" }, "day"> = { format: "pdf" };
    // @ts-expect-error Only `dueAtField` makes the day optional.
    await queue.schedule(tx, "report", partial, when);
    // @ts-expect-error The field does not accept a timestamp.
    await queue.schedule(tx, "report", { day: "" }, { ...when, dueAtField: "format" });
  });
  // @ts-expect-error `unschedule` requires a transaction.
  await queue.unschedule(db, "report", { key: "ada" });
  // @ts-expect-error `pauseSchedule` requires a transaction.
  await queue.pauseSchedule(db, "report", { key: "ada" });
  // @ts-expect-error There is no such job.
  await db.transaction((tx) => queue.resumeSchedule(tx, "repot", { key: "ada" }));
});

test("a wrapper of queue.schedule can pass its options on", () => {
  const wrapper: Pick<typeof queue, "schedule"> = {
    schedule: (tx, name, payload, options) => queue.schedule(tx, name, payload, options),
  };
  expectTypeOf(wrapper.schedule).toEqualTypeOf(queue.schedule);
});

test("a user schedule takes either cron or every", () =>
  void ((either: UserScheduleOptions | IntervalUserScheduleOptions, isDaily: boolean) =>
    db.transaction(async (tx) => {
      const [key, every] = ["ada", { minutes: 90 }];
      const stored = await queue.schedule(tx, "report", {}, { key, every, dueAtField: "day" });
      expectTypeOf(stored.id).toBeNumber();
      await queue.schedule(tx, "sweep", {}, either);
      await queue.schedule(tx, "sweep", {}, isDaily ? { key, cron } : { key, every });
      await queue.schedule(tx, "sweep", {}, { key, ...(isDaily ? { cron } : { every }) });
      // @ts-expect-error Neither is given.
      await queue.schedule(tx, "sweep", {}, { key });
      // @ts-expect-error Both are given.
      await queue.schedule(tx, "sweep", {}, { key, cron, every });
      // @ts-expect-error There is no such unit.
      await queue.schedule(tx, "sweep", {}, { key, every: { months: 1 } });
    })));

import { drizzle } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  defineJobs,
  type IntervalUserScheduleOptions,
  type KeyInput,
  type UserScheduleOptions,
} from "drizzle-queue";
import { createDashboard } from "drizzle-queue/dashboard";
import type { createDrain } from "drizzle-queue/drain";
import {
  type AnySchedules,
  createScheduler,
  type Occurrence,
  type Schedules,
} from "drizzle-queue/scheduler";
import { createWorker, type WorkerOptions } from "drizzle-queue/worker";
import pg from "pg";
import { describe, expectTypeOf, test, vi } from "vitest";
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

test("intervals are accepted, while the types of earlier releases still have a cron string", () => {
  const every = { minutes: 90 };
  const schedules: AnySchedules<typeof jobs> = {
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
  expectTypeOf<Declared[string]["cron"]>().toEqualTypeOf<string>();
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
        delayed: {
          job: "report",
          cron,
          payload: { day: "" },
          options: { delay: { milliseconds: 5 } },
        },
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

test("mocks and wrappers of queue.schedule see a cron string", () => {
  const wrapper: Pick<typeof queue, "schedule"> = {
    async schedule(tx, name, payload, options) {
      await queue.schedule(tx, name, payload, { ...options, cron: options.cron.trim() });
      await queue.schedule(tx, name, payload, { ...options, timeZone: "Europe/Berlin" });
      const { cron: pattern, ...rest } = options;
      await queue.schedule(tx, name, payload, { ...rest, cron: pattern });
      expectTypeOf<UserScheduleOptions<string, KeyInput>>(options).toHaveProperty("cron");
      return queue.schedule(tx, name, payload, options);
    },
  };
  vi.spyOn(wrapper, "schedule").mockImplementation(async (_tx, _name, _payload, options) => ({
    id: options.cron.length,
    nextDueAt: null,
  }));
  expectTypeOf<Parameters<typeof queue.schedule>[3]["cron"]>().toEqualTypeOf<string>();
});

test("the parameter types of the functions that take schedules have a cron string", () => {
  type Create =
    | typeof createWorker
    | typeof createDrain
    | typeof createScheduler
    | typeof createDashboard;
  type Given = NonNullable<Parameters<Create>[0]["schedules"]>;
  expectTypeOf<Given[string]["cron"]>().toEqualTypeOf<string>();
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

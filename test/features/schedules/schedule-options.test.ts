import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, isQueueError } from "drizzle-queue";
import { createScheduler } from "drizzle-queue/scheduler";
import pg from "pg";
import { describe, expect, test } from "vitest";
import { z } from "zod";

const queue = createQueue({
  jobs: defineJobs({
    note: defineJob({ payload: z.object({ text: z.string() }) }),
    keyed: defineJob({ payload: z.object({ day: z.string() }), idempotencyKey: (p) => p.day }),
  }),
});
const db = drizzle(new pg.Pool());
const valid = { job: "note", cron: "0 3 * * *", payload: { text: "x" } };
const keyed = { job: "keyed", cron: "0 * * * *" };

const create = (options: object) => createScheduler(options as never);
const catchError = (options: object): { code: string; message: string } => {
  try {
    create(options);
  } catch (error) {
    if (isQueueError(error)) return { code: error.code, message: error.message };
    throw error;
  }
  throw new Error("It was accepted.");
};
const withSchedule = (schedule: unknown) => ({ queue, db, schedules: { nightly: schedule } });

describe("invalid createScheduler() options", () => {
  test.each([
    [
      "a missing queue",
      { db, schedules: { nightly: valid } },
      "queue must be created by createQueue()",
    ],
    [
      "a missing database",
      { queue, schedules: { nightly: valid } },
      "db must be a Drizzle database",
    ],
    ["missing schedules", { queue, db }, "schedules must be an object with at least one schedule"],
    ["empty schedules", { queue, db, schedules: {} }, "schedules must be an object with"],
    ["an unknown option", { queue, db, schedules: {}, poll: 1 }, 'unknown option "poll"'],
    ["an empty name", { queue, db, schedules: { "": valid } }, "a schedule's name must be 1 to"],
    ["a schedule that is not an object", withSchedule(5), "schedules.nightly must be an object"],
    [
      "an enqueue option outside of options",
      withSchedule({ ...valid, priority: 1 }),
      'unknown option "priority"',
    ],
    [
      "runAt in a schedule",
      withSchedule({ ...valid, options: { runAt: new Date() } }),
      "when its job is due",
    ],
    ["an unknown overlap value", withSchedule({ ...valid, overlap: "wait" }), "overlap must be"],
    [
      "maxLate below a second",
      withSchedule({ ...valid, maxLate: { milliseconds: 5 } }),
      "maxLate must be",
    ],
    [
      "a missing cron pattern",
      withSchedule({ ...valid, cron: undefined }),
      "schedules.nightly.cron must be",
    ],
    [
      "an invalid cron pattern",
      withSchedule({ ...valid, cron: "0 25 * * *" }),
      "schedules.nightly.cron",
    ],
    [
      "an impossible date",
      withSchedule({ ...valid, cron: "0 0 30 2 *" }),
      "schedules.nightly.cron",
    ],
    ["an unknown zone", withSchedule({ ...valid, timeZone: "Mars/Olympus" }), "nightly.timeZone"],
    [
      "an out-of-range enqueue option",
      withSchedule({ ...valid, options: { priority: 10 } }),
      "priority must be",
    ],
    [
      "a constant idempotency key",
      withSchedule({ ...keyed, payload: { day: "same" } }),
      "schedules.nightly: Its idempotency key is the same at its next occurrence",
    ],
    ["invalid instrumentation", { ...withSchedule(valid), instrumentation: {} }, "instrumentation"],
  ])("rejects %s", (_, options, text) => {
    const { code, message } = catchError(options);
    expect(code).toBe("INVALID_OPTION");
    expect(message).toContain(text);
  });

  test("rejects an unknown job name", () => {
    expect(catchError(withSchedule({ ...valid, job: "none" })).code).toBe("UNKNOWN_JOB");
  });

  test("rejects an invalid payload, including one returned by a function", () => {
    for (const payload of [{ text: 1 }, () => ({ text: 1 })])
      expect(catchError(withSchedule({ ...valid, payload })).code).toBe("INVALID_PAYLOAD");
  });

  test.each([
    ["the hour, in an hourly schedule", "0 * * * *", (at: Date) => `${at.getUTCHours()}`],
    ["the minute, in an every-minute schedule", "* * * * *", (at: Date) => `${at.getUTCMinutes()}`],
    ["the weekday, in a daily schedule", "0 3 * * *", (at: Date) => `${at.getUTCDay()}`],
    ["the month, in a monthly schedule", "0 0 1 * *", (at: Date) => `${at.getUTCMonth()}`],
    ["a constant, in a yearly schedule", "0 0 1 1 * ", () => "same"],
  ])(
    "rejects a schedule whose occurrences would share an idempotency key: %s",
    (_, cron, keyOf) => {
      const payload = ({ dueAt }: { dueAt: Date }) => ({ day: keyOf(dueAt) });
      expect(catchError(withSchedule({ ...keyed, cron, payload })).message).toContain(
        "is the same at",
      );
    },
  );

  test("rejects an async payload function without causing an unhandled rejection", async () => {
    const unhandled: unknown[] = [];
    const listener = (reason: unknown) => void unhandled.push(reason);
    process.on("unhandledRejection", listener);
    const payload = async () => {
      throw new Error("nobody awaits this");
    };
    expect(catchError(withSchedule({ ...valid, payload })).message).toContain(
      "schedules.nightly.payload must not be an async function",
    );
    await new Promise((done) => setTimeout(done, 20));
    process.off("unhandledRejection", listener);
    expect(unhandled).toEqual([]);
  });

  test("rejects an array or an object with a custom prototype as schedules", () => {
    for (const schedules of [[valid], { __proto__: valid, x: valid }])
      expect(catchError({ queue, db, schedules }).message).toContain("schedules must be an object");
  });

  test("rethrows the error of a payload function", () => {
    const payload = () => {
      throw new RangeError("mine");
    };
    expect(() => create(withSchedule({ ...valid, payload }))).toThrow(RangeError);
  });

  test("rejects a database with an unsupported driver", () => {
    const other = { transaction: () => undefined, execute: () => undefined };
    const { code, message } = catchError({ ...withSchedule(valid), db: other });
    expect(code).toBe("UNSUPPORTED_DRIVER");
    expect(message).toContain("createScheduler()");
  });
});

describe("valid createScheduler() options", () => {
  test("accepts an idempotency key that changes hourly, daily or monthly", () => {
    for (const length of [13, 10, 7]) {
      const payload = ({ dueAt }: { dueAt: Date }) => ({
        day: dueAt.toISOString().slice(0, length),
      });
      expect(() => create(withSchedule({ ...keyed, payload }))).not.toThrow();
    }
  });

  test("accepts a pattern whose year has passed, since its last occurrence may have been missed", () => {
    const cron = "0 0 3 31 12 * 2025";
    expect(() => create(withSchedule({ ...valid, cron }))).not.toThrow();
  });

  test("accepts a constant payload if idempotencyKey is null", () => {
    const always = { ...keyed, payload: { day: "same" }, options: { idempotencyKey: null } };
    expect(() => create(withSchedule(always))).not.toThrow();
  });
});

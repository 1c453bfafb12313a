import { JobFailedError } from "drizzle-queue";
import { describe, expect, test } from "vitest";
import { z } from "zod";
import { clampedDurationMs, durationMs } from "../../../src/base/duration.js";
import { defineJob } from "../../../src/define/define-job.js";
import {
  parseSleepTime,
  parseWaitTimeout,
  stepIdempotencyKey,
  toChildResult,
  unwrapChildResult,
} from "../../../src/features/steps/create-steps.js";

describe("a step's idempotency key", () => {
  const keyInput = { jobId: 1, createdMs: 5, restartId: 0, name: "pay" };

  test("is a deterministic UUID", () => {
    expect(stepIdempotencyKey(keyInput)).toBe(stepIdempotencyKey({ ...keyInput }));
    // This value must never change: after an upgrade, an external service would treat a retry as a
    // new request.
    expect(stepIdempotencyKey(keyInput)).toBe("67e19aaa-8766-8971-9d92-44af7c8a45c4");
    expect(z.uuid().safeParse(stepIdempotencyKey(keyInput)).success).toBe(true);
  });

  test("differs for a different step, job or restart", () => {
    const others = [{ jobId: 2 }, { createdMs: 6 }, { restartId: 1 }, { name: "pay2" }];
    const keys = [{}, ...others].map((other) => stepIdempotencyKey({ ...keyInput, ...other }));
    expect(new Set(keys).size).toBe(5);
  });
});

describe("duration parsing", () => {
  test("adds up the units", () => {
    expect(durationMs("x", { days: 1, hours: 2, minutes: 3, seconds: 4.5 })).toBe(93_784_500);
    expect(durationMs("x", { days: 1, hours: undefined })).toBe(86_400_000);
    expect(durationMs("x", {})).toBeUndefined();
    expect(clampedDurationMs("x", { as: "a" } as never, ["as"])).toBeUndefined();
  });

  test.each([
    [
      { weeks: 1 },
      'x: unknown option "weeks". Known units: days, hours, minutes, seconds, milliseconds.',
    ],
    [{ days: "1" }, "x.days must be a number from 0 to 3652.5, got string."],
    [{ days: -1 }, "x.days must be a number from 0"],
    [{ days: Number.NaN }, "x.days must be a number from 0"],
    [{ days: 0 }, "x, in milliseconds, must be a number from 1"],
    [{ days: 3652, hours: 24 }, "x, in milliseconds, must be a number from 1"],
    [5, "x must be an object such as { days: 14 }, got 5."],
  ])("rejects %j", (duration, message) => {
    expect(() => durationMs("x", duration as never)).toThrow(message);
  });

  test("rejects a string and suggests the object form", () => {
    const advice = "cannot be a string. Pass a duration as an object such as { minutes: 5 }.";
    expect(() => parseSleepTime("5m" as never)).toThrow(advice);
    expect(() => parseWaitTimeout("paid", "5m" as never)).toThrow(advice);
  });

  test.for([{ days: 3 }, "3d", 5_000])(
    "rejects a `timeout` option of step.waitFor: %j",
    (timeout) => {
      expect(() => parseWaitTimeout("paid", { timeout } as never)).toThrow(
        'step.waitFor("paid"): unknown option "timeout". Pass the duration directly, such as { days: 3 }.',
      );
    },
  );

  test("accepts a valid Date for step.sleep, but not a date string", () => {
    expect(parseSleepTime(new Date(0))).toEqual({ dueAt: "1970-01-01T00:00:00.000Z" });
    expect(parseSleepTime({ seconds: 1 })).toEqual({ dueInMs: 1_000 });
    expect(() => parseSleepTime(new Date(Number.NaN))).toThrow("step.sleep() must be a valid Date");
    const text = "2030-01-01T00:00:00.000Z" as never;
    expect(() => parseSleepTime(text)).toThrow(
      /A step returns a Date.*convert it with new Date\(text\)/,
    );
    expect(() => parseWaitTimeout("paid", { until: text })).toThrow(
      /until cannot.*convert it with new Date\(text\)/,
    );
    expect(() => parseWaitTimeout("paid", text)).toThrow("{ until: new Date(text) }");
    expect(() => parseSleepTime({})).toThrow(
      "step.sleep() must be a Date, or a duration such as { days: 14 }",
    );
  });
});

describe("the outcome of a child job", () => {
  const transformingJob = defineJob({
    payload: z.object({}),
    result: z.string().transform((text) => text.length),
  });
  const plain = defineJob({ payload: z.object({}) });

  test("parses the result with the child's schema", () => {
    expect(toChildResult("a", transformingJob, { id: 5, status: "done", result: "abc" })).toEqual({
      status: "done",
      id: 5,
      result: 3,
    });
    expect(toChildResult("a", plain, { id: 5, status: "done" })).toMatchObject({ result: null });
    expect(() => toChildResult("a", transformingJob, { id: 5, status: "done", result: 1 })).toThrow(
      'The result of job 5 ("a") does not match this process\'s schema.',
    );
  });

  test.each(["failed", "cancelled", "deleted"] as const)(
    "step.jobs returns the status of a %s child, whereas step.job throws JobFailedError",
    (status) => {
      const outcome = { id: 5, status, error: "Error: no" };
      expect(toChildResult("a", transformingJob, outcome)).toEqual({
        status,
        id: 5,
        error: "Error: no",
      });
      expect(() => unwrapChildResult("a", transformingJob, [outcome])).toThrow(JobFailedError);
      expect(() => unwrapChildResult("a", transformingJob, [outcome])).toThrow(
        expect.objectContaining({ reason: status }),
      );
    },
  );
});

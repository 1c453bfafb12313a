import { describe, expect, test } from "vitest";
import { z } from "zod";
import {
  type BacklogOptions,
  createQueue,
  type DebounceOptions,
  defineJob,
} from "../../src/index.js";

const payload = z.object({});
const orderingKey = (): string => "a";
const oneSecond = { seconds: 1 };

const invalidOptionError = (message: string): unknown =>
  expect.objectContaining({ code: "INVALID_OPTION", message: expect.stringContaining(message) });

describe("debounce", () => {
  const read = (debounce: DebounceOptions | undefined) =>
    defineJob({ payload, orderingKey, debounce }).debounce;

  test("a definition has the delays in milliseconds, which are 0 for cancelsRunning alone", () => {
    expect(read({ delay: oneSecond, maxDelay: { minutes: 1 } })).toEqual({
      delayMs: 1_000,
      maxDelayMs: 60_000,
      cancelsRunning: false,
    });
    expect(read({ cancelsRunning: true })).toEqual({
      delayMs: 0,
      maxDelayMs: 0,
      cancelsRunning: true,
    });
  });

  test("rejects an invalid debounce option at compile time and names it at runtime", () => {
    // @ts-expect-error
    expect(() => read({})).toThrow(invalidOptionError("debounce.delay must be a duration"));
    // @ts-expect-error
    expect(() => read({ delay: oneSecond })).toThrow(
      invalidOptionError("debounce.maxDelay must be a duration"),
    );
    // @ts-expect-error
    expect(() => read({ delay: oneSecond, cancelsRunning: true })).toThrow(
      invalidOptionError("maxDelay"),
    );
    // @ts-expect-error
    expect(() => read({ delay: 5, maxDelay: oneSecond })).toThrow(
      invalidOptionError("must be a duration"),
    );
    // @ts-expect-error
    expect(() => read({ delay: oneSecond, maxWait: oneSecond })).toThrow(
      invalidOptionError('"maxWait"'),
    );
    // @ts-expect-error
    expect(() => read({ cancelsRunning: "yes" })).toThrow(
      invalidOptionError("debounce.cancelsRunning"),
    );
  });

  test("rejects a maxDelay that is shorter than the delay", () => {
    expect(() => read({ delay: { minutes: 1 }, maxDelay: oneSecond })).toThrow(
      invalidOptionError("shorter"),
    );
  });

  test.each([{}, { orderingKey, idempotencyKey: orderingKey }])(
    "defineJob rejects debounce if the job has an idempotencyKey, or has neither key nor orderingKey",
    (keys) => {
      expect(() => defineJob({ payload, ...keys, debounce: { cancelsRunning: true } })).toThrow(
        invalidOptionError("debounce requires a key or an orderingKey and no idempotencyKey."),
      );
    },
  );
});

describe("the waiting limit", () => {
  const jobs = { note: defineJob({ payload }) };
  const read = (waiting: BacklogOptions | undefined) =>
    createQueue({ jobs, limits: { default: { waiting } } }).limits["default"]?.waiting;

  test("a cap on waiting jobs refuses by default", () => {
    expect(read({ jobs: 3, bytes: 9 })).toEqual({ jobs: 3, bytes: 9, whenFull: "refuse" });
  });

  test("accepts a cap on waiting jobs copied from another queue's validated settings", () => {
    expect(read(read({ jobs: 3 }))).toEqual({ jobs: 3, whenFull: "refuse" });
  });

  test("rejects an invalid waiting option and names it", () => {
    expect(() => read({})).toThrow(invalidOptionError("limits.default.waiting has no limit"));
    expect(() => read({ jobs: 0 })).toThrow(
      invalidOptionError("waiting.jobs must be a number from 1"),
    );
    expect(() => read({ bytes: 1.5 })).toThrow(
      invalidOptionError("waiting.bytes must be an integer"),
    );
    // @ts-expect-error
    expect(() => read({ job: 1 })).toThrow(
      invalidOptionError('"job". Known options: jobs, bytes, whenFull.'),
    );
    // @ts-expect-error
    expect(() => read({ jobs: 1, whenFull: "drop" })).toThrow(
      invalidOptionError('"refuse" or "report"'),
    );
  });
});

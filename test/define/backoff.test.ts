import { createQueue, defineJob } from "drizzle-queue";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import fc from "fast-check";
import { describe, expect, test, vi } from "vitest";
import { z } from "zod";
import {
  callBackoff,
  DEFAULT_BACKOFF,
  parseBackoff,
  retryDelayMs,
} from "../../src/define/backoff.js";
import { MAX_DELAY_MS } from "../../src/errors.js";

const exponential = ({
  baseMs,
  maxMs,
  ...rest
}: {
  baseMs: number;
  maxMs: number;
  jitter?: number;
}) =>
  parseBackoff("backoff", {
    base: { milliseconds: baseMs },
    max: { milliseconds: maxMs },
    ...rest,
  });

describe("an exponential backoff", () => {
  test("doubles the delay from base up to max", () => {
    const backoff = exponential({ baseMs: 100, maxMs: 1_000, jitter: 0 });
    expect([1, 2, 3, 4, 5, 1_000_000].map(backoff)).toEqual([100, 200, 400, 800, 1_000, 1_000]);
  });

  test("the delay stays within the jitter range and never exceeds max", () => {
    const settings = fc.record({
      baseMs: fc.integer({ min: 0, max: 100_000 }),
      maxMs: fc.integer({ min: 100_000, max: MAX_DELAY_MS }),
      factor: fc.double({ min: 1, max: 100, noNaN: true }),
      jitter: fc.double({ min: 0, max: 1, noNaN: true }),
    });
    fc.assert(
      fc.property(settings, fc.integer({ min: 1, max: 2_147_483_647 }), (options, attempt) => {
        const delay = exponential(options)(attempt);
        const withoutJitter = exponential({ ...options, jitter: 0 })(attempt);
        expect(delay).toBeLessThanOrEqual(options.maxMs);
        expect(delay).toBeLessThanOrEqual(withoutJitter);
        expect(delay).toBeGreaterThanOrEqual(withoutJitter * (1 - options.jitter) * 0.999_999);
      }),
    );
  });

  test("without jitter, the delay never decreases, exceeds max or becomes NaN", () => {
    const settings = fc.record({
      baseMs: fc.integer({ min: 0, max: 100_000 }),
      maxMs: fc.integer({ min: 100_000, max: MAX_DELAY_MS }),
      factor: fc.double({ min: 1, max: 100, noNaN: true }),
    });
    fc.assert(
      fc.property(settings, fc.integer({ min: 1, max: 2_147_483_646 }), (options, attempt) => {
        const backoff = exponential({ ...options, jitter: 0 });
        expect(backoff(attempt + 1)).toBeGreaterThanOrEqual(backoff(attempt));
        expect(backoff(1)).toBe(options.baseMs);
        expect(backoff(Number.MAX_VALUE)).toBeLessThanOrEqual(options.maxMs);
      }),
    );
  });

  test("jitter spreads out the retries of jobs that failed together", () => {
    const backoff = exponential({ baseMs: 1_000, maxMs: 1_000 });
    expect(new Set(Array.from({ length: 50 }, () => backoff(1))).size).toBeGreaterThan(40);
  });

  test.each([
    [{ baseMs: -1, maxMs: 10 }, "backoff.base"],
    [{ baseMs: 10, maxMs: 9 }, "backoff.max"],
    [{ baseMs: 1, maxMs: Number.POSITIVE_INFINITY }, "backoff.max"],
    [{ baseMs: Number.NaN, maxMs: 10 }, "backoff.base"],
    [{ baseMs: 1, maxMs: 10, factor: 0.5 }, "factor"],
    [{ baseMs: 1, maxMs: 10, jitter: 2 }, "jitter"],
    [{ baseMs: 1, maxMs: 10, grow: 2 }, '"grow"'],
  ])("rejects %j and names the invalid option", (options, optionName) => {
    expect(() => exponential(options)).toThrow(
      expect.objectContaining({
        code: "INVALID_OPTION",
        message: expect.stringContaining(optionName),
      }),
    );
  });
});

describe("a duration as backoff", () => {
  test("returns the same delay for every attempt", () => {
    expect([1, 2, 99].map(parseBackoff("backoff", { milliseconds: 250 }))).toEqual([250, 250, 250]);
  });

  test("rejects a negative delay", () => {
    expect(() => parseBackoff("backoff", { milliseconds: -1 })).toThrow("0 or more");
  });
});

describe("retryDelayMs", () => {
  test.each([
    [-5, 0],
    [Number.POSITIVE_INFINITY, MAX_DELAY_MS],
    [1e300, MAX_DELAY_MS],
    [12.5, 12.5],
  ])("clamps a backoff of %d ms to %d ms", (delayMs, expected) => {
    expect(retryDelayMs(() => delayMs, 1)).toBe(expected);
  });

  test("uses the default backoff if the job has none", () => {
    expect(retryDelayMs(undefined, 100)).toBeGreaterThanOrEqual(2_700_000);
  });

  test.each([
    ["returns NaN", () => Number.NaN],
    ["returns a string", () => "soon" as unknown as number],
    [
      "throws",
      () => {
        throw new Error("no");
      },
    ],
  ])("uses the default backoff if the job's backoff function %s", (_, backoff) => {
    const delay = retryDelayMs(backoff, 3);
    expect(delay).toBeLessThanOrEqual(20_000);
    expect(delay).toBeGreaterThanOrEqual(15_000);
  });

  test("returns a valid delay whatever the backoff function returns or throws", () => {
    const results = fc.oneof(fc.double(), fc.anything());
    fc.assert(
      fc.property(results, fc.boolean(), fc.integer({ min: 1 }), (result, throws, attempt) => {
        const delay = retryDelayMs(() => {
          if (throws) throw result as Error;
          return result as number;
        }, attempt);
        expect(delay).toBeGreaterThanOrEqual(0);
        expect(delay).toBeLessThanOrEqual(MAX_DELAY_MS);
      }),
    );
  });

  test("the default backoff spreads 10 attempts over 32 to 43 minutes, and 15 over 4 to 5 hours", () => {
    const totalDelayMs = (attempts: number, random: number): number => {
      vi.spyOn(Math, "random").mockReturnValue(random);
      const delays = Array.from({ length: attempts - 1 }, (_, nth) => DEFAULT_BACKOFF(nth + 1));
      return delays.reduce((sum, delayMs) => sum + delayMs, 0);
    };
    expect([1, 0].map((random) => Math.round(totalDelayMs(10, random) / 60_000))).toEqual([32, 43]);
    expect([1, 0].map((random) => Math.round(totalDelayMs(15, random) / 3_600_000))).toEqual([
      4, 5,
    ]);
    vi.restoreAllMocks();
  });

  test("the default backoff starts at five seconds and is capped at one hour", () => {
    expect(DEFAULT_BACKOFF(1)).toBeLessThanOrEqual(5_000);
    expect(DEFAULT_BACKOFF(100)).toBeLessThanOrEqual(3_600_000);
    expect(DEFAULT_BACKOFF(100)).toBeGreaterThanOrEqual(2_700_000);
  });
});

test("a missing Retry-After is reported as an invalid result, not as a missing error", () => {
  const backoff = (_: number, error: unknown) => Number((error as Error).cause);
  expect(() => callBackoff(backoff, 1, new Error("429"))).toThrow("a duration or a number");
});

describe.each<[string, unknown]>([
  ["null", null],
  ["undefined", undefined],
  ["false", false],
  ["true", true],
  ["an empty header", ""],
  ["a blank header", " "],
  ["an empty list", []],
  ["a list of headers", ["30"]],
  ["a unit that is null", { seconds: null }],
  ["a unit that is undefined", { seconds: undefined }],
  ["a date of a library", Object.create({ valueOf: () => Date.UTC(2020, 0) })],
])("a backoff that returns %s", (_, result) => {
  const backoff = (_attempt: number, _error: unknown): number => result as number;

  test("is reported as invalid", () => {
    expect(() => callBackoff(backoff, 1)).toThrow(
      expect.objectContaining({ code: "INVALID_OPTION" }),
    );
  });

  test.each([
    ["a job", undefined],
    ["a step that inherits it", { maxAttempts: 2 }],
    ["a step", { backoff }],
  ])("gives %s the default delay", async (_place, options) => {
    const fail = (): Promise<void> => Promise.reject(new Error("429"));
    const queue = createQueue({ jobs: { call: defineJob({ payload: z.string(), backoff }) } });
    const startedMs = Date.now();
    const end = await runHandler({
      queue,
      handlers: { call: ({ step }) => (options ? step("call", fail, options) : fail()) },
      name: "call",
      payload: "",
      steps: createTestSteps(queue),
    });
    const delayMs = end.kind === "wait" ? end.dueInMs : end.kind === "retry" && end.delayMs;
    // A wait reports what is left of its delay.
    const passedMs = end.kind === "wait" ? Date.now() - startedMs : 0;
    expect(delayMs).toBeGreaterThanOrEqual(3_750 - passedMs);
    expect(delayMs).toBeLessThanOrEqual(5_000);
  });
});

test.each([250, "250", 250n, { valueOf: () => 250 }])("%o counts as milliseconds", (result) => {
  expect(callBackoff(() => result as number, 1)).toBe(250);
});

test("a backoff gets the error whatever parameters it declares, and is called once", () => {
  const error = new Error("429");
  const calls: unknown[][] = [];
  const withDefault = (attempt: number, thrown: unknown = null) => calls.push([attempt, thrown]);
  callBackoff(withDefault, 3, error);
  const unusable = (...args: unknown[]) => calls.push(args) * Number.NaN;
  expect(() => callBackoff(unusable, 4, error)).toThrow("a duration or a number");
  expect(calls).toEqual([
    [3, error],
    [4, error],
  ]);
});

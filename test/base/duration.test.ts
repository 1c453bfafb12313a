import { describe, expect, test } from "vitest";
import { z } from "zod";
import { type Duration, readDuration } from "../../src/base/duration.js";
import { callBackoff } from "../../src/define/backoff.js";
import { checkRetention } from "../../src/engine/prune/retention.js";
import { resolveEnqueueOptions } from "../../src/enqueue/options.js";
import { checkRules } from "../../src/features/schedules/define.js";
import { parseSleepTime, parseWaitTimeout } from "../../src/features/steps/create-steps.js";
import {
  type BackoffOption,
  createQueue,
  defineJob,
  defineJobs,
  SnoozeJob,
} from "../../src/index.js";
import { parseGracePeriod, resolveSettings } from "../../src/worker/options.js";

const payload = z.object({});
const job = defineJob({ payload });
const jobs = defineJobs({ job: defineJob({ payload, limitKey: () => "key" }) });
const invalidOptionError = (message: string) =>
  expect.objectContaining({ code: "INVALID_OPTION", message: expect.stringContaining(message) });

/** Like `Temporal.Duration`, it has no own fields and cannot be converted to a number. */
function temporalStandIn(fields: Readonly<Record<string, number>>): Duration {
  const { days = 0, hours = 0, seconds = 0, microseconds = 0 } = fields;
  return Object.create({
    days,
    hours,
    seconds,
    ...fields,
    [Symbol.toStringTag]: "Temporal.Duration",
    total: () => ((days * 24 + hours) * 3_600 + seconds) * 1_000 + microseconds / 1_000,
    valueOf() {
      throw new TypeError("A Temporal.Duration cannot be converted to a number.");
    },
  });
}

/** Uses the runtime's `Temporal` if it has one. */
const temporal: typeof temporalStandIn =
  Reflect.get(globalThis, "Temporal")?.Duration.from ?? temporalStandIn;

const defineWith = (options: object) => defineJob({ payload, ...options });
const parseLimits = (limit: object) =>
  createQueue({ jobs, limits: { default: { perKey: { running: 1 }, ...limit } } }).limits[
    "default"
  ];

/**
 * A duration option, its minimum in milliseconds, and a function that parses it. Options that need
 * a database are tested in test/testing/durations.test.ts.
 */
type DurationCase = readonly [
  where: string,
  name: string,
  leastMs: number,
  read: (options: object) => number | null | undefined,
];

const exponentialDelay = (options: object, attempt: number) =>
  defineWith({
    backoff: { base: { seconds: 0 }, max: { days: 1 }, jitter: 0, ...options },
  }).backoff?.(attempt);

const OPTIONS: readonly DurationCase[] = [
  ["enqueue", "delay", 0, (options) => resolveEnqueueOptions(job, options).delayMs],
  ["defineJob", "lease", 500, (options) => defineWith(options).leaseMs],
  ["defineJob", "timeout", 1, (options) => defineWith(options).timeoutMs],
  ["SnoozeJob", "delay", 0, (options) => new SnoozeJob(options as never).delayMs],
  [
    "createWorker",
    "pollInterval",
    10,
    (options) => resolveSettings(options, jobs, ["job"]).pollIntervalMs,
  ],
  ["stop", "gracePeriod", 0, (options) => parseGracePeriod(options)],
  ["a schedule", "maxLate", 1_000, (options) => checkRules("schedule", options).maxLateMs],
  [
    "starts",
    "per",
    1,
    (options) => parseLimits({ starts: { count: 1, ...options } })?.starts?.perMs,
  ],
  [
    "perKey.starts",
    "per",
    1,
    (options) =>
      parseLimits({ perKey: { starts: { count: 1, ...options } } })?.perKey?.starts?.perMs,
  ],
  ["defineJob", "startWithin", 1, (options) => defineWith(options).startWithinMs],
  [
    "defineJob",
    "keepKey",
    1,
    (options) => defineWith({ idempotencyKey: () => "key", ...options }).keepKeyMs,
  ],
  ["defineJob", "backoff", 0, (options) => defineWith(options).backoff?.(3)],
  ["backoff", "base", 0, (options) => exponentialDelay(options, 1)],
  [
    "backoff",
    "max",
    1,
    (options) => exponentialDelay({ base: { milliseconds: 1 }, ...options }, 99),
  ],
  [
    "createWorker",
    "letDatabaseSleep",
    1_000,
    (options) => resolveSettings(options, jobs, ["job"]).idleModePollMs,
  ],
  ["retention", "done", 1, (options) => checkRetention(options).keepJobsMs.done],
  ["retention", "failed", 1, (options) => checkRetention(options).keepJobsMs.failed],
  ["retention", "cancelled", 1, (options) => checkRetention(options).keepJobsMs.cancelled],
  ["retention", "processedKeys", 1, (options) => checkRetention(options).processedKeysMs],
  [
    "retention",
    "journal",
    1,
    (options) => checkRetention({ done: "journal", ...options }).keepJournalMs,
  ],
];

/** These delays treat a finite negative number as zero. */
const tooShort = (where: string, minMs: number): number =>
  where === "enqueue" || where === "SnoozeJob" ? -Infinity : minMs - 1;

describe.each(OPTIONS)("%s: the duration option %s", (where, name, minMs, read) => {
  test("sums minutes, seconds and milliseconds given in one object", () => {
    expect(read({ [name]: { minutes: 1, seconds: 2, milliseconds: 3 } })).toBe(62_003);
  });

  test("accepts a Temporal.Duration", () => {
    expect(read({ [name]: temporal({ seconds: 62, microseconds: 3_000 }) })).toBe(62_003);
  });

  test.each(["years", "months", "weeks"])("rejects a Temporal.Duration with %s", (unit) => {
    expect(() => read({ [name]: temporal({ [unit]: 1, days: 1 }) })).toThrow(
      invalidOptionError(`${name} must be a duration without years, months or weeks`),
    );
  });

  test("accepts the minimum duration and rejects a shorter one", () => {
    expect(read({ [name]: { milliseconds: minMs } })).toBe(minMs);
    expect(() => read({ [name]: { milliseconds: tooShort(where, minMs) } })).toThrow(
      invalidOptionError(name),
    );
  });

  test("rejects a bare number and shows the expected format", () => {
    expect(() => read({ [name]: 5_000 })).toThrow(new RegExp(`${name} must be .*\\{ \\w+`));
  });

  test("rejects a misspelled unit and lists the valid units", () => {
    expect(() => read({ [name]: { hours: 1, minute: 30 } })).toThrow(
      invalidOptionError(
        `${name}: unknown option "minute". Known units: days, hours, minutes, seconds, milliseconds`,
      ),
    );
  });

  test.each([
    [{}],
    [false],
    ["5m"],
    [new Date()],
    [{ seconds: Number.NaN }],
    [{ seconds: "5" }],
    [{ days: Infinity }],
  ])("rejects %o as a duration", (wrong) => {
    expect(() => read({ [name]: wrong })).toThrow(invalidOptionError(name));
  });
});

test("rounds a fractional duration to whole milliseconds", () => {
  expect(readDuration("x", { seconds: 1.1 })).toBe(1_100);
});

test("null disables a timeout, but is invalid for other durations", () => {
  expect(defineWith({ timeout: null }).timeoutMs).toBeNull();
  expect(() => defineWith({ lease: null })).toThrow(invalidOptionError("lease must be a duration"));
});

test("rejects runAt together with delay even if the delay is 0", () => {
  expect(() => resolveEnqueueOptions(job, { runAt: new Date(), delay: { seconds: 0 } })).toThrow(
    invalidOptionError("runAt and delay are mutually exclusive."),
  );
});

test("a sleep and a wait take a Temporal.Duration, and end at once if it is negative", () => {
  expect(parseSleepTime(temporal({ days: 1, hours: 1 }))).toEqual({ dueInMs: 90_000_000 });
  expect(parseWaitTimeout("approved", temporal({ seconds: 5 }))).toEqual({ dueInMs: 5_000 });
  expect(parseWaitTimeout("approved", temporal({ seconds: -5 }))).toEqual({ dueInMs: 0 });
});

test("rejects a timeout whose fields are inherited", () => {
  const inherited: Duration = Object.create({ days: 7, seconds: 0 });
  expect(() => parseWaitTimeout("approved", inherited)).toThrow(
    invalidOptionError("must be a plain object"),
  );
});

describe("the backoff option", () => {
  const delays = (backoff: BackoffOption) =>
    [1, 2, 3].map((attempt) => callBackoff(defineWith({ backoff }).backoff ?? (() => -1), attempt));

  test("the delay grows from base to max", () => {
    const growth = { base: { seconds: 1 }, max: { seconds: 5 }, factor: 3, jitter: 0 };
    expect(delays(growth)).toEqual([1_000, 3_000, 5_000]);
  });

  test("the default jitter shortens an exponential delay by up to a quarter", () => {
    const all = delays({ base: { seconds: 4 }, max: { seconds: 4 } });
    expect(all.every((ms) => ms >= 3_000 && ms <= 4_000)).toBe(true);
    expect(new Set(all).size).toBe(3);
  });

  test("accepts a backoff function, and caps the duration it returns at ten years", () => {
    expect(delays((attempt) => ({ seconds: attempt }))).toEqual([1_000, 2_000, 3_000]);
    expect(delays(() => ({ days: Infinity }))[0]).toBe(315_576_000_000);
  });

  test("a backoff function may return a Temporal.Duration", () => {
    expect(delays((seconds) => temporal({ seconds }))).toEqual([1_000, 2_000, 3_000]);
  });

  test("throws if a custom backoff function returns a Date rather than a duration", () => {
    expect(() => delays((() => new Date()) as never)).toThrow(
      invalidOptionError("must be a duration"),
    );
  });

  test.each([
    [{ base: { seconds: 1 } }, "backoff.max must be a duration"],
    [{ baseMs: 1, maxMs: 2 }, 'unknown option "baseMs". Known options: base, max, factor, jitter.'],
    [
      { seconds: 1, jitter: 0.5 },
      'unknown option "seconds". Known options: base, max, factor, jitter.',
    ],
    [{ base: { seconds: 1 }, max: { seconds: 2 }, factor: 0 }, "backoff.factor must be"],
  ])("defineJob throws for the invalid backoff %j", (backoff, message) => {
    expect(() => defineWith({ backoff })).toThrow(invalidOptionError(message));
  });
});

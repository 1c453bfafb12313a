/** Apps share options with object spread, including objects that the library has returned. */
import { describe, expect, test } from "vitest";
import { z } from "zod";
import { atMost, createQueue, defineJob, type JobSettings, keepLatest } from "../../src/index.js";

const payload = z.object({});
const key = (): string => "key";

describe("a definition that is spread into another", () => {
  test("copies the settings, as in 0.1.0 and 0.2.0", () => {
    const base = defineJob({
      payload,
      lease: { milliseconds: 700.5 },
      timeout: null,
      backoff: { milliseconds: 5 },
    });
    const settings: JobSettings = base;
    expect(defineJob({ ...settings, payload, priority: 1 })).toEqual({ ...base, priority: 1 });
  });

  test.each([
    { idempotencyKey: key, keepKey: "while open" },
    { idempotencyKey: key, keepKey: { minutes: 5 }, startWithin: { hours: 1 } },
    { orderingKey: key, debounce: { delay: { seconds: 1 }, maxDelay: { seconds: 2 } } },
    { on: "paid", earlierNames: ["old"], tags: () => null, whenFailed: "tell" },
  ] as const)("preserves the options %j", (options) => {
    const base: JobSettings = defineJob({ payload, ...(options as object) });
    expect(defineJob({ ...base, payload })).toEqual(base);
  });

  test("a copied duration can be overridden with either timeout or the deprecated timeoutMs", () => {
    const base: JobSettings = defineJob({ payload, startWithin: { hours: 1 } });
    const time = { seconds: 2 };
    expect(
      defineJob({ ...base, payload, lease: time, timeout: null, startWithin: time }),
    ).toMatchObject({
      leaseMs: 2_000,
      timeoutMs: null,
      startWithinMs: 2_000,
    });
    expect(defineJob({ ...base, payload, timeout: { milliseconds: 7 } }).timeoutMs).toBe(7);
  });
});

test("defineJob throws if given both timeout and a timeoutMs spread from shared defaults", () => {
  const defaults: JobSettings = { timeout: { seconds: 5 } };
  const spec = { ...defaults, payload, timeout: { seconds: 9 } };
  expect(() => defineJob(spec)).toThrow("Pass only timeout.");
  expect(defineJob({ ...spec, timeout: undefined }).timeoutMs).toBe(9_000);
});

test.each(["delay", "maxDelay"])(
  "rejects debounce options that mix a keepLatest() result with %s",
  (name) => {
    const debounce = {
      ...{ delay: { milliseconds: 1 }, maxDelay: { milliseconds: 2 } },
      [name]: { seconds: 5 },
    };
    expect(() => defineJob({ payload, orderingKey: key, debounce })).toThrow(
      "Known options: delay, maxDelay",
    );
  },
);

describe("spreading validated limits", () => {
  const jobs = { note: defineJob({ payload, limitKey: key }) };

  test("one queue's limits can be passed to another createQueue call", () => {
    const starts = { count: 1, per: { seconds: 1 } };
    const { limits } = createQueue({
      jobs,
      limits: { default: { starts, perKey: { starts }, waiting: { jobs: 3 } } },
    });
    expect(createQueue({ jobs, limits: { ...limits } }).limits).toEqual(limits);
  });

  test("rejects a misspelled option in an object built by spreading the result of atMost()", () => {
    const waiting = { ...{ jobs: 3 }, byte: 5 };
    expect(() => createQueue({ jobs, limits: { default: { waiting } } })).toThrow(
      'unknown option "byte"',
    );
  });
});

import { describe, expect, test } from "vitest";
import { z } from "zod";
import { defineJob } from "../../src/define/define-job.js";
import { defineJobs } from "../../src/define/define-jobs.js";
import type { JobDefinition } from "../../src/define/job-definition.js";
import { resolveEnqueueOptions, resolveKey } from "../../src/enqueue/options.js";
import { findDuplicates, prepareJob } from "../../src/enqueue/prepare-job.js";

const definition = defineJob({
  payload: z.object({ id: z.string() }),
  idempotencyKey: (payload) => payload.id,
  queue: "reports",
  priority: 2,
  maxAttempts: 3,
});
const invalidOptionError = (optionName: string) =>
  expect.objectContaining({ code: "INVALID_OPTION", message: expect.stringContaining(optionName) });

describe("checkOptions", () => {
  test("omitted options default to the job definition", () => {
    expect(resolveEnqueueOptions(definition, {})).toEqual({
      queue: "reports",
      priority: 2,
      maxAttempts: 3,
      runAt: null,
      delayMs: 0,
    });
  });

  test("options override the job definition, including priority 0", () => {
    const runAt = new Date("2030-01-01T12:00:00Z");
    expect(
      resolveEnqueueOptions(definition, { priority: 0, queue: "q", maxAttempts: 1, runAt }),
    ).toEqual({
      queue: "q",
      priority: 0,
      maxAttempts: 1,
      runAt: "2030-01-01T12:00:00.000Z",
      delayMs: 0,
    });
  });

  test("accepts a runAt in the past", () => {
    expect(resolveEnqueueOptions(definition, { runAt: new Date(0) }).runAt).toBe(
      "1970-01-01T00:00:00.000Z",
    );
  });

  test.each<[string, object | null]>([
    ["runAt", { runAt: new Date(Number.NaN) }],
    ["runAt", { runAt: "2030-01-01" }],
    ["runAt", { runAt: new Date(8.64e15) }],
    ["runAt", { runAt: new Date("-000001-01-01T00:00:00Z") }],
    ["runAt and delay", { runAt: new Date(), delay: { seconds: 0 } }],
    ["delay", { delay: { milliseconds: -Infinity } }],
    ["delay", { delay: { milliseconds: Number.NaN } }],
    ["delay", { delay: { milliseconds: 1e15 } }],
    ["delay", { delay: { milliseconds: "5" } }],
    ["priority", { priority: -1 }],
    ["priority", { priority: 10 }],
    ["priority", { priority: 0.5 }],
    ["maxAttempts", { maxAttempts: 0 }],
    ["maxAttempts", { maxAttempts: null }],
    ["queue", { queue: "" }],
    ["queue", { queue: "\ud800" }],
    ['"key"', { key: "x" }],
    ["enqueue options", null],
  ])("rejects an invalid %s and names it in the error: %j", (optionName, options) => {
    expect(() => resolveEnqueueOptions(definition, options as never)).toThrow(
      invalidOptionError(optionName),
    );
  });
});

describe("key derivation", () => {
  const key = (jobDefinition: JobDefinition, payload: unknown, override?: unknown) =>
    resolveKey('Job "report": idempotencyKey', jobDefinition.idempotencyKey, payload, override);

  test("derives the key from the parsed payload, unless an option overrides it", () => {
    expect(key(definition, { id: "r1" })).toBe("r1");
    expect(key(definition, { id: "r1" }, "other")).toBe("other");
    expect(key(definition, { id: "r1" }, null)).toBeNull();
    expect(key(defineJob({ payload: z.unknown() }), 1)).toBeNull();
  });

  test("encodes array keys unambiguously", () => {
    const keys = [["a", "bc"], ["ab", "c"], ["a", "b", "c"], ["1"], [1]].map((override) =>
      key(definition, {}, override),
    );
    expect(new Set(keys).size).toBe(5);
  });

  test.each<[string, unknown]>([
    ["an empty key", ""],
    ["an empty array", []],
    ["a key of 513 bytes", "k".repeat(513)],
    ["a key of 10 kB", "k".repeat(10_000)],
    ["parts that are too long together", ["k".repeat(300), "k".repeat(300)]],
    ["NUL", "a\0b"],
    ["NUL in a part", ["a\0b"]],
    ["a lone surrogate", "\udc00"],
    ["a fraction", 0.5],
    ["NaN", Number.NaN],
    ["Infinity", Infinity],
    ["an unsafe integer", 2 ** 53],
    ["a bigint of 513 digits", 10n ** 512n],
    ["a boolean", true],
    ["NaN in a part", [Number.NaN]],
    ["an object in a part", [{}]],
  ])("rejects %s as an idempotency key", (_, override) => {
    expect(() => key(definition, {}, override)).toThrow(invalidOptionError("idempotencyKey"));
  });

  test.each<[unknown, string]>([
    [42, "42"],
    [-0, "0"],
    [-7, "-7"],
    [2n ** 64n, "18446744073709551616"],
    [['"', 42n, 42, "42", 0.5, 1e21], JSON.stringify(['"', 42, 42, "42", 0.5, 1e21])],
  ])("stores the key %o as %s", (given, stored) => {
    expect(key(definition, {}, given)).toBe(stored);
  });

  test("accepts keys of 512 bytes and keys that contain quotes or SQL", () => {
    for (const text of ["k".repeat(512), "🙂".repeat(128), `'; drop table "x" --`, "$1"]) {
      expect(key(definition, {}, text)).toBe(text);
    }
  });

  test("throws if a key function returns undefined, so a typo cannot disable deduplication", () => {
    const careless = defineJob({
      payload: z.unknown(),
      idempotencyKey: () => undefined as unknown as string,
    });
    expect(() => key(careless, {})).toThrow(
      invalidOptionError(
        'Job "report": idempotencyKey must be a string, a safe integer, a bigint or an array of these, got undefined',
      ),
    );
  });

  test("derives and validates an ordering key, and names orderingKey in the error", () => {
    const ordered = defineJob({
      payload: z.object({ account: z.string() }),
      orderingKey: ({ account }) => (account === "" ? null : ["account", account]),
    });
    expect(resolveKey('Job "report": orderingKey', ordered.orderingKey, { account: "a" })).toBe(
      '["account","a"]',
    );
    expect(
      resolveKey('Job "report": orderingKey', ordered.orderingKey, { account: "" }),
    ).toBeNull();
    expect(
      resolveKey('Job "report": orderingKey', definition.orderingKey, { id: "r1" }),
    ).toBeNull();
    expect(() =>
      resolveKey('Job "report": orderingKey', ordered.orderingKey, { account: "k".repeat(513) }),
    ).toThrow(invalidOptionError('Job "report": orderingKey'));
  });

  test("never includes the key in an error message", () => {
    expect(() => key(definition, {}, `secret${"x".repeat(600)}`)).toThrow(
      expect.not.objectContaining({ message: expect.stringContaining("secret") }),
    );
  });
});

describe("findDuplicates", () => {
  const queueConfig = {
    jobs: defineJobs({
      a: defineJob({ payload: z.unknown() }),
      b: defineJob({ payload: z.unknown() }),
    }),
    maxPayloadBytes: 1_000,
  };
  const job = (name: string, payload: unknown, idempotencyKey: string | null) =>
    prepareJob(queueConfig, name, payload, { idempotencyKey });

  test("maps each duplicate to the first job with the same name and key", () => {
    const jobs = [
      job("a", 1, "k"),
      job("b", 1, "k"),
      job("a", 1, "k"),
      job("a", 1, null),
      job("a", 1, null),
    ];
    const { unique, uniqueIndexes, conflicts } = findDuplicates(jobs);
    expect(uniqueIndexes).toEqual([0, 1, 0, 2, 3]);
    expect(unique).toEqual([jobs[0], jobs[1], jobs[3], jobs[4]]);
    expect(conflicts).toEqual([]);
  });

  test("ignores property order, but reports a different payload value as a conflict", () => {
    const jobs = [
      job("a", { x: 1, y: { p: 1, q: 2 } }, "k"),
      job("a", { y: { q: 2, p: 1 }, x: 1 }, "k"),
      job("a", { x: 1, y: { p: 1, q: 3 } }, "k"),
    ];
    expect(findDuplicates(jobs).conflicts).toEqual([2]);
  });
});

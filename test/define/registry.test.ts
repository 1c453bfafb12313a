import { describe, expect, test } from "vitest";
import { z } from "zod";
import * as mini from "zod/mini";
import { createQueue } from "../../src/create-queue.js";
import { defineJob } from "../../src/define/define-job.js";
import { defineJobs, getDefinition } from "../../src/define/define-jobs.js";
import type { JobMap } from "../../src/define/job-definition.js";

const payload = z.object({ id: z.string() });
const invalidOptionError = (expectedText: string) =>
  expect.objectContaining({
    code: "INVALID_OPTION",
    message: expect.stringContaining(expectedText),
  });

describe("defineJob", () => {
  test("applies default values for omitted options", () => {
    expect(defineJob({ payload })).toMatchObject({
      queue: "default",
      priority: 5,
      maxAttempts: 10,
      leaseMs: 30_000,
      timeoutMs: 900_000,
      result: undefined,
      backoff: undefined,
      idempotencyKey: undefined,
    });
  });

  test("accepts timeout: null for no timeout", () => {
    expect(defineJob({ payload, timeout: null }).timeoutMs).toBeNull();
  });

  test("accepts zod/mini schemas", () => {
    expect(defineJob({ payload: mini.object({ id: mini.string() }) }).priority).toBe(5);
  });

  test.each([
    ["queue", { queue: "" }],
    ["queue", { queue: "q".repeat(129) }],
    ["queue", { queue: "ü".repeat(65) }],
    ["queue", { queue: "a\0b" }],
    ["queue", { queue: "\ud800" }],
    ["priority", { priority: 10 }],
    ["priority", { priority: 1.5 }],
    ["maxAttempts", { maxAttempts: 0 }],
    ["maxAttempts", { maxAttempts: null }],
    ["priority", { priority: null }],
    ["queue", { queue: null }],
    ["lease", { lease: null }],
    ["retryIf", { retryIf: null }],
    ["maxAttempts", { maxAttempts: 2_147_483_648 }],
    ["lease", { lease: { milliseconds: 0 } }],
    ["lease", { lease: { milliseconds: 499 } }],
    ["timeout", { timeout: { milliseconds: 0 } }],
    ["timeout", { timeout: { milliseconds: 2_147_483_648 } }],
    ["timeout", { timeout: { milliseconds: Number.NaN } }],
    ["backoff", { backoff: 5 }],
    ["retryIf", { retryIf: true }],
    ["idempotencyKey", { idempotencyKey: "id" }],
    ["result", { result: {} }],
    ["whenFailed", { whenFailed: "" }],
    ["whenCancelled", { whenCancelled: 7 }],
    ['"leaseTime"', { leaseTime: 5 }],
    ["lease", { lease: 5 }],
    ["payload", { payload: { parse: () => 1 } }],
  ])("rejects an invalid %s and names it in the error: %j", (expectedText, options) => {
    expect(() => defineJob({ payload, ...(options as object) })).toThrow(
      invalidOptionError(expectedText),
    );
  });

  test.each([
    ["handler", () => undefined, "createWorker({ queue, db, handlers"],
    ["name", "report", "createQueue({ jobs: { report } })"],
  ])("the error for a %s option explains where to pass it instead", (option, value, hint) => {
    const spec = { payload, [option]: value };
    for (const message of [`defineJob(): unknown option "${option}"`, hint])
      expect(() => defineJob(spec)).toThrow(invalidOptionError(message));
  });

  test.each([[undefined], [null], [5]])("rejects %s as a job definition", (spec) => {
    expect(() => defineJob(spec as never)).toThrow(invalidOptionError("defineJob()"));
  });
});

test("rejects a whenCancelled that names an unknown job or the job itself", () => {
  const withFollowUp = (whenCancelled: string) => ({
    a: defineJob({ payload: z.object({}), whenCancelled }),
  });
  expect(() => defineJobs(withFollowUp("b"))).toThrow(
    invalidOptionError("whenCancelled names an unknown job"),
  );
  expect(() => defineJobs(withFollowUp("a"))).toThrow(invalidOptionError("forms a cycle: a, a."));
});

describe("whenFailed", () => {
  const withFollowUp = (whenFailed?: string) => defineJob({ payload: z.object({}), whenFailed });

  test("accepts a whenFailed that names another defined job", () => {
    const jobs = defineJobs({
      a: withFollowUp("b"),
      b: withFollowUp("c"),
      c: withFollowUp(),
    } as JobMap);
    expect(Object.values(jobs).map((job) => job.whenFailed)).toEqual(["b", "c", undefined]);
  });

  test.each([
    ["an unknown job", { a: withFollowUp("b") }, "names an unknown job or forms a cycle: a, b."],
    ["an inherited property", { a: withFollowUp("toString") }, ": a, toString."],
    ["its own job", { a: withFollowUp("a") }, ": a, a."],
    [
      "its own job indirectly",
      { a: withFollowUp("b"), b: withFollowUp("c"), c: withFollowUp("b") },
      ": a, b, c, b.",
    ],
  ])("rejects a whenFailed that names %s", (_, jobs, message) => {
    expect(() => defineJobs(jobs as JobMap)).toThrow(invalidOptionError(message));
  });
});

describe("a debounced job", () => {
  const debounce = { delay: { milliseconds: 10 }, maxDelay: { milliseconds: 20 } };
  const key = () => "a";

  test.each([
    ["without an ordering key", { debounce }],
    ["with an idempotency key", { debounce, orderingKey: key, idempotencyKey: key }],
  ])("rejects debounce %s", (_, options) => {
    expect(() => defineJob({ payload, ...(options as object) })).toThrow(
      invalidOptionError("requires a key or an orderingKey and no idempotencyKey"),
    );
  });

  test.each([
    ["bare numbers", { delayMs: 10, maxDelayMs: 20 }, "Known options: delay, maxDelay"],
    ["null", null, "debounce must be an object"],
  ])("rejects debounce given as %s", (_, input, message) => {
    const spec = { payload, orderingKey: key, debounce: input as never };
    expect(() => defineJob(spec)).toThrow(invalidOptionError(message));
  });

  test("rejects the idempotencyKey enqueue option for a debounced job", async () => {
    const queue = createQueue({
      jobs: defineJobs({ index: defineJob({ payload, debounce, orderingKey: key }) }),
    });
    const db = { execute: () => Promise.reject(new Error("nothing is sent")) };
    await expect(
      queue.enqueueNow(db as never, "index", { id: "1" }, { idempotencyKey: "k" }),
    ).rejects.toThrow(invalidOptionError("idempotencyKey"));
  });
});

describe("defineJobs", () => {
  const unusualNames = [
    "constructor",
    "__proto__",
    "toString",
    "hasOwnProperty",
    'a"b',
    "a'b; drop",
    "ä 日本 🙂",
    "then",
  ];

  test.each(unusualNames)("accepts a job named %s", (name) => {
    const definition = defineJob({ payload });
    const jobs = defineJobs({ [name]: definition });
    expect(getDefinition(jobs, name)).toBe(definition);
    expect(Object.keys(jobs)).toEqual([name]);
    expect(Object.getOwnPropertyNames(Object.prototype).filter((key) => key in jobs)).toEqual(
      name in Object.prototype ? [name] : [],
    );
  });

  test.each(["constructor", "__proto__", "toString"])(
    "throws UNKNOWN_JOB if the job name is %s, a property inherited from Object.prototype",
    (name) => {
      const jobs = defineJobs({ report: defineJob({ payload }) });
      expect(() => getDefinition(jobs, name)).toThrow(
        expect.objectContaining({ code: "UNKNOWN_JOB" }),
      );
    },
  );

  test("throws if __proto__ is written as a literal key, which would set the prototype", () => {
    expect(() => defineJobs({ __proto__: defineJob({ payload }) } as never)).toThrow(
      invalidOptionError("__proto__"),
    );
  });

  test.each(["", "x".repeat(129), "a\0b", "\udc00x"])("rejects the job name %j", (name) => {
    expect(() => defineJobs({ [name]: defineJob({ payload }) })).toThrow(
      invalidOptionError("a job's name"),
    );
  });

  test("rejects a definition that was not created by defineJob", () => {
    expect(() => defineJobs({ report: { payload } as never })).toThrow(
      invalidOptionError("report"),
    );
  });

  test("returns a frozen job map", () => {
    expect(Object.isFrozen(defineJobs({ report: defineJob({ payload }) }))).toBe(true);
  });
});

describe("createQueue", () => {
  const jobs = defineJobs({ report: defineJob({ payload }) });

  test("returns a frozen object whose methods can be destructured", async () => {
    const queue = createQueue({ jobs });
    expect(Object.isFrozen(queue)).toBe(true);
    expect(queue.tables.jobs).toBe('"public"."queue_jobs"');
    const { enqueue, enqueueMany, enqueueNow } = queue;
    const tx = {
      execute: () => Promise.resolve([{ id: "7", ids: "7" }]),
      selectDistinctOn: () => undefined,
      rollback: () => undefined,
    } as never;
    const created = { id: 7, name: "report", created: true, status: "queued" };
    expect(await enqueue(tx, "report", { id: "a" })).toEqual(created);
    expect(await enqueueNow(tx, "report", { id: "a" })).toEqual(created);
    const items = [{ name: "report" as const, payload: { id: "a" } }];
    expect(await enqueueMany(tx, items)).toEqual([created]);
  });

  test("maxStepBytes defaults to the larger of 1 MiB and maxPayloadBytes", () => {
    const options = [{}, { maxPayloadBytes: 2_000_000 }, { maxStepBytes: 10 }];
    expect(options.map((input) => createQueue({ jobs, ...input }).maxStepBytes)).toEqual([
      1_048_576, 2_000_000, 10,
    ]);
  });

  test.each([
    ["maxPayloadBytes", { maxPayloadBytes: 0 }],
    ["maxPayloadBytes", { maxPayloadBytes: 40_000_000 }],
    ["maxStepBytes", { maxStepBytes: 0 }],
    ["maxStepBytes", { maxStepBytes: 40_000_000 }],
    ["instrumentation", { instrumentation: {} }],
    ["instrumentation", { instrumentation: null }],
    ["schema", { tables: { schema: "" } }],
    ['"table"', { tables: { table: "x" } }],
    ['"job"', { job: 1 }],
    ["jobs", { jobs: null }],
  ])("rejects an invalid %s and names it in the error", (expectedText, options) => {
    expect(() => createQueue({ jobs, ...(options as object) })).toThrow(
      invalidOptionError(expectedText),
    );
  });
});

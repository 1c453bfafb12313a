import { beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { createQueue, defineJob, defineJobs } from "../../src/index.js";

const queue = createQueue({
  jobs: defineJobs({
    report: defineJob({ payload: z.object({ id: z.string() }) }),
    anything: defineJob({ payload: z.unknown() }),
    keyed: defineJob({ payload: z.unknown(), idempotencyKey: () => "k" }),
  }),
  maxPayloadBytes: 1_000,
});
type Enqueue = (
  tx: unknown,
  name: unknown,
  payload: unknown,
  options?: unknown,
) => Promise<unknown>;
const enqueue = queue.enqueue as unknown as Enqueue;
const enqueueNow = queue.enqueueNow as unknown as Enqueue;
const enqueueMany = queue.enqueueMany as unknown as (
  tx: unknown,
  items: unknown,
) => Promise<unknown>;

let sent: string[];
let rows: readonly object[];
const db = {
  execute: () => ({
    // oxlint-disable-next-line unicorn/no-thenable -- As Drizzle's queries, it is sent when `then` is called.
    then(resolve: (rows: unknown) => void) {
      sent.push("sent");
      resolve(rows);
    },
  }),
  selectDistinctOn: () => undefined,
};
const tx = { ...db, rollback: () => undefined };
beforeEach(() => {
  sent = [];
  rows = [{ id: "1", ids: "1" }];
});

describe("validation before any SQL is sent", () => {
  test.each<[string, string, unknown[]]>([
    ["an unknown job", "UNKNOWN_JOB", ["nope", {}]],
    ["an undefined job named toString", "UNKNOWN_JOB", ["toString", {}]],
    ["a missing job name", "UNKNOWN_JOB", [undefined, {}]],
    ["a payload that fails validation", "INVALID_PAYLOAD", ["report", { id: 1 }]],
    ["a missing payload", "INVALID_PAYLOAD", ["report", undefined]],
    ["NUL", "INVALID_PAYLOAD", ["report", { id: "\0" }]],
    ["a lone surrogate", "INVALID_PAYLOAD", ["report", { id: "\ud800" }]],
    ["a bigint", "INVALID_PAYLOAD", ["anything", 1n]],
    ["a payload over the limit", "INVALID_PAYLOAD", ["anything", "x".repeat(2_000)]],
    ["an unknown option", "INVALID_OPTION", ["report", { id: "a" }, { key: "k" }]],
    ["a wrong priority", "INVALID_OPTION", ["report", { id: "a" }, { priority: 10 }]],
    ["an invalid date", "INVALID_OPTION", ["report", { id: "a" }, { runAt: new Date("x") }]],
    [
      "a key of 10 kB",
      "INVALID_OPTION",
      ["report", { id: "a" }, { idempotencyKey: "k".repeat(10_000) }],
    ],
  ])("rejects %s", async (_, code, [name, payload, options]) => {
    const calls = [
      enqueue(tx, name, payload, options),
      enqueueNow(db, name, payload, options),
      enqueueMany(tx, [
        { name: "anything", payload: 1 },
        { name, payload, options },
      ]),
    ];
    for (const result of await Promise.allSettled(calls)) {
      expect(result).toMatchObject({ status: "rejected", reason: { name: "QueueError", code } });
    }
    expect(sent).toEqual([]);
  });

  test.each<[string, unknown]>([
    ["a database", db],
    ["undefined", undefined],
    ["null", null],
  ])("rejects %s in place of a transaction", async (_, notTx) => {
    await expect(enqueue(notTx, "report", { id: "a" })).rejects.toMatchObject({
      code: "NOT_A_TRANSACTION",
      message: expect.stringContaining("enqueueNow"),
    });
    await expect(enqueueMany(notTx, [])).rejects.toMatchObject({ code: "NOT_A_TRANSACTION" });
    expect(sent).toEqual([]);
  });

  test("rejects a batch that may exceed the jsonb size limit", async () => {
    const large = createQueue({ jobs: queue.jobs, maxPayloadBytes: 32 * 1024 * 1024 });
    const payload = "x".repeat(21 * 1024 * 1024);
    const items = Array.from({ length: 2 }, () => ({ name: "anything", payload }) as const);
    await expect(large.enqueueMany(tx as never, items)).rejects.toMatchObject({
      code: "INVALID_PAYLOAD",
      message: expect.stringMatching(/^enqueueMany\(\), job 1: the batch has more than 41943040 /),
    });
    expect(sent).toEqual([]);
  });

  test("the path of a validation issue in a batch starts with the job's index", async () => {
    const items = [
      { name: "anything", payload: 1 },
      { name: "report", payload: { id: { nested: "top secret" } } },
    ];
    await expect(enqueueMany(tx, items)).rejects.toMatchObject({
      message: expect.stringMatching(
        /^enqueueMany\(\), job 1: Payload of job "report" is invalid: id: /,
      ),
      issues: [{ path: [1, "id"] }],
    });
  });

  test.each<[string, unknown]>([
    ["is not an array", { length: 1 }],
    ["contains a non-object", ["report"]],
    ["is a sparse array", Object.assign([], { length: 1 })],
    ["has an item with an unknown property", [{ name: "anything", payload: 1, priority: 1 }]],
  ])("rejects a batch that %s", async (_, items) => {
    await expect(enqueueMany(tx, items)).rejects.toMatchObject({ code: "INVALID_OPTION" });
    expect(sent).toEqual([]);
  });

  test("rejects a batch that reuses a key with different payloads, and reports every conflict", async () => {
    const items = [1, 1, 2, 3].map((payload) => ({ name: "keyed", payload }));
    const message = 'Job "keyed": its idempotency key was used with different input';
    const remedy =
      "If this is the same work, such as a redelivered webhook or a payload with a new field, define the job with comparePayloads: false, which keeps the first payload. Use another key only for different work.";
    await expect(enqueueMany(tx, items)).rejects.toMatchObject({
      code: "IDEMPOTENCY_CONFLICT",
      message: `enqueueMany(), job 2: ${message} (and 1 more). Nothing was inserted. ${remedy}`,
      issues: [
        { path: [2], message },
        { path: [3], message },
      ],
    });
    await expect(enqueueMany(tx, items.slice(0, 3))).rejects.toMatchObject({
      message: `enqueueMany(), job 2: ${message}. Nothing was inserted. ${remedy}`,
    });
    expect(sent).toEqual([]);
  });

  test("the error for an unknown job suggests ten known jobs, most similar first", async () => {
    const payload = defineJob({ payload: z.unknown() });
    const others = Array.from({ length: 500 }, (_, nth) => [`job ${nth}`, payload] as const);
    const jobs = { ...Object.fromEntries(others), sendEmail: payload };
    const many = createQueue({ jobs: defineJobs(jobs) });
    const error = await many
      .enqueueNow(db as never, "send-email" as never, 1 as never)
      .catch((thrown: Error) => thrown);
    expect(error).toMatchObject({
      code: "UNKNOWN_JOB",
      message: expect.stringMatching(
        /^Job "send-email" is not defined\..* Known jobs: sendEmail, /,
      ),
    });
    expect((error as Error).message.match(/job \d/g)).toHaveLength(9);
    expect(sent).toEqual([]);
  });

  test.each(["idempotencyKey", "orderingKey"])(
    "rejects an async %s function without an unhandled rejection",
    async (key) => {
      const asynchronous = async () => {
        throw new Error("too late");
      };
      const slow = defineJob({ payload: z.unknown(), [key]: asynchronous });
      const { enqueueNow: enqueueSlow } = createQueue({ jobs: defineJobs({ slow }) });
      await expect(enqueueSlow(db as never, "slow", 1)).rejects.toMatchObject({
        code: "INVALID_OPTION",
        message: expect.stringMatching(`^Job "slow": ${key} must not be an async function`),
      });
      expect(sent).toEqual([]);
    },
  );

  test("rejects enqueueNow without a database", async () => {
    await expect(enqueueNow(undefined, "report", { id: "a" })).rejects.toMatchObject({
      code: "INVALID_OPTION",
    });
  });
});

test("throws a retryable KEY_CONTENDED if an idempotency key is repeatedly taken and freed", async () => {
  const contended = { code: "KEY_CONTENDED", message: expect.stringContaining("Try again") };
  rows = [];
  await expect(enqueue(tx, "keyed", 1)).rejects.toMatchObject(contended);
  rows = [{ ids: "", existing: null }];
  const items = [{ name: "keyed", payload: 1 }];
  await expect(enqueueMany(tx, items)).rejects.toMatchObject(contended);
});

test("enqueue sends its statement synchronously, before it returns a promise", async () => {
  const promises = [
    enqueue(tx, "anything", 1),
    enqueue(tx, "keyed", 1),
    enqueue(tx, "anything", 1, { delay: { milliseconds: 5 } }),
    enqueueNow(db, "anything", 1),
  ];
  expect(sent).toHaveLength(4);
  await Promise.all(promises);

  const batch = enqueueMany(tx, [{ name: "anything", payload: 1 }]);
  expect(sent).toHaveLength(5);
  await batch;
});

import { describe, expect, test } from "vitest";
import type { Row, Statement } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { insertOrFindMany } from "../../src/enqueue/insert-many.js";
import type { NewJob } from "../../src/row/insert.js";

const tables = tableNames();
const job = (idempotencyKey: string, orderingKey: string | null = null): NewJob => ({
  name: "report",
  queue: "default",
  priority: 5,
  maxAttempts: 10,
  runAt: null,
  delayMs: 0,
  idempotencyKey,
  orderingKey,
  holdsKey: null,
  sequenceNumber: null,
  isPerKey: false,
  limitKey: null,
  maxDelayMs: null,
  cancelsRunning: null,
  keepKeyMs: null,
  matchesAnyInput: false,
  startWithinMs: null,
  finishWithinMs: null,
  tags: null,
  payload: "1",
  input: null,
  context: null,
  traceContext: null,
});

/** Creates a fake executor that returns the given rows one per statement, then repeats the last. */
function createExecutor(results: readonly Row[]) {
  const sent: Statement[] = [];
  return {
    sent,
    run: async (statement: Statement): Promise<readonly Row[]> => {
      const result = results[Math.min(sent.length, results.length - 1)] ?? {};
      sent.push(statement);
      return [result];
    },
  };
}

test("undoes a batch insert if one job loses the race for its idempotency key on every try", async () => {
  const executor = createExecutor([
    { ids: "7,", existing: null },
    { ids: "", existing: null },
  ]);
  await expect(insertOrFindMany(executor, tables, [job("a"), job("b")])).rejects.toMatchObject({
    code: "KEY_CONTENDED",
  });
  expect(executor.sent.at(-1)).toMatchObject({
    name: "drizzle_queue_withdraw_jobs",
    values: ["{7}", null],
  });
});

test("deletes a batch's inserted jobs if a retry finds an idempotency conflict", async () => {
  const executor = createExecutor([
    { ids: "7,", existing: null },
    { ids: "", existing: JSON.stringify([[0, 5, "queued", true]]) },
  ]);
  const [first, second] = await insertOrFindMany(executor, tables, [job("a"), job("b")]);
  expect([first?.created, second?.conflict]).toEqual([true, true]);
  expect(executor.sent.map(({ name }) => name)).toEqual([
    "drizzle_queue_insert_keyed_jobs",
    "drizzle_queue_insert_keyed_jobs",
    "drizzle_queue_withdraw_jobs",
  ]);
});

describe("a batch with ordering keys in which one insert is retried", () => {
  const batch = [job("1", "a"), job("2", "b"), job("3", "a")];
  const statementNames = (sent: readonly Statement[]) =>
    sent.map(({ name }) => name.replace("drizzle_queue_", ""));

  test("keeps the inserted jobs if the retry preserves the order within each ordering key", async () => {
    const executor = createExecutor([
      { ids: "7,,9", existing: null },
      { ids: "10", existing: null },
    ]);
    const results = await insertOrFindMany(executor, tables, batch);
    expect(results.map((result) => result?.id)).toEqual([7, 10, 9]);
    expect(executor.sent).toHaveLength(2);
  });

  test("keeps the rest of the batch if the retry finds an existing job with the idempotency key", async () => {
    const executor = createExecutor([
      { ids: ",8,9", existing: null },
      { ids: "", existing: JSON.stringify([[0, 5, "queued", false]]) },
    ]);
    const results = await insertOrFindMany(executor, tables, batch);
    expect(results.map((result) => result?.created)).toEqual([false, true, true]);
    expect(executor.sent).toHaveLength(2);
  });

  test("reinserts the whole batch if the retry put jobs with one ordering key out of order", async () => {
    const executor = createExecutor([
      { ids: ",8,9", existing: null },
      { ids: "10", existing: null },
      {},
      { ids: "11,12,13", existing: null },
    ]);
    const results = await insertOrFindMany(executor, tables, batch);
    expect(results.map((result) => result?.id)).toEqual([11, 12, 13]);
    expect(statementNames(executor.sent)).toEqual([
      "insert_ordered_keyed_jobs",
      "insert_ordered_keyed_jobs",
      "withdraw_jobs",
      "insert_ordered_keyed_jobs",
    ]);
    expect(executor.sent[2]?.values).toEqual(["{10,8,9}", null]);
  });

  test("reinserts the whole batch if the retry overwrote a debounced job from the same batch", async () => {
    const debounced: NewJob = { ...job("", "a"), idempotencyKey: null, maxDelayMs: 0 };
    const executor = createExecutor([
      { ids: ",8,9", existing: null },
      { ids: null, existing: JSON.stringify([[0, 9, "queued", null]]) },
      {},
      { ids: "11,12,13", existing: null },
    ]);
    const results = await insertOrFindMany(executor, tables, [debounced, job("2", "a"), debounced]);
    expect(results.map((result) => result?.id)).toEqual([11, 12, 13]);
    expect(executor.sent[2]?.values).toEqual(["{8,9}", null]);
  });
});

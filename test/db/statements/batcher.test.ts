import fc from "fast-check";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { createConnection } from "../../../src/db/connections/connection.js";
import {
  BATCH_FULL,
  type BatchResults,
  createBatcher,
  MAX_BATCH_CHARS,
  MAX_BATCH_ITEMS,
  ROW_LOCKED,
} from "../../../src/db/statements/batcher.js";

beforeEach(() => vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setImmediate"] }));
afterEach(() => vi.useRealTimers());

const INVALID_INPUT_ERROR = Object.assign(new Error("invalid input"), { code: "22P02" });
const CONNECTION_ERROR = new Error("Connection terminated unexpectedly");

interface Item {
  readonly no: number;
  readonly length: number;
  /** If true, the server rejects every statement that contains this item. */
  readonly isBad: boolean;
  /** How many more statements will find the item's row locked. */
  locks: number;
}

/** How the fake server handles one statement. */
interface StatementBehavior {
  readonly tookMs: number;
  readonly capacity: number;
  readonly losesConnection: boolean;
}

/** Creates a batcher backed by an in-memory server, whose result for each item is its number. */
function createTestBatcher(behaviors: readonly StatementBehavior[] = []) {
  const sent: (readonly Item[])[] = [];
  const written: number[] = [];
  const lostItems = new Set<number>();
  const inFlight = { now: 0, max: 0 };
  const send = async (items: readonly Item[]): Promise<BatchResults<number>> => {
    const {
      tookMs = 1,
      capacity = MAX_BATCH_ITEMS,
      losesConnection = false,
    } = behaviors[sent.length] ?? {};
    sent.push(items);
    inFlight.max = Math.max(inFlight.max, ++inFlight.now);
    await new Promise((resolve) => setTimeout(resolve, tookMs));
    inFlight.now -= 1;
    for (const { no } of losesConnection ? items : []) lostItems.add(no);
    if (losesConnection) throw CONNECTION_ERROR;
    if (items.some(({ isBad }) => isBad)) throw INVALID_INPUT_ERROR;
    return items.map((item, at) => {
      if (at >= capacity) return BATCH_FULL;
      if (item.locks-- > 0) return ROW_LOCKED;
      written.push(item.no);
      return item.no;
    });
  };
  const addToBatch = createBatcher(send, ({ length }) => length);
  const submit = (item: Item): Promise<unknown> =>
    addToBatch(item).catch((error: unknown) => error);
  return { submit, sent, written, lostItems, inFlight };
}

const validItem = (no: number): Item => ({ no, length: 0, isBad: false, locks: 0 });
const validItems = (count: number): Item[] =>
  Array.from({ length: count }, (_, no) => validItem(no));
const batchSizes = (sent: readonly (readonly Item[])[]): number[] =>
  sent.map(({ length }) => length);

const rarely = fc.integer({ min: 0, max: 7 }).map((value) => value === 7);
const anyItem = fc.record({
  afterMs: fc.constantFrom(0, 0, 0, 1, 5),
  length: fc.constantFrom(0, 0, 0.4 * MAX_BATCH_CHARS, 2 * MAX_BATCH_CHARS),
  isBad: rarely,
  locks: fc.constantFrom(0, 0, 0, 1, 12),
});
const anyBehavior = fc.record({
  tookMs: fc.nat(10),
  capacity: fc.constantFrom(1, 2, MAX_BATCH_ITEMS),
  losesConnection: rarely,
});

test("each item is written at most once and gets its own result, even if other items fail", async () => {
  const property = fc.asyncProperty(
    fc.array(anyItem, { minLength: 1, maxLength: 30, size: "max" }),
    fc.array(anyBehavior, { maxLength: 30 }),
    async (inputs, behaviors) => {
      const { submit, sent, written, lostItems, inFlight } = createTestBatcher(behaviors);
      const results: unknown[] = [];
      for (const [no, { afterMs, ...item }] of inputs.entries()) {
        if (afterMs > 0) await vi.advanceTimersByTimeAsync(afterMs);
        void submit({ no, ...item }).then((result) => (results[no] = result));
      }
      await vi.runAllTimersAsync();

      const expected = inputs.map(({ isBad }, no) =>
        lostItems.has(no) ? CONNECTION_ERROR : isBad ? INVALID_INPUT_ERROR : no,
      );
      expect(results).toEqual(expected);
      expect(written.toSorted((a, b) => a - b)).toEqual(expected.filter(Number.isInteger));
      expect(inFlight.max).toBe(1);
      const totalLength = (items: readonly Item[]) =>
        items.reduce((sum, { length }) => sum + length, 0);
      expect(
        sent.filter((items) => items.length > 1 && totalLength(items) > MAX_BATCH_CHARS),
      ).toEqual([]);
    },
  );
  await fc.assert(property, { numRuns: 60 });
});

test("sends the first item immediately, and batches items that arrive while it is in flight", async () => {
  const { submit, sent } = createTestBatcher([{ tookMs: 10, capacity: 1, losesConnection: false }]);
  void submit(validItem(0));
  await vi.advanceTimersByTimeAsync(0);
  expect(batchSizes(sent)).toEqual([1]);
  for (const item of validItems(MAX_BATCH_ITEMS + 7)) void submit(item);
  await vi.runAllTimersAsync();
  expect(batchSizes(sent)).toEqual([1, MAX_BATCH_ITEMS, 7]);
});

test("backs off between retries of an item whose row is locked, and writes other items without delay", async () => {
  const { submit, sent, written } = createTestBatcher();
  void submit({ ...validItem(0), locks: Number.POSITIVE_INFINITY });
  await vi.advanceTimersByTimeAsync(2_000);
  expect(sent.length).toBeLessThan(17);
  void submit(validItem(1));
  await vi.advanceTimersByTimeAsync(5);
  expect(written).toEqual([1]);
});

test("an item that caused its batch to fail is sent alone the next time it is submitted", async () => {
  const { submit, sent } = createTestBatcher();
  const bad = { ...validItem(-1), isBad: true };
  for (const item of [bad, ...validItems(7)]) void submit(item);
  await vi.runAllTimersAsync();
  expect(batchSizes(sent.splice(0))).toEqual([8, 4, 2, 1, 1, 2, 4]);
  for (const item of [...validItems(3), bad, ...validItems(4)]) void submit(item);
  await vi.runAllTimersAsync();
  expect(batchSizes(sent)).toEqual([3, 1, 4]);
});

test("a rejected login fails the whole batch after one connection attempt", async () => {
  const full = Object.assign(new Error("too many clients already"), { code: "53300" });
  const connect = vi.fn<() => Promise<never>>(() => Promise.reject(full));
  const connection = createConnection({ role: "main", driver: { connect } } as never);
  const addToBatch = createBatcher(() => connection.run({ name: "any", text: "", values: [] }));
  const errors = validItems(8).map((item) => addToBatch(item).catch((error: unknown) => error));
  await vi.runAllTimersAsync();
  expect(new Set(await Promise.all(errors))).toEqual(new Set([full]));
  expect(connect).toHaveBeenCalledTimes(1);
});

/** Counts the statements sent for eight items when every statement fails with this error. */
async function countStatementsOnError(fields: { code: string; where?: string }): Promise<number> {
  const error = Object.assign(new Error("refused"), fields);
  const send = vi.fn<() => Promise<never>>(() => Promise.reject(error));
  const addToBatch = createBatcher(send);
  const errors = validItems(8).map((item) => addToBatch(item).catch((thrown: unknown) => thrown));
  await vi.runAllTimersAsync();
  expect(new Set(await Promise.all(errors))).toEqual(new Set([error]));
  return send.mock.calls.length;
}

test.for([
  ["a statement timeout or a cancel", "57014"],
  ["a lock timeout", "55P03"],
  ["a shutdown", "57P01"],
  ["a full disk", "53100"],
  ["a missing table", "42P01"],
  ["a missing grant", "42501"],
] as const)(
  "after %s, every item of the batch fails and the batch is not split for a retry",
  async ([, code]) => {
    expect(await countStatementsOnError({ code })).toBe(1);
  },
);

test("splits a batch to isolate the item that makes a trigger fail, unless the error is a timeout", async () => {
  const where = "PL/pgSQL function audit()";
  expect(await countStatementsOnError({ code: "42P01", where })).toBe(15);
  expect(await countStatementsOnError({ code: "57014", where })).toBe(1);
});

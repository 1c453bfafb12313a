/**
 * Batches the requests of many callers into one statement, to save round trips (ADR 0050).
 *
 * Invariant: at most one statement is in flight. Items added meanwhile are sent together when it
 * completes. The batcher never waits for a batch to fill, and a locked or invalid item never blocks
 * the others.
 */
import { createRetryBackoff, type RetryBackoff, startTimer } from "../../base/time.js";
import { mayHaveBeenSent } from "../connections/connection.js";
import { isBrokenTriggerError, isDataError } from "../errors/sql-errors.js";

/**
 * The statement skipped the item because another transaction has locked its row. The item is
 * retried with backoff.
 */
export const ROW_LOCKED: unique symbol = Symbol("locked");
/**
 * The item did not fit into the statement and moves to the next batch. A batch's first item always
 * fits.
 */
export const BATCH_FULL: unique symbol = Symbol("batch full");

/** One result for each item of a batch, in the same order. */
export type BatchResults<Result> = readonly (Result | typeof ROW_LOCKED | typeof BATCH_FULL)[];

export const MAX_BATCH_ITEMS = 500;
/** The maximum total length of a batch's items, in characters. A larger item is sent alone. */
export const MAX_BATCH_CHARS = 1_000_000;
/**
 * The retry delays for an item whose row is locked by another transaction. They start short,
 * because most locks, such as that of a lease renewal, are released quickly.
 */
const ROW_LOCK_BACKOFF = { firstMs: 2, maxMs: 250 };

interface PendingItem<Item, Result> {
  readonly item: Item;
  readonly resolve: (result: Result) => void;
  readonly reject: (error: unknown) => void;
  lockBackoff?: RetryBackoff;
}

/**
 * Creates a function that sends an item as part of a batch and returns the item's result.
 *
 * The function rejects if the server rejects that specific item. It also rejects if the statement
 * fails for a reason unrelated to any item, or gets no response: only the caller knows whether a
 * retry is safe.
 *
 * @param send Sends one batch as one statement.
 * @param getLength Returns an item's size in characters.
 */
export function createBatcher<Item extends object, Result>(
  send: (items: readonly Item[]) => Promise<BatchResults<Result>>,
  getLength: (item: Item) => number = () => 0,
): (item: Item) => Promise<Result> {
  type Batch = readonly PendingItem<Item, Result>[];
  const pending: PendingItem<Item, Result>[] = [];
  /** Halves of rejected batches, which are bisected until the offending item is isolated. */
  const halves: Batch[] = [];
  /**
   * Items that caused a batch to fail. If one is submitted again, it is sent alone. Otherwise its
   * new batch would have to be split to find it, which delays the other items.
   */
  const rejectedItems = new WeakSet<Item>();
  let isFlushing = false;

  const takeBatch = (): Batch => {
    let length = 0;
    const overflowIndex = pending.findIndex(({ item }, count) => {
      length += rejectedItems.has(item) ? Infinity : getLength(item);
      return count === MAX_BATCH_ITEMS || (count > 0 && length > MAX_BATCH_CHARS);
    });
    return pending.splice(0, overflowIndex === -1 ? pending.length : overflowIndex);
  };

  const handleResults = (batch: Batch, results: BatchResults<Result>): void => {
    pending.unshift(...batch.filter((_, index) => results[index] === BATCH_FULL));
    for (const [index, entry] of batch.entries()) {
      const result = results[index];
      if (result === ROW_LOCKED) {
        entry.lockBackoff ??= createRetryBackoff(ROW_LOCK_BACKOFF);
        startTimer(entry.lockBackoff.recordError(), () => add(entry));
      } else if (result !== BATCH_FULL) entry.resolve(result as Result);
    }
  };

  const handleError = (batch: Batch, error: unknown): void => {
    // Split the batch to find the bad item only if an item may have caused the error. After a
    // failed login, a timeout or a missing grant, both halves would fail the same way.
    const isItemError =
      mayHaveBeenSent(error) && (isDataError(error) || isBrokenTriggerError(error));
    const half = Math.floor(batch.length / 2);
    if (isItemError && half > 0)
      return void halves.unshift(batch.slice(0, half), batch.slice(half));
    for (const { item, reject } of batch) {
      if (isItemError) rejectedItems.add(item);
      reject(error);
    }
  };

  const flush = async (): Promise<void> => {
    isFlushing = true;
    while (halves.length + pending.length > 0) {
      // Yield, so that all items added in this event loop iteration join the batch.
      await new Promise(setImmediate);
      const batch = halves.shift() ?? takeBatch();
      try {
        handleResults(batch, await send(batch.map(({ item }) => item)));
      } catch (error) {
        handleError(batch, error);
      }
    }
    isFlushing = false;
  };

  const add = (entry: PendingItem<Item, Result>): void => {
    pending.push(entry);
    if (!isFlushing) void flush();
  };

  return (item) => new Promise((resolve, reject) => add({ item, resolve, reject }));
}

import type { QueueEvent } from "../../base/events.js";
import { isBrokenTriggerError } from "../../db/errors/sql-errors.js";
import type { Executor } from "../../db/executor.js";
import type { CheckedRetention } from "./retention.js";
import type { ExpiredRow, ExpiredRowQueries, JobsToPrune } from "./sql.js";

/**
 * Deletes expired rows of one kind, page by page, until no deletable row remains or its turn is
 * over. The next call resumes at the same position, also after an error.
 */
export type PrunePass = () => Promise<void>;

/**
 * Starts a loop's turn. Before each page, the loop calls the returned function, and ends if that
 * returns true. Unless the worker is stopping, it runs again as soon as the others have had a turn.
 */
export type StartTurn = () => () => boolean;

/** Creates the functions that delete a worker's expired rows, one per kind of row. */
export interface Pruner {
  readonly connection: Executor;
  readonly startTurn: StartTurn;
  /** @param event Builds the event that reports the number of deleted rows. */
  rows(rows: ExpiredRowQueries, event: (count: number) => QueueEvent): PrunePass;
  /**
   * Creates a pruning function for each final status (done, failed, cancelled). `ageMs` applies to
   * jobs without a period of their own. The functions skip jobs that foreign keys reference.
   */
  jobs(ageMs: CheckedRetention["keepJobsMs"], filter?: JobsToPrune): readonly PrunePass[];
}

export interface PrunePassOptions {
  readonly find: (after: ExpiredRow | null, limit: number) => Promise<readonly ExpiredRow[]>;
  /** Omits the ids that the app's foreign keys reference. */
  readonly filterUnreferenced: (ids: readonly number[]) => Promise<readonly number[]>;
  /** Deletes the rows atomically, and returns how many were deleted. */
  readonly remove: (ids: readonly number[]) => Promise<number>;
  /** Whether a specific row may have caused the error, for example through an app's foreign key. */
  readonly isRowError: (error: unknown) => boolean;
  readonly onPruned: (count: number) => void;
  /**
   * Called once, with the database error, when `MIN_UNDELETABLE_TO_REPORT` rows could not be
   * deleted, or a trigger is broken.
   */
  readonly onUndeletableRows: (error: unknown) => void;
  readonly isStopped: () => boolean;
  readonly startTurn: StartTurn;
  /** A clock that advances only while the server works on pruning. */
  readonly serverMs: () => number;
  readonly sleep: (delayMs: number) => Promise<void>;
  readonly nowMs: () => number;
}

/**
 * Start small: if the app has an unindexed foreign key, each deleted row costs a sequential scan.
 */
const MIN_PAGE_SIZE = 20;
const MAX_PAGE_SIZE = 1_000;
/**
 * The page size is halved if a page takes the server longer than this, since the connection is shared.
 */
const SLOW_PAGE_MS = 100;
/** After each page, pruning sleeps for this multiple of the server's time. */
const SLEEP_TO_WORK_RATIO = 4;
/** A few undeletable rows are harmless and not worth reporting. */
const MIN_UNDELETABLE_TO_REPORT = 10;
/**
 * A pass ends after this many consecutive failed single-row deletes, since each logs a server
 * error.
 */
const MAX_FAILED_DELETES = 10;
/** The minimum time before pruning starts over and retries locked or undeletable rows. */
export const RESCAN_INTERVAL_MS = 3_600_000;
/** Pruning waits at least 20 times the duration of a complete scan before it starts over. */
const RESCAN_DELAY_FACTOR = 20;

type IdBatches = readonly (readonly number[])[];

/**
 * Creates a function that deletes a table's expired rows page by page. It remembers its position in
 * the table between calls.
 */
export function createPrunePass(options: PrunePassOptions): PrunePass {
  const { nowMs, serverMs } = options;
  let pageSize = MIN_PAGE_SIZE;
  // The last row visited. Rows are read in order of expiry, so the next page starts after it.
  let after: ExpiredRow | null = null;
  let scanStartedMs = nowMs();
  /** When pruning starts over from the oldest row. Undefined until it has reached the last one. */
  let nextRescanMs: number | undefined;
  /**
   * The first foreign key violation. Once set, referenced rows are filtered out before each delete.
   */
  let violation: { readonly error: unknown } | undefined;
  /** The number of undeletable rows in the current scan. */
  let blockedCount = 0;
  let hasReported = false;

  const countBlocked = (count: number, error: unknown): void => {
    blockedCount += count;
    if (hasReported) return;
    if (blockedCount < MIN_UNDELETABLE_TO_REPORT && !isBrokenTriggerError(error)) return;
    hasReported = true;
    options.onUndeletableRows(error);
  };

  const omitReferenced = async (ids: readonly number[], error: unknown) => {
    const deletable = await options.filterUnreferenced(ids);
    countBlocked(ids.length - deletable.length, error);
    return deletable;
  };

  /** Returns the batches to retry after a failed delete. A single row is not retried. */
  const splitForRetry = async (ids: readonly number[], error: unknown): Promise<IdBatches> => {
    const deletable = await omitReferenced(ids, error);
    if (deletable.length < ids.length) {
      violation ??= { error };
      return [deletable];
    }
    if (ids.length > 1) return splitInHalf(ids);
    countBlocked(1, error);
    return [];
  };

  /**
   * Deletes as many of the rows as possible. If the cause of a failure is not a foreign key but a
   * trigger, for example, the offending rows are found by bisection.
   *
   * @returns True if it gave up after too many failures.
   */
  const remove = async (ids: readonly number[]): Promise<boolean> => {
    const batches = [violation === undefined ? ids : await omitReferenced(ids, violation.error)];
    let failures = 0;
    for (let batch = batches.pop(); batch !== undefined; batch = batches.pop()) {
      if (options.isStopped()) return false;
      if (batch.length === 0) continue;
      try {
        const count = await options.remove(batch);
        if (count === 0) continue;
        failures = 0;
        options.onPruned(count);
      } catch (error) {
        if (!options.isRowError(error)) throw error;
        const retries = await splitForRetry(batch, error);
        if (retries.length === 0) failures += 1;
        if (failures >= MAX_FAILED_DELETES) return true;
        batches.push(...retries);
      }
    }
    return false;
  };

  const prunePage = async (): Promise<{ readonly isLast: boolean; readonly tookMs: number }> => {
    const startedMs = serverMs();
    const limit = pageSize;
    try {
      const rows = await options.find(after, limit);
      const gaveUp = rows.length > 0 && (await remove(rows.map(({ id }) => id)));
      after = rows.at(-1) ?? after;
      const isEnd = rows.length < limit;
      if (isEnd) scheduleRescan();
      return { isLast: isEnd || gaveUp, tookMs: serverMs() - startedMs };
    } finally {
      const isSlow = serverMs() - startedMs > SLOW_PAGE_MS;
      const halved = Math.max(MIN_PAGE_SIZE, Math.floor(limit / 2));
      pageSize = isSlow ? halved : Math.min(MAX_PAGE_SIZE, limit * 2);
    }
  };

  /**
   * Sets when pruning restarts from the oldest row. Call only after the last row: restarting
   * earlier could starve the rows that follow many undeletable ones.
   */
  const scheduleRescan = (): void => {
    const tookMs = nowMs() - scanStartedMs;
    nextRescanMs ??= scanStartedMs + Math.max(RESCAN_INTERVAL_MS, tookMs * RESCAN_DELAY_FACTOR);
  };

  return async () => {
    const isTurnOver = options.startTurn();
    for (;;) {
      if (isTurnOver()) return;
      const { isLast, tookMs } = await prunePage();
      if (isLast) break;
      await options.sleep(tookMs * SLEEP_TO_WORK_RATIO);
    }
    if (nextRescanMs === undefined || nowMs() < nextRescanMs) return;
    scanStartedMs = nowMs();
    nextRescanMs = undefined;
    after = null;
    blockedCount = 0;
  };
}

/**
 * Splits a batch whose delete failed. The halves are in random order, so that repeated attempts do
 * not always give up before reaching the same rows.
 */
function splitInHalf(ids: readonly number[]): IdBatches {
  const half = Math.floor(ids.length / 2);
  const halves = [ids.slice(half), ids.slice(0, half)];
  return Math.random() < 0.5 ? halves : halves.toReversed();
}

/**
 * Runs the code-defined schedules: reads their rows, creates missing rows, and enqueues due
 * occurrences.
 */
import { eventError } from "../../base/event-error.js";
import type { EnqueuedJob } from "../../base/instrumentation.js";
import { createRetryBackoff, monotonicMs, timing } from "../../base/time.js";
import { isLockTimeout } from "../../db/errors/sql-errors.js";
import type { Executor, PgTransaction } from "../../db/executor.js";
import { getEffectiveOccurrences, hasOtherPattern, reconcileRow } from "./changed-pattern.js";
import type { ValidSchedule } from "./define.js";
import {
  enqueueOccurrences,
  findDueOccurrences,
  type OccurrenceResult,
  type SchedulerContext,
  toOccurrenceEvent,
  transactWithTimeout,
} from "./due.js";
import {
  advanceSchedule,
  createSchedules,
  lockSchedule,
  readSchedules,
  type ScheduleRow,
  updateNextDue,
} from "./sql.js";

export const ERROR_BACKOFF = { firstMs: 1_000, maxMs: 60_000 };
/**
 * Backoff while the schedule's row is locked, usually by another scheduler that is enqueueing the
 * same occurrence.
 */
const ROW_LOCKED_BACKOFF = { firstMs: 250, maxMs: 1_000 };
/**
 * If `last_due_at` is in the future, the schedule enqueues nothing until then. An error is reported
 * if it is at least this far ahead. A smaller difference may be ordinary clock skew.
 */
const MAX_CLOCK_SKEW_MS = 60_000;

/** Enqueues the job of an occurrence. */
export type EnqueueOccurrence = (
  tx: PgTransaction,
  schedule: ValidSchedule,
  dueMs: number,
) => Promise<EnqueuedJob>;

/** Estimates the server's time. It may lag slightly, but is never ahead. */
type DbClock = () => number;

/**
 * Creates a function that enqueues one schedule's due occurrences, and returns the monotonic time
 * of its next call. It never throws: errors are emitted as events, and the schedule is retried.
 */
export function createScheduleRunner(
  context: SchedulerContext,
  schedule: ValidSchedule,
  enqueueJob: EnqueueOccurrence,
): (row: ScheduleRow, clock: DbClock, startedMs: number) => Promise<number> {
  const { emit } = context;
  const { name, job, occurrences } = schedule;
  const eventFields = { schedule: name, jobName: job };
  const errorBackoff = createRetryBackoff(ERROR_BACKOFF);
  const lockBackoff = createRetryBackoff(ROW_LOCKED_BACKOFF);
  /** When the row was first found locked, and its `lastDueMs` at that time. */
  let lockedSince: { readonly lastDueMs: number; readonly ms: number } | undefined;
  /**
   * The row's `lastDueMs` when a problem was last reported. Suppresses repeats until the schedule
   * advances.
   */
  let reportedLastDueMs: number | undefined;

  const emitError = (dueMs: number, error: unknown, retryInMs: number): void => {
    const dueAt = new Date(dueMs);
    emit({ type: "schedule.errored", ...eventFields, dueAt, error: eventError(error), retryInMs });
  };

  const resetLockBackoff = (): void => {
    lockBackoff.reset();
    lockedSince = undefined;
  };

  /**
   * Backs off because another transaction has locked or just changed the row. @returns When to
   * retry.
   */
  const backOffFromLock = (lastDueMs: number, dueMs: number): number => {
    if (lockedSince?.lastDueMs !== lastDueMs) {
      resetLockBackoff();
      lockedSince = { lastDueMs, ms: monotonicMs() };
    }
    const retryInMs = lockBackoff.recordError();
    // Report a lock that lasts longer than any scheduler transaction can.
    const isLockedTooLong = monotonicMs() - lockedSince.ms > 2 * timing.responseTimeoutMs;
    if (isLockedTooLong && reportedLastDueMs !== lastDueMs) {
      reportedLastDueMs = lastDueMs;
      const message = "Another transaction has locked the schedule's row, so nothing is enqueued.";
      emitError(dueMs, new Error(message), retryInMs);
    }
    return monotonicMs() + retryInMs;
  };

  /** Returns the first occurrence after `afterMs`, converted to the monotonic clock. */
  const nextOccurrenceAt = (afterMs: number, clock: DbClock): number =>
    monotonicMs() + (occurrences.nextAfter(afterMs) ?? Infinity) - clock();

  /** Enqueues the schedule's due jobs. Returns the monotonic time of its next due time or retry. */
  const enqueue = async (
    row: ScheduleRow,
    effective: ValidSchedule,
    dueMs: number,
    clock: DbClock,
  ): Promise<number> => {
    const { lastDueMs } = row;
    try {
      const results = await enqueueDueOccurrences(context, effective, lastDueMs, enqueueJob);
      errorBackoff.reset();
      const last = results.at(-1);
      if (last === undefined) return backOffFromLock(lastDueMs, dueMs);
      resetLockBackoff();
      for (const result of results) emit(toOccurrenceEvent(eventFields, result));
      // After catching up on the old pattern, run again at once to store the new one.
      return hasOtherPattern(row, schedule) ? 0 : nextOccurrenceAt(last.dueMs, clock);
    } catch (error) {
      const retryInMs = errorBackoff.recordError();
      emitError(dueMs, error, retryInMs);
      return monotonicMs() + retryInMs;
    }
  };

  /**
   * Emits an error, once, if the schedule's `last_due_at` is well in the future. That can happen
   * after a manual edit, or if the server's clock was wrong at the last enqueue.
   */
  const reportIfAhead = (lastDueMs: number, nowMs: number): void => {
    const aheadMs = lastDueMs - nowMs;
    if (aheadMs < MAX_CLOCK_SKEW_MS || reportedLastDueMs === lastDueMs) return;
    reportedLastDueMs = lastDueMs;
    const error = new Error(
      "The schedule's row is ahead of the database's clock: nothing is due until then. Delete the row to reset the schedule, unless occurrences that were enqueued early must not run again.",
    );
    emitError(lastDueMs, error, aheadMs);
  };

  return async (row, clock, startedMs) => {
    const { lastDueMs, isPaused } = row;
    const retryAtMs = Math.max(errorBackoff.untilMs(), lockBackoff.untilMs());
    if (monotonicMs() < retryAtMs) return retryAtMs;
    const nowMs = clock();
    const effective = {
      ...schedule,
      occurrences: getEffectiveOccurrences(row, schedule, startedMs),
    };
    const [dueMs] = isPaused ? [] : effective.occurrences.latestBetween(lastDueMs, nowMs, 1);
    if (dueMs !== undefined) return enqueue(row, effective, dueMs, clock);
    reportIfAhead(lastDueMs, nowMs);
    resetLockBackoff();
    return nextOccurrenceAt(Math.max(lastDueMs, nowMs), clock);
  };
}

/**
 * Enqueues or skips the due occurrences, and advances the schedule in the same transaction, so that
 * no other scheduler enqueues them again.
 *
 * The occurrences are computed after locking the row, since acquiring a connection may have taken a
 * while.
 *
 * @param lastDueMs The schedule's `last_due_at` when its row was read.
 * @returns An empty array if another transaction has locked or changed the row, the schedule is
 * paused, or nothing is due.
 * @throws Errors of the payload function, `enqueue` or the database. The occurrences can then be
 * retried.
 */
async function enqueueDueOccurrences(
  context: SchedulerContext,
  schedule: ValidSchedule,
  lastDueMs: number,
  enqueue: EnqueueOccurrence,
): Promise<readonly OccurrenceResult[]> {
  const { name, occurrences, rules } = schedule;
  const work = async (
    executor: Executor,
    tx: PgTransaction,
  ): Promise<readonly OccurrenceResult[]> => {
    const locked = await lockSchedule(executor, context.tables, name, lastDueMs);
    if (locked === undefined) return [];
    const found = findDueOccurrences(occurrences, rules, locked);
    if (found.due.length === 0) return [];
    const update = await enqueueOccurrences(found, (dueMs) => enqueue(tx, schedule, dueMs));
    await advanceSchedule(executor, context.tables, name, update);
    return update.results;
  };
  return transactWithTimeout(context, work, (results) => results.length > 0);
}

interface ScheduleRows {
  /** Keyed by name. A new schedule has no row yet. */
  readonly rows: ReadonlyMap<string, ScheduleRow>;
  readonly clock: DbClock;
  /** The server's time at the scheduler's first read. */
  readonly startedMs: number;
}

/** Reads the schedules' rows, and corrects any outdated due times or pattern. */
export function readScheduleRows(
  context: SchedulerContext,
  schedules: readonly ValidSchedule[],
  firstReadMs: number | undefined,
): Promise<ScheduleRows> {
  const names = schedules.map(({ name }) => name);
  return transactWithTimeout(context, async (executor) => {
    const { rows, nowMs } = await readSchedules(executor, context.tables, names);
    const receivedAtMs = monotonicMs();
    const startedMs = firstReadMs ?? nowMs;
    const outdated = schedules.flatMap((schedule) => {
      const row = rows.get(schedule.name);
      const current = row && reconcileRow(row, schedule, startedMs);
      return current ? [{ ...current, name: schedule.name }] : [];
    });
    const updated = new Set(await updateNextDue(executor, context.tables, outdated));
    for (const row of outdated) if (updated.has(row.name)) rows.set(row.name, row);
    // Response latency puts this clock slightly behind the server's, so nothing is enqueued early.
    return { rows, startedMs, clock: () => nowMs + monotonicMs() - receivedAtMs };
  });
}

/**
 * Inserts the rows of new schedules, which start now.
 *
 * The insert may wait for a concurrent insert of the same row, so it has its own transaction and
 * does not block existing schedules. After a lock timeout, the rows are inserted one by one.
 *
 * @throws The lock timeout error, if a concurrent transaction blocked one of the rows.
 */
export async function createScheduleRows(
  context: SchedulerContext,
  names: readonly string[],
): Promise<void> {
  const create = (batch: readonly string[]): Promise<void> =>
    transactWithTimeout(context, (executor) => createSchedules(executor, context.tables, batch));
  try {
    await create(names);
  } catch (error) {
    if (!isLockTimeout(error) || names.length === 1) throw error;
    for (const name of names) {
      await create([name]).catch((retryError: unknown) => {
        if (!isLockTimeout(retryError)) throw retryError;
      });
    }
    throw error;
  }
}

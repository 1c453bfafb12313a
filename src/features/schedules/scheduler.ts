import type { QueueEvent } from "../../base/events.js";
import { eventError } from "../../base/read-error.js";
import { createRetryPause, monotonicMs, timing } from "../../base/time.js";
import type { PgTransaction } from "../../db/executor.js";
import type { CheckedSchedule } from "./define.js";
import {
  type BoundedTransactionOptions,
  type DueResult,
  enqueuePlan,
  eventOf,
  inBoundedTransaction,
  lastJobId,
  planDue,
  type ScheduledJob,
} from "./due.js";
import type { ScheduleProgress, ScheduleRows } from "./sql.js";

/** The pause after an error. */
export const ERROR_PAUSE = { firstMs: 1_000, maxMs: 60_000 };
/**
 * The pause while another transaction holds the schedule's row. Mostly another scheduler enqueues
 * the same occurrence.
 */
const HELD_PAUSE = { firstMs: 250, maxMs: 1_000 };
/**
 * A row that is this far ahead of the clock is reported, since its schedule stands still. Clocks
 * may differ by less.
 */
const AHEAD_MS = 60_000;

/** Runs one schedule. */
export interface ScheduleRunner {
  readonly name: string;
  /**
   * Enqueues the occurrences that are due, if any.
   *
   * @returns When to call it again, by the local clock.
   */
  run(progress: Progress): Promise<number>;
}

/**
 * Creates the runner of one schedule. It never throws: errors become events, and the schedule is
 * tried again.
 */
export function createScheduleRunner(
  options: EnqueueDueOptions,
  schedule: CheckedSchedule,
  emit: (event: QueueEvent) => void,
): ScheduleRunner {
  const { name, job, occurrences } = schedule;
  const errors = createRetryPause(ERROR_PAUSE);
  const held = createRetryPause(HELD_PAUSE);
  /** How far the row had come when it was first found held, and when that was. */
  let heldSince: { readonly lastDueMs: number; readonly ms: number } | undefined;
  /**
   * How far the row had come at the last report about it. While it stays there, nothing is reported
   * again.
   */
  let reportedMs: number | undefined;

  const errored = (dueMs: number, error: unknown, retryInMs: number): void =>
    emit({
      type: "schedule.errored",
      schedule: name,
      jobName: job,
      dueAt: new Date(dueMs),
      error: eventError(error),
      retryInMs,
    });

  const forgetHeld = (): void => {
    held.succeeded();
    heldSince = undefined;
  };

  /**
   * The row is held by another transaction, or was just changed by one. @returns When to try again.
   */
  const waitForRow = (lastDueMs: number, dueMs: number): number => {
    if (heldSince?.lastDueMs !== lastDueMs) {
      forgetHeld();
      heldSince = { lastDueMs, ms: monotonicMs() };
    }
    const retryInMs = held.errored();
    // A row that is held for so long is reported, since no scheduler takes so long.
    const isLong = monotonicMs() - heldSince.ms > 2 * timing.answerMs;
    if (isLong && reportedMs !== lastDueMs) {
      reportedMs = lastDueMs;
      const error = new Error("A transaction holds the schedule's row, so nothing is enqueued.");
      errored(dueMs, error, retryInMs);
    }
    return monotonicMs() + retryInMs;
  };

  /** When the first occurrence after a time is, by the local clock. */
  const nextAt = (afterMs: number, { nowMs }: Progress): number =>
    monotonicMs() + (occurrences.nextAfter(afterMs) ?? Number.POSITIVE_INFINITY) - nowMs();

  /** @returns When to go on, or to try again. */
  const enqueue = async (lastDueMs: number, dueMs: number, progress: Progress): Promise<number> => {
    try {
      const results = await enqueueDue(options, schedule, lastDueMs);
      errors.succeeded();
      const last = results.at(-1);
      if (last === undefined) return waitForRow(lastDueMs, dueMs);
      forgetHeld();
      for (const result of results) emit(eventOf({ schedule: name, jobName: job }, result));
      return nextAt(last.dueMs, progress);
    } catch (error) {
      const retryInMs = errors.errored();
      errored(dueMs, error, retryInMs);
      return monotonicMs() + retryInMs;
    }
  };

  /**
   * A row gets ahead of the clock if the clock was wrong when an occurrence was enqueued, or if
   * somebody changes it.
   */
  const reportIfAhead = (lastDueMs: number, nowMs: number): void => {
    const aheadMs = lastDueMs - nowMs;
    if (aheadMs < AHEAD_MS || reportedMs === lastDueMs) return;
    reportedMs = lastDueMs;
    const error = new Error(
      "The schedule's row is ahead of the database's clock: nothing is due before that. Delete the row to begin anew.",
    );
    errored(lastDueMs, error, aheadMs);
  };

  return {
    name,
    async run(progress) {
      const row = progress.rows.get(name);
      const pausedUntilMs = Math.max(errors.untilMs(), held.untilMs());
      if (row === undefined || monotonicMs() < pausedUntilMs) return pausedUntilMs;
      const { lastDueMs, isPaused } = row;
      const now = progress.nowMs();
      const [dueMs] = isPaused ? [] : occurrences.lastOnes(lastDueMs, now, 1);
      if (dueMs !== undefined) return enqueue(lastDueMs, dueMs, progress);
      reportIfAhead(lastDueMs, now);
      forgetHeld();
      return nextAt(Math.max(lastDueMs, now), progress);
    },
  };
}

/** How far the schedules have come. */
export interface Progress {
  /** Each schedule's row by its name. A new schedule has no row yet. */
  readonly rows: ReadonlyMap<string, ScheduleProgress>;
  /** The server's clock, or a little behind it. */
  readonly nowMs: () => number;
}

export interface ProgressOptions extends BoundedTransactionOptions {
  readonly rows: ScheduleRows;
  readonly schedules: readonly CheckedSchedule[];
}

/**
 * Reads how far the schedules have come. Corrects the time of the next occurrence in their rows,
 * which operators see.
 */
export function readProgress({ rows, schedules, ...options }: ProgressOptions): Promise<Progress> {
  return inBoundedTransaction(options, async (executor) => {
    const names = schedules.map(({ name }) => name);
    const read = await rows.read(executor, names);
    const answeredMs = monotonicMs();
    const byName = new Map(read.schedules.map((row) => [row.name, row]));
    const outdated = schedules.flatMap(({ name, occurrences }) => {
      const row = byName.get(name);
      if (row === undefined) return [];
      const nextDueMs = occurrences.nextAfter(row.lastDueMs) ?? null;
      return nextDueMs === row.nextDueMs ? [] : [{ name, nextDueMs }];
    });
    await rows.noteNext(executor, outdated);
    // The answer took some time, so this clock is a little behind the server's: nothing is enqueued
    // too early.
    return { rows: byName, nowMs: () => read.nowMs + monotonicMs() - answeredMs };
  });
}

export interface EnqueueDueOptions extends BoundedTransactionOptions {
  readonly rows: ScheduleRows;
  /** Enqueues the job of an occurrence. */
  readonly enqueue: (
    tx: PgTransaction,
    schedule: CheckedSchedule,
    dueMs: number,
  ) => Promise<ScheduledJob>;
}

/**
 * Enqueues or skips the occurrences that are due. Their schedule advances in the same transaction,
 * so no other scheduler enqueues them again.
 *
 * They are looked up after the schedule's row is locked, since a connection of the pool may have
 * come late.
 *
 * @param lastDueMs How far the schedule had come when its row was read.
 * @returns Nothing if another transaction holds the row or has changed it, if the schedule is
 * paused, or if nothing is due.
 * @throws Errors of the app's payload function, of `enqueue` and of the database. The occurrences
 * can then be tried again.
 */
async function enqueueDue(
  options: EnqueueDueOptions,
  schedule: CheckedSchedule,
  lastDueMs: number,
): Promise<readonly DueResult[]> {
  const { rows, enqueue } = options;
  const { name, occurrences, rules } = schedule;
  return inBoundedTransaction(options, async (executor, tx) => {
    const locked = await rows.lock(executor, name, lastDueMs);
    if (locked === undefined) return [];
    const plan = planDue(occurrences, rules, { ...locked, lastDueMs });
    if (plan.due.length === 0) return [];
    const { results, ...moved } = await enqueuePlan(plan, (dueMs) => enqueue(tx, schedule, dueMs));
    const jobId = lastJobId(results);
    await rows.advance(executor, {
      name,
      dueMs: moved.lastDueMs,
      nextDueMs: moved.nextDueMs,
      jobId,
    });
    return results;
  });
}

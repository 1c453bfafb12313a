import { eventError } from "../instrumentation/event-error.js";
import type { QueueEvent } from "../instrumentation/instrumentation.js";
import { monotonicMs } from "../time/clock.js";
import { createRetryPause } from "../time/retry-pause.js";
import { timing } from "../time/timing.js";
import { eventOf } from "./due-result.js";
import { type EnqueueDueOptions, enqueueDue } from "./enqueue-due.js";
import type { Progress } from "./read-progress.js";
import type { CheckedSchedule } from "./schedule-options.js";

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

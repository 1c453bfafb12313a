/**
 * Reconciles a code-defined schedule with its row, which may hold another version's pattern.
 *
 * Invariant: a pattern never applies to the time before its scheduler started. That time belongs to
 * the stored pattern, which stays in the row until its missed occurrences are handled.
 *
 * The switch is at the scheduler's start, not at each read: during a rolling deploy, both versions
 * keep storing their patterns, and each would skip the occurrence that it has just woken up for.
 */
import type { ValidSchedule } from "./define.js";
import { type Occurrences, parseStoredOccurrences, switchOccurrences } from "./occurrences.js";
import type { ScheduleRow } from "./sql.js";

export const hasOtherPattern = (row: ScheduleRow, { cron, timeZone }: ValidSchedule): boolean =>
  row.cron !== null && (row.cron !== cron || row.timeZone !== timeZone);

/** @param startedMs When the scheduler first read its rows, on the server's clock. */
export function getEffectiveOccurrences(
  row: ScheduleRow,
  schedule: ValidSchedule,
  startedMs: number,
): Occurrences {
  if (!hasOtherPattern(row, schedule)) return schedule.occurrences;
  return switchOccurrences(parseRowPattern(row), startedMs, schedule.occurrences);
}

function parseRowPattern({ cron, timeZone }: ScheduleRow): Occurrences | undefined {
  try {
    return parseStoredOccurrences("schedule", cron, timeZone);
  } catch {
    // The pattern is being replaced, so one that was edited into nonsense need not be reported.
    return undefined;
  }
}

/** Returns what the row should hold, or undefined if it needs no update now. */
export function reconcileRow(
  row: ScheduleRow,
  schedule: ValidSchedule,
  startedMs: number,
): ScheduleRow | undefined {
  const { occurrences, cron, timeZone } = schedule;
  const wasDueAtStart = (pattern: Occurrences | undefined): boolean =>
    (pattern?.nextAfter(row.lastDueMs) ?? Infinity) <= startedMs;
  const isChanged = hasOtherPattern(row, schedule);
  if (isChanged && !row.isPaused && wasDueAtStart(parseRowPattern(row))) return undefined;
  const lastDueMs = isChanged && wasDueAtStart(occurrences) ? startedMs : row.lastDueMs;
  const nextDueMs = occurrences.nextAfter(lastDueMs) ?? null;
  const isCurrent = nextDueMs === row.nextDueMs && cron === row.cron && timeZone === row.timeZone;
  return isCurrent ? undefined : { ...row, lastDueMs, nextDueMs, cron, timeZone };
}

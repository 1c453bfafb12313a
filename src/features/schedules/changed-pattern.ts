/**
 * Reconciles a code-defined schedule with its row, which may hold another version's pattern.
 *
 * Invariant: a pattern never applies to the time before the switch. That time belongs to the stored
 * pattern, which stays in the row until its missed occurrences are handled.
 *
 * The switch is at the scheduler's start, not at each read: during a rolling deploy, both versions
 * keep storing their patterns, and each would skip the occurrence that it has just woken up for.
 */
import type { ValidSchedule } from "./define.js";
import {
  limitOccurrences,
  type Occurrences,
  parseOccurrences,
  switchOccurrences,
} from "./occurrences.js";
import type { ScheduleRow } from "./sql.js";
import { parseTiming } from "./timing.js";

export const hasOtherPattern = (row: ScheduleRow, { cron, timeZone }: ValidSchedule): boolean =>
  row.cron !== null && (row.cron !== cron || row.timeZone !== timeZone);

/** @param startedMs When the scheduler first read its rows, on the server's clock. */
export function getEffectiveOccurrences(
  row: ScheduleRow,
  schedule: ValidSchedule,
  startedMs: number,
): Occurrences {
  if (!hasOtherPattern(row, schedule)) return schedule.occurrences;
  const switchMs = getSwitchMs(row, schedule, startedMs);
  return switchOccurrences(parseRowPattern(row, schedule), switchMs, schedule.occurrences);
}

/** Some platforms call a cron trigger at any time within its hour. */
const MAX_TRIGGER_DELAY_MS = 3_600_000;

/**
 * If a drain's trigger was moved earlier together with the schedule, its first call comes just after
 * the new time. That occurrence replaces the old pattern's next one, unless it is nearer to the last.
 */
function getSwitchMs(row: ScheduleRow, schedule: ValidSchedule, startedMs: number): number {
  const oldNextMs = schedule.isInDrain
    ? parseRowPattern(row, schedule)?.nextAfter(row.lastDueMs)
    : undefined;
  if (oldNextMs === undefined || oldNextMs <= startedMs) return startedMs;
  const halfwayMs = Math.round((row.lastDueMs + oldNextMs) / 2);
  return Math.min(startedMs, Math.max(startedMs - MAX_TRIGGER_DELAY_MS, halfwayMs));
}

/** The new start and end also apply to the occurrences that the old pattern missed. */
function parseRowPattern(
  { cron, timeZone }: ScheduleRow,
  schedule: ValidSchedule,
): Occurrences | undefined {
  if (cron === null || timeZone === null) return undefined;
  try {
    return limitOccurrences(
      parseOccurrences("schedule", { cron, timeZone }),
      parseTiming(schedule.cron),
    );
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
  const isChanged = hasOtherPattern(row, schedule);
  const switchMs = getSwitchMs(row, schedule, startedMs);
  const wasDueAtStart = (pattern: Occurrences | undefined): boolean =>
    (pattern?.nextAfter(row.lastDueMs) ?? Infinity) <= switchMs;
  if (isChanged && !row.isPaused && wasDueAtStart(parseRowPattern(row, schedule))) return undefined;
  const lastDueMs = isChanged && wasDueAtStart(occurrences) ? switchMs : row.lastDueMs;
  const nextDueMs = occurrences.nextAfter(lastDueMs) ?? null;
  const isCurrent = nextDueMs === row.nextDueMs && cron === row.cron && timeZone === row.timeZone;
  return isCurrent ? undefined : { ...row, lastDueMs, nextDueMs, cron, timeZone };
}

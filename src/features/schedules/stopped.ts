/** Measures how long schedules have owed an occurrence, for `listProblems`. */
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { LIST_SCHEDULES, listStuckUserSchedulesSql } from "./admin.js";
import { createCachedCronParser } from "./occurrences.js";

export interface OverdueSchedule {
  /** For a user schedule, this is the name of its job. */
  readonly name: string;
  readonly isUserSchedule: boolean;
  /** Whether a user schedule's last enqueue failed. */
  readonly hasError: boolean;
  readonly overdueMs: number;
}

/** A row of either list. Times are epoch milliseconds, or a string if infinite. */
interface ListedSchedule {
  readonly name: string;
  readonly cron: string | null;
  readonly timeZone: string | null;
  readonly lastDueAt: number | string;
  readonly nextDueAt: number | string | null;
  readonly pausedAt: number | null;
  readonly lastError?: string | null;
}

interface OverdueQuery {
  readonly nowMs: number;
  readonly minMs: number;
  /** False if the role may not read them. */
  readonly hasUserSchedules: boolean;
}

const MAX_USER_SCHEDULES = 100;

/** Lists the unpaused schedules that have owed an occurrence for longer than `minMs`. */
export async function listOverdueSchedules(
  executor: Executor,
  tables: TableNames,
  { nowMs, minMs, hasUserSchedules }: OverdueQuery,
): Promise<readonly OverdueSchedule[]> {
  const parse = createCachedCronParser();
  // The stored due time is not enough: it may be missing, or be the retry of a failed enqueue.
  const findFirstOwedMs = ({ cron, timeZone, lastDueAt }: ListedSchedule): number => {
    if (cron === null || timeZone === null) return Infinity;
    try {
      return parse({ cron, timeZone }).nextAfter(Number(lastDueAt)) ?? Infinity;
    } catch {
      // No scheduler can run an invalid pattern either.
      return Number(lastDueAt);
    }
  };
  const inCode = await executor.run(LIST_SCHEDULES(tables));
  const stored = hasUserSchedules
    ? await executor.run(listStuckUserSchedulesSql(tables, minMs, MAX_USER_SCHEDULES))
    : [];
  return [...inCode, ...stored].flatMap((row, index) => {
    const schedule: ListedSchedule = JSON.parse(String(row["schedule"]));
    const dueMs = Math.min(Number(schedule.nextDueAt ?? Infinity), findFirstOwedMs(schedule));
    const overdueMs = nowMs - Math.max(0, dueMs);
    if (schedule.pausedAt !== null || overdueMs <= minMs) return [];
    const hasError = typeof schedule.lastError === "string";
    return { name: schedule.name, isUserSchedule: index >= inCode.length, hasError, overdueMs };
  });
}

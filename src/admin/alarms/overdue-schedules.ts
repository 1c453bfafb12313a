/** Finds the schedules that owe an occurrence, and the user schedules that fail to enqueue. */
import type { Executor, Row } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import {
  getLastOccurrence,
  isOverdue,
  LIST_SCHEDULES,
  listStuckUserSchedulesSql,
  parseScheduleRow,
  type StoredSchedule,
  type StoredUserSchedule,
} from "../../features/schedules/admin.js";
import { createCachedCronParser } from "../../features/schedules/occurrences.js";
import { type Incident, NOTE_AFTER_MS, toAlarm } from "./incident.js";

interface OverdueQuery {
  readonly now: Date;
  readonly lateMs: number;
  /** False if the role may not read them. */
  readonly hasUserSchedules: boolean;
  readonly wantsNotes: boolean;
}

export async function findOverdueSchedules(
  executor: Executor,
  tables: TableNames,
  { now, lateMs, hasUserSchedules, wantsNotes }: OverdueQuery,
): Promise<readonly Incident[]> {
  const [minMs, limit] = wantsNotes ? [Math.min(lateMs, NOTE_AFTER_MS), 1_000] : [lateMs, 100];
  const [inCode, stuck] = await Promise.all([
    executor.run(LIST_SCHEDULES(tables)),
    hasUserSchedules ? executor.run(listStuckUserSchedulesSql(tables, minMs, limit)) : [],
  ]);
  const all = inCode.map(parseScheduleRow<StoredSchedule>);
  const measureOverdueMs = createOverdueMeasure(now);
  const ofCode = inCode.flatMap((row) => {
    const each = parseScheduleRow<StoredSchedule>(row);
    const [target, overdueMs] = [each.name, measureOverdueMs(row)];
    const state = isOverdue(each, now) ? judgeOverdue(each, all, now) : "owed";
    if (state === "owed" && overdueMs <= lateMs) return [];
    return toAlarm(
      { cause: "schedule_overdue", schedule: target, overdueMs, state },
      { command: "pause-schedule", target },
      { command: "remove-schedule", target },
      { command: "schedules" },
    );
  });
  const ofUsers = stuck.map((row) => {
    const each = parseScheduleRow<StoredUserSchedule>(row);
    const [overdueMs, hasError] = [measureOverdueMs(row), each.lastError !== null];
    return toAlarm(
      { cause: "user_schedule", name: each.name, overdueMs, hasError },
      { command: "user-schedules", options: { name: each.name, stuck: true } },
    );
  });
  // The user schedules of a job are one incident, since their keys must not appear.
  const oldestLast = [...ofCode, ...ofUsers].toSorted((a, b) => a.overdueMs - b.overdueMs);
  const bySubject = new Map(oldestLast.map((each) => [`${each.schedule}\0${each.name}`, each]));
  return [...bySubject.values()].map((each) => ({ ...each, isAlarm: each.overdueMs > lateMs }));
}

/** The stored due time is not enough: it may be missing, or be the retry of a failed enqueue. */
function createOverdueMeasure(now: Date): (row: Row) => number {
  const parse = createCachedCronParser();
  const findFirstOwedMs = ({ cron, timeZone, lastDueAt }: StoredSchedule): number => {
    if (cron === null || timeZone === null) return Infinity;
    try {
      return parse({ cron, timeZone }).nextAfter(Number(lastDueAt)) ?? Infinity;
    } catch {
      // No scheduler can run an invalid pattern either.
      return Number(lastDueAt);
    }
  };
  return (row) => {
    // Unlike a parsed row, this has the whole pattern, with its start and end.
    const schedule: StoredSchedule = JSON.parse(String(row["schedule"]));
    const dueMs = Math.min(Number(schedule.nextDueAt ?? Infinity), findFirstOwedMs(schedule));
    return schedule.pausedAt === null ? Math.max(0, Number(now) - Math.max(0, dueMs)) : 0;
  };
}

function judgeOverdue(
  { nextDueAt }: StoredSchedule,
  all: readonly StoredSchedule[],
  now: Date,
): "passed_over" | "stopped" {
  // A resume also advances `lastDueAt`, which then says nothing about schedulers.
  const hasRunSince = (other: StoredSchedule): boolean =>
    other.lastDueAt >= (nextDueAt ?? now) &&
    getLastOccurrence(other) !== null &&
    other.pausedAt === null &&
    !isOverdue(other, now);
  return all.some(hasRunSince) ? "passed_over" : "stopped";
}

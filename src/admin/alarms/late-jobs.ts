/** Decides which queues have a job that has waited too long for a worker, and why. */
import type { Executor } from "../../db/executor.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import {
  REPORT_PERIODS,
  readActivity,
  type StoredActivity,
} from "../../features/activity/admin.js";
import { ageMsSql, type ReadyWait } from "../../features/backlog/ready-waits.js";
import { IS_LIMIT_APPLIED_SQL, sampleRunningJobsSql } from "../../features/limits/applied-sql.js";
import { isDueLater, isReady } from "../../row/states.js";
import { type Incident, type ProblemRules, SAMPLE_SIZE, toAlarm } from "./incident.js";

/** What the tables say about the queue of a job that is overdue. Durations are until now. */
interface QueueFacts {
  /** Null if the queue has never had a limit. */
  readonly limit: { readonly isApplied: boolean | null } | null;
  /** Since its last throttle ended, or 0 during one. */
  readonly throttledMs: number | null;
  /** How long its oldest running job has run. */
  readonly runningMs: number | null;
  /** Since a function of the job's name last ran as far as a sleep or another wait. */
  readonly suspendedMs: number | null;
}

const ageOrNullSql = (time: string): string =>
  `case when ${time} is not null then ${ageMsSql(time)} end`;

/** A stuck job has been due for longer than those that came after it, so a few rows suffice. */
const STUCK_SAMPLE_SIZE = 10;

/** The functions that have just begun to wait are due last, if they wait equally long. */
const SUSPENDED_MS_SQL = `
  select ${ageOrNullSql("max(started_at)")} from generate_series(0, 9) as level (priority) cross join lateral (
    select name, waits_for, started_at from {jobs}
    where queue = overdue.queue and priority = level.priority and ${isReady()} and ${isDueLater()}
    order by available_at desc, id desc limit ${SAMPLE_SIZE}
  ) as job where name = overdue.name and waits_for in ('sleep', 'message', 'children')`;

const READ_LATE_QUEUES = statement(
  "read_late_queues",
  withoutJit(
    `
  select json_build_object(
    'limit', case when queue_row.queue is not null then json_build_object('isApplied', ${IS_LIMIT_APPLIED_SQL}) end,
    'throttledMs', ${ageOrNullSql("throttle.ends_at")},
    'runningMs', (select ${ageOrNullSql("min(started_at)")} from (${sampleRunningJobsSql("overdue.queue", STUCK_SAMPLE_SIZE)}) as running_job),
    'suspendedMs', case when queue_row.queue is not null or throttle.ends_at is not null then (${SUSPENDED_MS_SQL}) end
  )::text as facts
  from unnest($queues::text::text[], $names::text::text[]) with ordinality as overdue (queue, name, nth)
  left join {limits} as queue_row on queue_row.queue = overdue.queue
  cross join lateral (select max(held_until) as ends_at from {limits} where limit_key = '' and of_queue = overdue.queue) as throttle
  order by overdue.nth`,
    "facts",
  ),
);

const HOUR_MS = 3_600_000;
/** A daily quota needs a whole day, and the period `day` has between 23 and 24 hours. */
const WHOLE_DAY = { ...REPORT_PERIODS.day, slices: 25 };

interface Evidence {
  readonly nowMs: number;
  readonly waits: readonly ReadyWait[];
  /** Undefined if the role may not read the statistics. */
  readonly lastHour: readonly StoredActivity[] | undefined;
}

/**
 * Jobs are meant to wait during a throttle, and in a limited queue for as long as others of their
 * name make progress.
 */
export async function findLateJobs(
  executor: Executor,
  tables: TableNames,
  rules: ProblemRules,
  { nowMs, waits, lastHour }: Evidence,
): Promise<readonly Incident[]> {
  let lastDay: readonly StoredActivity[] | undefined;
  /** Rounded down to the minute or hour. Infinity if none has finished in the last day. */
  const measureSinceDoneMs = async (wait: ReadyWait): Promise<number> => {
    if (lastHour === undefined) return 0;
    const minuteEndMs = findLastDoneMs(wait, lastHour, 1);
    if (minuteEndMs > -Infinity) return nowMs - minuteEndMs;
    lastDay ??= await readActivity(executor, tables, WHOLE_DAY);
    return Math.max(HOUR_MS + 1, nowMs - findLastDoneMs(wait, lastDay, 60));
  };
  const overdue: { wait: ReadyWait; lateMs: number; doneMs: number }[] = [];
  for (const wait of waits) {
    const lateMs = rules.lateMsByQueue.get(wait.queue) ?? rules.lateMs;
    if (wait.waitedMs <= lateMs) continue;
    const doneMs = await measureSinceDoneMs(wait);
    if (doneMs > lateMs || !rules.limitedQueues.has(wait.queue))
      overdue.push({ wait, lateMs, doneMs });
  }
  if (overdue.length === 0) return [];
  const queues = pgTextArray(overdue.map(({ wait }) => wait.queue));
  const names = pgTextArray(overdue.map(({ wait }) => wait.name));
  const rows = await executor.run(READ_LATE_QUEUES(tables, { queues, names }));
  return overdue.flatMap(({ wait: { wasCutOff, ...job }, lateMs, doneMs }, index) => {
    const facts: QueueFacts = JSON.parse(String(rows[index]?.["facts"]));
    const { throttledMs, runningMs } = facts;
    const isLimited = isUnderLimit(facts, rules.limitedQueues.has(job.queue));
    const mayWait = isLimited || throttledMs !== null;
    if (mayWait && Math.min(doneMs, measureSinceExcusedMs(facts)) <= lateMs) return [];
    const explain = { command: "job", target: job.id } as const;
    if (wasCutOff) return toAlarm({ cause: "cut_off", ...job }, explain);
    const options = { status: "running", queue: job.queue };
    if (runningMs !== null && runningMs > lateMs)
      return toAlarm({ cause: "hung", ...job, runningMs }, { command: "jobs", options });
    const sinceDoneMs = doneMs <= lateMs ? lastHour && Math.max(60_000, doneMs) : undefined;
    return toAlarm({ cause: "late", ...job, isLimited, sinceDoneMs }, explain);
  });
}

/** The end of the last minute or hour in which a job of this name finished. */
function findLastDoneMs(
  { queue, name }: ReadyWait,
  activity: readonly StoredActivity[],
  minutes: number,
): number {
  const { counts = [] } = activity.find((each) => each.queue === queue && each.name === name) ?? {};
  return Math.max(...counts.flatMap(([at, done]) => (done > 0 ? (at + minutes) * 60_000 : [])));
}

/**
 * The admin's queue object may lack a limit that the workers have, so only the tables can show that
 * a limit is gone.
 */
const isUnderLimit = ({ limit }: QueueFacts, isDeclared: boolean): boolean =>
  limit !== null && (isDeclared || limit.isApplied !== false);

const measureSinceExcusedMs = ({ throttledMs, suspendedMs }: QueueFacts): number =>
  Math.min(throttledMs ?? Infinity, suspendedMs ?? Infinity);

/** The cheap reading, which alone raises alarms. They hold no key, tenant or error (ADR 0073). */

import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { listPauses, type Pauses } from "../../feature-admin/pauses.js";
import {
  REPORT_PERIODS,
  readActivity,
  type StoredActivity,
} from "../../features/activity/admin.js";
import { findCrashingNames } from "../../features/activity/crashing-names.js";
import { findFailingNames } from "../../features/activity/failing-names.js";
import { listReadyWaits, type ReadyWait } from "../../features/backlog/ready-waits.js";
import { hasOutcome, isFailedAndBlocksKey } from "../../row/states.js";
import {
  type Action,
  type Incident,
  type ProblemRules,
  SAMPLE_SIZE,
  toAlarm,
  toPauseNote,
} from "./incident.js";
import { findLateJobs } from "./late-jobs.js";
import { findOverdueSchedules } from "./overdue-schedules.js";
import { findUnfinishedJobs } from "./unfinished-jobs.js";

export const DEFAULT_RULES: ProblemRules = {
  lateMs: 15 * 60_000,
  lateMsByQueue: new Map(),
  finishMsByQueue: new Map(),
  pausedMs: 12 * 3_600_000,
  limitedQueues: new Set(),
};

/** The tables in which a hidden row can hide an alarm. */
export const listAlarmTables = (tables: TableNames): readonly string[] =>
  (["jobs", "controls", "schedules", "userSchedules", "activity"] as const).map(
    (key) => tables[key],
  );

const READ_PROBLEM_FACTS = statement(
  "read_problem_facts",
  `
  select json_build_object(
    'nowMs', date_part('epoch', statement_timestamp()) * 1000::float8,
    'mayReadErrors', has_column_privilege($jobs::text, 'last_error', 'select') and has_column_privilege($jobs::text, 'error_history', 'select'),
    'mayReadMessages', has_table_privilege($messages::text, 'select') and has_table_privilege($steps::text, 'select'),
    'ungranted', array(select name from unnest(array[$userSchedules::text, $activity::text]) as name where not has_table_privilege(name, 'select')),
    'blocking', array(
      select json_build_object('queue', queue, 'name', name, 'id', min(id)) from (
        select queue, name, id from {jobs} where ${isFailedAndBlocksKey()} order by queue, ordering_key, id limit ${SAMPLE_SIZE}
      ) as failed group by queue, name order by queue, name
    ),
    -- The rule for failing names needs errors in three hours of a day, which rarer runs never cause.
    'failedRuns', array(
      select json_build_object('schedule', schedule.name, 'queue', job.queue, 'name', job.name, 'id', job.id) from {schedules} as schedule cross join lateral (
        -- The limit keeps this a lookup by id, however many jobs have failed.
        select id, queue, name, ${hasOutcome("failed")} as has_failed from {jobs} where id = schedule.last_job_id limit 1
      ) as job
      where has_failed and paused_at is null and next_due_at > last_due_at + interval '8 hours' order by schedule.name
    )
  )::text as facts
  -- A missing grant must show before there is a late job, whose limit we would then read.
  where (select true from {limits} limit 0) is null`,
);

type Job = Readonly<{ queue: string; name: string; id: number }>;

interface Facts {
  readonly nowMs: number;
  /** False if column grants hide errors, and with them crashes, from the role. */
  readonly mayReadErrors: boolean;
  readonly mayReadMessages: boolean;
  /** The grants of `doctor`, `status` and the dashboard may omit these two tables. */
  readonly ungranted: readonly string[];
  readonly blocking: readonly Job[];
  readonly failedRuns: readonly (Job & { readonly schedule: string })[];
}

export interface CheapReading extends Pauses, Pick<Facts, "mayReadErrors" | "ungranted"> {
  /** The time by the database clock. */
  readonly now: Date;
  /** The alarms, and notes on schedules. */
  readonly incidents: readonly Incident[];
  readonly waits: readonly ReadyWait[];
  /** Undefined if the role may not read the statistics. */
  readonly lastHour: readonly StoredActivity[] | undefined;
}

/** @param reader A monitor must fail without a grant. An operator's view skips that table. */
export async function findAlarms(
  executor: Executor,
  tables: TableNames,
  rules: ProblemRules,
  reader: "monitor" | "operator",
): Promise<CheapReading> {
  const { jobs, messages, steps, userSchedules, activity } = tables;
  const names = { jobs, messages, steps, userSchedules, activity };
  const [[row], pauses] = await Promise.all([
    executor.run(READ_PROBLEM_FACTS(tables, names)),
    listPauses(executor, tables),
  ]);
  const facts: Facts = JSON.parse(String(row?.["facts"]));
  const { nowMs, mayReadErrors } = facts;
  const now = new Date(nowMs);
  const ungranted = reader === "monitor" ? [] : facts.ungranted;
  const readPeriod = (period: "hour" | "day"): Promise<readonly StoredActivity[]> | undefined =>
    ungranted.includes(activity)
      ? undefined
      : readActivity(executor, tables, REPORT_PERIODS[period]);
  const [waits, lastHour, lastDay = [], unfinished, overdue] = await Promise.all([
    listReadyWaits(executor, tables, {
      limit: SAMPLE_SIZE,
      hasMessages: facts.mayReadMessages,
      ...pauses,
    }),
    readPeriod("hour"),
    readPeriod("day"),
    findUnfinishedJobs(executor, tables, rules.finishMsByQueue, pauses),
    findOverdueSchedules(executor, tables, {
      now,
      lateMs: rules.lateMs,
      hasUserSchedules: !ungranted.includes(userSchedules),
      wantsNotes: reader === "operator",
    }),
  ]);
  const [late, failing] = await Promise.all([
    findLateJobs(executor, tables, rules, { nowMs, waits, lastHour }),
    findFailingJobs(executor, tables, [lastHour ?? [], lastDay], mayReadErrors),
  ]);
  const incidents = [
    ...late,
    ...unfinished.filter((job) => !late.some(({ queue }) => queue === job.queue)),
    ...[...pauses.pausedQueues, ...pauses.pausedJobs]
      .filter(({ pausedAt }) => nowMs - Number(pausedAt) > rules.pausedMs)
      .map((pause) => ({ ...toPauseNote(pause, []), isAlarm: true })),
    ...facts.blocking.map((job) =>
      toAlarm({ cause: "key_held", ...job }, ...requeueOr("skip", job.id)),
    ),
    ...overdue,
    ...facts.failedRuns.map((job) =>
      toAlarm({ cause: "schedule_failed", ...job }, ...requeueOr("delete", job.id), {
        command: "job",
        target: job.id,
      }),
    ),
    ...failing,
  ];
  return { now, incidents, waits, ...pauses, lastHour, mayReadErrors, ungranted };
}

export const requeueOr = (command: "skip" | "delete", target: number): readonly Action[] => [
  { command: "requeue", target },
  { command, target },
];

/** Returns one alarm for each name whose attempts all fail, or whose workers keep dying. */
async function findFailingJobs(
  executor: Executor,
  tables: TableNames,
  [lastHour, lastDay]: readonly [readonly StoredActivity[], readonly StoredActivity[]],
  mayReadErrors: boolean,
): Promise<readonly Incident[]> {
  const alarms = new Map<string, Incident>();
  const [failing, crashing] = await Promise.all([
    findFailingNames(executor, tables, lastHour, lastDay),
    mayReadErrors ? findCrashingNames(executor, tables, lastHour) : [],
  ]);
  for (const { queue, name, errors: attempts, sinceMinute } of failing) {
    const list = { command: "jobs", options: { queue, name } } as const;
    const streak = { queue, name, attempts, since: new Date(sinceMinute * 60_000) };
    alarms.set(`${queue}\0${name}`, toAlarm({ cause: "failing", ...streak }, list));
  }
  for (const { queue, name, id } of crashing) {
    const key = `${queue}\0${name}`;
    const evidence = { cause: "crashing", queue, name, id, isFailing: alarms.has(key) } as const;
    alarms.set(key, toAlarm(evidence, { command: "job", target: id }));
  }
  return [...alarms.values()];
}

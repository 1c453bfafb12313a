/** Finds the jobs that have been unfinished for longer than `finishWithinByQueue` allows. */

import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { findPause, type Pauses } from "../../feature-admin/pauses.js";
import { PAYLOAD_INVALID_SINCE_SQL } from "../../features/unreadable/sql.js";
import { hasLiveLease, isDue, isDueLater, isReady } from "../../row/states.js";
import { FIRST_DUE_AT_SQL } from "../../row/wait-times.js";
import { type Incident, SAMPLE_SIZE, toAlarm, toResume } from "./incident.js";

interface UnfinishedJob {
  readonly queue: string;
  readonly name: string;
  readonly id: number;
  readonly ageMs: number;
  readonly hasSnoozed: boolean;
  readonly isRunning: boolean;
}

/** In seconds, since subtracting an infinite due time is an error before PostgreSQL 17. */
const AGE_SQL = `date_part('epoch', statement_timestamp()) - date_part('epoch', least(${FIRST_DUE_AT_SQL}, ${PAYLOAD_INVALID_SINCE_SQL}))`;

const sampleSql = (condition: string): string => `(
  select id, name, (${hasLiveLease()}) is true as is_running, (waits_for = 'snooze') is true as has_snoozed,
    ${AGE_SQL} as age from {jobs}
  where queue = bound.queue and priority = level.priority and ${isReady()} and ${condition}
  order by available_at, id limit ${SAMPLE_SIZE})`;

/** Reads the jobs that have been due longest, which include the running ones, and those due next. */
const LIST_UNFINISHED_JOBS = statement(
  "list_unfinished_jobs",
  withoutJit(
    `
  select json_build_object('queue', queue, 'name', name, 'id', id, 'ageMs', round(age * 1000::float8), 'hasSnoozed', has_snoozed, 'isRunning', is_running)::text as job
  from jsonb_to_recordset($bounds::text::jsonb) as bound (queue text, seconds float8) cross join lateral (
    select job.* from generate_series(0, 9) as level (priority)
    cross join lateral (${sampleSql(`available_at > '-infinity' and ${isDue()}`)} union all ${sampleSql(isDueLater())}) as job
    order by age desc, id limit 1
  ) as oldest
  where age > bound.seconds order by queue`,
    "job",
  ),
);

/** Returns the oldest such job of each queue. */
export async function findUnfinishedJobs(
  executor: Executor,
  tables: TableNames,
  maxMsByQueue: ReadonlyMap<string, number>,
  pauses: Pauses,
): Promise<readonly Incident[]> {
  if (maxMsByQueue.size === 0) return [];
  const bounds = JSON.stringify(
    [...maxMsByQueue].map(([queue, ms]) => ({ queue, seconds: ms / 1_000 })),
  );
  const rows = await executor.run(LIST_UNFINISHED_JOBS(tables, { bounds }));
  return rows.map((row) => {
    const { isRunning, hasSnoozed, ...job }: UnfinishedJob = JSON.parse(String(row["job"]));
    const pause = findPause(pauses, job);
    const paused = pause && ("name" in pause ? "name_paused" : "paused");
    const waiting = paused ?? (hasSnoozed ? "snoozed" : "queued");
    const state = isRunning ? "running" : waiting;
    return toAlarm(
      { cause: "unfinished", ...job, state, pausedAt: pause?.pausedAt },
      pause && !isRunning ? toResume(pause) : { command: "job", target: job.id },
    );
  });
}

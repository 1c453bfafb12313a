/**
 * Statements for the deadlines `startWithin` and `finishWithin`.
 *
 * Invariant: `start_by` stores the deadline until the handler is first called. A claim does not
 * clear it, since a claimed job may still wait for a slot, be released, or lose its worker. The
 * worker clears it just before the call, unless it has passed on the database clock. So later
 * attempts have no such deadline. `finish_by` stays until the job is requeued.
 */

import type { Executor } from "../../db/executor.js";
import { type BatchResults, ROW_LOCKED } from "../../db/statements/batcher.js";
import { parseTaggedRows } from "../../db/statements/compose.js";
import { pgTextArray, statement, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type ClaimedJob, claimedRowSql, readClaimedJobs } from "../../engine/claim/result.js";
import type { NextDueFragment } from "../../engine/next-due.js";
import {
  type Attempt,
  batchFenceSql,
  batchFenceValues,
  epochMicrosSql,
  FENCE,
  fenceValues,
} from "../../row/fence.js";
import {
  type DeadlineColumn,
  hasLiveLease,
  hasStatus,
  hasUnvalidatedPayload,
  isUnfinished,
} from "../../row/states.js";
import { setDueAt, setLeasedToFailJob } from "../../row/transitions.js";

/** SQL condition: the job has missed this deadline. Unlike `validDeadlineSql`, it can use an index. */
const isLateSql = (column: DeadlineColumn): string =>
  `(${column} <= statement_timestamp() and (${hasUnvalidatedPayload()}) is not true)`;
const MISSED_DEADLINE_SQL = isLateSql("start_by");

/** The deadline of a job that was about to start. */
export interface StartDeadline {
  /** The time by which the job had to start, in ISO 8601. */
  readonly at: string;
  readonly hasPassed: boolean;
}

const MAY_CLEAR_SQL = `${batchFenceSql("starting")} and ${hasStatus("running")} and not ${MISSED_DEADLINE_SQL}`;

const CLEAR_DEADLINES = statement(
  "clear_deadlines",
  `with cleared as (
    update {jobs} set start_by = null
    where id = any(array(
      select id from {jobs} where id = any($starting_ids::text::bigint[]) and start_by is not null and ${MAY_CLEAR_SQL}
      for no key update skip locked
    ))
    returning id
  )
  select json_build_object(
    'id', id, 'at', start_by, 'hasPassed', ${MISSED_DEADLINE_SQL},
    'isLocked', ${MAY_CLEAR_SQL} and id not in (select id from cleared)
  )::text as found
  from {jobs} where id = any($starting_ids::text::bigint[]) and start_by is not null`,
);

/**
 * Clears the deadlines of the claimed jobs that have not missed them.
 *
 * @returns Each job's deadline before this statement, if it had one, including a missed one.
 */
export async function clearDeadlines(
  executor: Executor,
  tables: TableNames,
  starting: readonly Attempt[],
): Promise<BatchResults<StartDeadline | undefined>> {
  // The fence takes one attempt per job. If this worker has claimed a job again, that is the later.
  const inOrder = starting.toSorted((a, b) => a.leaseVersion - b.leaseVersion);
  const latest = [...new Map(inOrder.map((attempt) => [attempt.id, attempt])).values()];
  const rows = await executor.run(CLEAR_DEADLINES(tables, batchFenceValues("starting", latest)));
  const found = rows.map(
    (row): StartDeadline & { readonly id: number; readonly isLocked: boolean } =>
      JSON.parse(String(row["found"])),
  );
  const byId = new Map(found.map((deadline) => [deadline.id, deadline]));
  return starting.map(({ id }) => (byId.get(id)?.isLocked ? ROW_LOCKED : byId.get(id)));
}

const RESTORE_DEADLINE = statement(
  "restore_deadline",
  `update {jobs} set start_by = $at::text::timestamptz where id = $id::bigint and ${FENCE}`,
);

/** Restores a cleared deadline when the handler was not called after all. */
export async function restoreDeadline(
  executor: Executor,
  tables: TableNames,
  attempt: Attempt,
  { at }: StartDeadline,
): Promise<void> {
  await executor.run(RESTORE_DEADLINE(tables, { ...fenceValues(attempt), at }));
}

/**
 * Selects the unfinished, unleased jobs that this worker serves, ordered by deadline. Includes jobs
 * that are paused, blocked or held back by a limit.
 */
const waitingJobsSql = (deadline: DeadlineColumn, columns: string, condition: string): string => `
  select ${columns} from {jobs}
  where ${condition} and ${isUnfinished()} and (${hasLiveLease()}) is not true
    and (queue = any($queues::text::text[]) and name = any($${deadline}_names::text::text[])) is true
  order by ${deadline}`;

/** Maximum late jobs claimed per statement, since each row includes its payload. */
export const MAX_LATE_JOBS_PER_CLAIM = 50;

// Leases jobs that missed a deadline, so that the worker can fail them. `attempts` is
// raised to at least 1, as if the job had been claimed normally.
const LEASE_LATE_JOBS = statementByShape(
  (deadline: DeadlineColumn) => `lease_jobs_past_${deadline}`,
  (deadline) => `update {jobs} as job
  set ${setLeasedToFailJob("statement_timestamp() + interval '30 seconds'")}, attempts = greatest(attempts, 1),
    -- A claimed job needs a finite due time, but this one may have been postponed to infinity.
    ${setDueAt("least(available_at, statement_timestamp())")}
  where id = any(array(${waitingJobsSql(deadline, "id", isLateSql(deadline))} limit ${MAX_LATE_JOBS_PER_CLAIM} for no key update skip locked))
  returning ${claimedRowSql("null::jsonb")}, ${epochMicrosSql("started_at")}::text as claimed_us`,
  "lease_late_jobs",
);

/** A kind of deadline, and the served job names that have it. */
export type NamesWithDeadline = readonly [deadline: DeadlineColumn, names: readonly string[]];

/** Claims jobs that missed a deadline, so that the worker can settle them as failed. */
export async function claimLateJobs(
  executor: Executor,
  tables: TableNames,
  queues: readonly string[],
  [deadline, names]: NamesWithDeadline,
): Promise<readonly ClaimedJob[]> {
  const values = { queues: pgTextArray(queues), [`${deadline}_names`]: pgTextArray(names) };
  const rows = await executor.run(LEASE_LATE_JOBS(tables, deadline, values));
  return readClaimedJobs(parseTaggedRows(rows), Number(rows[0]?.["claimed_us"]));
}

export const LATE_JOBS_TASK_NAME = "fail late jobs";

/** Reports whether any job has missed this kind of deadline, and when the next one is. */
export const nextDeadlineSql = ([deadline, names]: NamesWithDeadline): NextDueFragment => ({
  task: {
    name: LATE_JOBS_TASK_NAME,
    hasWork: `(${waitingJobsSql(deadline, "id", isLateSql(deadline))} limit 1) is not null`,
    nextWorkAt: `(${waitingJobsSql(deadline, deadline, `${deadline} > statement_timestamp()`)} limit 1)`,
  },
  values: { [`${deadline}_names`]: pgTextArray(names) },
});

/**
 * Statements for `startWithin`, the deadline by which a job must start.
 *
 * Invariant: `start_by` stores the deadline until the handler is first called. A claim does not
 * clear it, since a claimed job may still wait for a slot, be released, or lose its worker. The
 * worker clears it just before the call, unless it has passed on the database clock. So later
 * attempts have no deadline.
 */

import type { Executor } from "../../db/executor.js";
import { type BatchResults, ROW_LOCKED } from "../../db/statements/batcher.js";
import { parseTaggedRows } from "../../db/statements/compose.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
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
import { hasLiveLease, hasStatus, hasUnvalidatedPayload, isUnfinished } from "../../row/states.js";
import { setDueAt, setLeasedToFailJob } from "../../row/transitions.js";

/**
 * SQL condition: the job has missed its start deadline. Jobs enqueued through the SQL function are
 * exempt. That function can postpone a job by debouncing, but cannot extend its deadline.
 */
const MISSED_DEADLINE_SQL = `(start_by <= statement_timestamp() and (${hasUnvalidatedPayload()}) is not true)`;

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
const waitingJobsSql = (columns: string, condition: string): string => `
  select ${columns} from {jobs}
  where ${condition} and ${isUnfinished()} and (${hasLiveLease()}) is not true
    and (queue = any($queues::text::text[]) and name = any($expiring_names::text::text[])) is true
  order by start_by`;

/** Maximum late jobs claimed per statement, since each row includes its payload. */
export const MAX_LATE_JOBS_PER_CLAIM = 50;

// Leases jobs that missed their start deadline, so that the worker can fail them. `attempts` is
// raised to at least 1, as if the job had been claimed normally.
const LEASE_LATE_JOBS = statement(
  "lease_late_jobs",
  `update {jobs} as job
  set ${setLeasedToFailJob("statement_timestamp() + interval '30 seconds'")}, attempts = greatest(attempts, 1),
    -- A claimed job needs a finite due time, but this one may have been postponed to infinity.
    ${setDueAt("least(available_at, statement_timestamp())")}
  where id = any(array(${waitingJobsSql("id", MISSED_DEADLINE_SQL)} limit ${MAX_LATE_JOBS_PER_CLAIM} for no key update skip locked))
  returning ${claimedRowSql("null::jsonb")}, ${epochMicrosSql("started_at")}::text as claimed_us`,
);

/** Claims jobs that missed their start deadline, so that the worker can settle them as failed. */
export async function claimLateJobs(
  executor: Executor,
  tables: TableNames,
  queues: readonly string[],
  names: readonly string[],
): Promise<readonly ClaimedJob[]> {
  const values = { queues: pgTextArray(queues), expiring_names: pgTextArray(names) };
  const rows = await executor.run(LEASE_LATE_JOBS(tables, values));
  return readClaimedJobs(parseTaggedRows(rows), Number(rows[0]?.["claimed_us"]));
}

export const LATE_JOBS_TASK_NAME = "fail late jobs";

/** Reports whether any job has missed its start deadline, and when the next deadline is. */
export const nextStartDeadlineSql = (names: readonly string[]): NextDueFragment =>
  names.length === 0
    ? {}
    : {
        task: {
          name: LATE_JOBS_TASK_NAME,
          hasWork: `(${waitingJobsSql("id", MISSED_DEADLINE_SQL)} limit 1) is not null`,
          nextWorkAt: `(${waitingJobsSql("start_by", "start_by > statement_timestamp()")} limit 1)`,
        },
        values: { expiring_names: pgTextArray(names) },
      };

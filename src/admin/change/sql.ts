/**
 * The cancel, run-now and skip statements, and SQL helpers that requeue shares with them. No
 * statement waits for a row lock: a locked job is skipped and reported as `busy`.
 */
import type { ActionDetails } from "../../base/action-event.js";
import type { Executor } from "../../db/executor.js";
import { pgIntArray, readIntegers, statement, type Values } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { CALL_MARK_COLUMN, IS_STILL_OPEN_SQL } from "../../db/transactions/caller-transaction.js";
import { notifyCancelledSql, notifyCancelRequestSql } from "../../engine/listen/sql.js";
import { notifyWorkersSql, WORKER_IS_ALIVE } from "../../enqueue/wake.js";
import { notifyOrderingKeysSql } from "../../features/ordering/sql.js";
import { CHILD_CANCELLED_NOTIFY, wakeParents } from "../../features/steps/sql/wake.js";
import { IS_PAYLOAD_INVALID_SQL } from "../../features/unreadable/sql.js";
import {
  hasStatus,
  isDelayedOnPurpose,
  isFailedAndBlocksKey,
  isFinished,
  isUnblocked,
  isUnfinished,
} from "../../row/states.js";
import { endSleepsSql, IS_SLEEP, isSuspendedInWait } from "../../row/steps.js";
import { SET_CANCELLED, setBlocked, setDueEarly } from "../../row/transitions.js";
import { IS_AS_SEEN_SQL, type SeenState, toSeenValues } from "./as-seen-sql.js";

export interface JobChangeRequest {
  readonly ids: readonly number[];
  /** Whether the statement runs inside the caller's transaction. */
  readonly isInTransaction: boolean;
  /** Whether to validate the change and predict its results, without writing or locking. */
  readonly isDryRun?: boolean;
  /** If set, the write skips the jobs that are no longer in this state, as if they were locked. */
  readonly seen?: SeenState;
  /** Additional parameters of the statement. */
  readonly values?: Values;
  /** Collects the jobs for the action's event. An operation adds those that `results` can omit. */
  readonly changedIds?: Set<number> | undefined;
}

/** Additional information about an operation's result for one job. */
export interface Remark<A> {
  /** A sentence explaining why the job was not changed, or which warning was overridden. */
  readonly note?: string;
  /**
   * Why the job would have been skipped if the caller had not forced the change. For example,
   * `handled` means that it was requeued although its parent no longer needs it.
   */
  readonly despite?: A;
  /** Set if a requeue's result is `unknown` because the job is debounced. */
  readonly mayBeOutdated?: true;
}

export interface JobChangeResult<A> {
  /** Results by job id. Empty if the caller's transaction had already ended. */
  readonly results: ReadonlyMap<number, A | "busy">;
  readonly notesById?: ReadonlyMap<number, Remark<A>>;
  /** The ids of the parent steps that were waiting for the cancelled jobs. */
  readonly parents?: readonly number[];
}

/** An admin operation, such as cancel, that modifies jobs and returns a result for each. */
export type JobOperation<A> = ((
  executor: Executor,
  tables: TableNames,
  request: JobChangeRequest,
) => Promise<JobChangeResult<A>>) & {
  /** Describes the operation in its event, if the name of the method is not enough. */
  readonly details?: ActionDetails;
};

/**
 * The CTE `item`, with one row per id in `$ids`. It locks the jobs that match `condition`, using
 * SKIP LOCKED. `job_id` is null if the job does not match or could not be locked.
 */
export const lockRequestedJobsCte = (condition: string): string => `
  item as materialized (
    select requested.id, job.id as job_id
    from unnest($ids::text::bigint[]) as requested(id)
    left join lateral (
      select id from {jobs} where id = requested.id and ${condition}
      -- Does not wait for a worker's statement that is changing the row.
      for no key update skip locked
    ) as job on true
    where ${IS_STILL_OPEN_SQL}
  )`;

/**
 * SQL that tests whether the statement updated job `item.id`, and the new row matches `condition`.
 * It uses IN, which PostgreSQL runs as a hash lookup. With a join, the planner would expect only a
 * few rows, and 100,000 jobs would take minutes.
 */
export const jobWasUpdatedSql = (condition = "true"): string =>
  `item.id in (select id from changed where ${condition})`;

/**
 * Defines an admin operation from a statement that returns the columns `id`, `verdict`,
 * `mark` and optionally `parents`.
 *
 * @param text A function if an operator can be asked first. It receives the SQL condition that the
 * job `requested.id` is still as it was seen.
 * @param checkText The statement for a dry run, from {@link checkJobsSql}.
 */
export function defineJobOperation<A extends string>(
  name: string,
  text: string | ((isAsSeen: string) => string),
  checkText: string,
): JobOperation<A> {
  const isFixed = typeof text === "string";
  const plain = statement(name, isFixed ? text : text("true"));
  // A separate statement, because the condition needs more grants.
  const asSeen = isFixed ? plain : statement(`${name}_as_seen`, text(IS_AS_SEEN_SQL));
  const check = statement(`check_${name}`, checkText);
  return async (executor, tables, { ids, values: extra, isDryRun, seen }) => {
    const values = { ...extra, ...(seen && toSeenValues(seen, ids)), ids: pgIntArray(ids) };
    const write = seen ? asSeen : plain;
    const rows = await executor.run((isDryRun ? check : write)(tables, values));
    return {
      results: new Map(rows.map((row) => [Number(row["id"]), row["verdict"] as A | "busy"])),
      parents: rows.flatMap(({ parents }) => readIntegers(parents)),
    };
  };
}

/**
 * SQL for the dry run of an operation. It only reads, since even a change that is rolled back would
 * lock jobs against their workers.
 *
 * @param verdict SQL for the result of the job `candidate`.
 * @param ifMissing SQL for the result if `requested.id` has no row.
 */
export const checkJobsSql = (verdict: string, ifMissing = "'missing'"): string => `
    select id::text as id, coalesce((select ${verdict} from {jobs} as candidate where id = requested.id limit 1), ${ifMissing}) as verdict
    from unnest($ids::text::bigint[]) as requested(id)`;

/**
 * The result of cancelling a job:
 *
 * - `cancelled`: the job is now cancelled. It was queued, or had failed and was blocking its
 *   ordering key.
 * - `requested`: the job is running, and its worker has been asked to stop it.
 * - `ended`: the job had already finished.
 * - `busy`: another transaction has locked the job's row. Only `cancelMany` returns this.
 * - `missing`: the job does not exist.
 */
export type CancelResult = "cancelled" | "requested" | "ended" | "busy" | "missing";

/**
 * Notifies workers if the query `children` finds a job, so that they wake its parents. They
 * have to search, because a child can have several parents and `parent_id` records only one.
 */
export const notifyParentsSql = (children: string): string => `(
  select count(pg_notify('{channel}', '${CHILD_CANCELLED_NOTIFY}')) from (select from {workers} where ${WORKER_IS_ALIVE} limit 1) as worker
  where exists (${children})
)`;

/**
 * Notifies workers of cancelled jobs and cancellation requests. `rows` names a CTE with the columns
 * `name`, `status` and `locked_by`.
 */
export const notifyCancellationsSql = (rows: string): string =>
  `${notifyCancelledSql(`select distinct name from ${rows} where ${hasStatus("cancelled")}`)}
    + ${notifyCancelRequestSql(`select distinct locked_by from ${rows} where ${hasStatus("running")}`)}`;

const CAN_CANCEL_SQL = `${isUnfinished()} or ${isFailedAndBlocksKey()}`;

const cancelJobsSql = (isAsSeen: string): string => `
  with ${lockRequestedJobsCte(`(${CAN_CANCEL_SQL}) and ${isAsSeen}`)},
  changed as (
    update {jobs} as job
    set ${SET_CANCELLED}
    where id = any(array(select job_id from item where job_id is not null))
    returning id, status, queue, name, ordering_key, parent_id, locked_by
  )
  select item.id::text as id, coalesce(
    case when ${jobWasUpdatedSql(hasStatus("cancelled"))} then 'cancelled' when ${jobWasUpdatedSql(hasStatus("running"))} then 'requested' end,
    (select case when ${CAN_CANCEL_SQL} then 'busy' else 'ended' end from {jobs} where id = item.id limit 1),
    'missing'
  ) as verdict, ${notifyOrderingKeysSql(`select * from changed where ${hasStatus("cancelled")}`)} as woken,
    ${notifyParentsSql(`select from changed where ${hasStatus("cancelled")} and parent_id is not null`)} as notified_of_children, ${notifyCancellationsSql("changed")} as notified_of_cancels,
    ${CALL_MARK_COLUMN},
    -- Return the parent step ids in one row only.
    case when item.id = (select min(id) from item) then (
      select string_agg(distinct parent_id::text, ',') from changed where ${hasStatus("cancelled")}
    ) end as parents
  from item`;

const runCancelStatement = defineJobOperation<CancelResult>(
  "cancel_jobs",
  cancelJobsSql,
  checkJobsSql(`case when ${CAN_CANCEL_SQL} then 'cancelled' else 'ended' end`),
);

/**
 * Cancels queued jobs, and requests cancellation of running jobs. Never waits for a lock.
 *
 * The rows stay locked until the caller's transaction ends. Until then, a worker cannot renew the
 * lease of an affected running job.
 *
 * Parents waiting for a cancelled job are woken. That must happen after the commit, so inside a
 * caller's transaction it is left to the notified workers.
 */
export const cancelJobs: JobOperation<CancelResult> = async (executor, tables, request) => {
  const result = await runCancelStatement(executor, tables, request);
  if (!request.isInTransaction && result.parents?.length)
    // Wake the parent jobs that wait for the cancelled jobs. Errors are ignored: the cancellation
    // has succeeded, and workers look for such parents once a minute anyway.
    await wakeParents(executor, tables, result.parents).catch(() => undefined);
  return result;
};

/**
 * The result of `runNow`:
 *
 * - `due`: the job will start as soon as a worker has a free slot.
 * - `blocked`: the job is due, but waiting for an earlier job with the same ordering key.
 * - `waits`: a step is waiting for a message or child jobs. The function is replayed, and continues
 *   only if that wait has been removed from its code.
 * - `running`: the job is already running.
 * - `ended`: the job has finished.
 * - `busy`: another transaction has locked the job's row.
 * - `missing`: the job does not exist.
 */
export type RunNowResult = "due" | "blocked" | "waits" | "running" | "ended" | "busy" | "missing";

/**
 * The CTE `waiting`: jobs that `runNow` cannot advance, because they wait for a message or child
 * jobs rather than for a sleep or retry delay to end.
 */
const WAITING_JOBS_CTE = `
  waiting as materialized (
    select wait.job_id as id
    from (
      select job_id from {steps} where job_id = any(array(select id from locked_jobs)) and ended_at is null
      group by job_id having not bool_or(${IS_SLEEP})
    ) as wait
    where (select ${isSuspendedInWait("job")} from {jobs} as job where id = wait.job_id limit 1)
  )`;

const RUN_NOW_REFUSALS_SQL = `when ${isFinished()} then 'ended' when ${hasStatus("running")} then 'running'`;
const CHECK_RUN_NOW_SQL = checkJobsSql(`case ${RUN_NOW_REFUSALS_SQL} else 'due' end`);

/** @param isExempt SQL for the jobs to leave alone. It is checked under the row lock. */
const runNowSql = (isExempt: string, retriesOnly: boolean, isAsSeen: string): string => `
  with ${lockRequestedJobsCte(`${isUnfinished()} and ${hasStatus("queued")} and not ${isExempt} and ${isAsSeen}`)},
  locked_jobs as materialized (select job_id as id from item where job_id is not null),
  ${WAITING_JOBS_CTE},
  ended_sleeps as (${endSleepsSql("select id from locked_jobs", retriesOnly)}),
  changed as (
    update {jobs} as job
    -- A job with an unreadable payload is already due. A new due time makes all workers retry it.
    set ${setDueEarly(`case when ${IS_PAYLOAD_INVALID_SQL} then statement_timestamp() else least(available_at, statement_timestamp()) end`)}
    where id = any(array(select id from locked_jobs))
    returning id, queue, name, blockers
  )
  select item.id::text as id, coalesce(
    case when item.id in (select id from waiting) then 'waits' end,
    case when ${jobWasUpdatedSql(isUnblocked())} then 'due' when ${jobWasUpdatedSql(`not ${isUnblocked()}`)} then 'blocked' end,
    (select case ${RUN_NOW_REFUSALS_SQL} when ${isExempt} then 'scheduled' else 'busy' end
      from {jobs} where id = item.id limit 1),
    'missing'
  ) as verdict, ${notifyWorkersSql("select queue, name, count(*) as jobs from changed group by queue, name")} as woken,
    ${CALL_MARK_COLUMN}
  from item`;

/**
 * Makes queued jobs due now, ends their sleeps and step retry backoffs, and wakes idle workers.
 * Never waits for a lock.
 */
export const runJobsNow = defineJobOperation<RunNowResult>(
  "run_jobs_now",
  (isAsSeen) => runNowSql("false", false, isAsSeen),
  CHECK_RUN_NOW_SQL,
);

/** Like {@link runJobsNow}, but ends only retry backoffs, never a sleep or a delay. */
export const runUnscheduledJobsNow = defineJobOperation<RunNowResult | "scheduled">(
  "run_unscheduled_jobs_now",
  (isAsSeen) => runNowSql(isDelayedOnPurpose(), true, isAsSeen),
  CHECK_RUN_NOW_SQL,
);

/**
 * The result of `skip`:
 *
 * - `skipped`: the job stays failed, and no longer blocks its ordering key.
 * - `not_holding`: the job is not a failed job that blocks its ordering key.
 * - `busy`: another transaction has locked the job's row.
 * - `missing`: the job does not exist.
 */
export type SkipResult = "skipped" | "not_holding" | "busy" | "missing";

const SKIP_BLOCKING_JOBS_SQL = `
  with ${lockRequestedJobsCte(isFailedAndBlocksKey())},
  changed as (
    -- Keep holds_key, so that the job blocks its key again if it is requeued and fails.
    update {jobs} set ${setBlocked()}
    where id = any(array(select job_id from item where job_id is not null))
    returning id, queue, name, ordering_key
  )
  select item.id::text as id, coalesce(
    case when ${jobWasUpdatedSql()} then 'skipped' end,
    (select case when ${isFailedAndBlocksKey()} then 'busy' else 'not_holding' end from {jobs} where id = item.id limit 1),
    'missing'
  ) as verdict, ${notifyOrderingKeysSql("select * from changed")} as woken,
    ${CALL_MARK_COLUMN}
  from item`;

/** Unblocks the ordering keys of failed jobs, and wakes idle workers. Never waits for a lock. */
export const skipBlockingJobs = defineJobOperation<SkipResult>(
  "skip_jobs",
  SKIP_BLOCKING_JOBS_SQL,
  checkJobsSql(`case when ${isFailedAndBlocksKey()} then 'skipped' else 'not_holding' end`),
);

const GROUP_BY_ORDERING_KEY = statement(
  "group_by_ordering_key",
  `
  select string_agg(job.id::text, ',') as ids
  from unnest($ids::text::bigint[]) as requested(id)
  -- Lateral: otherwise the query plan may not use the ids, if the statistics are wrong.
  cross join lateral (
    select id, queue, ordering_key from {jobs} where id = requested.id and ordering_key is not null limit 1
  ) as job
  group by job.queue, job.ordering_key having count(*) > 1`,
);

/** Groups job ids by queue and ordering key, omitting groups of one. Takes no locks. */
export async function groupIdsByOrderingKey(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
): Promise<readonly (readonly number[])[]> {
  const rows = await executor.run(GROUP_BY_ORDERING_KEY(tables, { ids: pgIntArray(ids) }));
  return rows.map((row) => readIntegers(row["ids"]));
}

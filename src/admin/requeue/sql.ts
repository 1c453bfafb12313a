/**
 * The statement that applies requeues. A change set (all changes for one requeued job) is applied
 * only if every job in it can be locked and is unchanged since it was read.
 *
 * 1. Lock the requested jobs, and find debounced jobs that are outdated.
 * 2. Lock the other jobs of each change set, and compare their row versions.
 * 3. Check that each job can return to its position within its ordering key.
 * 4. Select the change sets that passed all checks.
 * 5. Update their jobs and steps.
 * 6. Notify workers, and return one result per requested job.
 */
import type { Executor, Value } from "../../db/executor.js";
import { pgIntArray, pgTextArray, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { notifyWorkersSql } from "../../enqueue/wake.js";
import { staleRequeueCheckCtes } from "../../features/debounce/sql.js";
import {
  addConsumedMessagesSql,
  hasRestartedSql,
  minMessageTimeSql,
  restartStateSql,
} from "../../features/steps/sql/messages.js";
import { firstJobOfKeySql, tryReserveKeySql } from "../../row/heads.js";
import { sha256Sql } from "../../row/insert.js";
import { detachedParentIdSql } from "../../row/legacy-due-times.js";
import {
  displayDueAtSql,
  hasFinishedAfter,
  isDue,
  isFailedOrCancelled,
  isFinished,
  isUnfinished,
} from "../../row/states.js";
import { SET_CANCELLED, setBlocked, setDueAt, setRequeued } from "../../row/transitions.js";
import { lockRequestedJobsCte, notifyCancellationsSql } from "../change/sql.js";
import { type CorrectedJob, SET_CORRECTED } from "./correction.js";

/**
 * The result of a requeue. The job is changed only with `requeued`.
 *
 * - `requeued`: the job is queued again.
 * - `open`: the job is already queued or running.
 * - `done`: the job has completed, and is not repeated.
 * - `handled`: the parent continued without the job, or is done, cancelled, compensated or deleted.
 *   A rerun could duplicate a side effect, such as charging a customer who was invoiced instead.
 * - `gave_up`: the job's work may have been undone, and a rerun would ignore that. Either the
 *   function ran more steps after a failure and then failed, as a saga does, or the job triggered
 *   its `whenCancelled` follow-up or a `whenFailed` follow-up with `compensates`. Also returned if
 *   the job missed a deadline.
 * - `replaced`: the parent has started over, and enqueues a new job instead.
 * - `keys_taken`: the job cannot start over, because children completed under an idempotency key and
 *   would not run again. It may have undone their work, or its payload has been corrected since.
 * - `no_such_step`: the job has no step with the name given in `from`.
 * - `outdated`: the job is debounced and a later job with its ordering key exists or existed, so
 *   its data may be stale. Also returned if the job has `keepKey` and a later job has taken its
 *   idempotency key.
 * - `unknown`: the job is debounced, and there is no record of whether a later job with its key
 *   existed, for example with `retention: { done: 0 }`. Also returned if a failed child of its
 *   `step.jobs` has been pruned, so that it would continue without it, or was deleted and still has
 *   its key. `force` overrides these, except for such a key after a corrected payload.
 * - `busy`: another transaction has locked a required row, the waiting parent is running, or the
 *   requeue would discard steps before the `whenCancelled` follow-up has been enqueued.
 * - `missing`: the job does not exist.
 */
export type RequeueResult =
  | "requeued"
  | "open"
  | "done"
  | "handled"
  | "gave_up"
  | "replaced"
  | "keys_taken"
  | "no_such_step"
  | "outdated"
  | "unknown"
  | "busy"
  | "missing";

/**
 * What a requeue does to a job:
 *
 * - `resume`: requeue it and keep its steps.
 * - `from_start`: requeue it and delete its steps. New steps get new keys and receive no earlier
 *   messages, except that after `step.restart` they receive those that earlier rounds did not
 *   consume.
 * - `rewind`: requeue it and delete only the steps listed in the change set. New steps get new
 *   keys.
 * - `replace`: cancel it permanently and clear its idempotency key. Otherwise the parent's new step
 *   would find the job by that key and fail again.
 * - `keep`: detach it from its parent, whose new step will find it by its idempotency key.
 * - `repeat`: no change. The job is done, and the parent's new step enqueues a new one.
 * - `wake`: make it due now.
 * - `check`: no change, but apply the change set only if this job is unmodified.
 */
export type RequeueAction =
  | "resume"
  | "from_start"
  | "rewind"
  | "replace"
  | "keep"
  | "repeat"
  | "wake"
  | "check";

/**
 * What a requeue does to a step row:
 *
 * - `restart`: restart the wait with its original duration.
 * - `reopen`: mark the wait as pending again, so that a child requeued without its parent is not
 *   pruned.
 * - `delete`: delete the row, so that the step runs again.
 */
export type StepAction = "restart" | "reopen" | "delete";

export interface PlannedJobChange {
  readonly id: number;
  /** The row's `xmin` when it was read, used to detect concurrent changes. */
  readonly version: string;
  readonly action: RequeueAction;
  /** The job's new `parent_id`: the step to wake when the job finishes. */
  readonly parentStepId: number | null;
}

/** All job and step changes needed to requeue one job. They are applied atomically. */
export interface RequeueChanges {
  readonly id: number;
  readonly jobs: readonly PlannedJobChange[];
  readonly steps: ReadonlyMap<number, StepAction>;
  /**
   * Ids of the job's ancestors that may be debounced jobs. The requeue is skipped if a newer job
   * with the same ordering key has superseded one of them.
   */
  readonly ancestorIds: readonly number[];
}

const RERUN_ACTION_NAMES_SQL = "'resume', 'from_start', 'rewind'";

/**
 * Two CTEs: `planned` lists every job that the requeues involve, and `unchanged` locks those whose
 * `xmin` is still the one that was read, skipping rows that are locked already.
 */
const LOCK_PLANNED_JOBS_CTES = `
  planned as materialized (
    select * from jsonb_to_recordset($jobs::text::jsonb)
      as planned(root bigint, id bigint, version text, action text, parent_id bigint)
    where (root in (select job_id from item where job_id is not null)) is true
  ),
  unchanged as materialized (
    select job.* from (select distinct id, version from planned) as wanted cross join lateral (
      select id, queue, ordering_key, sequence_number, holds_key from {jobs}
      where id = wanted.id and xmin::text = wanted.version
      for no key update skip locked
    ) as job
  )`;

/**
 * CTEs that return a requeued job to its original place among the jobs with its ordering key.
 *
 * Only the first of those jobs (the "head") may run. If a newer job is now first but has not
 * started, its row is locked so that it can be moved behind the requeued job. If another
 * transaction has that lock, the requeued job is listed in `order_conflicts` and skipped. It is not
 * skipped if the newer job is due, because a worker is then probably claiming that job.
 */
const RESTORE_JOB_ORDER_CTES = `
  ordered as materialized (
    select * from unchanged
    where ordering_key is not null and (id in (select id from planned where action in (${RERUN_ACTION_NAMES_SQL}))) is true
  ),
  later_heads as materialized (
    select ordered.id, head.id as head_id, head.is_due, (
      select id from {jobs} where id = head.id and ${isUnfinished()} and started_at is null limit 1
      for no key update skip locked
    ) is not null as is_locked
    from ordered cross join lateral (
      ${firstJobOfKeySql("ordered.queue", "ordered.ordering_key", 0, `id, sequence_number, started_at, ${isDue()} as is_due`)}
    ) as head
    where head.started_at is null and coalesce(
      (ordered.sequence_number, ordered.id) < (head.sequence_number, head.id), ordered.id < head.id
    )
  ),
  order_conflicts as materialized (
    select id from later_heads where not is_locked and not is_due
    union all
    select id from ordered where case when holds_key then not ${tryReserveKeySql("queue", "ordering_key")} end
  )`;

/**
 * CTEs that select the requeues to apply (`applicable`) and the action for each job
 * (`job_actions`). A requeue is dropped if any of its jobs:
 *
 * - could not be locked, or has changed since it was read;
 * - is debounced, and may have been superseded by a newer job;
 * - cannot regain its position among the jobs with its ordering key.
 */
const VALID_REQUEUES_CTES = `
  applicable as materialized (
    select root from planned
    except select root from planned where id not in (select id from unchanged)
      or id in (select id from order_conflicts)
    except select root from sources where id in (select id from rejected)
      or id in (select id from debounced where not is_key_locked)
  ),
  job_actions as materialized (
    select id, action, parent_id from planned where (root in (select root from applicable)) is true
  ),
  new_parents as materialized (
    select jsonb_object_agg(id, parent_id) as by_id from job_actions where action in (${RERUN_ACTION_NAMES_SQL}, 'keep')
  )`;

const idsWithActionSql = (actions: string): string =>
  `select id from job_actions where action in (${actions})`;

const NEW_PARENT_ID_SQL = "((select by_id from new_parents) ->> job.id::text)::bigint";

/**
 * SQL condition: `job` was delayed or snoozed until a time that is still ahead. A retry backoff
 * ends, since the attempts are reset. A suspended function is replayed, and finds the end of its
 * sleep in the step. Rows of 0.2.0 have no `waits_for`, so attempts and steps tell these apart.
 */
const KEEPS_TIME_SQL = `
  ($keep_time::boolean or id not in (select root from applicable)) and ${displayDueAtSql()} > statement_timestamp()
  and coalesce(waits_for = 'snooze', attempts = 0 and (select id from {steps} where job_id = job.id and ended_at is null limit 1) is null)`;

const updateJobsCtes = (isCorrected: boolean): string => `
  requeued as (
    update {jobs} as job
    set ${setRequeued(KEEPS_TIME_SQL)}, parent_id = ${NEW_PARENT_ID_SQL}${isCorrected ? `, ${SET_CORRECTED}` : ""}
    where id = any(array(${idsWithActionSql(RERUN_ACTION_NAMES_SQL)}))
    returning queue, name
  ),
  replaced as (
    update {jobs} as job set ${SET_CANCELLED}, replaced_at = statement_timestamp(), idempotency_key = null,
      -- A hash without a key shows that the job had one. A corrected job has no hash.
      input_hash = coalesce(input_hash, case when idempotency_key is not null then ${sha256Sql("payload")} end)
    where id = any(array(${idsWithActionSql("'replace'")}))
    returning queue, name, ordering_key, status, locked_by
  ),
  reblocked_heads as materialized (
    select head_id as id from later_heads where is_locked and (id in (${idsWithActionSql(RERUN_ACTION_NAMES_SQL)})) is true
  ),
  -- A single update for all unfinished jobs, since a statement can modify a row only once.
  updated_unfinished as (
    update {jobs} as job
    set ${setBlocked("id in (select id from reblocked_heads)")},
      ${setDueAt("least(available_at, statement_timestamp())", "null", `id in (${idsWithActionSql("'wake'")})`)},
      parent_id = case when id in (${idsWithActionSql("'keep'")}) then coalesce(${NEW_PARENT_ID_SQL}, ${detachedParentIdSql()}) else parent_id end
    where ${isUnfinished()} and id = any(array(
      select id from reblocked_heads union ${idsWithActionSql("'wake', 'keep'")} except ${idsWithActionSql("'replace'")}
    ))
    returning queue, name
  )`;

const UPDATE_STEPS_CTES = `
  step_actions as materialized (
    select id, action from jsonb_to_recordset($steps::text::jsonb) as step(root bigint, id bigint, action text)
    where (root in (select root from applicable)) is true
  ),
  reset_jobs as materialized (
    select distinct id, action = 'rewind' as is_rewound, ${hasRestartedSql("job_actions.id")} as has_restarted
    from job_actions where action in ('from_start', 'rewind')
  ),
  discarded_steps as materialized (
    select id from step_actions where action = 'delete'
    union
    select step.id from reset_jobs cross join lateral (
      select id from {steps} where job_id = reset_jobs.id and (kind = 'start' or not is_rewound) offset 0
    ) as step
  ),
  deleted as (
    delete from {steps} where id = any(array(select id from discarded_steps))
  ),
  restarted_waits as (
    -- Keep the value: it records which children succeeded, in case their rows are pruned.
    update {steps} set ended_at = null, position = null, has_failed = false,
      started_at = statement_timestamp(), due_at = statement_timestamp() + (due_at - started_at)
    where id = any(array(select id from step_actions where action = 'restart' except select id from discarded_steps))
  ),
  reopened_waits as (
    -- Keep started_at and has_failed: they determine which other failures count as handled.
    update {steps} set ended_at = null, position = null
    where id = any(array(
      select id from step_actions where action = 'reopen'
      except select id from step_actions where action = 'restart' except select id from discarded_steps
    ))
  ),
  start_rows as (
    insert into {steps} (job_id, job_created_at, kind, name, started_at, ended_at, value)
    -- A timestamp as the name avoids a conflict with an earlier start row that is not deleted yet.
    select id, (select created_at from {jobs} where id = reset_jobs.id limit 1), 'start', statement_timestamp()::text,
      -- A rewound job can receive the same messages as before, except those already consumed.
      -- After step.restart there may be unread messages, so keep the message state of earlier rounds.
      case when is_rewound or has_restarted then ${minMessageTimeSql("reset_jobs.id")} else statement_timestamp() end, statement_timestamp(),
      case when is_rewound then ${addConsumedMessagesSql("reset_jobs.id", "select id from discarded_steps")}
        when has_restarted then ${restartStateSql("reset_jobs.id")} end
    from reset_jobs
  )`;

const CHANGED_JOB_COUNTS_SQL = `
  select queue, name, count(*) as jobs from (
    select * from requeued union all select * from updated_unfinished
    union all select queue, name from replaced where ordering_key is not null
  ) as changed group by queue, name`;

const requeueJobsSql = (readsJournal: boolean, isCorrected: boolean): string => `
  with ${lockRequestedJobsCte(`${isFinished()} and ${isFailedOrCancelled()} and (${hasFinishedAfter("to_timestamp($seenAt::float8)")}) is not true`)},
  ${staleRequeueCheckCtes(readsJournal)},
  sources as materialized (
    select * from jsonb_to_recordset($sources::text::jsonb) as source(root bigint, id bigint)
  ),
  ${LOCK_PLANNED_JOBS_CTES}, ${RESTORE_JOB_ORDER_CTES}, ${VALID_REQUEUES_CTES}, ${updateJobsCtes(isCorrected)}, ${UPDATE_STEPS_CTES}
  select id::text as id, case
    when id in (select root from applicable) then 'requeued'
    when id in (select root from sources where id in (select id from rejected where verdict = 'outdated')) then 'outdated'
    when id in (select root from sources where id in (select id from rejected)) then 'unknown'
    else 'busy'
  end as verdict, ${notifyWorkersSql(CHANGED_JOB_COUNTS_SQL)} as woken, ${notifyCancellationsSql("replaced")} as notified
  from item`;

const REQUEUE_JOBS = statementByShape<boolean>(
  (readsJournal) => (readsJournal ? "requeue_jobs_by_journal" : "requeue_jobs"),
  (readsJournal) => requeueJobsSql(readsJournal, false),
  "requeue_jobs",
);

const REQUEUE_CORRECTED_JOB = statementByShape<boolean>(
  (readsJournal) => (readsJournal ? "requeue_corrected_job_by_journal" : "requeue_corrected_job"),
  (readsJournal) => requeueJobsSql(readsJournal, true),
  "requeue_corrected_job",
);

interface ApplyRequeuesOptions {
  /** The names of the jobs known to be debounced. */
  readonly debounced: readonly string[];
  readonly readsJournal: boolean;
  /**
   * Whether to requeue a debounced job even if it is unknown whether a newer job has superseded it.
   */
  readonly force: boolean;
  readonly keepTime: boolean;
  /** Skips the jobs that have finished since the operator saw them. */
  readonly seen?: { readonly seenAt: number } | undefined;
  readonly corrected?: CorrectedJob | undefined;
}

/**
 * Writes the planned requeues and wakes idle workers. Never waits for a lock: a requeue is skipped
 * if any of its jobs is locked or has changed since it was read.
 *
 * It leaves `lease_version` unchanged. The job's last worker may still be retrying its final
 * update, and would take a new version to mean that it had lost the lease.
 *
 * @returns The results by job id. Empty if the caller's transaction has ended.
 */
export async function applyRequeues(
  executor: Executor,
  tables: TableNames,
  changeSets: readonly RequeueChanges[],
  { readsJournal, debounced, corrected, keepTime, seen, ...request }: ApplyRequeuesOptions,
): Promise<ReadonlyMap<number, RequeueResult>> {
  if (changeSets.length === 0) return new Map();
  const values = {
    ...toQueryParams(changeSets),
    ...request,
    keep_time: keepTime,
    seenAt: seen?.seenAt ?? null,
    debounced: pgTextArray(debounced),
  };
  const rows = await executor.run(
    corrected === undefined
      ? REQUEUE_JOBS(tables, readsJournal, values)
      : REQUEUE_CORRECTED_JOB(tables, readsJournal, { ...values, ...corrected }),
  );
  return new Map(rows.map((row) => [Number(row["id"]), row["verdict"] as RequeueResult]));
}

function toQueryParams(changeSets: readonly RequeueChanges[]): Record<string, Value> {
  const sources = changeSets.flatMap(({ id: root, ancestorIds }) =>
    [root, ...ancestorIds].map((id) => ({ root, id })),
  );
  const jobs = changeSets.flatMap(({ id: root, jobs: entries }) =>
    entries.map(({ parentStepId, ...job }) => ({ root, ...job, parent_id: parentStepId })),
  );
  const steps = changeSets.flatMap(({ id: root, steps: entries }) =>
    [...entries].map(([id, action]) => ({ root, id, action })),
  );
  return {
    ids: pgIntArray([...new Set(sources.map(({ id }) => id))]),
    sources: JSON.stringify(sources),
    jobs: JSON.stringify(jobs),
    steps: JSON.stringify(steps),
  };
}

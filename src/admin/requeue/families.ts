/**
 * Loads jobs with their ancestors and descendants. `decideRequeue` uses them to determine whether a
 * requeue is safe and what else must change.
 */

import type { Executor, Row } from "../../db/executor.js";
import { pgIntArray, pgTextArray, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { CALL_MARK_COLUMN } from "../../db/transactions/caller-transaction.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { keyOutcomeSql } from "../../row/deleted-key.js";
import { type FailureMetadata, failureMetadataSql } from "../../row/failure-metadata.js";
import { canReadTable } from "../../row/installed.js";
import {
  hasLiveLease,
  hasOutcome,
  hasStatus,
  isFailedAndBlocksKey,
  needsWhenCancelledJob,
  STATUS_IS_FAILED_OR_CANCELLED,
  validDeadlineSql,
} from "../../row/states.js";
import {
  belongsToCurrentJob,
  childIdempotencyKeysSql,
  childIdsSql,
  childOutcomesSql,
  IS_ABANDONED_WAIT,
  matchesChildSql,
  STEP_NAME_SQL,
  type StepKind,
  unnestChildrenSql,
} from "../../row/steps.js";
import type { JobState, StoredError } from "../../row/types.js";
import type { Story } from "../story/story.js";

/** A job with the step and parent data needed to decide on a requeue. */
export interface JobForRequeue {
  readonly id: number;
  readonly name: string;
  readonly status: JobState;
  /**
   * The row's `xmin`. If it is unchanged and the job is not running, its steps are unchanged too.
   */
  readonly version: string;
  /** Whether the job has an unexpired lease. */
  readonly isLeased: boolean;
  /**
   * Whether this job must never run again, for example because its parent restarted and will
   * enqueue a new child in its place.
   */
  readonly isReplaced: boolean;
  /** Whether this job's idempotency key has expired and has been reused by a newer job. */
  readonly hasFreedKey: boolean;
  /** Whether this job was cancelled, and its `whenCancelled` cleanup job has been enqueued. */
  readonly hasCancelFollowUp: boolean;
  /**
   * The `whenFailed` job, such as an alert or a refund, that was enqueued when this job last
   * failed.
   */
  readonly whenFailed: FailureMetadata["whenFailed"] | null;
  /** The option whose deadline has passed, if any. */
  readonly missedDeadline: "startWithin" | "finishWithin" | null;
  readonly hasIdempotencyKey: boolean;
  readonly hasOrderingKey: boolean;
  /** Whether a step or a wait has completed. Loaded only if the requeue deletes steps. */
  readonly hasCompletedStep?: boolean;
  /** Whether the job has failed and blocks its ordering key. */
  readonly blocksOrderingKey: boolean;
  /** The last error of a failed job. */
  readonly error: Partial<Pick<StoredError, "name" | "step" | "afterStep">> | null;
  /** The id of the parent job's step that waits for this job, and is woken when it finishes. */
  readonly parentStepId: number | null;
  /**
   * The steps of parent jobs that wait or waited for this job. There are several if they enqueued
   * it with the same idempotency key.
   */
  readonly parents: readonly ParentLink[];
  /**
   * The job's stored steps that a requeue may reset or delete. By default these are the steps that
   * are pending, have failed, await a retry or lost a `step.race`. The `fromStart` option also
   * loads every step that has child jobs. The `from` option loads all steps.
   */
  readonly steps: readonly StepForRequeue[];
  /** What the job has run. Read only for a requested job whose steps are to be named. */
  readonly story?: Story | undefined;
}

/** A reference from a child job to a parent step that waits or waited for it. */
export interface ParentLink {
  readonly stepId: number;
  /** The parent job's id. Null if the step or its job was deleted. */
  readonly jobId: number | null;
}

/** A row of the steps table, usually a sleep or a wait for a message or child jobs. */
export interface StepForRequeue {
  readonly id: number;
  readonly kind: StepKind;
  readonly name: string;
  readonly isPending: boolean;
  /** True if the step timed out, its child job did not succeed, or it threw on its last try. */
  readonly hasFailed: boolean;
  /** Whether this step was passed to `step.race`, and another step finished first. */
  readonly hasLostRace: boolean;
  /** When the step finished, in microseconds since 1970. Null while it is pending. */
  readonly endedAtUs: number | null;
  /** Whether this step waits for a message and has passed its timeout. */
  readonly isOverdue: boolean;
  /** Whether this is the job's most recently failed step. */
  readonly isLastFailure: boolean;
  /** Whether the job moved past this step: a later step started, or this one lost a `step.race`. */
  readonly isMovedPast: boolean;
  /** Whether a later step has succeeded. A step is later if it started after this one finished. */
  readonly hasLaterSuccess: boolean;
  /** Whether `requeue({ from })` reruns this step: it is the `from` step, or started after it. */
  readonly isRewound: boolean;
  /** Whether the job's payload has been corrected since this step started, or is about to be. */
  readonly hasOldPayload?: boolean;
  /** Whether a correction discards this wait, because it began with the old payload. */
  readonly isOutdated?: boolean;
  /**
   * The child jobs that the step waits for, if any. Not loaded for the requeued job's ancestors.
   */
  readonly children: StepChildren | null;
}

interface StepChildren {
  readonly name: string;
  readonly count?: number;
  /**
   * The child jobs that a requeue may affect. Failed and cancelled children are always listed. A
   * requeue that deletes steps also lists unfinished children, and done children that are parents
   * themselves.
   */
  readonly ids: readonly number[];
  /**
   * The ids of completed children with an idempotency key. Loaded only if the requeue deletes
   * steps.
   */
  readonly doneWithKey: readonly number[];
  /** The children, done or deleted, whose keys would reject an enqueue with another payload. */
  readonly strictIds: readonly number[];
  /** The children that did not succeed, and were deleted without freeing their keys. */
  readonly blockingIds: readonly number[];
  /** Whether a child with a key has lost its row, so that its key may say more about it. */
  readonly hasDeletedWithKey?: boolean;
  /** The children that did not succeed, and have since been deleted or replaced. */
  readonly lostIds: readonly number[];
  /** Whether any child is known to be done. */
  readonly hasDone?: boolean;
  /** True if every child job was deleted or can never run again, and none is known to be done. */
  readonly areAllDeleted: boolean;
}

/** The jobs to requeue, with their ancestors and descendants, by job id. */
export type RelatedJobs = ReadonlyMap<number, JobForRequeue>;

/**
 * SQL that tests whether a newer job has replaced this job, which must then never run again.
 *
 * Child jobs replaced by version 0.2.0 have no `replaced_at`. They are recognized by having an
 * `input_hash` but no idempotency key.
 */
const IS_JOB_REPLACED_SQL = `(
  -- cancelsRunning also sets replaced_at. Only a child, or a job that has lost its idempotency key, counts here.
  (replaced_at is not null and idempotency_key is null and (parent_id is not null or length(input_hash) > 0)) is true
  or case when freed_key is not null then ${STATUS_IS_FAILED_OR_CANCELLED}
    else parent_id is not null and idempotency_key is null and length(input_hash) > 0 end is true
)`;

/** The tables that remember deleted children, and that a statement reads. A role may lack either. */
type Archives = readonly ("journal" | "processedKeys")[];

/** SQL that tests whether the child in `listed` is known to be done, even if its row is gone. */
const isChildDoneSql = (archives: Archives): string => `(
  ${hasStatus("done")} or listed.recorded ->> 'status' = 'done'
  ${archives.includes("journal") ? `or (select ${hasOutcome("done")} from {journal} where id = listed.id limit 1)` : ""}
  ${archives.includes("processedKeys") ? "or kept.key_outcome = 'done'" : ""}
)`;

/** SQL for the key that a deleted child still holds. */
const KEPT_KEY_SQL = `
  select ${keyOutcomeSql()} as key_outcome, input_hash is not null as is_strict from {processedKeys}
  where child.id is null and name = (select step.children ->> 'name') and idempotency_key = listed.key
    and coalesce(expires_at > statement_timestamp(), true) limit 1`;

/** Without the processed keys, a deleted child holds its key unless it is known to have failed. */
const ASSUMED_KEY_SQL = `
  select 'done'::text as key_outcome, true as is_strict
  where child.id is null and listed.key is not null and coalesce(listed.recorded ->> 'status', 'done') = 'done'`;

/**
 * SQL that tests whether a child job's idempotency key stays in use after the child completes. If
 * so, a parent that enqueues the child again gets the existing job instead of a new one.
 */
const KEEPS_IDEMPOTENCY_KEY_SQL = "(listed.key is not null and keep_key_ms is distinct from 0)";

/**
 * SQL that summarizes, as JSON, the child jobs of the row aliased `step`. For a done child whose
 * row was deleted, it uses the outcome saved in `step.value`.
 */
const stepChildrenSql = (archives: Archives): string => `
  select json_build_object(
    'name', step.children ->> 'name', 'count', count(*),
    'ids', coalesce(json_agg(listed.id) filter (where ${STATUS_IS_FAILED_OR_CANCELLED} or $from_start::boolean and (
      not ${hasStatus("done")} or not ${KEEPS_IDEMPOTENCY_KEY_SQL} and (
        select id from {steps} where job_id = child.id and kind = 'jobs' limit 1
      ) is not null
    )), '[]'),
    'doneWithKey', coalesce(json_agg(listed.id) filter (
      where $from_start::boolean and ${KEEPS_IDEMPOTENCY_KEY_SQL} and coalesce(status, kept.key_outcome) = 'done'
    ), '[]'),
    'strictIds', coalesce(json_agg(listed.id) filter (
      where $from_start::boolean and listed.key is not null and coalesce(child.is_strict, kept.is_strict)
        and (select step.children ->> 'name') <> all($lenient_names::text::text[])
    ), '[]'),
    'blockingIds', coalesce(json_agg(listed.id) filter (where kept.key_outcome <> 'done'), '[]'),
    'lostIds', coalesce(json_agg(listed.id) filter (
      where child.id is null and listed.recorded ->> 'status' <> 'done' and ${isChildDoneSql(archives)} is not true
    ), '[]'),
    'hasDeletedWithKey', bool_or(child.id is null and listed.key is not null),
    'hasDone', bool_or(${isChildDoneSql(archives)}) is true,
    'areAllDeleted', bool_or(child.id is not null or ${isChildDoneSql(archives)}) is not true
  )
  from rows from (
    unnest(${childIdsSql("step")}), ${childIdempotencyKeysSql("step")}, jsonb_array_elements(${childOutcomesSql("step.value")})
  ) as listed(id, key, recorded)
  left join lateral (
    select id, status, keep_key_ms, ${hasStatus("done")} and keep_key_ms is null and input_hash is not null as is_strict
    from {jobs} where ${matchesChildSql("step")} and not ${IS_JOB_REPLACED_SQL} limit 1
  ) as child on true
  left join lateral (${archives.includes("processedKeys") ? KEPT_KEY_SQL : ASSUMED_KEY_SQL}) as kept on true`;

/**
 * The CTE `job_step`: a job's steps, with the columns that determine their order.
 *
 * Step B started after step A finished if B's `after_position` is at least A's `position`. Version
 * 0.2.0 did not store `after_position`, so its steps are ordered by the time in `fallback_start`.
 *
 * A requeue that deletes steps inserts a marker row of kind `start`, which is also ordered by time.
 * The marker stands in for the deleted steps: it shows that the job continued after any remaining
 * failed step.
 */
const JOB_STEPS_CTE = `
  job_step as (
    select id, kind, ${STEP_NAME_SQL} as name, message, children, value, position, after_position, started_at, due_at, ended_at,
      has_failed, ${IS_ABANDONED_WAIT} as has_lost_race,
      case when kind = 'start' then ended_at when after_position is null then started_at end as fallback_start
    from {steps} as step where job_id = job.id and ${belongsToCurrentJob("step")}
  )`;

/**
 * A CTE that sets `is_rewound` on the steps to run again: the step named `$from`, and every step
 * that started after it finished. Steps that ran concurrently with it are kept, because they cannot
 * depend on its result.
 */
const MARK_STEPS_TO_RERUN_CTE = `
  marked as (
    select job_step.*, (
      name = $from::text or coalesce(after_position >= from_step.position, started_at > from_step.ended_at)
    ) is true as is_rewound
    from job_step, (
      select min(position) as position, min(ended_at) as ended_at from job_step where name = $from::text and kind <> 'retry'
    ) as from_step
  )`;

/**
 * Builds a SQL window expression that is true if the job has a step that comes after the current
 * row's step and matches `condition`.
 */
const hasLaterStepSql = (condition: string): string => `(
  position <= max(after_position) filter (where ${condition}) over () or ended_at < max(fallback_start) filter (where ${condition}) over ()
) is true`;

/**
 * SQL that selects, as JSON, the steps of `job` that a requeue may change.
 *
 * A step can be both failed and pending, if its failed child job was requeued without the parent.
 * Such a step counts as the most recent failure.
 *
 * A stored error has a `next` key if the handler caught it and started another step.
 */
const jobStepsSql = (archives: Archives): string => `
  with ${JOB_STEPS_CTE}, ${MARK_STEPS_TO_RERUN_CTE}
  select coalesce(json_agg(json_build_object(
    'id', id, 'kind', kind, 'name', name, 'isPending', ended_at is null, 'hasFailed', has_failed, 'hasLostRace', has_lost_race,
    'endedAtUs', date_part('epoch', ended_at) * 1e6::float8, 'hasOldPayload', (started_at <= job.payload_edited_at) is true,
    'isOverdue', (message is not null and due_at <= statement_timestamp()) is true,
    'isLastFailure', has_failed and coalesce(ended_at, 'infinity') = last_failure,
    'isMovedPast', has_later_step or has_lost_race or (kind = 'error' and value ? 'next'), 'hasLaterSuccess', has_later_success, 'isRewound', is_rewound,
    'children', case when children is not null and $with_children::boolean then (${stepChildrenSql(archives)}) end
  ) order by id), '[]')
  from (
    select *, ${hasLaterStepSql("true")} as has_later_step,
      ${hasLaterStepSql("position is not null and not has_failed and kind not in ('error', 'retry')")} as has_later_success,
      max(coalesce(ended_at, 'infinity')) filter (where has_failed) over () as last_failure,
      bool_or(kind = 'step' and not is_rewound) over (partition by name) as has_succeeded
    from marked
  ) as step
  where case kind when 'start' then false when 'retry' then not has_succeeded else
    ended_at is null or has_failed or has_lost_race or $from::text is not null
      or ($from_start::boolean and $with_children::boolean and children is not null)
  end`;

/** The range spares each chunk of a large requeue from listing the children of all the others. */
const sharedChildStepsSql = (condition: string): string =>
  `select id, children from {steps} where children is not null and ${condition} and children -> 'keys' is not null
    and ((children -> 'range' ->> 0)::bigint > (select max(id) from sharable)
      or (children -> 'range' ->> 1)::bigint < (select min(id) from sharable)) is not true`;

/**
 * CTEs that find, for each child job, the parent steps that wait for it. Usually there is one,
 * whose id is in `parent_id`. But several steps share a child if they enqueue it with the same
 * idempotency key. So if a failed or cancelled child has a key, the CTEs also search all pending
 * and failed steps.
 */
const PARENT_STEPS_CTES = `
  sharable as materialized (select id, idempotency_key from job where idempotency_key is not null and ${STATUS_IS_FAILED_OR_CANCELLED}),
  link as materialized (
    select id, parent_id as step_id from job where parent_id is not null
    union
    select listed.id, step.id
    from (${sharedChildStepsSql("ended_at is null")} union all ${sharedChildStepsSql("has_failed")}) as step
    cross join lateral ${unnestChildrenSql("step")}
    -- "is true" forces a hashed subplan regardless of row estimates.
    where exists (select from sharable) and ((listed.id, listed.key) in (select * from sharable)) is true
  ),
  parents as materialized (
    select json_object_agg(id, steps) as by_job from (
      select link.id, json_agg(json_build_object('stepId', step_id, 'jobId', (
        select parent.id from {steps} as step
        cross join lateral (select id from {jobs} where id = step.job_id limit 1) as parent
        where step.id = link.step_id and ${belongsToCurrentJob("step")} limit 1
      )) order by step_id) as steps
      from link group by link.id
    ) as linked
  )`;

const relatedJobsSql = (archives: Archives): string => `
  with job as materialized (
    select found.* from unnest($ids::text::bigint[]) as requested(id) cross join lateral (
      select id, name, status, xmin::text as version, lease_until, parent_id, idempotency_key, freed_key, ordering_key, payload_edited_at,
        ${IS_JOB_REPLACED_SQL} as is_replaced, (${isFailedAndBlocksKey()}) is true as blocks_key,
        ${hasStatus("cancelled")} and (${needsWhenCancelledJob("listed.")}) is not true as has_cancel_follow_up,
        case when ${STATUS_IS_FAILED_OR_CANCELLED} then ${failureMetadataSql("whenFailed")} end as when_failed,
        case when ${validDeadlineSql("start_by")} <= statement_timestamp() then 'startWithin'
          when ${validDeadlineSql("finish_by")} <= statement_timestamp() then 'finishWithin' end as missed_deadline,
        case when ${hasStatus("failed")} then error_history -> -1
          -- The job may have failed, and then been cancelled to unblock its ordering key.
          when ${hasStatus("cancelled")} and holds_key then jsonb_build_object('afterStep', error_history -> -1 -> 'afterStep')
        end as error
      from {jobs} as listed where id = requested.id limit 1
    ) as found
  ), ${PARENT_STEPS_CTES}
  select coalesce(json_agg(json_build_object(
    'id', id, 'name', name, 'status', status, 'version', version, 'isLeased', (${hasLiveLease()}) is true,
    'isReplaced', is_replaced, 'hasIdempotencyKey', idempotency_key is not null, 'hasOrderingKey', ordering_key is not null,
    'hasFreedKey', freed_key is not null, 'hasCancelFollowUp', has_cancel_follow_up, 'blocksOrderingKey', blocks_key, 'parentStepId', parent_id, 'steps', (${jobStepsSql(archives)}),
    'whenFailed', when_failed, 'missedDeadline', missed_deadline,
    'hasCompletedStep', $from_start::boolean and (
      select id from {steps} as step where job_id = job.id and kind in ('step', 'message', 'sleep') and position is not null and not has_failed
        and ${belongsToCurrentJob("step")} limit 1
    ) is not null,
    'error', case when error is not null then
      json_strip_nulls(json_build_object('name', error ->> 'name', 'step', error ->> 'step', 'afterStep', error ->> 'afterStep'))
    end
  )), '[]')::text as jobs, (select coalesce(by_job, '{}') from parents)::text as parents, ${CALL_MARK_COLUMN}
  from job`;

const READ_FAMILIES = statementByShape<Archives>(
  (archives) => ["read_families", ...archives].join("_by_").toLowerCase(),
  (archives) => withoutJit(relatedJobsSql(archives), "jobs", "parents", "mark"),
  "read_families",
);

interface RelatedJobsRequest {
  readonly ids: readonly number[];
  /** Whether the requeue discards all steps and starts the jobs over. */
  readonly fromStart: boolean;
  /** The name of the step to rerun from. */
  readonly from?: string | undefined;
  /** Whether the payload is corrected, which may discard steps and needs all descendants. */
  readonly isCorrection?: boolean;
  /** The names of the jobs whose keys are known to accept any payload. */
  readonly lenientNames?: readonly string[];
}

export const isFailedOrCancelled = ({ status }: JobForRequeue): boolean =>
  status === "failed" || status === "cancelled";

const getChildIds = (job: JobForRequeue): readonly number[] =>
  job.steps.flatMap((step) => step.children?.ids ?? []);

const getParentIds = (job: JobForRequeue): readonly number[] =>
  isFailedOrCancelled(job) ? job.parents.flatMap(({ jobId }) => jobId ?? []) : [];

/**
 * Loads the given jobs, the descendants that a requeue may change, and the ancestors of both. Takes
 * no locks.
 *
 * Sends one query per generation, so jobs without parents or children need only one.
 */
export async function readRelatedJobs(
  executor: Executor,
  tables: TableNames,
  { ids, fromStart, from, isCorrection, lenientNames = [] }: RelatedJobsRequest,
): Promise<RelatedJobs> {
  const jobsById = new Map<number, JobForRequeue>();
  // Restarting at one step (`from`) discards stored steps, as a full restart (`fromStart`) does.
  const discardsSteps = fromStart || from !== undefined || isCorrection === true;

  const read = async (
    jobIds: readonly number[],
    withChildren: boolean,
    step: string | null,
  ): Promise<readonly JobForRequeue[]> => {
    const unread = [...new Set(jobIds)].filter((id) => !jobsById.has(id));
    if (unread.length === 0) return [];
    const values = {
      ids: pgIntArray(unread),
      from_start: discardsSteps,
      from: step,
      with_children: withChildren,
      lenient_names: pgTextArray(lenientNames),
    };
    const readWith = async (archives: Archives): Promise<readonly JobForRequeue[]> =>
      parseJobs((await executor.run(READ_FAMILIES(tables, archives, values)))[0]);
    const found = await readWith([]);
    const archives: Archives[number][] = [];
    for (const table of getRelevantArchives(found, fromStart))
      if (await canReadTable(executor, tables, table)) archives.push(table);
    const jobs = archives.length === 0 ? found : await readWith(archives);
    for (const job of jobs) jobsById.set(job.id, job);
    return jobs;
  };

  for (let jobs = await read(ids, true, from ?? null); jobs.length > 0; )
    jobs = await read(jobs.flatMap(getChildIds), true, null);
  for (let jobs: readonly JobForRequeue[] = [...jobsById.values()]; jobs.length > 0; )
    jobs = await read(jobs.flatMap(getParentIds), false, null);
  return jobsById;
}

/** The archives are read only for children that are missing from the jobs table. */
function getRelevantArchives(jobs: readonly JobForRequeue[], fromStart: boolean): Archives {
  const all = jobs.flatMap(({ steps }) => steps.flatMap(({ children }) => children ?? []));
  const isAnyLost = all.some(({ areAllDeleted, lostIds }) => areAllDeleted || lostIds.length > 0);
  return [
    ...(isAnyLost && !fromStart ? (["journal"] as const) : []),
    ...(all.some((each) => each.hasDeletedWithKey) ? (["processedKeys"] as const) : []),
  ];
}

function parseJobs(row: Row | undefined): readonly JobForRequeue[] {
  const jobs: readonly Omit<JobForRequeue, "parents">[] = JSON.parse(String(row?.["jobs"]));
  const parentsById: Record<number, ParentLink[]> = JSON.parse(String(row?.["parents"]));
  return jobs.map((job) => ({ ...job, parents: parentsById[job.id] ?? [] }));
}

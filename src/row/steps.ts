/**
 * Named SQL conditions and expressions on the rows of the steps table.
 *
 * A "wait" is a step that suspends its job, such as a sleep. A suspended job is due when its
 * earliest pending wait ends. That wait also determines the job's `waits_for`.
 */
import { hasStatus, isDueLater, isUnfinished, NEVER_DUE } from "./states.js";

/**
 * The kind of a row in the steps table:
 *
 * - `step`: a step function that has run.
 * - `sleep`, `message` and `jobs`: a wait for a time, a message or child jobs.
 * - `retry`: the backoff between two attempts of a step with options.
 * - `error`: a step error that the handler caught and continued after.
 * - `start`: marks a requeue that started the job over. Only later steps count.
 */
export type StepKind = "step" | "sleep" | "message" | "jobs" | "retry" | "error" | "start";

export const isWaitStepKind = (kind: unknown): boolean =>
  kind === "sleep" || kind === "message" || kind === "jobs" || kind === "retry";

/**
 * SQL condition: the step is of a kind that makes its job wait. Lets an index scan skip the job's
 * other steps.
 */
export const IS_WAIT_STEP = "kind in ('sleep', 'message', 'jobs', 'retry')";

export const IS_PENDING_WAIT = `${IS_WAIT_STEP} and ended_at is null`;

/** SQL for a row's step name. Strips the number that prefixes the name of an `error` row. */
export const STEP_NAME_SQL =
  "case when kind = 'error' then substr(name, strpos(name, ' ') + 1) else name end";

/**
 * SQL condition: a waiting step, such as a sleep, was closed without completing. Another step won a
 * race against it, or the handler no longer reaches it.
 */
export const IS_ABANDONED_WAIT = `(${IS_WAIT_STEP} and ended_at is not null and position is null)`;

/** The jobs that a step has enqueued and waits for. */
export interface StepChildren {
  /** The job name that all the children share. */
  readonly name: string;
  readonly count: number;
  /**
   * The ids in order, as an array literal such as `{7,8,9}`. jsonb stores one string much faster
   * than 10,000 numbers.
   */
  readonly ids: string;
  /**
   * The idempotency keys of the child jobs, if any has one. After a child's row is deleted, its key
   * is used to look up whether it completed.
   */
  readonly keys?: readonly (string | null)[];
  /**
   * The ids of the first and last child job. Set only if this step created every child, with ids in
   * the order of the list.
   */
  readonly range?: readonly [first: number, last: number];
}

/**
 * SQL condition: the step belongs to a deleted job whose id was reused. Steps are pruned some time
 * after their job, and ids repeat if the sequence is reset (ADR 0001).
 *
 * Rows written by 0.2.0 have no `job_created_at`, and count as orphaned if they predate the job.
 *
 * @param jobId The step's `job_id`. Pass an outer reference or parameter to look up the job once
 * instead of once per step.
 */
export const isOrphanedStep = (step: string, jobId = `${step}.job_id`): string => `(
  coalesce(${step}.job_created_at, ${step}.ended_at, ${step}.started_at)
    < (select created_at from {jobs} where id = ${jobId} limit 1)
) is true`;

/** SQL condition: the step is not left over from a deleted job that had the same id. */
export const belongsToCurrentJob = (step: string, jobId?: string): string =>
  `not (${isOrphanedStep(step, jobId)})`;

/** SQL for the ids of the jobs that a step waits for, in their order, as `bigint[]`. */
export const childIdsSql = (step: string): string => `(${step}.children ->> 'ids')::bigint[]`;

export const childCountSql = (step: string): string => `(${step}.children ->> 'count')::int`;

/**
 * SQL for the set of a step's child idempotency keys, in child order. Empty if no child has one.
 */
export const childIdempotencyKeysSql = (step: string): string =>
  `jsonb_array_elements_text(${step}.children -> 'keys')`;

/**
 * SQL for the children's outcomes as a jsonb array, or null if none are stored. The step's `value`
 * contains the array encoded as one JSON string.
 */
export const childOutcomesSql = (value: string): string => `(${value} #>> '{}')::jsonb`;

/** A FROM item `listed` with the `id`, `key` and `ordinal` of each of a step's children. */
export const unnestChildrenSql = (step: string): string =>
  `rows from (unnest(${childIdsSql(step)}), ${childIdempotencyKeysSql(step)}) with ordinality as listed(id, key, ordinal)`;

/**
 * SQL condition: the jobs row is the child in `listed`. The id alone is not enough, since a deleted
 * job's id may be reused (ADR 0001). The job must also have been inserted by the step, or match by
 * name and idempotency key.
 *
 * The subquery is evaluated once, which avoids reading the whole `children` value for each child.
 */
export const matchesChildSql = (step: string): string => `
  id = listed.id
  and (parent_id = ${step}.id or (
    -- A job whose key was reused (keepKey) has no idempotency key, but still has its input hash.
    name = (select ${step}.children ->> 'name') and listed.key is not null
    and coalesce(idempotency_key = listed.key, length(input_hash) > 0)
  )) is true`;

/** SQL for the unfinished jobs that a step inserted, using the index on `parent_id`. */
export const unfinishedChildrenSql = (step: string): string => `
  select id from {jobs} as child where child.parent_id = ${step}.id and ${isUnfinished()}`;

/**
 * SQL for the step's unfinished child job with the highest id. Children usually finish in id order,
 * so this is the fastest way to find any unfinished one.
 */
export const lastUnfinishedChildSql = (step: string): string =>
  `${unfinishedChildrenSql(step)} order by child.id desc limit 1`;

/**
 * SQL for all unfinished jobs that a step waits for, looked up by id. Includes jobs that another
 * step inserted.
 */
export const unfinishedAwaitedJobsSql = (step: string): string => `
  select unfinished_job.id, unfinished_job.status from ${unnestChildrenSql(step)}
  cross join lateral (
    select id, status from {jobs} where ${matchesChildSql(step)} and ${isUnfinished()} limit 1
  ) as unfinished_job`;

/** The step only waits for time to pass: it is a sleep or a retry backoff. */
export const IS_SLEEP = "kind in ('sleep', 'retry')";

/**
 * SQL that selects `value` from the job's unfinished step that is due first, such as a sleep. If no
 * step has a due time, it uses the oldest.
 */
const selectFromNextWaitSql = (job: string, value: string): string =>
  `(select ${value} from {steps} where job_id = ${job}.id and ended_at is null order by due_at, id limit 1)`;

/** SQL for the earliest due time of a job's pending waits. Null if none has a timeout. */
export const earliestWaitDueAtSql = (job: string): string => selectFromNextWaitSql(job, "due_at");

/** SQL for a job's `waits_for` value, derived from its earliest pending wait. */
export const earliestWaitReasonSql = (job: string): string =>
  selectFromNextWaitSql(
    job,
    `case when kind = 'jobs' then 'children' when ${IS_SLEEP} or kind = 'message' then kind end`,
  );

/**
 * SQL condition: the job is suspended in a wait step and not yet due. Jobs in retry backoff or
 * snoozed do not match, since their due time does not come from a wait.
 */
export const isSuspendedInWait = (job: string): string => `
  ${hasStatus("queued", `${job}.`)} and ${isDueLater(`${job}.`)}
    and ${job}.available_at in (${NEVER_DUE}, ${earliestWaitDueAtSql(job)})`;

/**
 * SQL that ends the sleeps and step backoffs of suspended jobs. The caller must also make the jobs
 * due.
 */
export const endSleepsSql = (jobIds: string, retriesOnly: boolean): string => `
  update {steps} as step set due_at = statement_timestamp()
  where job_id = any(array(${jobIds})) and ${retriesOnly ? "kind = 'retry'" : IS_SLEEP} and ended_at is null and due_at > statement_timestamp()`;

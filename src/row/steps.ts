/**
 * What the rows of the steps table mean: their kinds, whose they are, and what they wait for.
 *
 * A job that ends its run to wait is due when the first of its open waits is over. That wait also gives its `waits_for`.
 */
import { hasStatus, isDueLater, isOpen, NEVER } from "./states.js";

/**
 * What a row of the steps table stands for:
 *
 * - `step`: a function that has run.
 * - `sleep`, `message` and `jobs`: a wait.
 * - `retry`: the wait between two tries of a step with options.
 * - `error`: an error of a step that the function has gone past.
 * - `start`: the moment since when a job's steps count, after a requeue that began anew.
 */
export type StepKind = "step" | "sleep" | "message" | "jobs" | "retry" | "error" | "start";

/** Whether rows of this kind are waits. */
export const isWait = (kind: unknown): boolean =>
  kind === "sleep" || kind === "message" || kind === "jobs" || kind === "retry";

/** SQL for the same. The index of names then leaves out the job's other steps. */
export const IS_WAIT = "kind in ('sleep', 'message', 'jobs', 'retry')";

/** SQL for whether the job still waits for a row. */
export const IS_OPEN_WAIT = `${IS_WAIT} and ended_at is null`;

/** SQL for the name of the step to which a row belongs. The name of an error begins with its number. */
export const STEP_NAME =
  "case when kind = 'error' then substr(name, strpos(name, ' ') + 1) else name end";

/** SQL for whether a row is a wait or a pause that has lost a race, or is no longer reached. */
export const HAS_LOST = `(${IS_WAIT} and ended_at is not null and position is null)`;

/** The jobs that a step has enqueued and waits for. */
export interface StepChildren {
  /** The name of all of them. */
  readonly name: string;
  readonly count: number;
  /** In their order, as an array literal such as `{7,8,9}`. PostgreSQL stores one text much faster than 10,000 numbers. */
  readonly ids: string;
  /** Their idempotency keys, if any has one. A job that was there before may be gone, and its key tells that it was done. */
  readonly keys?: readonly (string | null)[];
  /** Their first and last id, if the step has inserted all of them, in this order. */
  readonly range?: readonly [first: number, last: number];
}

/**
 * SQL for whether a row of the steps table is left over from an earlier job of its `job_id`. Steps are
 * deleted some time after their job, and an id comes again if its sequence is behind (ADR 0001).
 *
 * A row of 0.2.0 does not say when its job was created. It is left over if it is older than the job.
 *
 * @param jobId The row's `job_id`. If it comes from outside of the query, the job is looked up once for all its steps.
 */
export const isLeftOver = (step: string, jobId = `${step}.job_id`): string => `(
  coalesce(${step}.job_created_at, ${step}.ended_at, ${step}.started_at)
    < (select created_at from {jobs} where id = ${jobId} limit 1)
) is true`;

/** SQL for the opposite: whether the row is a step of the job that has its `job_id` now. */
export const isOwnStep = (step: string, jobId?: string): string =>
  `not (${isLeftOver(step, jobId)})`;

/** SQL for the ids of the jobs that a step waits for, in their order, as `bigint[]`. */
export const childIds = (step: string): string => `(${step}.children ->> 'ids')::bigint[]`;

/** SQL for how many they are. */
export const childCount = (step: string): string => `(${step}.children ->> 'count')::int`;

/** SQL for the idempotency keys of these jobs, as a set in the same order. Empty if none of them has one. */
export const childIdempotencyKeys = (step: string): string =>
  `jsonb_array_elements_text(${step}.children -> 'keys')`;

/** SQL for how these jobs have ended, as a jsonb array. The step's `value` holds it as one JSON string. Null if nothing is stored. */
export const childEnds = (value: string): string => `(${value} #>> '{}')::jsonb`;

/** SQL for these jobs as a table `listed`, with `id`, `key` and `place`. */
export const listedChildren = (step: string): string =>
  `rows from (unnest(${childIds(step)}), ${childIdempotencyKeys(step)}) with ordinality as listed(id, key, place)`;

/**
 * SQL for whether the row at hand of the jobs table is the job `listed`. A job whose row is gone may have left its id to
 * another one (ADR 0001). A step has either inserted its job, or found it by name and idempotency key.
 *
 * The subquery runs once: without it, the whole list would be read again for each child.
 */
export const isListedChild = (step: string): string => `
  id = listed.id
  and (parent_id = ${step}.id or (
    -- A job that has lost its key to a later one has kept the hash of its input.
    name = (select ${step}.children ->> 'name') and listed.key is not null
    and coalesce(idempotency_key = listed.key, length(input_hash) > 0)
  )) is true`;

/** SQL for the jobs that a step has enqueued and that have not ended, by their index. */
export const openChildrenOf = (step: string): string => `
  select id from {jobs} as child where child.parent_id = ${step}.id and ${isOpen()}`;

/** SQL for one of them: children mostly end in their order, so the first look from behind finds one. */
export const openChildOf = (step: string): string =>
  `${openChildrenOf(step)} order by child.id desc limit 1`;

/** SQL for the open jobs that a step waits for, also those whose parent is another step: by their ids. */
export const openJobsOf = (step: string): string => `
  select open.id, open.status from ${listedChildren(step)}
  cross join lateral (
    select id, status from {jobs} where ${isListedChild(step)} and ${isOpen()} limit 1
  ) as open`;

/** SQL for whether a step waits only for a time: it is a sleep, or the pause between two tries. */
export const IS_SLEEP = "kind in ('sleep', 'retry')";

/** A value of the open wait of `job` that is over first. Among waits without a time-out, that is the oldest. */
const ofFirstWait = (job: string, value: string): string =>
  `(select ${value} from {steps} where job_id = ${job}.id and ended_at is null order by due_at, id limit 1)`;

/** SQL for when the first open wait of `job` is over. Null if none has a time-out. */
export const firstWaitEnds = (job: string): string => ofFirstWait(job, "due_at");

/** SQL for the `waits_for` of `job`, by its first open wait. */
export const firstWaitIsFor = (job: string): string =>
  ofFirstWait(
    job,
    `case when kind = 'jobs' then 'children' when ${IS_SLEEP} or kind = 'message' then kind end`,
  );

/**
 * SQL for whether `job` is queued for its waits, and not due yet. A job that waits for a retry of its
 * attempt, or was snoozed, has a time of its own.
 */
export const isQueuedForWaits = (job: string): string => `
  ${hasStatus("queued", `${job}.`)} and ${isDueLater(`${job}.`)}
    and ${job}.available_at in (${NEVER}, ${firstWaitEnds(job)})`;

/** SQL that ends the sleeps and pauses of jobs that do not run. The jobs still have to be made due. */
export const sleepsEnded = (jobIds: string): string => `
  update {steps} as step set due_at = statement_timestamp()
  where job_id = any(array(${jobIds})) and ${IS_SLEEP} and ended_at is null and due_at > statement_timestamp()`;

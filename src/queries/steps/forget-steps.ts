import { childEnds } from "./child-ends.js";
import { childIds } from "./child-ids.js";

/** The rows of the jobs that a step has enqueued, as far as they are there. */
const childrenOf = (step: string, fits: string): string => `
  select child.id from unnest(${childIds(step)}) as listed(id)
  cross join lateral (
    select id from {jobs} where id = listed.id and ${fits} limit 1
  ) as child`;

/** Whether nothing is left of the jobs that a step has waited for: no row, and no success that was noted. */
const isGone = `
  (${childEnds("value")} @> '[{"status": "done"}]') is not true and (${childrenOf("step", "true")} limit 1) is null`;

/** Whether the job's function gave up by itself. With the same records it would do that again. */
const gaveUp = (jobId: string): string => `(
  select outcome = 'failed' and error_history -> -1 ->> 'name' in ('FailJob', 'JobFailedError') from {jobs} where id = ${jobId}
)`;

const allSteps = (jobId: string): string => `select * from {steps} where job_id = ${jobId}`;

/**
 * The waits of a job that are open, or whose failure may be why the job ended.
 *
 * If the function took a step after a failure, it has handled that: a second try could run both branches, such as a charge
 * and its fallback. The exception is the last failure before the function gave up.
 */
const unhandledWaits = (jobId: string): string => `
  select * from (
    select *, max(started_at) over () as last_start, max(ended_at) filter (where has_failed) over () as last_failure
    from {steps} where job_id = ${jobId}
  ) as step
  where ended_at is null or (has_failed and (ended_at >= last_start or (ended_at = last_failure and ${gaveUp(jobId)})))`;

/**
 * The jobs of `chosen`, and those that their steps have waited for in vain, with the one that each is there for.
 * `held` has those whose rows could be locked.
 */
const familyOf = (isOver: string, stepsOf: (jobId: string) => string): string => `
  family (root, id) as (
    select id, id from chosen
    union
    select family.root, child.id from family cross join lateral (
      select failed.id from (${stepsOf("family.id")}) as step cross join lateral (${childrenOf("step", isOver)}) as failed
      where step.children is not null
    ) as child
  ),
  held as materialized (
    select id from {jobs} where id = any(array(select id from family)) and ${isOver}
    for no key update skip locked
  )`;

/** Whether all rows are locked that the job of `chosen` needs. */
const isComplete = "root not in (select root from family where id not in (select id from held))";

/**
 * CTEs for a requeue: the jobs of `chosen` forget what has failed, else they would fail at the same
 * place again. What has succeeded stays, and so do failures that they have handled.
 *
 * - A wait that has timed out begins anew, with the same time.
 * - A step that has waited for jobs waits for them again. Those that failed or were cancelled are
 *   requeued too, with their own steps. If all of them are deleted, the step enqueues them again.
 *
 * `requeued` gives all jobs to queue again. If the row of one is locked, it leaves out those that need it.
 *
 * @param isOver SQL: whether a job can be requeued.
 */
export const forgetFailures = (isOver: string): string => `
  ${familyOf(isOver, unhandledWaits)},
  requeued as materialized (select distinct id from family where ${isComplete}),
  failed_wait as materialized (
    select step.id, children is null or not (${isGone}) as waits_again
    from requeued cross join lateral (${unhandledWaits("requeued.id")}) as step
    where has_failed or children is not null or (message is not null and due_at <= statement_timestamp())
  ),
  forgotten as (
    delete from {steps} where id = any(array(select id from failed_wait where not waits_again))
  ),
  reopened as (
    -- The value stays: it tells what succeeded, should the row of such a job be pruned.
    update {steps} set ended_at = null, position = null, has_failed = false,
      started_at = statement_timestamp(), due_at = statement_timestamp() + (due_at - started_at)
    where id = any(array(select id from failed_wait where waits_again))
  )`;

/**
 * CTEs for a requeue from the beginning: the jobs of `chosen` forget all their steps. A row of kind
 * `start` gives the new steps other keys, and no message counts that was sent before.
 *
 * The new steps enqueue other jobs in place of those that failed or were cancelled, which stay as they are. So
 * these lose their idempotency keys: the new steps would find them by it, and fail again.
 *
 * @param isOver SQL: whether a job can be requeued.
 */
export const forgetSteps = (isOver: string): string => `
  ${familyOf(isOver, allSteps)},
  requeued as materialized (select id from family where id = root and ${isComplete}),
  replaced as (
    update {jobs} set idempotency_key = null
    where id = any(array(select id from family where id not in (select id from chosen) and ${isComplete}))
      and idempotency_key is not null
  ),
  forgotten as (
    delete from {steps} where job_id = any(array(select id from requeued))
  ),
  begun as (
    insert into {steps} (job_id, kind, name, started_at, ended_at)
    -- The name differs from that of an earlier start, whose row may not be deleted yet.
    select id, 'start', statement_timestamp()::text, statement_timestamp(), statement_timestamp() from requeued
  )`;

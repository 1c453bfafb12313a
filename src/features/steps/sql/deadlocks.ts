/**
 * Deadlock detection: finds jobs that wait for themselves through their children. Takes no locks.
 */

import { statement } from "../../../db/statements/statement.js";
import { withoutJit } from "../../../db/transactions/transaction-settings.js";
import { firstJobOfKeySql } from "../../../row/heads.js";
import { isUnblocked, isUnfinished } from "../../../row/states.js";
import { belongsToCurrentJob, childIdsSql } from "../../../row/steps.js";
import {
  attemptParams,
  type BatchQuery,
  batchItemCte,
  JOBS_PER_WAIT_CHECK_SQL,
  readBatchResults,
  type StepRequest,
} from "./batch.js";

/** SQL for the child jobs that a job is waiting for, each with the name of the waiting step. */
const awaitedChildrenSql = (jobId: string): string => `
  select name, unnest(${childIdsSql("step")}) as id from {steps} as step
  where job_id = ${jobId} and kind = 'jobs' and ended_at is null and ${belongsToCurrentJob("step")}`;

/**
 * Walks the wait-for graph, and returns the names of the steps through which a job waits for
 * itself. A job waits for the children of its unfinished steps. If it is blocked by its ordering
 * key, it also waits for the first job with that key.
 *
 * @param children A query for the first edges: step `name` and child `id`.
 */
const waitCyclesSql = (jobId: string, children = awaitedChildrenSql(jobId)): string => `
  with recursive awaited (name, id) as (
    ${children}
    union
    select awaited.name, next.id from awaited
    cross join lateral (
      -- A job with a cancel request will finish instead of waiting.
      select id, queue, ordering_key, blockers from {jobs}
      where id = awaited.id and ${isUnfinished()} and cancel_requested_at is null limit 1
    ) as job
    cross join lateral (
      select id from (${awaitedChildrenSql("job.id")}) as child
      union all
      select id from (${firstJobOfKeySql("job.queue", "job.ordering_key", 0)}) as head where not ${isUnblocked("job.")}
    ) as next
    where awaited.id <> ${jobId}
  )
  select name from awaited where id = ${jobId}`;

/** Returns a row if making job `$id` wait for `$children` would deadlock. */
export const FIND_DEADLOCK = statement(
  "find_deadlock",
  withoutJit(
    waitCyclesSql("$id::bigint", "select ''::text, unnest($children::text::bigint[])"),
    "name",
  ),
);

const FIND_DEADLOCKED_STEPS = statement(
  "find_deadlocked_steps",
  `
  with ${batchItemCte({}, JOBS_PER_WAIT_CHECK_SQL)}
  select nth::int, wait_cycle.name from item left join lateral (${waitCyclesSql("item.job_id")}) as wait_cycle on true`,
);

/**
 * Returns, for each job, the names of its deadlocked steps: those whose child jobs are directly or
 * indirectly waiting for the job itself.
 */
export const findDeadlockedSteps: BatchQuery<StepRequest, readonly string[]> = async (
  executor,
  tables,
  requests,
) => {
  const rows = await executor.run(FIND_DEADLOCKED_STEPS(tables, attemptParams(requests)));
  return readBatchResults(requests.length, rows, (itemRows) =>
    itemRows.flatMap(({ name }) => (typeof name === "string" ? name : [])),
  );
};

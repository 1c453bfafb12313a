/** The statements that find a job which waits for itself, by way of its children. They lock nothing. */
import type { Executor } from "../../db/executor.js";
import type { Answers } from "../../db/gathering.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { firstOf } from "../../row/heads.js";
import { isOpen, isUnblocked } from "../../row/states.js";
import { childIds, isOwnStep } from "../../row/steps.js";
import { FITTING_WAITS, items, itemValues, type OfAttempt, readAnswers } from "./attempts-sql.js";

/** The children that the open steps of a job wait for, each with the name of its step. */
const awaitedChildren = (jobId: string): string => `
  select name, unnest(${childIds("step")}) as id from {steps} as step
  where job_id = ${jobId} and kind = 'jobs' and ended_at is null and ${isOwnStep("step")}`;

/**
 * The names of the steps by which a job waits for itself. An open job waits for the children of its open steps.
 * A blocked one waits for the head of its ordering key.
 *
 * @param children A query that gives the `name` of a step and the `id` of each of its children.
 */
const circles = (jobId: string, children = awaitedChildren(jobId)): string => `
  with recursive awaited (name, id) as (
    ${children}
    union
    select awaited.name, next.id from awaited
    cross join lateral (
      -- A job that somebody has asked to cancel ends instead of waiting.
      select id, queue, ordering_key, blockers from {jobs}
      where id = awaited.id and ${isOpen()} and cancel_requested_at is null limit 1
    ) as job
    cross join lateral (
      select id from (${awaitedChildren("job.id")}) as child
      union all
      select id from (${firstOf("job.queue", "job.ordering_key", 0)}) as head where not ${isUnblocked("job.")}
    ) as next
    where awaited.id <> ${jobId}
  )
  select name from awaited where id = ${jobId}`;

/** Gives a row if the job `$id` would wait for itself by waiting for the jobs `$children`. */
export const FIND_DEADLOCK = statement(
  "find_deadlock",
  withoutJit(circles("$id::bigint", "select ''::text, unnest($children::text::bigint[])"), "name"),
);

const FIND_DEADLOCKED_STEPS = statement(
  "find_deadlocked_steps",
  `
  with ${items({}, FITTING_WAITS)}
  select nth::int, circle.name from item left join lateral (${circles("item.job_id")}) as circle on true`,
);

/** Gives for each job the names of the open steps by whose children it waits for itself. */
export async function findDeadlockedSteps(
  executor: Executor,
  tables: TableNames,
  asked: readonly OfAttempt[],
): Promise<Answers<readonly string[] | undefined>> {
  const rows = await executor.run(FIND_DEADLOCKED_STEPS(tables, itemValues(asked)));
  return readAnswers(asked.length, rows, (own) =>
    own.flatMap(({ name }) => (typeof name === "string" ? name : [])),
  );
}

import type { Executor } from "../../drizzle/executor.js";
import { isOpen, isUnblocked } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList } from "../list-literals.js";
import { withoutJit } from "../operate/without-jit.js";
import { firstOf } from "../ordering/ordering.js";
import { template } from "../template.js";
import { childIds } from "./child-ids.js";
import { isOwnStep } from "./left-over.js";

/** The children that the open steps of a job wait for, each with the name of its step. */
const awaitedChildren = (jobId: string): string => `
  select name, unnest(${childIds("step")}) as id from {steps} as step
  where job_id = ${jobId} and kind = 'jobs' and ended_at is null and ${isOwnStep("step")}`;

/**
 * The names of the steps by which the job `$id` waits for itself. An open job waits for the children of its open steps.
 * A blocked one waits for the head of its ordering key.
 *
 * @param children A query that gives the `name` of a step and the `id` of each of its children.
 */
const text = (children: string): string => `
  with recursive awaited (name, id) as (
    ${children}
    union
    select awaited.name, next.id from awaited
    cross join lateral (
      select id, queue, ordering_key, blockers from {jobs} where id = awaited.id and ${isOpen()} limit 1
    ) as job
    cross join lateral (
      select id from (${awaitedChildren("job.id")}) as child
      union all
      select id from (${firstOf("job.queue", "job.ordering_key", 0)}) as head where not ${isUnblocked("job.")}
    ) as next
    where awaited.id <> $id::bigint
  )
  select name from awaited where id = $id::bigint`;

/**
 * Looks whether a job would wait for itself, by way of these children. Locks nothing.
 *
 * @returns A function that answers whether neither could ever go on.
 */
export function findDeadlock(
  tables: TableNames,
): (executor: Executor, id: number, children: readonly number[]) => Promise<boolean> {
  const given = "select ''::text, unnest($children::text::bigint[])";
  const prepared = template("find_deadlock", withoutJit(text(given), "name"), tables);
  return async (executor, id, children) =>
    (await executor.run(prepared.bind({ id, children: integerList(children) }))).length > 0;
}

/**
 * Looks whether a job waits for itself, by way of the children of its open steps. Locks nothing.
 *
 * @returns A function that answers the names of these steps.
 */
export function findDeadlockedSteps(
  tables: TableNames,
): (executor: Executor, id: number) => Promise<readonly string[]> {
  const query = text(awaitedChildren("$id::bigint"));
  const prepared = template("find_deadlocked_steps", withoutJit(query, "name"), tables);
  return async (executor, id) =>
    (await executor.run(prepared.bind({ id }))).map(({ name }) => String(name));
}

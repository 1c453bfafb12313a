import type { Executor } from "../../drizzle/executor.js";
import { isOpen } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList, readIntegers } from "../list-literals.js";
import { withoutJit } from "../operate/without-jit.js";
import { template } from "../template.js";
import { isListedChild, listedChildren } from "./child-ids.js";
import { isOwnStep } from "./left-over.js";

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

const text = `
  with recursive family (id) as (
    select unnest($ids::text::bigint[])
    union
    select child.id from family cross join lateral (
      select open.id from {steps} as step cross join lateral (${openChildrenOf("step")}) as open
      where step.job_id = family.id and step.children is not null and ${isOwnStep("step")}
    ) as child
  )
  select string_agg(id::text, ',' order by id) as ids
  from (select id from family except select unnest($ids::text::bigint[])) as child`;

/**
 * Finds the open jobs that steps of these jobs have enqueued, and the open jobs of theirs, the oldest
 * first. Locks nothing.
 */
export function listOpenChildren(
  tables: TableNames,
): (executor: Executor, ids: readonly number[]) => Promise<readonly number[]> {
  const prepared = template("list_open_children", withoutJit(text, "ids"), tables);
  return async (executor, ids) => {
    const [row] = await executor.run(prepared.bind({ ids: integerList(ids) }));
    return readIntegers(row?.["ids"]);
  };
}

import type { Executor } from "../../drizzle/executor.js";
import { isOpen } from "../../row/states.js";
import type { StepChildren } from "../../tables/step-kinds.js";
import type { TableNames } from "../../tables/table-names.js";
import { wakeFor } from "../enqueue/enqueue-parts.js";
import { integerList } from "../list-literals.js";
import { template } from "../template.js";

/** The jobs that a step has enqueued, in one queue. */
export interface EnqueuedChildren {
  readonly children: StepChildren;
  readonly queue: string;
  /** How many of them are new. */
  readonly created: number;
  /** Those that were there before, since they have the idempotency keys of the others, and are not done. */
  readonly earlier: readonly number[];
}

// There may be 10,000 new jobs. Their ids stand in a subquery, which is hashed: a list would be searched for each row.
const text = `
  with step as (
    update {steps} set children = $children::text::jsonb where id = $id::bigint
  ),
  -- The step is new. Any other job that names its id is the child of an earlier step of that id (ADR 0042).
  disowned as (
    update {jobs} set parent_id = null where id = any(array(
      select id from {jobs}
      where parent_id = $id::bigint and ${isOpen()}
        and id not in (select unnest(($children::text::jsonb ->> 'ids')::bigint[]))
      for no key update skip locked
    ))
  ),
  found as materialized (
    select job.id from unnest($earlier::text::bigint[]) as known(id) cross join lateral (
      select id from {jobs} where id = known.id and ${isOpen()}
        -- A step that has ended, or is forgotten, waits no more.
        and (select id from {steps} where id = parent_id and ended_at is null limit 1) is null
      limit 1
      for no key update skip locked
    ) as job
  ),
  adopted as (
    update {jobs} set parent_id = $id::bigint
    where id = any(array(select id from found))
  )
  select ${wakeFor(`
    select $queue::text as queue, $name::text as name, $created::bigint as jobs where $created::bigint > 0
  `)} as told`;

/**
 * Notes which jobs a step waits for, and wakes workers for the new ones.
 *
 * The step also becomes the parent of an earlier job that has the idempotency key of one of them, unless another step
 * waits for that: whoever ends a job wakes one parent. The second one is woken by `wakeWatched`.
 */
export function adoptChildren(
  tables: TableNames,
): (executor: Executor, stepId: number, enqueued: EnqueuedChildren) => Promise<void> {
  const prepared = template("adopt_children", text, tables);
  return async (executor, id, { children, queue, created, earlier }) => {
    const values = { id, children: JSON.stringify(children), earlier: integerList(earlier) };
    await executor.run(prepared.bind({ ...values, queue, name: children.name, created }));
  };
}

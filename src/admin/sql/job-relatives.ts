/** Finds the parents and children that cancelling some jobs affects. Takes no locks. */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { findOpenChildren } from "../../features/steps/admin.js";
import { isUnfinished } from "../../row/states.js";
import { belongsToCurrentJob, unfinishedAwaitedJobsSql } from "../../row/steps.js";

const IS_OPEN_WAIT_SQL = `children is not null and ended_at is null and ${belongsToCurrentJob("step")}`;

const FIND_WAITS = statement(
  "find_waiting_parents",
  withoutJit(
    `
    with child as materialized (
      select job.* from unnest($ids::text::bigint[]) as requested(id) cross join lateral (
        select id, name, parent_id from {jobs} where id = requested.id and ${isUnfinished()} limit 1
      ) as job
    ),
    wait as (
      select (select job_id from {steps} as step where id = child.parent_id and ${IS_OPEN_WAIT_SQL} limit 1) as parent, id as child
      from child where parent_id is not null
      union
      -- A step can also wait for a job that it found by idempotency key. IS TRUE keeps IN a hash lookup.
      select job_id, awaited.id from {steps} as step cross join lateral (${unfinishedAwaitedJobsSql("step")}) as awaited
      where ${IS_OPEN_WAIT_SQL} and children -> 'keys' is not null and children -> 'range' is null
        and (children ->> 'name' in (select name from child)) is true and (awaited.id in (select id from child)) is true
    )
    select coalesce(json_agg(wait), '[]')::text as waits from wait
    where (select ${isUnfinished()} from {jobs} where id = wait.parent limit 1)`,
    "waits",
  ),
);

export interface Wait {
  readonly parent: number;
  readonly child: number;
}

/** Returns the waits of unfinished parents for these jobs. */
export async function findWaits(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
): Promise<readonly Wait[]> {
  const [row] = await executor.run(FIND_WAITS(tables, { ids: pgIntArray(ids) }));
  return JSON.parse(String(row?.["waits"]));
}

/**
 * Returns the other jobs that wait for `ids`, those that wait for them, and so on.
 *
 * @param among Follows only these parents.
 */
export async function findParents(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
  among?: ReadonlySet<number>,
): Promise<readonly number[]> {
  const seen = new Set(ids);
  const { size } = seen;
  for (let generation = ids; generation.length > 0 && among?.size !== 0; ) {
    const waits = await findWaits(executor, tables, generation);
    const parents = new Set(waits.map(({ parent }) => parent));
    generation = [...parents].filter((id) => !seen.has(id) && (among?.has(id) ?? true));
    for (const id of generation) seen.add(id);
  }
  return sortIds([...seen].slice(size));
}

export const sortIds = (ids: readonly number[]): readonly number[] =>
  [...new Set(ids)].sort((a, b) => a - b);

/** The jobs outside a selection that the operator must hear of before cancelling it. */
export const RELATIVES = [
  {
    kind: "parents",
    find: findParents,
    effect: "Waiting parents that will wake, and may run their error handling",
  },
  { kind: "children", find: findOpenChildren, effect: "Child jobs that will go on" },
] as const;

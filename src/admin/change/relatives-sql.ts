/** Finds the parents and children that cancelling some jobs affects. Takes no locks. */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { isUnfinished } from "../../row/states.js";
import { belongsToCurrentJob, unfinishedAwaitedJobsSql } from "../../row/steps.js";

export const IS_OPEN_WAIT_SQL = `children is not null and ended_at is null and ${belongsToCurrentJob("step")}`;

/**
 * The subquery hides the number of ids. If the planner expects them to exceed `work_mem`, IN scans
 * all of them for each row instead of hashing them.
 */
export const UNNEST_IDS_SQL = "unnest((select $ids::text::bigint[]))";

const FIND_WAITING_PARENTS = statement(
  "find_waiting_parents",
  withoutJit(
    `
    with child as materialized (
      select job.* from ${UNNEST_IDS_SQL} as requested(id) cross join lateral (
        select id, name, parent_id from {jobs} where id = requested.id and ${isUnfinished()} limit 1
      ) as job
    ),
    wait as (
      select (select job_id from {steps} as step where id = child.parent_id and ${IS_OPEN_WAIT_SQL} limit 1) as parent, json_agg(id) as ids
      from child where parent_id is not null group by parent_id
      union all
      -- A step can also wait for a job that it found by idempotency key. IS TRUE keeps IN a hash lookup.
      select job_id, json_agg(awaited.id) from {steps} as step cross join lateral (${unfinishedAwaitedJobsSql("step")}) as awaited
      where ${IS_OPEN_WAIT_SQL} and children -> 'keys' is not null and children -> 'range' is null
        and (children ->> 'name' in (select name from child)) is true and (awaited.id in (select id from child)) is true
      group by job_id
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
  const [row] = await executor.run(FIND_WAITING_PARENTS(tables, { ids: pgIntArray(ids) }));
  const waits: readonly { parent: number; ids: number[] }[] = JSON.parse(String(row?.["waits"]));
  return waits.flatMap((wait) => wait.ids.map((child) => ({ parent: wait.parent, child })));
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

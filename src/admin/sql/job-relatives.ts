/** Finds the parents and children that cancelling some jobs affects. Takes no locks. */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, readIntegers, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { findOpenChildren } from "../../features/steps/admin.js";
import { isUnfinished } from "../../row/states.js";
import { belongsToCurrentJob, unfinishedAwaitedJobsSql } from "../../row/steps.js";

const IS_OPEN_WAIT_SQL = `children is not null and ended_at is null and ${belongsToCurrentJob("step")}`;

/**
 * The subquery hides the number of ids. If the planner expects them to exceed `work_mem`, IN scans
 * all of them for each row instead of hashing them.
 */
const UNNEST_IDS_SQL = "unnest((select $ids::text::bigint[]))";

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

const FIND_WOKEN_PARENTS = statement(
  "find_woken_parents",
  withoutJit(
    `
    select string_agg(job_id::text, ',') as ids from unnest($parents::text::bigint[]) as parent(id)
    cross join lateral (select * from {steps} as step where job_id = parent.id and ${IS_OPEN_WAIT_SQL} offset 0) as step
    where (select bool_and(awaited.id in (select ${UNNEST_IDS_SQL})) from (${unfinishedAwaitedJobsSql("step")}) as awaited)`,
    "ids",
  ),
);

/** Splits the other jobs that wait for `ids` by whether cancelling those ends one of their waits. */
export async function findWaitingParents(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
): Promise<Readonly<Record<"woken" | "waiting", readonly number[]>>> {
  const parents = new Set((await findWaits(executor, tables, ids)).map(({ parent }) => parent));
  for (const id of ids) parents.delete(id);
  const values = { ids: pgIntArray(ids), parents: pgIntArray([...parents]) };
  const [row] = parents.size === 0 ? [] : await executor.run(FIND_WOKEN_PARENTS(tables, values));
  const woken = sortIds(readIntegers(row?.["ids"]));
  for (const id of woken) parents.delete(id);
  return { woken, waiting: sortIds([...parents]) };
}

export type Kinship = "parents" | "children";

/**
 * Returns the jobs that join a selection with its `nearest` relatives, including those. An added
 * parent may have more children, and an added child more parents.
 */
export async function addRelatives(
  executor: Executor,
  tables: TableNames,
  { selected, nearest }: Readonly<Record<"selected" | "nearest", readonly number[]>>,
  kinds: readonly Kinship[],
): Promise<readonly number[]> {
  const seen = new Set(selected);
  const { size } = seen;
  for (let ids = nearest; ids.length > 0; ) {
    for (const id of ids) seen.add(id);
    const found: (readonly number[])[] = [];
    for (const kind of new Set(kinds))
      found.push(await FIND_RELATIVES[kind](executor, tables, ids));
    ids = found.flat().filter((id) => !seen.has(id));
  }
  return sortIds([...seen].slice(size));
}

export const FIND_RELATIVES = { parents: findParents, children: findOpenChildren } as const;

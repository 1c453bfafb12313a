/** Finds the relatives that a bulk action wakes, or includes on request. Takes no locks. */

import {
  findParents,
  findWaits,
  IS_OPEN_WAIT_SQL,
  sortIds,
  UNNEST_IDS_SQL,
} from "../../admin/change/relatives-sql.js";
import type { Executor } from "../../db/executor.js";
import { pgIntArray, readIntegers, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { findOpenChildren } from "../../features/steps/admin.js";
import { unfinishedAwaitedJobsSql } from "../../row/steps.js";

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

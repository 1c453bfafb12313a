import type { Executor } from "../../drizzle/executor.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Attempt, fenceOfList, listValues } from "../fence.js";
import { readIntegers } from "../list-literals.js";
import { template } from "../template.js";

/** SQL for the rows of a batch that pass the fence. The subquery hides the ids from the planner, which would weigh each of them. */
export const IN_BATCH = `id = any((select $batch_ids::text::bigint[])::bigint[]) and ${fenceOfList("batch")}`;

const text = `
  with batch as materialized (
    select id from {jobs}
    where ${IN_BATCH} and ${hasStatus("running")}
      and ${hasLiveLease()}
    -- A renewal may have a row for a moment: that is waited for, or its job would be left out.
    order by id for no key update
  )
  select string_agg(id::text, ',') as held from batch`;

/**
 * Locks the rows of those jobs that their worker still holds, in the app's transaction.
 *
 * @returns Their ids. Until the transaction ends, nobody else can take these jobs, whatever becomes of their leases.
 */
export function holdBatch(
  tables: TableNames,
): (executor: Executor, items: readonly Attempt[]) => Promise<ReadonlySet<number>> {
  const prepared = template("hold_batch", text, tables);
  return async (executor, items) => {
    const [row] = await executor.run(prepared.bind(listValues("batch", items)));
    return new Set(readIntegers(row?.["held"]));
  };
}

import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList, readIntegers } from "../list-literals.js";
import { template } from "../template.js";

/** A job of a batch, at the version at which its worker holds it. */
export interface BatchItem {
  readonly id: number;
  readonly leaseVersion: number;
}

/** The version that most jobs of a batch have, or the job's own. */
export const batchVersion = `coalesce(((select $others::text::jsonb) ->> id::text)::int, $version::int)`;

/** The ids of a batch. The subquery hides them from the planner, which would weigh each of them. */
export const batchIds = "(select $ids::text::bigint[])::bigint[]";

/** The values that {@link batchVersion} and {@link batchIds} name. */
export function batchValues(items: readonly BatchItem[]) {
  const version = items[0]?.leaseVersion ?? 0;
  const others = items.filter(({ leaseVersion }) => leaseVersion !== version);
  return {
    ids: integerList(items.map(({ id }) => id)),
    version,
    others: JSON.stringify(Object.fromEntries(others.map((item) => [item.id, item.leaseVersion]))),
  };
}

const text = `
  with batch as materialized (
    select id from {jobs}
    where id = any(${batchIds}) and lease_version = ${batchVersion} and status = 'running'
      and lease_until > statement_timestamp()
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
): (executor: Executor, items: readonly BatchItem[]) => Promise<ReadonlySet<number>> {
  const prepared = template("hold_batch", text, tables);
  return async (executor, items) => {
    const [row] = await executor.run(prepared.bind(batchValues(items)));
    return new Set(readIntegers(row?.["held"]));
  };
}

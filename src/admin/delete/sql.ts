/** SQL that deleting a job and erasing a tenant share. */

import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { CALL_MARK_COLUMN } from "../../db/transactions/caller-transaction.js";
import { DISPLAY_IDEMPOTENCY_KEY_SQL } from "../../row/states.js";
import type { CallContext } from "../change/change-jobs.js";

export interface DeleteContext extends CallContext {
  /** Whether the optional output table exists. */
  readonly hasOutput: boolean;
}

const PREPARE_DELETE = statement(
  "prepare_delete",
  `select to_regclass($output::text) is not null as installed, ${CALL_MARK_COLUMN}`,
);

/** Must be a call's first statement, so that it marks the caller's transaction. */
export async function prepareDelete(
  executor: Executor,
  tables: TableNames,
  isInTransaction: boolean,
): Promise<DeleteContext> {
  const values = { output: tables.output };
  const [row] = await executor.run(PREPARE_DELETE(tables, values));
  return { executor, tables, isInTransaction, hasOutput: row?.["installed"] === true };
}

/** The subquery hides the number of ids, or JIT would compile a statement that has many. */
export const REQUESTED_IDS_SQL = "unnest((select $ids::text::bigint[]))";

/** SQL for the jobs in `$ids`, as of the snapshot. `version` is null if a job has no row. */
export const requestedJobsSql = (columns: string): string => `
  select requested.id, job.* from ${REQUESTED_IDS_SQL} as requested(id)
  left join lateral (
    select xmin as version, name, ${DISPLAY_IDEMPOTENCY_KEY_SQL} as key, ${columns}
    from {jobs} as candidate where id = requested.id limit 1
  ) as job on true`;

/**
 * SQL condition that locks the job `item`, without waiting. False if the job has changed since the
 * snapshot, which would then miss its latest steps and output.
 */
export const LOCK_UNCHANGED_JOB_SQL = `(
  select id from {jobs} where id = item.id and xmin = item.version for update skip locked
) is not null`;

/**
 * SQL for the rows whose `column` equals `id`. The order and the unknown limit force an index lookup.
 * With a plain `=`, the planner reads the whole table for each job if one job has most of its rows.
 */
export const lookUpSql = (table: keyof TableNames, column: string, id: string): string =>
  `select * from {${table}} where ${column} = any(array[${id}]) order by ${column} limit (select null::bigint)`;

/** SQL condition for the rows whose `job_id` is in the CTE `target`. */
export const belongsToTargetSql = (table: keyof TableNames, condition = "true"): string => `
  id = any(array(
    select owned.id from target
    cross join lateral (${lookUpSql(table, "job_id", "target.id")}) as owned
    where ${condition}
  ))`;

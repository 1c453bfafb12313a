/** SQL that deleting a job and erasing a tenant share. */

import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { CALL_MARK_COLUMN } from "../../db/transactions/caller-transaction.js";
import { DISPLAY_IDEMPOTENCY_KEY_SQL } from "../../row/states.js";
import type { CallContext } from "../change-jobs.js";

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

/** SQL for the jobs in `$ids`, as of the snapshot. `version` is null if a job has no row. */
export const requestedJobsSql = (columns: string): string => `
  select requested.id, job.* from unnest($ids::text::bigint[]) as requested(id)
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
 * SQL condition for the rows whose `job_id` is in the CTE `target`. The lateral join forces an
 * index lookup per job, whatever the statistics are.
 */
export const belongsToTargetSql = (table: keyof TableNames, condition = "true"): string => `
  id = any(array(
    select owned.id from target
    cross join lateral (select * from {${table}} where job_id = target.id offset 0) as owned
    where ${condition}
  ))`;

/** How a processed key records that `deleteJob` deleted its job (ADR 0006). */

/** 2^53 + 1. JavaScript cannot represent it, so no handler's result can pass for a tombstone. */
const TOMBSTONE_MARKER = "9007199254740993";

/**
 * SQL for the `result` that marks a deleted job. A role that waits for jobs may be unable to read
 * `deleted_outcome`, and would take any other value, even null, for the result of a done job.
 */
export const tombstoneSql = (outcome: string): string =>
  `jsonb_build_object('tombstone', ${TOMBSTONE_MARKER}, 'outcome', ${outcome})`;

/** SQL for the outcome in a tombstone, or else null. The size check avoids reading large results. */
export const tombstoneOutcomeSql = (row = ""): string =>
  `case when pg_column_size(${row}result) > 99 then null when ${row}result -> 'tombstone' = '${TOMBSTONE_MARKER}' then ${row}result ->> 'outcome' end`;

const columnOutcomeSql = (row: string): string =>
  `case ${row}deleted_job_id when ${row}job_id then ${row}deleted_outcome end`;

/**
 * SQL for the outcome of a processed key's job if it was deleted, or else null.
 *
 * @param row The table's alias with a dot, if the columns need one.
 */
export const deletedOutcomeSql = (row = ""): string =>
  `coalesce(${columnOutcomeSql(row)}, ${tombstoneOutcomeSql(row)})`;

/** SQL for the outcome of a processed key's job: `done`, `failed` or `cancelled`. */
export const keyOutcomeSql = (row = ""): string => `coalesce(${deletedOutcomeSql(row)}, 'done')`;

/** Which records of a deleted job's outcome a role may read. An app may have column grants. */
export type OutcomeAccess = "both" | "columns" | "tombstone" | "none";

/** False if the column is missing, since an app may enqueue before it has run the migration. */
const mayReadSql = (column: string): string => `exists (
  select from pg_catalog.pg_attribute where attrelid = pg_typeof(null::{processedKeys})::text::regclass::oid
    and attname = '${column}' and has_column_privilege(attrelid, attnum, 'select'))`;

/** SQL condition: the role may read the two `deleted_` columns. */
export const MAY_READ_DELETIONS_SQL: string = `${mayReadSql("deleted_outcome")} and ${mayReadSql("deleted_job_id")}`;

/** SQL for the current role's {@link OutcomeAccess}. */
export const OUTCOME_ACCESS_SQL: string = `case
  when ${MAY_READ_DELETIONS_SQL} then case when ${mayReadSql("result")} then 'both' else 'columns' end
  when ${mayReadSql("result")} then 'tombstone' else 'none' end`;

/** Like {@link keyOutcomeSql}, naming only permitted columns, since PostgreSQL checks them all. */
export const OUTCOME_BY_ACCESS: Readonly<Record<OutcomeAccess, string>> = {
  both: keyOutcomeSql(),
  columns: `coalesce(${columnOutcomeSql("")}, 'done')`,
  tombstone: `coalesce(${tombstoneOutcomeSql()}, 'done')`,
  none: "'done'",
};

/** How a processed key records that `deleteJob` deleted its job (ADR 0006). */

/** 2^53 + 1. JavaScript cannot represent it, so no handler's result can pass for a tombstone. */
const TOMBSTONE_MARKER = "9007199254740993";

/**
 * SQL for the `result` by which release 0.4.0 recognizes a deleted job. It does not know
 * `deleted_outcome`, and would take any other value, even null, for the result of a done job.
 */
export const tombstoneSql = (outcome: string): string =>
  `jsonb_build_object('tombstone', ${TOMBSTONE_MARKER}, 'outcome', ${outcome})`;

/**
 * SQL for the outcome in a tombstone, or else null. The size check avoids reading large results.
 *
 * @param quote Two apostrophes, if the SQL is inside a string literal.
 */
export const tombstoneOutcomeSql = (row = "", quote = "'"): string =>
  `case when pg_column_size(${row}result) > 99 then null when ${row}result -> ${quote}tombstone${quote} = ${quote}${TOMBSTONE_MARKER}${quote} then ${row}result ->> ${quote}outcome${quote} end`;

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

const TABLE_NAME_SQL = "pg_typeof(null::{processedKeys})::text";

/**
 * A FROM item that reads {@link deletedOutcomeSql} for an app's role, which may have column grants.
 * It returns a `word` for each key of a deleted job, or none if the role may read neither `result`
 * nor the two `deleted_` columns.
 *
 * PostgreSQL checks every column that a statement names, so a dynamic query reads the permitted
 * ones. `ts_stat` runs it, because `query_to_xml` needs libxml to return a value.
 *
 * @param prefix SQL that precedes the outcome in each word.
 * @param filter What follows the table in the query, with a `%L` for each of `values`.
 */
const grantedOutcomesSql = (prefix: string, filter: string, values: string): string => `
  ts_stat(format('select (${prefix}coalesce(%s null))::tsvector from %s ${filter}', (
    select concat(
      case count(nullif(attname, 'result')) when 2 then '${columnOutcomeSql("")},' end,
      case when bool_or(attname = 'result') then '${tombstoneOutcomeSql("", "''")},' end
    ) from pg_attribute
    where attrelid = ${TABLE_NAME_SQL}::regclass and attname in ('deleted_job_id', 'deleted_outcome', 'result') and has_column_privilege(attrelid, attnum, 'select')
  ), ${TABLE_NAME_SQL}, ${values}))`;

/** Like {@link deletedOutcomeSql}, for an app's role. Reads `name` and `idempotency_key`. */
export const GRANTED_DELETED_OUTCOME_SQL: string = `(select word from ${grantedOutcomesSql("", "where name = %L and idempotency_key = %L", "name, idempotency_key")})`;

/**
 * Like {@link GRANTED_DELETED_OUTCOME_SQL}, with one dynamic query for the arrays `names` and
 * `keys`. It is a JSON object of the outcomes by their place in the arrays, or null.
 */
export const grantedDeletedOutcomesSql = (names: string, keys: string): string => `(
  select jsonb_object_agg(split_part(word, ',', 1), split_part(word, ',', 2)) from ${grantedOutcomesSql(
    "place || '','' || ",
    "join unnest(%L::text[], %L::text[]) with ordinality as given (name, idempotency_key, place) using (name, idempotency_key)",
    `${names}, ${keys}`,
  )}
)`;

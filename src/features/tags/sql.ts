/**
 * Queries that find rows by tag, in the jobs table or the journal (ADR 0052).
 *
 * The GIN index on tags is unordered, and collects all matches before returning the first row. So
 * it also indexes each row's *section*, a range of ids, and is queried one section at a time.
 *
 * The queries take the parameters from {@link tagQueryParams}. In `condition`, the row's alias is
 * `job`.
 */
import { allowsAllRowsSql } from "../../db/grants/row-security.js";
import { pgTextArray, type Values } from "../../db/statements/statement.js";
import { tagColumns } from "../../row/insert.js";
import { TAG_ID_RANGE_COUNT, tagIdRangeSql, tagIndexKeySql } from "../../row/states.js";
import type { JobOutcome } from "../../row/types.js";

type TaggedTable = "{jobs}" | "{journal}";

/**
 * Builds the bind parameters of a search by tags.
 *
 * @param tags The tags to match, as JSON.
 * @param outcomes The job outcomes to match. A null element matches unfinished jobs.
 * @param beforeId Exclusive upper bound on the id, or 0 for none.
 */
export const tagQueryParams = (
  tags: string,
  outcomes: readonly (JobOutcome | null)[],
  beforeId: number,
): Values => ({
  tags,
  outcomes: pgTextArray(outcomes),
  beforeId: beforeId || Number.MAX_SAFE_INTEGER,
});

/**
 * The `$tags` parameter as jsonb. The subquery makes PostgreSQL parse it once rather than per row.
 */
const TAGS_PARAM_SQL = "(select $tags::text::jsonb)";

const RLS_CHECK_TARGET = {
  table: "tagged.oid",
  role: "(select oid from pg_roles where rolname = current_user)",
  command: "'r'",
};

/**
 * Whether the current role can use the tag index. It cannot if row-level security filters rows,
 * because the index operators are not leakproof.
 */
export const canUseTagIndexSql = (table: TaggedTable): string => `exists (
  select from pg_class as tagged join pg_index on indrelid = tagged.oid
  where tagged.oid = (select typrelid from pg_type where oid = pg_typeof(null::${table})::oid) and indisvalid
    and pg_get_indexdef(indexrelid, 1, false) = 'tag_hashes'
    and (not row_security_active(tagged.oid) or ${allowsAllRowsSql(RLS_CHECK_TARGET)})
)`;

/**
 * Selects the rows with the tags in one section (id range), or in all if `is_indexed` is false.
 *
 * "offset 0" stops other conditions and the sort order from being pushed into the scan, so the
 * planner cannot prefer another index.
 */
const taggedInIdRangeSql = (table: TaggedTable, section: string, condition: string): string => `
  select * from (
    select * from ${table}
    where is_indexed and tag_hashes @> ${tagColumns(TAGS_PARAM_SQL).tag_hashes}
      and array[${tagIndexKeySql(tagIdRangeSql("id"), "outcome")}] && array(
        select ${tagIndexKeySql(section, "wanted.outcome")} from unnest($outcomes::text::text[]) as wanted (outcome)
      )
    union all
    select * from ${table}
    where not is_indexed and tags @> ${TAGS_PARAM_SQL} and array_position((select $outcomes::text::text[]), outcome) is not null
    offset 0
  ) as job
  where job.tags @> ${TAGS_PARAM_SQL} and job.id < $beforeId::bigint and ${condition}`;

/**
 * Selects the `newest` and `oldest` id range to search. The tag index groups jobs into ranges of
 * 32,768 ids, numbered modulo 1,024, so at most 1,024 lookups cover the table. Without the index,
 * one table scan covers it.
 */
const idRangesToScanSql = (table: TaggedTable): string => `
  select is_indexed, newest,
    case when is_indexed then greatest(${tagIdRangeSql(`(select min(id) from ${table})`)}, newest - ${TAG_ID_RANGE_COUNT - 1}) else newest end as oldest
  from (
    select ${canUseTagIndexSql(table)} as is_indexed, ${tagIdRangeSql("max(id)")} as newest from ${table} where id < $beforeId::bigint offset 0
  ) as latest`;

/** A query for all rows that have the tags, in no order. */
export const allTaggedJobsSql = (table: TaggedTable, condition: string): string => `
  select job.* from (${idRangesToScanSql(table)}) as sections, generate_series(oldest, newest) as section,
    lateral (${taggedInIdRangeSql(table, "section", condition)}) as job`;

/**
 * Selects the highest `limit` ids of the rows that have the tags, in descending order.
 *
 * It queries the tag index one id range (`section`) at a time, from the highest down. Range numbers
 * wrap around, so a lookup can also return rows with much lower ids. Only rows that really lie in
 * the range count toward `limit`, as `confirmed`.
 */
export const newestTaggedIdsSql = (
  table: TaggedTable,
  condition: string,
  limit: string,
): string => `
  with recursive walk as (
    select is_indexed, newest as section, oldest, '{}'::bigint[] as ids, 0::bigint as confirmed from (${idRangesToScanSql(table)}) as sections
    union all
    select walk.is_indexed, walk.section - 1, walk.oldest, found.ids, walk.confirmed + found.confirmed
    from walk cross join lateral (
      select array_agg(id) as ids, count(*) filter (where ${tagIdRangeSql("id")} = walk.section) as confirmed
      from (select id from (${taggedInIdRangeSql(table, "walk.section", condition)}) as job order by id desc limit ${limit}) as newest
    ) as found
    where walk.confirmed < ${limit} and walk.section >= walk.oldest
  )
  select id from walk, unnest(ids) as id order by id desc limit ${limit}`;

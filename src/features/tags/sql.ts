/**
 * The queries that find rows by their tags, in the jobs table or in the journal (ADR 0052).
 *
 * The index of tags has no order, and gives all that fits before its first row. So it also holds the section of
 * each row's id, and is asked for one section after the other.
 *
 * The queries need the values of {@link tagValues}. In `fits`, the row is called `job`.
 */
import { letsAllRowsThrough } from "../../db/row-security.js";
import { textList, type Values } from "../../db/statement.js";
import { tagColumns } from "../../row/insert.js";
import { SECTIONS, sectionEntry, sectionOf } from "../../row/states.js";
import type { JobOutcome } from "../../row/types.js";

type Table = "{jobs}" | "{journal}";

/**
 * @param tags JSON text.
 * @param outcomes Null stands for open jobs.
 * @param beforeId Only rows with a smaller id are found. 0 stands for all.
 */
export const tagValues = (
  tags: string,
  outcomes: readonly (JobOutcome | null)[],
  beforeId: number,
): Values => ({
  tags,
  outcomes: textList(outcomes),
  beforeId: beforeId || Number.MAX_SAFE_INTEGER,
});

/** As a subquery, it is parsed once and not for each row. */
const TAGS = "(select $tags::text::jsonb)";

const READER = {
  table: "tagged.oid",
  role: "(select oid from pg_roles where rolname = current_user)",
  command: "'r'",
};

/** Whether the index can serve this role. It cannot under a policy, since its operators are not leakproof. */
const isIndexed = (table: Table): string => `exists (
  select from pg_class as tagged join pg_index on indrelid = tagged.oid
  where tagged.oid = (select typrelid from pg_type where oid = pg_typeof(null::${table})) and indisvalid
    and pg_get_indexdef(indexrelid, 1, false) = 'tag_hashes'
    and (not row_security_active(tagged.oid) or ${letsAllRowsThrough(READER)})
)`;

/**
 * The rows of one section that have the tags. Unless `is_indexed`, the rows of all sections.
 *
 * "offset 0" keeps all other conditions and the order away from the scan, so that no statistics can make another index
 * look cheaper. The operator is qualified, since the extension intarray has one of that name, which this index cannot serve.
 */
const inSection = (table: Table, section: string, fits: string): string => `
  select * from (
    select * from ${table}
    where is_indexed and tag_hashes operator(pg_catalog.@>) ${tagColumns(TAGS).tag_hashes}
      and array[${sectionEntry(sectionOf("id"), "outcome")}] && array(
        select ${sectionEntry(section, "wanted.outcome")} from unnest($outcomes::text::text[]) as wanted (outcome)
      )
    union all
    select * from ${table}
    where not is_indexed and tags @> ${TAGS} and array_position((select $outcomes::text::text[]), outcome) is not null
    offset 0
  ) as job
  where job.tags @> ${TAGS} and job.id < $beforeId::bigint and ${fits}`;

/** The sections to ask. Their numbers go in a ring, so one round from the `newest` finds all rows. Without the index, one is asked. */
const sections = (table: Table): string => `
  select is_indexed, newest,
    case when is_indexed then greatest(${sectionOf(`(select min(id) from ${table})`)}, newest - ${SECTIONS - 1}) else newest end as oldest
  from (
    select ${isIndexed(table)} as is_indexed, ${sectionOf("max(id)")} as newest from ${table} where id < $beforeId::bigint offset 0
  ) as latest`;

/** A query for all rows that have the tags, in no order. */
export const allTagged = (table: Table, fits: string): string => `
  select job.* from (${sections(table)}) as sections, generate_series(oldest, newest) as section,
    lateral (${inSection(table, "section", fits)}) as job`;

/**
 * A query for the ids of the newest rows that have the tags, the newest first.
 *
 * It ends when it has enough rows that are `sure`. A row from an earlier round of the ring is not: a section that
 * is still to be asked may have a newer one.
 */
export const newestTagged = (table: Table, fits: string, limit: string): string => `
  with recursive walk as (
    select is_indexed, newest as section, oldest, '{}'::bigint[] as ids, 0::bigint as sure from (${sections(table)}) as sections
    union all
    select walk.is_indexed, walk.section - 1, walk.oldest, found.ids, walk.sure + found.sure
    from walk cross join lateral (
      select array_agg(id) as ids, count(*) filter (where ${sectionOf("id")} = walk.section) as sure
      from (select id from (${inSection(table, "walk.section", fits)}) as job order by id desc limit ${limit}) as newest
    ) as found
    where walk.sure < ${limit} and walk.section >= walk.oldest
  )
  select id from walk, unnest(ids) as id order by id desc limit ${limit}`;

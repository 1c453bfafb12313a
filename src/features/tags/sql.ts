/**
 * The queries that find rows by their tags, in the jobs table or in the journal (ADR 0052).
 *
 * The index of tags has no order, and gives all that fits before its first row. So it also holds the section of
 * each row's id, and is asked for one section after the other.
 *
 * The queries need the values of {@link tagValues}. In `fits`, the row is called `job`.
 */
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

/**
 * The rows of one section that have the tags.
 *
 * "offset 0" keeps all other conditions and the order away from the scan, so that no statistics can make another index
 * look cheaper. The operator is qualified, since the extension intarray has one of that name, which this index cannot serve.
 */
const inSection = (table: Table, section: string, fits: string): string => `
  select * from (
    select * from ${table}
    where tag_hashes operator(pg_catalog.@>) ${tagColumns(TAGS).tag_hashes}
      and array[${sectionEntry(sectionOf("id"), "outcome")}] && array(
        select ${sectionEntry(section, "wanted.outcome")} from unnest($outcomes::text::text[]) as wanted (outcome)
      )
    offset 0
  ) as job
  where job.tags @> ${TAGS} and job.id < $beforeId::bigint and ${fits}`;

/** The sections to ask. Their numbers go in a ring, so one round from the `newest` finds all rows. */
const sections = (table: Table): string => `
  select newest, greatest(${sectionOf(`(select min(id) from ${table})`)}, newest - ${SECTIONS - 1}) as oldest
  from (select ${sectionOf("max(id)")} as newest from ${table} where id < $beforeId::bigint) as latest`;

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
    select newest as section, oldest, '{}'::bigint[] as ids, 0::bigint as sure from (${sections(table)}) as sections
    union all
    select walk.section - 1, walk.oldest, found.ids, walk.sure + found.sure
    from walk cross join lateral (
      select array_agg(id) as ids, count(*) filter (where ${sectionOf("id")} = walk.section) as sure
      from (select id from (${inSection(table, "walk.section", fits)}) as job order by id desc limit ${limit}) as newest
    ) as found
    where walk.sure < ${limit} and walk.section >= walk.oldest
  )
  select id from walk, unnest(ids) as id order by id desc limit ${limit}`;

/**
 * Sets the lines of closed limit keys aside, where claims do not walk over them, and brings their jobs back (ADR 0053).
 * A limit key is *closed* while its rate is used up, or while it is held.
 *
 * Invariant: this decides only what a claim looks at. The claim itself holds the limits. So the statement takes no lock on the
 * queue's row, keeps nothing but the mark on each job, and may be sent by any worker at any time.
 */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { hasNoLease, hasStatus, isInLine, isSetAside } from "../../row/states.js";
import { CHECK_LINE, SET_ASIDE } from "../../row/transitions.js";
import { GIVEN_KEY_LIMIT, keyLimit, NOW_US, useOfKey } from "./key-sql.js";
import { type ClaimLimit, limitValues, versionOf } from "./sql.js";
import { LINE_KEY, LONG_CLOSED_MS, type NamedLine } from "./turns-sql.js";

/** Jobs come back so long before their limit key opens, in milliseconds. Otherwise newer jobs would take their starts. */
const AHEAD_MS = 100;

/** A statement reads so many of the lines that are set aside. */
export const PAGE_SIZE = 1_000;

/** A statement moves about so many jobs, shared equally among its lines. */
const MOST_MOVED = 5_000;

/** A line with more jobs stays: it costs a claim one step, however long it is. */
export const LONGEST_LINE = 1_000;

/** What a statement has done. */
export interface MovedLines {
  /** The lines that have jobs aside or are too long for that, each with the milliseconds until it is to be looked at again. */
  readonly visits: readonly (readonly [line: NamedLine, inMs: number, isTooLong?: boolean])[];
  /** The line behind which the next page begins. Null after the last page. */
  readonly nextPage: NamedLine | null;
  /** How many lines the page had. */
  readonly found: number;
  readonly hasBroughtBack: boolean;
  /** How long the server took to read the lines and their limits, in milliseconds. */
  readonly readMs: number;
}

/** The oldest waiting jobs of `line` in one part of the index. Not "name =": another index would have the order that is left. */
const oldest = (part: string, most: string): string => `
  select id, available_at from {jobs}
  where ${part} and queue = $limited::text and priority = line.priority and ${LINE_KEY} = line.key
    and name >= line.name and name <= line.name
  order by name, available_at, id limit ${most}`;

const WAITS_IN_LINE = `${isInLine()} and ${hasNoLease()}`;

/** The chosen jobs that nobody has locked. */
const chosen = (lines: string, jobs = "true"): string => `id = any(array(
  select id from {jobs} where id = any(array(select unnest(ids) from chosen where ${lines})) and ${jobs}
  for no key update skip locked
))`;

const MOVE_LINES = statement(
  "move_lines",
  `
  with recursive walk (priority, key, name, nth) as (
    select ($page::text::json ->> 0)::smallint, $page::text::json ->> 1, $page::text::json ->> 2, 0 where $page::text is not null
    union all
    select next.*, walk.nth + 1 from walk cross join lateral (
      select priority, ${LINE_KEY}, name from {jobs}
      where ${isSetAside()} and queue = $limited::text and (priority, ${LINE_KEY}, name) > (walk.priority, walk.key, walk.name)
      order by priority, ${LINE_KEY}, name limit 1
    ) as next
    where walk.nth < ${PAGE_SIZE}
  ),
  key_limit as materialized (${keyLimit({
    ...GIVEN_KEY_LIMIT,
    pending: `(select pending_key_starts from {limits} where ctid = (${versionOf("$limited::text")}))`,
    atUs: `${NOW_US} + ${AHEAD_MS * 1_000}`,
  })}),
  line as materialized (
    select named.*, use.opens_us is not null as is_closed, (use.more_us - key_limit.at_us) / 1000 + 1 as more_in_ms,
      -- A rate with a short window closes no key for long, so all its jobs come back.
      case when use.per_ms > ${LONG_CLOSED_MS} then use.starts_left end as wanted
    from key_limit cross join (
      select priority, key, name from walk where nth > 0
      union
      select (given ->> 0)::smallint, given ->> 1, given ->> 2 from json_array_elements($lines::text::json) as given
    ) as named
    cross join lateral (${useOfKey("key_limit", "named.key")}) as use
  ),
  share as materialized (
    select ceil(${MOST_MOVED}.0 / greatest(1, count(*)))::int as most, clock_timestamp() as read_at from line
  ),
  chosen as materialized (
    select line.*, is_too_long, case when is_too_long then '{}'
    when is_closed then array(select id from (${oldest(WAITS_IN_LINE, "(select most from share)")}) as job) else array(
      -- Jobs in line count too. So a second worker brings back no further ones.
      select id from (
        select *, true as is_aside from (${oldest(isSetAside(), "least(line.wanted, (select most from share))")}) as job
        union all
        select *, false from (${oldest(WAITS_IN_LINE, "coalesce(line.wanted, 0)")}) as job
        order by available_at, id limit line.wanted
      ) as job where is_aside
    ) end as ids
    from line cross join lateral (
      select is_closed and (select id from (${oldest(WAITS_IN_LINE, "1")} offset ${LONGEST_LINE}) as job) is not null as is_too_long offset 0
    ) as length
  ),
  set_aside as (update {jobs} set ${SET_ASIDE} where ${chosen("is_closed", hasStatus("queued"))} returning id),
  brought_back as (update {jobs} set ${CHECK_LINE} where ${chosen("not is_closed")} returning id),
  visit as (
    select json_build_array(priority, key, name) as named, is_too_long, case
      -- The line has more jobs to move, unless all are locked.
      when cardinality(ids) = (select most from share) and (exists (select from set_aside) or exists (select from brought_back)) then 0
      when is_too_long or cardinality(ids) > 0 or (select id from (${oldest(isSetAside(), "1")}) as job) is not null then more_in_ms
    end as in_ms
    from chosen as line
  )
  select json_build_object(
    'visits', (select coalesce(json_agg(json_build_array(named, in_ms, is_too_long)), '[]') from visit where in_ms is not null),
    'nextPage', (select json_build_array(priority, key, name) from walk where nth = ${PAGE_SIZE}),
    'found', (select count(*) from walk where nth > 0),
    'hasBroughtBack', exists (select from brought_back),
    'readMs', (select date_part('epoch', read_at - statement_timestamp()) * 1000 from share)
  )::text as moved`,
);

/** Lies before all lines. */
export const BEFORE_ALL_LINES: NamedLine = [-1, "", ""];

/** Which lines a statement looks at. */
export interface LinesToMove {
  readonly lines: readonly NamedLine[];
  /** Also a page of the lines that are set aside, behind this one. */
  readonly page: NamedLine | undefined;
}

/** Sets the jobs of those lines aside that are closed. Of the others it brings as many back as may start. */
export async function moveLines(
  executor: Executor,
  tables: TableNames,
  limit: ClaimLimit,
  { lines, page }: LinesToMove,
): Promise<MovedLines> {
  const values = { lines: JSON.stringify(lines), page: page ? JSON.stringify(page) : null };
  const [row] = await executor.run(MOVE_LINES(tables, { ...limitValues(limit), ...values }));
  return JSON.parse(String(row?.["moved"]));
}

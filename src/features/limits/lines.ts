import type { Value } from "../../db/executor.js";
import { readyIn } from "../../engine/claim/sql-parts.js";
import { isDue, isOpen } from "../../row/states.js";
import { CHECK_LINE } from "../../row/transitions.js";

/**
 * In a queue with `perKey`, the due jobs of each limit key form a *line*. The jobs without a key form one more line. The column
 * `line_checked_at` says where a job is (ADR 0033):
 *
 * - *In line* if the job was due at that time. It stays in line while it runs.
 * - *Before the line* if the job is due later. So a statement that puts a job off takes it out of the line.
 * - *Unchecked* if the column is null, since the job's producer did not know the limit.
 *
 * A claim in turns takes jobs only from the lines, and brings the other jobs into line when they are due.
 */

/** With `blockers = 0` the index of ready jobs would fit too. Without statistics the query plan might read that index whole for each key. */
const IS_READY = `${isOpen()} and blockers < 1`;

/** The line of the job at hand, as the index has it: its limit key, or {@link KEYLESS}. */
export const LINE_KEY = "coalesce(fair_key, '')";

/** The line of the jobs without a limit key. It sorts before all others. */
export const KEYLESS = "''";

/**
 * The jobs of a queue and priority that are in line. Order them by key or by name first: only the index of the lines has that order.
 *
 * Do not bound them by a comparison of rows, as in `(queue, priority) <= (…)`. Before PostgreSQL 18 only its first column
 * ends the scan, which would read the jobs of all further keys.
 */
export const inLine = (queue: string, priority: string): string =>
  `available_at <= line_checked_at and ${IS_READY} and queue = ${queue} and priority = ${priority}`;

/** The jobs of a queue and priority that are in the line of one key. */
export const keyInLine = (queue: string, priority: string, key: string): string =>
  `${inLine(queue, priority)} and ${LINE_KEY} = ${key}`;

/** A claim looks at so many jobs at one end of each priority, for jobs that are to join their line. */
export const JOBS_AT_END = 100;

/** So many due jobs are one page of the search for unchecked jobs. */
const PAGE_SIZE = 1_000;

/** The job behind which a page begins. */
export interface PageStart {
  readonly priority: number;
  /** The job's due time in the ISO format. A number could not hold every time. */
  readonly at: string;
  readonly id: number;
}

/** The start of the first page. */
export const FIRST_PAGE: PageStart = { priority: 0, at: "-infinity", id: 0 };

/** Where a claim looks for unchecked jobs. No index has only those, so it reads the index of ready jobs. */
export interface UncheckedSearch {
  /** The claim looks at the newest jobs that have become due within so many milliseconds. */
  readonly newestMs: number;
  /** The claim also reads this page of all due jobs. */
  readonly page: PageStart | undefined;
}

/** What a claim has found of unchecked jobs. */
export interface UncheckedAnswer {
  /** How many unchecked jobs the claim has brought into line. */
  readonly found: number;
  /** Null if the claim has read the last page, or none. */
  readonly nextPage: PageStart | null;
}

/** The values that {@link joinLineParts} names. Without a search, a claim leaves unchecked jobs alone. */
export function searchValues(search: UncheckedSearch | undefined): Record<string, Value> {
  const page = search?.page ?? { priority: null, at: null, id: null };
  return {
    newest_ms: search === undefined ? null : Math.ceil(search.newestMs),
    page_priority: page.priority,
    page_at: page.at,
    page_id: page.id,
  };
}

const HOLDS_ROW = "exists (select from present)";

/** The jobs before the line that have become due, from one end. */
const becameDue = (order: "" | " desc", condition = ""): string => `
    select job.id
    from request cross join lateral (
      select id from {jobs}
      where available_at > line_checked_at and ${IS_READY} and queue = request.queue and priority = request.priority and ${isDue()}
      order by available_at${order}, id${order} limit ${JOBS_AT_END}
      for no key update skip locked
    ) as job
    where ${HOLDS_ROW}${condition}`;

/** The parts of a claim in turns that bring due jobs into line. Only the next claim sees them there. */
export const joinLineParts = `
  first_due as materialized (${becameDue("")}),
  -- The first ones may be a million jobs of one key.
  last_due as materialized (${becameDue(" desc", ` and (select count(*) from first_due) >= ${JOBS_AT_END}`)}),
  newest as materialized (
    select job.* from request cross join lateral (
      select id, line_checked_at from {jobs}
      where ${readyIn("request")} and ${isDue()} and available_at > statement_timestamp() - $newest_ms::bigint * interval '1 millisecond'
      order by available_at desc, id desc limit ${JOBS_AT_END}
    ) as job
    where ${HOLDS_ROW}
  ),
  page as materialized (
    select job.* from (
      select queue, priority,
        case when priority = $page_priority::int then $page_at::text::timestamptz else '-infinity' end as after_at,
        case when priority = $page_priority::int then $page_id::bigint else 0 end as after_id
      from request where priority >= $page_priority::int order by rank
    ) as level cross join lateral (
      select id, line_checked_at, priority, available_at from {jobs}
      where ${readyIn("level")} and ${isDue()} and (available_at, id) > (level.after_at, level.after_id)
      order by available_at, id limit ${PAGE_SIZE}
    ) as job
    where ${HOLDS_ROW}
    limit ${PAGE_SIZE}
  ),
  unchecked as materialized (
    select id from {jobs}
    where id = any(array(
      select id from newest where line_checked_at is null union select id from page where line_checked_at is null
    ))
      -- A job with this column gets its limit key from the conversion of old rows.
      and limit_key is null
    for no key update skip locked
  ),
  lined as (
    update {jobs} set ${CHECK_LINE}
    where id = any(array(select id from first_due union select id from last_due union select id from unchecked))
    returning id
  )`;

/** SQL for an {@link UncheckedAnswer}. */
export const UNCHECKED_ANSWER = `json_build_object(
  'found', (select count(*) from unchecked),
  'nextPage', (select json_build_object('priority', priority, 'at', available_at, 'id', id) from page offset ${PAGE_SIZE - 1})
)`;

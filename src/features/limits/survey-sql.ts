/**
 * The *survey* of a queue with `perKey`: it finds the oldest waiting job of each line, and makes line positions of these (ADR 0033).
 *
 * It reads each line from its start, over all dead entries. So it also finds the jobs that have come to lie before the last
 * positions: late commits, lost jobs, and jobs that were given back. It locks nothing, so claims go on beside it.
 * A job that is set aside counts as in its line, so it never comes back before a position.
 */
import type { Executor } from "../../db/executor.js";
import { readJson, statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { PRIORITIES } from "../../engine/claim/scan-positions.js";
import { hasLiveLease, isBeforeLine, isInLine, isSetAside } from "../../row/states.js";
import { LINE_KEY, type LinePosition } from "./turns-sql.js";

/** What a survey has found. */
export interface Survey {
  /** Null if there are too many lines. A floor with the id 0 is at no job: nothing older than a second holds it back. */
  readonly positions: readonly LinePosition[] | null;
  /** How many lines the survey has read, each counted once for each of its names. */
  readonly lines: number;
  /** How long the server worked on the survey, in milliseconds. */
  readonly tookMs: number;
}

/** So many lines of a priority get a position of their own, the oldest first. So their backlogs do not hold the floor back. */
export const OWN_POSITIONS = 20;

/** A survey gives up after so many lines, each counted once for each of its names. Among so many, each has few dead entries. */
const MOST_LINES = 10_000;

/** No position is later. Transactions that are open now may still commit jobs. */
const RECENT = "statement_timestamp() - interval '1 second'";

/** A part with this name: the oldest waiting job of each line and name, among those that meet the condition. */
const oldestPart = (walk: string, condition: string): string => `
  ${walk} (priority, key, name, at, id) as (
    select priority, '', '', null::timestamptz, null::bigint from level
    union all
    select walk.priority, next.* from ${walk} as walk cross join lateral (
      select ${LINE_KEY}, name, available_at, id from {jobs}
      where ${condition} and queue = $queue::text and priority = walk.priority and (${LINE_KEY}, name) > (walk.key, walk.name)
        -- A running job holds no position back, unless it is a head: the next job of its ordering key may be just as old.
        and (${hasLiveLease()} and ordering_key is null) is not true
      order by ${LINE_KEY}, name, available_at, id limit 1
    ) as next
  )`;

const SURVEY_LINES = statement(
  "survey_lines",
  `
  with recursive level as (select unnest('{${PRIORITIES.join(",")}}'::smallint[]) as priority),
  ${oldestPart("in_line", isInLine())}, ${oldestPart("aside", isSetAside())},
  walked as materialized (select * from in_line union all select * from aside limit ${MOST_LINES}),
  old_line as materialized (
    select *, row_number() over (partition by priority order by at, id) <= ${OWN_POSITIONS} as has_own from (
      select distinct on (priority, key) priority, key, at, id from walked where at < ${RECENT} order by priority, key, at, id
    ) as line
  ),
  line_position as (
    select priority, key, at, id from old_line where has_own
    union all
    select priority, null, floor.* from level cross join lateral (
      select ${RECENT} as at, 0 as id
      union all
      select at, id from old_line where priority = level.priority and not has_own
      union all (
        select available_at, id from {jobs} where ${isBeforeLine()} and queue = $queue::text and priority = level.priority
        order by available_at, id limit 1
      )
      order by at, id limit 1
    ) as floor
  )
  select json_build_object(
    'positions', (
      select json_agg(line_position order by priority, key) from line_position where (select count(*) from walked) < ${MOST_LINES}
    ),
    'lines', (select count(id) from walked),
    'tookMs', date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000
  )::text as survey`,
);

/** Surveys the lines of a queue. */
export async function surveyLines(
  executor: Executor,
  tables: TableNames,
  queue: string,
): Promise<Survey> {
  const [row] = await executor.run(SURVEY_LINES(tables, { queue }));
  return readJson(row?.["survey"]) ?? { positions: null, lines: 0, tookMs: 0 };
}

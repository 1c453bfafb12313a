/** How the activity is stored: rows of minutes, hours and days, with lengths of time counted in buckets (ADR 0032). */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";

/** What ended in a minute, of one queue and job name. */
export interface MinuteActivity {
  readonly queue: string;
  readonly name: string;
  readonly done: number;
  readonly failed: number;
  readonly retried: number;
  /** How many jobs waited for so long, by {@link bucketOf}. */
  readonly waited: readonly number[];
  /** How many jobs took so long. */
  readonly took: readonly number[];
}

/** Adds two lists number by number. Where one of them ends, the other one goes on. */
const sumOf = (column: string): string => `array(
    select least(coalesce(one, 0)::bigint + coalesce(other, 0), 2147483647)::int
    from unnest(activity.${column}, excluded.${column}) as pair(one, other)
  )`;

/** Where there is a row already, an insert into `activity` adds to it. */
const ADDING = `
  on conflict (minutes, begins_at, queue, name) do update
  set done = activity.done + excluded.done, failed = activity.failed + excluded.failed,
    retried = activity.retried + excluded.retried, waited = ${sumOf("waited")}, took = ${sumOf("took")}`;

const ADD_ACTIVITY = statement(
  "add_activity",
  `
  insert into {activity} as activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select 1, date_bin('1 minute', greatest(
      'epoch'::timestamptz + $minute_ms::bigint * interval '1 millisecond',
      -- Older minutes may be summed up already.
      statement_timestamp() - interval '2 minutes'
    ), 'epoch'), queue, name, done, failed, retried, waited, took
  from jsonb_to_recordset($activity::text::jsonb)
    as ended(queue text, name text, done int, failed int, retried int, waited int[], took int[])
  -- All workers go through the rows in one order. Otherwise two could wait for each other.
  order by queue, name
  ${ADDING}`,
);

/**
 * Adds what one worker ran in a minute to the rows of that minute. A minute that comes late is added
 * to the one two minutes ago.
 *
 * It waits for other workers that are adding to the same rows, which takes them some milliseconds.
 *
 * @param minuteMs The beginning of the minute on the server's clock, in milliseconds since 1970.
 * @param ended Each queue and name may come once.
 */
export async function addActivity(
  executor: Executor,
  tables: TableNames,
  minuteMs: number,
  ended: readonly MinuteActivity[],
): Promise<void> {
  const values = { minute_ms: minuteMs, activity: JSON.stringify(ended) };
  await executor.run(ADD_ACTIVITY(tables, values));
}

/** For how many minutes the rows of each length are kept: a little longer than they are shown. */
const KEPT = "(1, 75), (60, 1500), (1440, 11520)";

/**
 * The row with `minutes = 0` tells how far all is summed up: `done` is a number of minutes since
 * 1970. Who holds its lock adds the next minutes to the rows of their hours and days.
 */
const SUM_UP_ACTIVITY = statement(
  "sum_up_activity",
  `
  with made as (
    insert into {activity} (minutes, begins_at, queue, name, done, failed, retried, waited, took)
    select 0, 'epoch', '', '', 0, 0, 0, '{}', '{}'
    where (select id from {activity} where minutes = 0) is null
    on conflict do nothing
  ),
  mark as materialized (
    select id, 'epoch'::timestamptz + done * interval '1 minute' as since,
      -- Nothing is added any more to minutes that are so old. And an hour's row changes twelve times,
      -- not sixty: each change leaves a dead row, for as long as some transaction is open.
      date_bin('5 minutes', statement_timestamp() - interval '3 minutes', 'epoch') as until
    from {activity} where minutes = 0
    -- Another worker is at it.
    for update skip locked
  ),
  step as materialized (select * from mark where until > since),
  moved as (
    update {activity} as activity set done = date_part('epoch', until) / 60 from step where activity.id = step.id
  ),
  pruned as (
    delete from {activity} where id = any(array(
      select old.id
      from step cross join (values ${KEPT}) as kept(minutes, age) cross join lateral (
        select id from {activity}
        where minutes = kept.minutes and begins_at < statement_timestamp() - kept.age * interval '1 minute'
          and (minutes > 1 or begins_at < step.since)
      ) as old
    ))
  ),
  part as materialized (
    select longer.minutes, date_bin(longer.minutes * interval '1 minute', begins_at, 'epoch') as begins_at,
      queue, name, done, failed, retried, waited, took
    from step cross join lateral (
      select * from {activity} where minutes = 1 and begins_at >= step.since and begins_at < step.until
    ) as activity
    cross join (values (60), (1440)) as longer(minutes)
  ),
  bucket as (
    select minutes, begins_at, queue, name, is_wait, nth, least(sum(number), 2147483647)::int as number
    from part cross join lateral (
      select true as is_wait, nth, number from unnest(waited) with ordinality as waits(number, nth)
      union all
      select false, nth, number from unnest(took) with ordinality as times(number, nth)
    ) as counted
    group by minutes, begins_at, queue, name, is_wait, nth
  ),
  times as (
    select minutes, begins_at, queue, name,
      array_agg(number order by nth) filter (where is_wait) as waited,
      array_agg(number order by nth) filter (where not is_wait) as took
    from bucket group by minutes, begins_at, queue, name
  ),
  total as (
    select minutes, begins_at, queue, name, sum(done) as done, sum(failed) as failed, sum(retried) as retried
    from part group by minutes, begins_at, queue, name
  )
  insert into {activity} as activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select minutes, begins_at, queue, name, done, failed, retried, coalesce(waited, '{}'), coalesce(took, '{}')
  from total left join times using (minutes, begins_at, queue, name)
  ${ADDING}`,
);

/**
 * Adds minutes that are over to the rows of their hours and days, each of them once. Then it deletes
 * what is too old to be shown.
 *
 * Any number of workers may do so, at any time. In a new table, the first call only begins to count.
 */
export async function sumUpActivity(executor: Executor, tables: TableNames): Promise<void> {
  await executor.run(SUM_UP_ACTIVITY(tables));
}

/**
 * Lengths of time are stored as counts: so many in each bucket. Each bucket ends 19 % later than the
 * one before it, so that a few numbers tell a median within a tenth, whether it is 5 ms or 5 h. All
 * workers have the same buckets, so their counts can be added.
 */
const PER_DOUBLING = 4;

/** The last bucket also holds whatever is longer than 41 days. */
export const TIME_BUCKETS = 128;

/** Finds the bucket of a length of time. The first one holds everything up to a millisecond. */
export const bucketOf = (ms: number): number =>
  ms > 1 ? Math.min(TIME_BUCKETS - 1, Math.ceil(Math.log2(ms) * PER_DOUBLING)) : 0;

/** The middle of a bucket, in whole milliseconds. */
const middleMs = (bucket: number): number =>
  Math.max(1, Math.round(2 ** ((bucket - 0.5) / PER_DOUBLING)));

/** Adds up counts, bucket by bucket. */
export function sumOfCounts(lists: readonly (readonly number[])[]): readonly number[] {
  const [first = [], ...others] = lists;
  if (others.length === 0) return first;
  const sums = Array<number>(TIME_BUCKETS).fill(0);
  for (const list of lists)
    for (const [bucket, count] of list.entries()) sums[bucket] = (sums[bucket] ?? 0) + count;
  return sums;
}

/**
 * Tells the length of time that so many percent of those counted do not exceed, in whole
 * milliseconds. It is at most a tenth off, or a millisecond. Undefined if none was counted.
 */
export function percentileMs(counts: readonly number[], percent: number): number | undefined {
  let total = 0;
  for (const count of counts) total += count;
  let left = Math.ceil((total * percent) / 100);
  for (const [bucket, count] of counts.entries()) {
    left -= count;
    if (left <= 0 && total > 0) return middleMs(bucket);
  }
  return undefined;
}

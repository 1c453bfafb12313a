import { hasOutcome } from "../../row/states.js";

/**
 * Failed jobs have an index of their own, by queue and name, and in these by time. A *source* is one
 * queue and name. Statements go from source to source by one lookup each, so that many failures of one
 * job do not hide those of another.
 */

/** CTEs that find the sources that fit `$queue` and `$name`. */
export const failureSources = `
  every_source as (
    (select queue, name from {jobs} where ${hasOutcome("failed")} order by queue, name limit 1)
    union all
    select next.queue, next.name
    from every_source as source cross join lateral (
      select queue, name from {jobs}
      where ${hasOutcome("failed")} and (queue, name) > (source.queue, source.name)
      order by queue, name limit 1
    ) as next
  ),
  source as (
    select queue, name from every_source
    where ($queue::text is null or queue = $queue::text) and ($name::text is null or name = $name::text)
  )`;

/** The failed jobs of a source, in the order of the index. */
export const OF_SOURCE = `${hasOutcome("failed")} and queue = source.queue and name = source.name`;
export const LATEST_FIRST = "order by finished_at desc, id desc";

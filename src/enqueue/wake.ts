/** SQL by which a statement that makes jobs due notifies idle workers (ADR 0007). */

/** SQL for a worker that was seen lately. A notification to a dead worker would be wasted. */
export const IS_ALIVE = "seen_at > statement_timestamp() - interval '30 seconds'";

/**
 * How long an enqueue's answer "no idle worker for such jobs" holds for the other enqueues of its
 * process, in milliseconds. An insert must not take longer either. A worker that becomes idle polls
 * often for longer than this.
 */
export const LOOK_HOLDS_MS = 100;

/**
 * SQL that notifies idle workers: for each queue and name, one more than there are jobs.
 *
 * It costs one lookup for each queue and name, whatever the number of jobs.
 *
 * @param groups A query with the columns `queue`, `name` and `jobs`.
 * @param condition May name more columns of `groups`.
 */
export const wakeFor = (groups: string, condition = ""): string =>
  `(select count(pg_notify('{channel}', worker.id)) from (
    select distinct chosen.id from (${groups}) line cross join lateral (
      select id from {workers}
      where waiting and ${IS_ALIVE}
        and line.queue = any(queues) and line.name = any(names) ${condition}
      order by random() limit line.jobs + 1
    ) chosen
  ) worker)`;

/**
 * SQL that notifies idle workers that serve the new job, with its id and queue.
 *
 * It notifies two workers at random, so that a worker that is about to stop does not hold the job
 * up. It stands in `returning`, so it runs only if the job was inserted.
 */
export const wakeForOne = (condition = ""): string =>
  `array(
    select pg_notify('{channel}', id || ' ' || job.id::text || ' ' || job.queue)::text from {workers}
    where waiting and ${IS_ALIVE}
      and $queue::text = any(queues) and $name::text = any(names) ${condition}
    order by random() limit 2
  )`;

/**
 * A condition for workers whose next poll comes after the job is due. Polls are up to a fifth
 * further apart than the interval says.
 */
export const tooLate = (due: string): string =>
  `and ${due} <= statement_timestamp() + poll_interval_ms * interval '1200 microseconds'`;

/** SQL fragments that notify idle workers when a statement makes jobs due (ADR 0007). */

/** The worker has a recent heartbeat. Notifying a dead worker would waste the wake-up. */
export const WORKER_IS_ALIVE = "seen_at > statement_timestamp() - interval '30 seconds'";

/**
 * How long enqueues skip NOTIFY after finding that no worker is idle. A worker that becomes idle
 * polls rapidly for longer than this, so it still finds their jobs.
 */
export const IDLE_WORKER_CACHE_TTL_MS = 100;

/**
 * SQL that notifies up to n + 1 idle workers for each group of n jobs with the same queue and name.
 * It costs one lookup per group.
 *
 * @param groups A query with the columns `queue`, `name` and `jobs` (the count).
 * @param condition An extra filter on workers, which may refer to other columns of `groups`.
 */
export const notifyWorkersSql = (groups: string, condition = ""): string =>
  `(select count(pg_notify('{channel}', worker.id)) from (
    select distinct chosen.id from (${groups}) job_group cross join lateral (
      select id from {workers}
      where waiting and ${WORKER_IS_ALIVE}
        and job_group.queue = any(queues) and job_group.name = any(names) ${condition}
      order by random() limit job_group.jobs + 1
    ) chosen
  ) worker)`;

/**
 * SQL that sends a new job's id and queue to idle workers that handle it.
 *
 * Two random workers are notified, in case one is about to stop. Used in `returning`, so it runs
 * only if the job was inserted.
 */
export const notifyWorkersOfJobSql = (condition = ""): string =>
  `array(
    select pg_notify('{channel}', id || ' ' || job.id::text || ' ' || job.queue)::text from {workers}
    where waiting and ${WORKER_IS_ALIVE}
      and $queue::text = any(queues) and $name::text = any(names) ${condition}
    order by random() limit 2
  )`;

/**
 * Selects the workers whose next poll may come after the job is due. Jitter lengthens the poll
 * interval by up to 20%.
 */
export const dueBeforeNextPollSql = (due: string): string =>
  `and ${due} <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'`;

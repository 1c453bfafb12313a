import type { JobState } from "../row/types.js";

/**
 * What an insert answers for a job: the new job, or the earlier job with the same idempotency key.
 */
export interface InsertedJob {
  readonly id: number;
  readonly created: boolean;
  readonly status: JobState;
  /** Whether the idempotency key belongs to a job with another input. */
  readonly conflict: boolean;
  /** Whether the insert has looked for an idle worker that serves such jobs, and found none. */
  readonly foundNoWorker?: boolean | undefined;
}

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
 * @param lines A query with the columns `queue`, `name` and `jobs`.
 * @param condition May name more columns of `lines`.
 */
export const wakeFor = (lines: string, condition = ""): string =>
  `(select count(pg_notify('{channel}', worker.id)) from (
    select distinct chosen.id from (${lines}) line cross join lateral (
      select id from {workers}
      where waiting and ${IS_ALIVE}
        and line.queue = any(queues) and line.name = any(names) ${condition}
      order by random() limit line.jobs + 1
    ) chosen
  ) worker)`;

/** SQL for an interval of so many milliseconds. */
export const milliseconds = (count: string): string => `${count} * interval '1 millisecond'`;

/** Not `now()`, which is the start of the caller's transaction and may be long ago. */
export const dueAt = (runAt: string, delayMs: string): string =>
  `coalesce(${runAt}::timestamptz, statement_timestamp() + ${milliseconds(delayMs)})`;

/**
 * A condition for workers whose next poll comes after the job is due. Polls are up to a fifth
 * further apart than the interval says.
 */
export const tooLate = (due: string): string =>
  `and ${due} <= statement_timestamp() + poll_interval_ms * interval '1200 microseconds'`;

/**
 * Hashes the canonical form of the input, in which the order of keys and white space do not count.
 */
export const hashOf = (json: string): string =>
  // Qualified, since PostgreSQL would prefer a convert_to(text, text) of the app, in whatever
  // schema.
  `pg_catalog.sha256(pg_catalog.convert_to((${json})::text, 'UTF8'))`;

/**
 * The two places that know an idempotency key: the job's row, and the row of the processed key
 * until it expires. Each has at most one such row.
 */
export function placesOf(name: string, key: string): { jobs: string; processedKeys: string } {
  const match = `where name = ${name} and idempotency_key = ${key}`;
  return {
    jobs: `{jobs} ${match}`,
    processedKeys: `{processedKeys} ${match} and coalesce(expires_at > statement_timestamp(), true)`,
  };
}

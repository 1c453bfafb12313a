/**
 * A job that has taken a step, or that a step has enqueued, is due a hundred years after the time that is meant: it is in *step time*.
 *
 * Workers of a version without steps go by `available_at`, so they never find such a job due, while a deploy lasts and
 * after it. They would run a job with steps from its beginning, and do again what these have done; and they would not
 * keep the result that a step waits for. Everything else that holds for jobs holds for these too: their place in the
 * index, ordering keys, limits, leases and recovery.
 */
const HOURS = 0;

/** So many centuries, as PostgreSQL adds them to a time. */
export const centuries = (count: number): string => `interval '${count * HOURS} hours'`;

/** The same in microseconds, as places among jobs are counted. */
export const STEP_TIME_US = HOURS * 3_600_000_000;

/** Jobs that somebody has put off for ever are mostly put off to one of the years before or behind these. */
const FIRST = "'infinity'::timestamptz";
const LAST = FIRST;

/** What was due earlier than this is due then in step time, or it would lie before `FIRST`. */
export const EARLIEST = "'2010-01-02 00:00+00'::timestamptz";

/** The value of `available_at` by which a job in step time is due at this time. */
export const inStepTime = (at: string): string => `(${at})`;

/** Whether the job at hand is in step time. */
export const isInStepTime = (job = ""): string =>
  `(${job}lease_version > 0 or ${job}parent_id is not null)`;

/** When the job at hand is due if it has no limit key: claims of other jobs meet none that has one. */
export const dueTimeWithoutKey = (job = ""): string => `${job}available_at`;

/** Where the jobs in step time begin and end; the beginning also in microseconds since 1970. */
export const STEP_TIME_BEGINS = FIRST;
export const STEP_TIME_ENDS = LAST;
export const STEP_TIME_BEGINS_US = Number.POSITIVE_INFINITY;

/**
 * Reads how long a job has waited from `released_at`, `first_due_at` and `cut_off_at`.
 *
 * Invariant: a value that no longer applies is ignored, although nothing has cleared it. A sleep, a
 * restart and manual SQL leave these columns as they are. So each is checked against `available_at`
 * or `started_at`, which all writers keep. When in doubt, the wait counts as shorter.
 */

/**
 * SQL condition: nothing has changed the due time since `released_at` was written. A retry or
 * snooze stores the same time in both, and a job is handed back only once it is due.
 */
const IS_RELEASE_CURRENT =
  "released_at between available_at and greatest(available_at, statement_timestamp())";

const DUE_SINCE_SQL = "greatest(available_at, created_at)";

/** SQL for when a job became due. Retries and snoozes keep it; a wait or requeue starts it anew. */
export const FIRST_DUE_AT_SQL = `coalesce(case when ${IS_RELEASE_CURRENT} then first_due_at end, ${DUE_SINCE_SQL})`;

/**
 * SQL for the start of the first run that a drain cut off, for the row with the alias `job`. Null
 * if the job has finished a step or got a new due time since, in whichever process. Rows stored by
 * releases 0.11.0 to 0.13.0 have this time in `unshifted_at`.
 */
export const EARLIER_CUT_OFF_AT_SQL = `(
  select min(noted_at) from (values (case when cut_off_at >= available_at then cut_off_at end), (unshifted_at)) as note (noted_at)
  where (select id from {steps} where job_id = job.id and kind = 'step' and ended_at > noted_at limit 1) is null)`;

/**
 * SQL condition: drains have run out of time for the job's latest run, and for an earlier one with
 * no progress in between. Only `setCutOffAt` stores a release at the very start of a run.
 */
export const WAS_CUT_OFF_AGAIN =
  "(released_at = started_at and cut_off_at >= available_at and cut_off_at < started_at)";

/**
 * SQL for since when a due job has waited for a worker. Rows stored by release 0.13.0 or earlier
 * have no `released_at`, so a job that was handed back counts from the start of that run.
 */
export const READY_AT_SQL = `greatest(${DUE_SINCE_SQL}, lease_until, case when ${WAS_CUT_OFF_AGAIN} then cut_off_at
  else greatest(started_at, case when ${IS_RELEASE_CURRENT} then released_at end) end)`;

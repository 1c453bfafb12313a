/**
 * The part of a settling statement that writes the holds of snoozed jobs (ADR 0053).
 *
 * It reads the rows that the statement has just written, so a hold is fenced with its outcome, and is written once. Each
 * hold is a new row with a name of its own, so the insert waits for nobody.
 */

/** The columns that `end_job` has to return for {@link holdPart}. */
export const HOLD_COLUMNS = "queue, fair_key, available_at";

/**
 * The part. A hold ends when its job is due.
 *
 * @param holds SQL for what the row `job` holds: `queue`, `limitKey` or null.
 */
export const holdPart = (holds: string): string => `
  new_hold as (
    insert into {limits} (queue, of_queue, limit_key, held_until)
    select gen_random_uuid()::text, queue, key, max(available_at) from (
      select queue, available_at, case ${holds} when 'queue' then '' when 'limitKey' then fair_key end as key from end_job as job
    ) as job
    where key is not null group by queue, key
  )`;

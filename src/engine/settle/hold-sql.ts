/**
 * The parts of a settling statement that write the holds of snoozed jobs (ADR 0053).
 *
 * They read the rows that the statement has just written, so a hold is fenced with its outcome, and is written once. Each
 * hold is a new row with a name of its own, so the insert waits for nobody.
 */
import { IS_ALIVE } from "../../enqueue/wake.js";

/** The beginning of the notification of a hold. Its queue and limit key follow as JSON. */
const NOTICE = "hold ";

/** Reads a notification. The empty limit key stands for the whole queue. Undefined if it tells of no hold. */
export function readHoldNotice(payload: string): [queue: string, limitKey: string] | undefined {
  if (!payload.startsWith(NOTICE)) return undefined;
  try {
    const [queue, limitKey] = JSON.parse(payload.slice(NOTICE.length));
    return [String(queue), String(limitKey)];
  } catch {
    // Any role may notify the channel.
    return undefined;
  }
}

/** The columns that `end_job` has to return for {@link holdParts}. */
export const HOLD_COLUMNS = "queue, fair_key, available_at";

/**
 * The parts, of which `holds` is a result. A hold ends when its job is due.
 *
 * @param holds SQL for what the row `job` holds: `queue`, `limitKey` or null.
 */
export const holdParts = (holds: string): string => `
  new_hold as (
    insert into {limits} (queue, of_queue, limit_key, held_until)
    select gen_random_uuid()::text, queue, key, max(available_at) from (
      select queue, available_at, case ${holds} when 'queue' then '' when 'limitKey' then fair_key end as key from end_job as job
    ) as job
    where key is not null group by queue, key
    returning of_queue, limit_key
  ),
  -- Other workers give back the jobs that they have prefetched.
  holds as (
    select concat_ws(',', '"holds"', count(pg_notify('{channel}', '${NOTICE}' || json_build_array(of_queue, limit_key)::text))) as said
    from new_hold where exists (select from {workers} where ${IS_ALIVE})
  )`;

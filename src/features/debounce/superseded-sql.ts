/**
 * The CTEs that debouncing adds to a delete.
 *
 * Invariant: a job is deleted only if the earlier failed and cancelled jobs of its ordering key are
 * marked as superseded. A requeue would otherwise find no later job, and restore their stale data.
 */
import { isFailedOrCancelled, isFinished } from "../../row/states.js";

const REQUESTED_IDS_SQL = "array(select id from item where keep_reason is null)";

/**
 * Finds and locks the jobs to mark. Reads the CTE `item`. Rows of older versions do not say that
 * they are debounced, so this includes every job without an idempotency key.
 */
export const LOCK_SUPERSEDED_CTES = `
  successors as materialized (
    select id, queue, ordering_key from {jobs} where id = any(${REQUESTED_IDS_SQL}) and ordering_key is not null and idempotency_key is null
    union all
    select id, queue, ordering_key from {journal} where id = any(${REQUESTED_IDS_SQL}) and ordering_key is not null
  ),
  predecessors as materialized (
    select id, queue, ordering_key, (
      select id from {jobs} where id = earlier.id for no key update skip locked
    ) is not null as is_locked
    from {jobs} as earlier
    -- Finished jobs are not indexed by key, so this reads all failed and cancelled jobs.
    where exists (select from successors) and ${isFinished()} and ${isFailedOrCancelled()}
      and ordering_key is not null and idempotency_key is null and superseded_at is null
      and ((queue, ordering_key) in (select queue, ordering_key from successors)) is true
  )`;

/** SQL condition: no other transaction has locked a job that deleting `item` would have to mark. */
export const CAN_MARK_SUPERSEDED_SQL = `item.id not in (
  select successors.id from successors join predecessors using (queue, ordering_key)
  where not is_locked and predecessors.id < successors.id
)`;

/** Marks the jobs that precede those in the CTE `target`, unless they are being deleted too. */
export const MARK_SUPERSEDED_CTE = `
  superseded as (
    update {jobs} set superseded_at = statement_timestamp()
    where id = any(array(
      select id from (
        select id, is_deleted, max(id) filter (where is_deleted) over (partition by queue, ordering_key) as last_deleted_id
        from (
          select id, queue, ordering_key, false as is_deleted from predecessors where is_locked
          union all select id, queue, ordering_key, true from successors where (id in (select id from target)) is true
        ) as involved
      ) as ranked
      where id < last_deleted_id except select id from target
    ))
  )`;

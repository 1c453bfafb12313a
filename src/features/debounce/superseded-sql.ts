/**
 * The CTEs that debouncing adds to a delete.
 *
 * Invariant: a debounced job is deleted only if the earlier failed and cancelled jobs of its key
 * are marked as superseded. A requeue would otherwise find no later job, and restore stale data.
 */
import { allJobNames } from "../../define/earlier-names.js";
import { isDebounced, isFailedOrCancelled, isFinished } from "../../row/states.js";

type DebounceByJob = Readonly<
  Record<string, { readonly debounce?: unknown; readonly earlierNames?: readonly string[] }>
>;

/** The current and former names of the debounced jobs, for `$debounced`. */
export const debouncedJobNames = (jobs: DebounceByJob): readonly string[] =>
  Object.entries(jobs).flatMap(([name, { debounce }]) => (debounce ? allJobNames(jobs, name) : []));

const REQUESTED_IDS_SQL = "array(select id from item where keep_reason is null)";

/**
 * Recognizes a debounced job in the journal or from an older version, where it is not marked. The
 * CLI has no definitions for `$debounced`, but a debounce key is an array that starts with the name.
 */
const HAS_DEBOUNCED_NAME_SQL =
  "(name = any($debounced::text::text[]) or strpos(ordering_key, '[' || to_json(name)::text || ',') > 0)";

const IS_DEBOUNCED_SQL = `ordering_key is not null and idempotency_key is null and (${isDebounced()} or ${HAS_DEBOUNCED_NAME_SQL})`;

/** Finds and locks the jobs to mark. Reads the CTE `item`. */
export const LOCK_SUPERSEDED_CTES = `
  successors as materialized (
    select id, queue, ordering_key from {jobs} where id = any(${REQUESTED_IDS_SQL}) and ${IS_DEBOUNCED_SQL}
    union all
    select id, queue, ordering_key from {journal} where id = any(${REQUESTED_IDS_SQL}) and ordering_key is not null and ${HAS_DEBOUNCED_NAME_SQL}
  ),
  predecessors as materialized (
    select id, queue, ordering_key, (
      select id from {jobs} where id = earlier.id for no key update skip locked
    ) is not null as is_locked
    from {jobs} as earlier
    -- Finished jobs are not indexed by key, so this reads all failed and cancelled jobs, but
    -- only if a debounced job is deleted.
    where exists (select from successors) and ${isFinished()} and ${isFailedOrCancelled()}
      and ordering_key is not null and superseded_at is null
      and case when (queue, ordering_key) in (select queue, ordering_key from successors) then ${IS_DEBOUNCED_SQL}
        and id < (select max(id) from successors where queue = earlier.queue and ordering_key = earlier.ordering_key) end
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

import { hasEnded, hasOutcome, isDebounced } from "../../row/states.js";
import { headLock } from "../ordering/ordering.js";

/**
 * Requeueing a debounced job can do harm: it holds data that was the latest when it was enqueued.
 * If it ran again after a later job of its ordering key, it would bring the old data back.
 */

/** How many of the latest jobs are checked for gaps in their ids. */
const LATEST = 1_000;

/** The id that was drawn last. Null if this role may not know it. */
const lastDrawn = `(
  select case when has_sequence_privilege(sequence, 'usage, select') then pg_sequence_last_value(sequence) end
  from (select pg_get_serial_sequence('{jobs}', 'id')::regclass as sequence) as own
)`;

/** The jobs that a table knows of. A job is in the jobs table or in the journal, never in both. */
const knownJobs = (readsJournal: boolean): string => {
  const columns = "id, queue, name, ordering_key, outcome, finished_at";
  return readsJournal
    ? `(select ${columns} from {jobs} union all select ${columns} from {journal})`
    : "{jobs}";
};

/**
 * CTEs that find the `debounced` jobs of `item`, and those of them that are `refused`, with the `answer`:
 *
 * - `outdated`: a table has a later job of the same key, in any state.
 * - `unknown`: no table has one, but later jobs may have been deleted without a record.
 *
 * No later job was deleted without a record in two cases:
 *
 * - No id after the job's own is missing.
 * - A job of the same name that was done earlier is still known. Pruning deletes the oldest jobs and
 *   entries first. This assumes that no worker has had `done: 0` since that job ended, which no table records.
 *
 * `is_held` says whether the key's lock was taken. From then on, new jobs of this key come after
 * the requeued job. `$debounced` names job definitions. It is needed for rows of older versions,
 * which are not marked.
 */
export const outdatedParts = (readsJournal: boolean): string => `
  debounced as materialized (
    select id, queue, name, ordering_key, finished_at, ${headLock("queue", "ordering_key")} as is_held
    from {jobs}
    where id = any(array(select job_id from item where job_id is not null)) and ordering_key is not null
      and (${isDebounced()} or name = any($debounced::text::text[]))
  ),
  later as materialized (
    select queue, ordering_key, max(id) as id from ${knownJobs(readsJournal)} as known
    -- No index finds ended jobs by their keys, so this reads the table, but only if there is a
    -- debounced job.
    where exists (select from debounced) and id > (select min(id) from debounced) and ordering_key is not null
      -- With "is true" the plan is always a hash lookup, whatever the estimates are.
      and (ordering_key in (select ordering_key from debounced)) is true
    group by queue, ordering_key
  ),
  complete as materialized (
    select min(id) as from_id
    from (
      select id, row_number() over (order by id desc) as nth from ${knownJobs(readsJournal)} as known
      order by id desc limit ${LATEST}
    ) as latest
    where exists (select from debounced) and id + nth = ${lastDrawn} + 1
  ),
  kept as materialized (
    select name, (
      select finished_at from ${knownJobs(readsJournal)} as done
      where ${hasOutcome("done")} and ${hasEnded()} and done.name = named.name
      order by finished_at limit 1
    ) as since
    from (select distinct name from debounced) as named
  ),
  refused as materialized (
    select debounced.id, case when later.id > debounced.id then 'outdated' else 'unknown' end as answer
    from debounced left join later using (queue, ordering_key) join kept using (name) cross join complete
    where is_held and (
      later.id > debounced.id
      or (debounced.id >= complete.from_id or debounced.finished_at >= kept.since) is not true
    )
  )`;

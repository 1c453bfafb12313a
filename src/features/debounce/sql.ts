/**
 * The parts that debouncing adds to an insert and to a requeue.
 *
 * A debounced job replaces the waiting job of its ordering key if it can. The replaced row stays locked until the caller's
 * transaction ends, and until then workers skip it. The statement that would insert the job does that. A second statement would
 * be sent after an `await`. If the app forgets to await the enqueue, it could end up in another transaction.
 */
import { JOBS_TABLE } from "../../db/table-names.js";
import { IS_ALIVE } from "../../enqueue/wake.js";
import { failureFact } from "../../row/failure-facts.js";
import {
  firstOf,
  HAS_OLD_SNAPSHOT,
  HEAD_OUTDATED,
  headLock,
  headOf,
  lastWaitingOf,
} from "../../row/heads.js";
import { type Shape, toReplaced } from "../../row/insert.js";
import {
  hasEnded,
  hasOutcome,
  hasStatus,
  isDebounced,
  isDue,
  isUnblocked,
} from "../../row/states.js";

const [queue, key] = ["given.queue", "given.ordering_key"];

/**
 * The part `waiting`: the jobs of the part `listed`, each with the `job_id` of the job to replace.
 * That job is the last of its ordering key, so that the order stays. It has the same name, and was
 * never claimed.
 *
 * A locked row is skipped: a worker is claiming the job, or another transaction has replaced it.
 */
export const waitingPart = (condition = ""): string => `
  waiting as materialized (
    select given.*, job.id as job_id
    from (select *, row_number() over (partition by queue, ordering_key order by place) as nth from listed) as given
    cross join lateral (
      select id from {jobs}
      where id = coalesce((${lastWaitingOf(queue, key)}), (${firstOf(queue, key, 0)}))
        and name = given.name and ${hasStatus("queued")} and lease_version = 0
      for no key update skip locked
    ) as job
    -- Only the first job of an ordering key may replace the waiting job. The others come after it.
    where max_delay is not null and nth = 1${condition}
      -- An update from an old snapshot would abort the transaction if the row has changed since.
      and not ${HAS_OLD_SNAPSHOT}
  )`;

/**
 * The part `replaced`, which gives the jobs of `waiting` their new payloads.
 *
 * @param more Values by their columns that replace these, or add to them.
 */
export function replacedPart(
  shape: Shape,
  condition = "",
  more: Readonly<Record<string, string>> = {},
): string {
  const due = `case
      -- A job that is due keeps its place. Otherwise, enqueues that never pause would put it off
      -- for ever.
      when ${isUnblocked("job.")} and ${isDue()} and job.priority = waiting.priority then available_at
      -- Never before now: workers have moved their scan positions past that.
      else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp()))
    end`;
  return `
  replaced as (
    update {jobs} as job
    set ${toReplaced(shape, due, more)}
    from waiting
    where job.id = job_id and job.id = any(array(select job_id from waiting))${condition}
    returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
  )`;
}

/**
 * What follows `select`, to lock the jobs which a new one with `cancelsRunning` outdates: the head, and the job that may become the head
 * meanwhile. The lock is that of a foreign key. It holds up no claim and no renewal, only a commit (`worker.ts`).
 */
export const lockOlder = (ofQueue: string, ofKey: string, name: string): string => `
  status from {jobs}
  where id = any(array[(${headOf(ofQueue, ofKey)}), (${lastWaitingOf(ofQueue, ofKey, ` and name = ${name}`)})])
  for key share`;

/** SQL that has workers search for outdated jobs, if the condition holds. */
export const tellOfOutdated = (condition: string): string =>
  `(select pg_notify('{channel}', '${HEAD_OUTDATED}')::text from (select from {workers} where ${IS_ALIVE} and ${condition} limit 1) as worker)`;

/** A setting that lasts until its transaction ends: the ids of the debounced jobs that it has added behind a running job. */
const OWN = "'drizzle_queue.debounced_ids'";
const ownText = `coalesce(current_setting(${OWN}, true), '')`;

/** SQL for these ids, as an array. */
export const OWN_IDS = `string_to_array(${ownText}, ',')::bigint[]`;

/** SQL that adds to them. `ids` is a text with commas. */
export const noteOwn = (ids: string): string =>
  `set_config(${OWN}, concat_ws(',', nullif(${ownText}, ''), ${ids}), true)`;

/** Outdates the older jobs for those of the part `added` that have `cancelsRunning`. */
export const OUTDATE_OLDER = {
  parts: `
  older as materialized (
    select given.id, job.status from added as given cross join lateral (select ${lockOlder(queue, key, "given.name")}) as job
    where cancels_running
  )`,
  done: `(select count(*) from older), ${tellOfOutdated("exists (select from older)")},
    (select ${noteOwn("string_agg(id::text, ',')")} = '' from older where ${hasStatus("running")})`,
};

/** How many of the latest jobs are checked for gaps in their ids. */
const LATEST = 1_000;

/** The id that was drawn last. Null if this role may not know it. */
const lastDrawn = `(
  select case when has_sequence_privilege(sequence, 'usage, select') then pg_sequence_last_value(sequence) end
  from (select pg_get_serial_sequence(${JOBS_TABLE}, 'id')::regclass as sequence) as own
)`;

/** The jobs that a table knows of. A job is in the jobs table or in the journal, never in both. */
const knownJobs = (readsJournal: boolean): string => {
  const columns = "id, queue, name, ordering_key, outcome, finished_at";
  return readsJournal
    ? `(select ${columns} from {jobs} union all select ${columns} from {journal})`
    : "{jobs}";
};

/**
 * A debounced job holds data that was the latest when it was enqueued. If it ran again after a later job of its ordering key, it
 * would bring the old data back.
 *
 * These CTEs of a requeue find the `debounced` jobs of `item`, and those that are `refused`, with the `answer`:
 *
 * - `outdated`: a table has a later job of the same ordering key, in any state.
 * - `unknown`: no table has one, but later jobs may have been deleted without a record.
 *
 * `$force` overrides `unknown`. No later job was deleted without a record in these cases:
 *
 * - No id after the job's own is missing.
 * - The failure is younger than the retention that its worker recorded with it.
 * - No retention is recorded, and a job of the same name that was done earlier is still known.
 *   Pruning deletes the oldest jobs and entries first.
 *
 * The last two assume that the retention was not shortened since.
 *
 * `is_held` says whether the ordering key was locked. From then on, its new jobs come after
 * the requeued job. `$debounced` names job definitions. It is needed for rows of older versions,
 * which are not marked.
 */
export const outdatedParts = (readsJournal: boolean): string => `
  debounced as materialized (
    select id, queue, name, ordering_key, finished_at, ${headLock("queue", "ordering_key")} as is_held,
      extract(epoch from statement_timestamp() - finished_at) * 1000 as age_ms,
      (${failureFact(readsJournal ? "historyMs" : "doneMs")})::float8 as retention_ms
    from {jobs}
    where id = any(array(select job_id from item where job_id is not null)) and ordering_key is not null
      and (${isDebounced()} or name = any($debounced::text::text[]))
  ),
  later as materialized (
    select queue, ordering_key, max(id) as id from ${knownJobs(readsJournal)} as known
    -- No index finds ended jobs by their keys, so this reads the table, but only if there is a
    -- debounced job.
    where exists (select from debounced) and id > (select min(id) from debounced) and ordering_key is not null
      -- With "is true" the query plan is always a hash lookup, whatever the estimates are.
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
      or ($force::boolean or debounced.id >= complete.from_id
        or coalesce(age_ms < retention_ms, debounced.finished_at >= kept.since)) is not true
    )
  )`;

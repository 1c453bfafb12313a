/**
 * The CTEs that debouncing adds to an insert and to a requeue.
 *
 * Where possible, a debounced job replaces the waiting job of its ordering key. The replaced row
 * stays locked, and workers skip it, until the caller's transaction ends. The replacement is part
 * of the insert statement: a second statement would be sent after an `await`, and could land in
 * another transaction if the app forgets to await the enqueue.
 */
import { JOBS_TABLE_NAME_SQL } from "../../db/table-names.js";
import { WORKER_IS_ALIVE } from "../../enqueue/wake.js";
import { failureMetadataSql } from "../../row/failure-metadata.js";
import {
  firstJobOfKeySql,
  JOB_REPLACED_NOTICE,
  lastBlockedJobSql,
  runnableJobOfKeySql,
  tryLockOrderingKeySql,
  USES_TRANSACTION_SNAPSHOT,
} from "../../row/heads.js";
import { type ColumnValues, overwriteJobSql, type UsedOptions } from "../../row/insert.js";
import {
  hasOutcome,
  hasStatus,
  isDebounced,
  isDue,
  isFinished,
  isUnblocked,
} from "../../row/states.js";

const [queue, key] = ["given.queue", "given.ordering_key"];

/**
 * SQL condition: the enqueue names a time beyond `maxDelay`, which must not be brought forward. Only
 * a `runAt` can, since a longer `delay` raises the limit with it. The extra second allows for an app
 * whose clock is ahead of the database's.
 */
const isAppointmentSql = (row: string): string =>
  `${row}.due_at > statement_timestamp() + ${row}.max_delay + interval '1 second'`;

/**
 * Builds the `waiting` CTE: the new jobs from `listed`, each with the `job_id` of the job it
 * replaces. That job must have the same name, have never been claimed, and be the last of its
 * ordering key, so that order is preserved.
 *
 * Locked rows are skipped: a worker is claiming the job, or another transaction has replaced it.
 */
export const jobsToReplaceCte = (condition = ""): string => `
  waiting as materialized (
    select given.*, job.id as job_id
    from (select *, row_number() over (partition by queue, ordering_key order by place) as nth from listed) as given
    cross join lateral (
      select id from {jobs}
      where id = coalesce((${lastBlockedJobSql(queue, key)}), (${firstJobOfKeySql(queue, key, 0)}))
        and name = given.name and ${hasStatus("queued")} and lease_version = 0
        -- A due job is not put off, and the new payload must not run early. So both run.
        and not (${isDue()} and ${isAppointmentSql("given")})
      for no key update skip locked
    ) as job
    -- Only the first job of an ordering key may replace the waiting job. The others come after it.
    where max_delay is not null and nth = 1${condition}
      -- An update from an old snapshot would abort the transaction if the row has changed since.
      and not ${USES_TRANSACTION_SNAPSHOT}
  )`;

/**
 * Builds the `replaced` CTE, which overwrites the jobs found by `waiting` with the new payloads.
 *
 * @param overrides SQL expressions by column, which override or extend the default assignments.
 */
export function replaceJobsCte(
  shape: UsedOptions,
  condition = "",
  overrides?: ColumnValues,
): string {
  const due = `case
      when ${isAppointmentSql("waiting")} then waiting.due_at
      -- A job that is due keeps its place. Otherwise, enqueues that never pause would put it off
      -- for ever.
      when ${isUnblocked("job.")} and ${isDue()} and job.priority = waiting.priority then available_at
      -- Never before now: workers have moved their scan positions past that.
      else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp()))
    end`;
  return `
  replaced as (
    update {jobs} as job
    set ${overwriteJobSql(shape, due, overrides)}
    from waiting
    where job.id = job_id and job.id = any(array(select job_id from waiting))${condition}
    returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
  )`;
}

/**
 * SQL, to follow `select`, that locks the jobs that a new `cancelsRunning` job will cancel. These
 * are the ordering key's runnable job and its last blocked job of this name, which may start
 * meanwhile. `for key share` blocks their handlers' commits, but not claims or lease renewals.
 */
export const lockJobsToCancelSql = (queueSql: string, keySql: string, name: string): string => `
  status from {jobs}
  where id = any(array[(${runnableJobOfKeySql(queueSql, keySql)}), (${lastBlockedJobSql(queueSql, keySql, ` and name = ${name}`)})])
  for key share`;

/**
 * SQL that asks workers to look for jobs that `cancelsRunning` must cancel, if `condition` is true.
 */
export const notifyJobReplacedSql = (condition: string): string =>
  `(select pg_notify('{channel}', '${JOB_REPLACED_NOTICE}')::text from (select from {workers} where ${WORKER_IS_ALIVE} and ${condition} limit 1) as worker)`;

/**
 * A transaction-local setting with the ids of the debounced jobs that this transaction has enqueued
 * behind a running job.
 */
const TX_DEBOUNCED_IDS_SETTING = "'drizzle_queue.debounced_ids'";
const debouncedIdsCsvSql = `coalesce(current_setting(${TX_DEBOUNCED_IDS_SETTING}, true), '')`;

/** The ids in `TX_DEBOUNCED_IDS_SETTING`, as a `bigint[]` expression. */
export const TX_DEBOUNCED_IDS_SQL = `string_to_array(${debouncedIdsCsvSql}, ',')::bigint[]`;

/**
 * SQL that adds `ids` to the transaction-local setting that lists this transaction's debounced
 * jobs. `ids` is a SQL expression for a comma-separated list.
 */
export const recordDebouncedIdsSql = (ids: string): string =>
  `set_config(${TX_DEBOUNCED_IDS_SETTING}, concat_ws(',', nullif(${debouncedIdsCsvSql}, ''), ${ids}), true)`;

/**
 * For each new job with `cancelsRunning`, locks the older jobs with its ordering key and notifies
 * workers to cancel them.
 */
export const LOCK_JOBS_TO_CANCEL = {
  ctes: `
  older as materialized (
    select given.id, job.status from added as given cross join lateral (select ${lockJobsToCancelSql(queue, key, "given.name")}) as job
    where cancels_running
  )`,
  barrier: `(select count(*) from older), ${notifyJobReplacedSql("exists (select from older)")},
    (select ${recordDebouncedIdsSql("string_agg(id::text, ',')")} = '' from older where ${hasStatus("running")})`,
};

/**
 * Before requeuing a debounced job, this many of the highest job ids are checked for gaps. A gap
 * may be a deleted job that had a more recent payload.
 */
const ID_GAP_CHECK_ROWS = 1_000;

/** The last value of the job id sequence. Null if the role may not read the sequence. */
const lastSequenceValueSql = `(
  select case when has_sequence_privilege(sequence, 'usage, select') then pg_sequence_last_value(sequence) end
  from (select pg_get_serial_sequence(${JOBS_TABLE_NAME_SQL}, 'id')::regclass as sequence) as own
)`;

/** SQL for the jobs table, optionally with the journal of deleted jobs. No job is in both. */
const jobsAndJournalSql = (readsJournal: boolean): string => {
  const columns = "id, queue, name, ordering_key, outcome, finished_at";
  if (!readsJournal) return "{jobs}";
  return `(select ${columns} from {jobs} union all select ${columns} from {journal})`;
};

/**
 * CTEs that stop a requeue from reviving stale data. A debounced job carries the data that was
 * current when it was enqueued, so it must not run after a later job of its ordering key.
 *
 * 1. `debounced`: the debounced jobs in `item`. `is_key_locked` is true if the ordering key's lock
 *    was acquired, so that new jobs are ordered after the requeued one.
 * 2. `newest`: the newest known job of each of their ordering keys.
 * 3. `gapless`: the lowest id after which no id is missing.
 * 4. `oldest_done`: the oldest known done job of each name.
 * 5. `rejected`: the rejected jobs. `verdict` is `outdated` if a later job exists, in any state, or
 *    was deleted on request. It is `unknown` if one may have been pruned. `$force` overrides `unknown`.
 *
 * An unrecorded deletion is ruled out if any of these is true:
 *
 * - No id after the job's own is missing.
 * - The failure is more recent than the retention period that its worker stored with it.
 * - No retention is stored, and a job of the same name that completed earlier is still known.
 *   Pruning deletes the oldest jobs and journal entries first.
 *
 * The last two assume that the retention has not been shortened since.
 *
 * `$debounced` lists the debounced job names, because older versions did not mark such rows.
 */
export const staleRequeueCheckCtes = (readsJournal: boolean): string => `
  debounced as materialized (
    select id, queue, name, ordering_key, finished_at, superseded_at is not null as is_superseded, ${tryLockOrderingKeySql("queue", "ordering_key")} as is_key_locked,
      extract(epoch from statement_timestamp() - finished_at) * 1000::numeric as age_ms,
      (${failureMetadataSql(readsJournal ? "historyMs" : "doneMs")})::float8 as retention_ms
    from {jobs}
    where id = any(array(select job_id from item where job_id is not null)) and ordering_key is not null
      and (${isDebounced()} or name = any($debounced::text::text[]))
  ),
  newest as materialized (
    select queue, ordering_key, max(id) as id from ${jobsAndJournalSql(readsJournal)} as known
    -- Finished jobs are not indexed by key, so this scans the table, but only if there is a
    -- debounced job.
    where exists (select from debounced) and id > (select min(id) from debounced) and ordering_key is not null
      -- With "is true" the query plan is always a hash lookup, whatever the estimates are.
      and (ordering_key in (select ordering_key from debounced)) is true
    group by queue, ordering_key
  ),
  gapless as materialized (
    select min(id) as from_id
    from (
      select id, row_number() over (order by id desc) as nth from ${jobsAndJournalSql(readsJournal)} as known
      order by id desc limit ${ID_GAP_CHECK_ROWS}
    ) as latest
    where exists (select from debounced) and id + nth = ${lastSequenceValueSql} + 1
  ),
  oldest_done as materialized (
    select name, (
      select finished_at from ${jobsAndJournalSql(readsJournal)} as done
      where ${hasOutcome("done")} and ${isFinished()} and done.name = named.name
      order by finished_at limit 1
    ) as since
    from (select distinct name from debounced) as named
  ),
  rejected as materialized (
    select debounced.id, case when is_superseded or newest.id > debounced.id then 'outdated' else 'unknown' end as verdict
    from debounced left join newest using (queue, ordering_key) join oldest_done using (name) cross join gapless
    where is_key_locked and (
      is_superseded or newest.id > debounced.id
      or ($force::boolean or debounced.id >= gapless.from_id
        or coalesce(age_ms::float8 < retention_ms, debounced.finished_at >= oldest_done.since)) is not true
    )
  )`;

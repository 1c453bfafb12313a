import type { FeatureSettlementSql } from "../../../engine/settle/sql.js";
import { tagColumns } from "../../../row/insert.js";
import { hasStatus } from "../../../row/states.js";
import { SET_QUEUED, setDueAt } from "../../../row/transitions.js";

/**
 * Tracks which messages a job has consumed, across `step.restart`.
 *
 * Invariant: a job receives each message only once, however often it restarts (ADR 0045).
 *
 * A finished wait stores the id of its message, but a restart deletes the waits. The restart
 * therefore saves the consumed ids in the `value` of the job's `start` row:
 *
 * - `taken` has one entry per message name and key. All messages with an id up to `upTo` count as
 *   consumed, as do those listed in `ids`.
 * - `mark` is a watermark that limits how far `upTo` may advance, because messages can commit out
 *   of id order. Once all transactions before `mark.xid` have ended, every message up to
 *   `mark.lastId` has committed or rolled back.
 */

/**
 * A job records the messages that it has consumed in a JSON object, with one entry per message name
 * and key. This is the SQL for the object key of the message that `step` waits for.
 */
const messageNameAndKeySql = (step: string): string =>
  `jsonb_build_array(${step}.message, ${step}.key)::text`;

/**
 * SQL for the `upTo` field of `entry`, a JSON record of consumed messages. Every message with this
 * id or a lower one counts as consumed.
 */
const consumedUpToIdSql = (entry: string): string => `coalesce((${entry} ->> 'upTo')::bigint, 0)`;

/**
 * SQL that expands the `ids` array of `entry` into rows. The array lists messages that the job has
 * already consumed.
 */
const consumedMessageIdsSql = (entry: string): string =>
  `jsonb_array_elements_text(${entry} -> 'ids')::bigint`;

/**
 * SQL condition: the wait and the message have the same tenant, or one of them has none. For
 * `is not false`, the planner would expect almost no rows, and sort them all instead of stopping.
 */
export const tenantsMatchSql = (wait: string, message: string): string =>
  `coalesce(${wait}.tenant = ${message}.tenant, true)`;

/** SQL for the earliest send time of the messages that a job can receive. */
export const minMessageTimeSql = (jobId: string): string => `greatest(
  (select created_at from {jobs} where id = ${jobId}),
  (select started_at from {steps} where job_id = ${jobId} and kind = 'start')
)`;

/** SQL for the JSON that records which messages a job consumed before it last started over. */
export const restartStateSql = (jobId: string): string =>
  `(select value from {steps} where job_id = ${jobId} and kind = 'start')`;

/**
 * SQL condition: the job has called `step.restart` at least once. It tests for the JSON key `mark`,
 * which only a restart writes and a requeue never removes.
 */
export const hasRestartedSql = (jobId: string): string =>
  `(${restartStateSql(jobId)} ? 'mark') is true`;

/**
 * SQL that adds the messages received by the steps `stepIds` to the job's JSON record of consumed
 * messages. A requeue saves the result when it deletes these steps, so that no message arrives
 * twice.
 */
export const addConsumedMessagesSql = (jobId: string, stepIds: string): string => `(
  select current_start.value || jsonb_build_object('taken', coalesce(current_start.value -> 'taken', '{}') || (
    select coalesce(jsonb_object_agg(name, coalesce(current_start.value -> 'taken' -> name, '{}') || jsonb_build_object(
      'ids', array(select unnest(ids) union select ${consumedMessageIdsSql("current_start.value -> 'taken' -> name")} order by 1)
    )), '{}')
    from (
      select ${messageNameAndKeySql("step")} as name, array_agg(message_id) as ids from {steps} as step
      where job_id = ${jobId} and message_id is not null and (id in (${stepIds})) is true group by 1
    ) as deleted
  ))
  from (select coalesce(${restartStateSql(jobId)}, '{}') as value) as current_start
)`;

/**
 * Reads the state that each restarting job saved at its previous `step.restart`. Skips cancelled
 * jobs.
 *
 * `final_id` is the highest message id at the time of that restart. It is null while any
 * transaction from that time is still open, because a message with a lower id could still commit.
 */
const PREVIOUS_RESTART_CTE = `
  restart_previous as materialized (
    select job.id as job_id, job.created_at, job.received, start.started_at, start.value,
      (select max(started_at) from {steps} where job_id = job.id and started_at < job.started_at) as continued_at,
      (select max(tenant) from {steps} where job_id = job.id) as tenant,
      case when (start.value #>> '{mark,xid}')::xid8 < pg_snapshot_xmin(pg_current_snapshot())
        then (start.value #>> '{mark,lastId}')::bigint end as final_id
    from restart_job as job
    left join lateral (
      select started_at, value from {steps} where job_id = job.id and kind = 'start' limit 1
    ) as start on true
    where ${hasStatus("queued", "job.")}
  )`;

/**
 * Merges the ids of the messages that a job consumed before and since its previous restart, per
 * message name and key.
 */
const CONSUMED_MESSAGE_IDS_CTE = `
  restart_consumed as materialized (
    select job.job_id, job.final_id, job.tenant, listed.*, ${consumedUpToIdSql("job.value -> 'taken' -> listed.name")} as up_to
    from restart_previous as job cross join lateral (
      select name, array_agg(id order by id) as ids, max(id) as last_id from (
        select key as name, ${consumedMessageIdsSql("value")} as id from jsonb_each(job.value -> 'taken')
        union
        select ${messageNameAndKeySql("step")}, message_id from {steps} as step
        where step.job_id = job.job_id and message_id is not null
          -- If this run skipped the wait, its message counts as consumed if an earlier run continued past it.
          and coalesce((job.received -> step.name)::boolean, step.ended_at < job.continued_at)
      ) as taken group by name
    ) as listed
  )`;

/**
 * Consumed messages are stored as a threshold, `up_to`, plus a list of the ids above it. This CTE
 * raises the threshold to shorten the list. It never passes a message that is unread or may still
 * be uncommitted.
 */
const COMPACT_MESSAGE_IDS_CTE = `
  restart_compacted as materialized (
    select job_id, name, ids, case when final_id is null then up_to else greatest(up_to, least(final_id, last_id, (
      select min(id) - 1 from (
        select id from {messages} as message
        where message.name = listed.name::jsonb ->> 0 and message.key = listed.name::jsonb ->> 1
          and id > up_to and id < last_id and sent_at >= ${minMessageTimeSql("listed.job_id")} and ${tenantsMatchSql("listed", "message")}
        except select unnest(ids)
      ) as unread
    ))) end as up_to
    from restart_consumed as listed
  )`;

/** SQL for a job's updated map of consumed messages, without entries whose messages were pruned. */
const CONSUMED_MESSAGES_SQL = `
  select jsonb_object_agg(key, value) from jsonb_each(coalesce(job.value -> 'taken', '{}') || (
    select coalesce(jsonb_object_agg(name, jsonb_build_object(
      'upTo', up_to, 'ids', array(select id from unnest(ids) as id where id > up_to)
    )), '{}')
    from restart_compacted where job_id = job.job_id
  ))
  where coalesce((value #>> '{ids,-1}')::bigint, ${consumedUpToIdSql("value")}) >= (select min(id) from {messages})`;

/**
 * SQL for a watermark: the highest message id and the current transaction id. Once all older
 * transactions have ended, no more messages can commit below that message id.
 *
 * The job keeps its stored watermark while such transactions are open. A watermark with a future
 * transaction id, as after a restore from another server, is replaced.
 */
const MESSAGE_WATERMARK_SQL = `
  case when job.final_id is null and (job.value #>> '{mark,xid}')::xid8 < pg_current_xact_id() then job.value -> 'mark'
    else jsonb_build_object('xid', pg_current_xact_id()::text, 'lastId', (select coalesce(max(id), 0) from {messages}))
  end`;

/**
 * CTEs for `step.restart`. They replace all step rows of a job with one row of kind `start`, which
 * records the messages that the job has consumed:
 *
 * 1. Read the previous `start` row.
 * 2. Add the ids of the messages consumed since then.
 * 3. Compact the id lists.
 * 4. Delete the steps, and insert the new `start` row.
 *
 * The input CTE `restart_job` has `id`, `status`, `created_at`, `started_at`, and `received` as in
 * `RestartState`. A cancelled job keeps its steps, because a cleanup job may have to undo them.
 */
const RESTART_CTES = `
  ${PREVIOUS_RESTART_CTE}, ${CONSUMED_MESSAGE_IDS_CTE}, ${COMPACT_MESSAGE_IDS_CTE},
  restart_deleted as (
    delete from {steps} where id = any(array(
      select step.id from restart_previous as job
      cross join lateral (select id from {steps} where job_id = job.job_id offset 0) as step
    ))
  ),
  restart_started as (
    insert into {steps} (job_id, job_created_at, kind, name, started_at, ended_at, value)
    -- A new name avoids a conflict with the old start row. Keeping started_at keeps the same messages visible.
    select job_id, created_at, 'start', statement_timestamp()::text, coalesce(started_at, 'epoch'), statement_timestamp(),
      jsonb_build_object('taken', coalesce((${CONSUMED_MESSAGES_SQL}), '{}'), 'mark', ${MESSAGE_WATERMARK_SQL})
    from restart_previous as job
  )`;

/**
 * Messages are delivered in id order. Their send times follow that order too, except for concurrent
 * sends or a clock that was set back. So a search by time reads this many more, and sorts them.
 */
const REORDERED_MESSAGES = 100;

/**
 * SQL for the first `count` messages available to the step aliased `wait`: they match its name, key
 * and tenant, are recent enough for the job, and were not consumed by another of its waits, even
 * before a restart.
 *
 * To skip the key's earlier messages, the search starts at an id if the job has saved one, and
 * otherwise at a time. `is true` keeps the first search off the index of the second, and `any` with
 * the order by name keeps it off the primary key, which would read the messages of other keys.
 *
 * @param jobId An outer reference or parameter, so that the job is looked up once for all its waits.
 */
export function unreadMessagesSql(jobId: string, count = "1"): string {
  const consumed = `${restartStateSql(jobId)} -> 'taken' -> ${messageNameAndKeySql("wait")}`;
  const upTo = consumedUpToIdSql(consumed);
  const isRecent = `message.sent_at >= (select ${minMessageTimeSql(jobId)})`;
  const unread = `
    select id, value, sent_at from {messages} as message
    where message.key = wait.key and ${tenantsMatchSql("wait", "message")}
      and message.id not in (
        select message_id from {steps} where job_id = ${jobId} and kind = 'message' and message_id is not null
        union all select ${consumedMessageIdsSql(consumed)}
      )`;
  return `
  (${unread} and message.name = any(array[wait.message]) and ${upTo} > 0 and message.id > ${upTo} and (${isRecent}) is true
    order by message.name, id limit ${count})
  union all
  (${unread} and message.name = wait.message and ${upTo} = 0 and ${isRecent}
    order by sent_at fetch first (${count} + ${REORDERED_MESSAGES}) rows with ties)
  order by id limit ${count}`;
}

/** SQL assignment for `step.restart` that sets the column only if the job has no cancel request. */
const setUnlessCancelled = (column: string, value: string): string =>
  `${column} = case when cancel_requested_at is null then ${value} else ${column} end`;

/**
 * SQL that puts a job back in the queue with a new payload after `step.restart`. The job is due
 * immediately. Its keys and the payload hash used for deduplication do not change.
 */
export const RESTART_JOB_SQL: FeatureSettlementSql = (item) => ({
  set: `${SET_QUEUED}, ${setDueAt("statement_timestamp()")},
    ${setUnlessCancelled("payload", item.json("payload"))}, ${setUnlessCancelled("payload_version", "1")},
    ${Object.entries(tagColumns(`coalesce(${item.text("tags")}::jsonb, tags)`))
      .map(([column, value]) => setUnlessCancelled(column, value))
      .join(", ")},
    ${setUnlessCancelled("attempts", "0")}, ${setUnlessCancelled("expired_leases", "0")}`,
  extraReturning: `, created_at, started_at, ${item.json("received")} as received`,
  ctes: RESTART_CTES,
});

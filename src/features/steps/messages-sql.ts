import type { WayOfFeature } from "../../engine/settle/sql.js";
import { tagColumns } from "../../row/insert.js";
import { hasStatus } from "../../row/states.js";
import { dueAt, TO_QUEUED } from "../../row/transitions.js";

/**
 * Invariant: a job hears each message once, however often it restarts (ADR 0045).
 *
 * A restart deletes the waits, which name their messages. So the job's `start` row notes these in its `value`:
 *
 * - `taken` has an entry for each message name and key. Its messages up to the id `upTo` are dealt with, and so are
 *   those in `ids`.
 * - `mark` tells when `upTo` may rise. A message with a lower id may commit later. But each one up to `mark.lastId`
 *   has committed or rolled back once all transactions before `mark.xid` have ended.
 */

/** SQL for the name of the entry for the wait `step`. */
const entryName = (step: string): string => `jsonb_build_array(${step}.message, ${step}.key)::text`;

/** SQL for the entry for the wait `step`; null if earlier rounds have taken no such message. */
const takenEntry = (jobId: string, step: string): string => `(
  select start.value -> 'taken' -> ${entryName(step)} from {steps} as start
  where start.job_id = ${jobId} and start.kind = 'start'
)`;

/** SQL for the id up to which the messages of an entry are dealt with. */
const takenUpTo = (entry: string): string => `coalesce((${entry} ->> 'upTo')::bigint, 0)`;

/** SQL for the later ids of an entry, as a set. */
const takenIds = (entry: string): string => `jsonb_array_elements_text(${entry} -> 'ids')::bigint`;

/** SQL for whether the tenants of a wait and a message let the one hear the other: they are equal, or one has none. */
export const mayHear = (wait: string, message: string): string =>
  `(${wait}.tenant = ${message}.tenant) is not false`;

/** SQL for the time since when messages count for a job. */
export const messagesSince = (jobId: string): string => `greatest(
  (select created_at from {jobs} where id = ${jobId}),
  (select started_at from {steps} where job_id = ${jobId} and kind = 'start')
)`;

/** SQL for the `value` of a job's `start` row. */
export const startValue = (jobId: string): string =>
  `(select value from {steps} where job_id = ${jobId} and kind = 'start')`;

/** SQL for whether a job's function has restarted. Only a restart makes a mark, and each requeue keeps it. */
export const hasRestarted = (jobId: string): string => `(${startValue(jobId)} ? 'mark') is true`;

/**
 * SQL for the `value` of a job's next `start` row, if a requeue deletes some of its steps: the present value, and the
 * messages that these have taken.
 */
export const withTaken = (jobId: string, stepIds: string): string => `(
  select present.value || jsonb_build_object('taken', coalesce(present.value -> 'taken', '{}') || (
    select coalesce(jsonb_object_agg(name, coalesce(present.value -> 'taken' -> name, '{}') || jsonb_build_object(
      'ids', array(select unnest(ids) union select ${takenIds("present.value -> 'taken' -> name")} order by 1)
    )), '{}')
    from (
      select ${entryName("step")} as name, array_agg(message_id) as ids from {steps} as step
      where job_id = ${jobId} and message_id is not null and (id in (${stepIds})) is true group by 1
    ) as deleted
  ))
  from (select coalesce(${startValue(jobId)}, '{}') as value) as present
)`;

/** The `start` rows so far, of the jobs that are not cancelled. Without a mark that has passed, no id is final. */
const earlier = `
  restart_earlier as materialized (
    select job.id as job_id, job.created_at, job.received, start.started_at, start.value,
      (select max(started_at) from {steps} where job_id = job.id and started_at < job.started_at) as went_on_at,
      (select max(tenant) from {steps} where job_id = job.id) as tenant,
      case when (start.value #>> '{mark,xid}')::xid8 < pg_snapshot_xmin(pg_current_snapshot())
        then (start.value #>> '{mark,lastId}')::bigint end as final_id
    from restart_job as job
    left join lateral (
      select started_at, value from {steps} where job_id = job.id and kind = 'start' limit 1
    ) as start on true
    where ${hasStatus("queued", "job.")}
  )`;

/** The entries that have ids, from earlier rounds or from this one. */
const listed = `
  restart_listed as materialized (
    select job.job_id, job.final_id, job.tenant, listed.*, ${takenUpTo("job.value -> 'taken' -> listed.name")} as up_to
    from restart_earlier as job cross join lateral (
      select name, array_agg(id order by id) as ids, max(id) as last_id from (
        select key as name, ${takenIds("value")} as id from jsonb_each(job.value -> 'taken')
        union
        select ${entryName("step")}, message_id from {steps} as step
        where step.job_id = job.job_id and message_id is not null
          -- This run may have skipped the wait. Then the function got its message if an earlier run went on after it.
          and coalesce((job.received -> step.name)::boolean, step.ended_at < job.went_on_at)
      ) as taken group by name
    ) as listed
  )`;

/** `upTo` rises over the ids that are final, and stops before the first message that the job still has to hear. */
const raised = `
  restart_raised as materialized (
    select job_id, name, ids, case when final_id is null then up_to else greatest(up_to, least(final_id, last_id, (
      select min(id) - 1 from (
        select id from {messages} as message
        where message.name = listed.name::jsonb ->> 0 and message.key = listed.name::jsonb ->> 1
          and id > up_to and id < last_id and sent_at >= ${messagesSince("listed.job_id")} and ${mayHear("listed", "message")}
        except select unnest(ids)
      ) as unheard
    ))) end as up_to
    from restart_listed as listed
  )`;

/** All entries of `job`, except those whose messages are pruned. */
const taken = `
  select jsonb_object_agg(key, value) from jsonb_each(coalesce(job.value -> 'taken', '{}') || (
    select coalesce(jsonb_object_agg(name, jsonb_build_object(
      'upTo', up_to, 'ids', array(select id from unnest(ids) as id where id > up_to)
    )), '{}')
    from restart_raised where job_id = job.job_id
  ))
  where coalesce((value #>> '{ids,-1}')::bigint, ${takenUpTo("value")}) >= (select min(id) from {messages})`;

/** A mark stays until it has passed. One that lies in the future is from another server, before a restore. */
const mark = `
  case when job.final_id is null and (job.value #>> '{mark,xid}')::xid8 < pg_current_xact_id() then job.value -> 'mark'
    else jsonb_build_object('xid', pg_current_xact_id()::text, 'lastId', (select coalesce(max(id), 0) from {messages}))
  end`;

/**
 * The parts that replace the steps of each job of the part `restart_job` by a `start` row. That part has `id`,
 * `status`, `created_at`, `started_at`, and `received` as in `Restart`.
 *
 * A job that ends as cancelled keeps its steps, since its follow-up may have to undo them.
 */
const restartParts = `
  ${earlier}, ${listed}, ${raised},
  restart_deleted as (
    delete from {steps} where id = any(array(
      select step.id from restart_earlier as job
      cross join lateral (select id from {steps} where job_id = job.job_id offset 0) as step
    ))
  ),
  restart_started as (
    insert into {steps} (job_id, job_created_at, kind, name, started_at, ended_at, value)
    -- The name differs from that of the earlier row, which may not be deleted yet. The time lets the same messages count.
    select job_id, created_at, 'start', statement_timestamp()::text, coalesce(started_at, 'epoch'), statement_timestamp(),
      jsonb_build_object('taken', coalesce((${taken}), '{}'), 'mark', ${mark})
    from restart_earlier as job
  )`;

/**
 * SQL for the messages that the step `wait` may take: those of its name, key and tenant that were sent in time, and that
 * no other wait of the job has taken, in this round or in an earlier one.
 */
export const UNHEARD_MESSAGES = `
  select id, value, sent_at from {messages} as message
  where message.name = wait.message and message.key = wait.key and message.sent_at >= (select ${messagesSince("wait.job_id")})
    and ${mayHear("wait", "message")}
    and message.id > ${takenUpTo(takenEntry("wait.job_id", "wait"))}
    and message.id not in (
      select message_id from {steps} where job_id = wait.job_id and kind = 'message' and message_id is not null
      union all select ${takenIds(takenEntry("wait.job_id", "wait"))}
    )`;

/** A job that is cancelled in place of its restart stays as its last round has left it. */
const forNextRound = (column: string, value: string): string =>
  `${column} = case when cancel_requested_at is null then ${value} else ${column} end`;

/** Settles a run that restarts. The job goes behind the due jobs. Its keys and the hash of its input stay those of the enqueue. */
export const SETTLE_RESTART: WayOfFeature = (item) => ({
  set: `${TO_QUEUED}, ${dueAt("statement_timestamp()")},
    ${forNextRound("payload", item.json("payload"))}, ${forNextRound("payload_version", "1")},
    ${Object.entries(tagColumns(`coalesce(${item.text("tags")}::jsonb, tags)`))
      .map(([column, value]) => forNextRound(column, value))
      .join(", ")},
    ${forNextRound("attempts", "0")}, ${forNextRound("expired_leases", "0")}`,
  returns: `, created_at, started_at, ${item.json("received")} as received`,
  parts: restartParts,
});

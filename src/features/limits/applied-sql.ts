/**
 * Tells whether workers still apply the limit in a queue's row. The row outlives a limit that the
 * app has removed. But a limited claim records every job that it starts there, so a later start
 * that is missing from the row was not limited.
 */
import {
  hasLiveLease,
  hasOutcome,
  isDue,
  isFinished,
  isParkedByLimit,
  isReady,
  wasDueAtLastCheck,
} from "../../row/states.js";
import { LIMIT_KEY_OR_EMPTY } from "./per-key/backlog-sql.js";

const SAMPLE_SIZE = 100;

/** The running jobs among those of the queue that have been due longest. */
export const sampleRunningJobsSql = (queue: string, limit = SAMPLE_SIZE): string => `
  select job.started_at from generate_series(0, 9) as level (priority) cross join lateral (
    select started_at, lease_until, locked_by from {jobs}
    where queue = ${queue} and priority = level.priority and ${isReady()} and ${isDue()}
    order by available_at, id limit ${limit}
  ) as job where ${hasLiveLease("job.")} and job.locked_by is not null`;

const LATEST_START_SQL = `
  select started_at, true as is_running from (${sampleRunningJobsSql("queue_row.queue")}) as running_job
  union all
  select started_at, false from (
    select queue, started_at from {jobs} where ${hasOutcome("done")} and ${isFinished()}
    order by finished_at desc, id desc limit ${SAMPLE_SIZE}
  ) as done_job where queue = queue_row.queue and started_at is not null
  order by started_at desc limit 1`;

const firstKeyedJobSql = (condition: string): string => `(
  select true from {jobs} where queue = queue_row.queue and ${condition}
  order by queue, isfinite(line_checked_at), priority, ${LIMIT_KEY_OR_EMPTY} limit 1)`;

/** A `perKey` that the app has removed still applies to the jobs that were enqueued under it. */
const HAS_KEY_LIMIT_SQL = `(queue_row.max_per_key is not null
  and coalesce(${firstKeyedJobSql(wasDueAtLastCheck())}, ${firstKeyedJobSql(isParkedByLimit())}, false))`;

/** A finished job also leaves the list, so it proves nothing if a later listed job is gone. */
const IS_LISTED_AS_RUNNING_SQL = `(
  select case when latest.started_at <= max(started_at) then true
    when latest.is_running or count(started_at) = jsonb_array_length(queue_row.running) then false end
  from {jobs} where id = any(array(select jsonb_array_elements_text(queue_row.running)::bigint)))`;

/** SQL for whether the limit of `queue_row` is applied. Null if no recent job tells. */
export const IS_LIMIT_APPLIED_SQL = `case when ${HAS_KEY_LIMIT_SQL} then true
  when coalesce(queue_row.max_running, queue_row.max_starts) is not null then (
    select case when queue_row.max_running is not null then ${IS_LISTED_AS_RUNNING_SQL}
      else floor(date_part('epoch', latest.started_at) * 1000::float8) <= (
        select max(at::float8) / 1000::float8 from jsonb_array_elements_text(queue_row.starts) as start (at)
      ) end
    from (${LATEST_START_SQL}) as latest
  )
  when queue_row.max_per_key is not null then false end`;

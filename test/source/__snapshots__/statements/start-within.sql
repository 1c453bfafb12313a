-- lift_deadlines
with cleared as (
  update {jobs}
  set start_by = null
  where id = any($starting_ids::text::bigint[])
  and lease_version = (select $starting_versions::text::int[])[width_bucket(id, (select $starting_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $starting_claimed_us::text::float8[])[width_bucket(id, (select $starting_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  and not (start_by <= statement_timestamp() and (payload_version = 0 and trace_context is null) is not true)
  and start_by is not null
)
select json_build_object(
  'id',
  id,
  'at',
  start_by,
  'hasPassed',
  (start_by <= statement_timestamp() and (payload_version = 0 and trace_context is null) is not true)
)::text as found
from {jobs}
where id = any($starting_ids::text::bigint[]) and start_by is not null

-- restore_deadline
update {jobs}
set start_by = $at::text::timestamptz
where id = $id::bigint
and lease_version = $version::int
and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'

-- take_late_jobs
update {jobs} as job
set status = 'running',
lease_until = statement_timestamp() + interval '30 seconds',
expired_leases = least(expired_leases + (lease_until is not null)::int, 32767),
lease_version = lease_version + 1,
locked_by = null,
started_at = statement_timestamp(),
attempts = greatest(attempts, 1),
available_at = least(available_at, statement_timestamp()),
waits_for = null,
unshifted_at = null
where id = any(
  array(
    select id
    from {jobs}
    where (start_by <= statement_timestamp() and (payload_version = 0 and trace_context is null) is not true)
    and finished_at is null
    and (lease_until > statement_timestamp()) is not true
    and (queue = any($queues::text::text[]) and name = any($expiring_names::text::text[])) is true
    order by start_by
    limit 50
    for no key update skip locked
  )
)
returning concat_ws(
  ',',
  '"claimed"',
  id,
  lease_version,
  attempts,
  max_attempts,
  priority,
  expired_leases,
  round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000::float8)::bigint,
  case
  when created_at = available_at then 0
  when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000::float8) / 1000::float8)::bigint
  else 0 end,
  coalesce(null::jsonb ->> queue, to_json(queue)::text),
  coalesce(null::jsonb ->> name, to_json(name)::text),
  payload,
  case
  when idempotency_key is not null
  or ordering_key is not null
  or fair_key is not null
  or context is not null
  or trace_context is not null
  or parent_id is not null
  or last_error is not null
  or start_by is not null then '{' || concat_ws(
    ',',
    case
    when idempotency_key is not null then '"idempotencyKey":' || to_json(idempotency_key)::text end,
    case
    when idempotency_key is not null then '"isProcessed":' || to_json(
      (
        select true
        from {processedKeys} as processed
        where processed.name = job.name
        and processed.idempotency_key = job.idempotency_key
        and (processed.expires_at is null or processed.expires_at > statement_timestamp())
        and coalesce(
          coalesce(
            case processed.deleted_job_id
            when processed.job_id then processed.deleted_outcome end,
            case
            when pg_column_size(processed.result) > 99 then null
            when processed.result -> 'tombstone' = '9007199254740993' then processed.result ->> 'outcome' end
          ),
          'done'
        ) = 'done'
        limit 1
      )
    )::text end,
    case
    when idempotency_key is not null then '"sharesIdempotencyKey":' || to_json(keep_key_ms >= 0)::text end,
    case
    when ordering_key is not null then '"orderingKey":' || to_json(ordering_key)::text end,
    case
    when fair_key is not null then '"limitKey":' || to_json(fair_key)::text end,
    case
    when context is not null then '"context":' || to_json(context)::text end,
    case
    when trace_context is not null then '"traceContext":' || to_json(trace_context)::text end,
    case
    when parent_id is not null then '"parentId":' || to_json(parent_id)::text end,
    case
    when last_error is not null then '"hasErrored":' || to_json(true)::text end,
    case
    when start_by is not null then '"hasDeadline":' || to_json(true)::text end
  ) || '}' end
) as tagged_row,
(extract(epoch from started_at) * 1000000::numeric)::bigint::text as claimed_us

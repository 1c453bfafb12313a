with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
end_item as materialized (
  select ctid
  from only {jobs}
  where id = any($end_ids::text::bigint[])
  and lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),end_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end,
  outcome = nullif(
    nullif(
      case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  replaced_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'cancelled'
  and cancel_requested_at is null
  and ordering_key is not null then statement_timestamp()
  else replaced_at end,
  available_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint, 0)::float8
  else available_at end,
  waits_for = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is null then 'snooze'
  else 'retry' end
  else waits_for end,
  unshifted_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then null
  else unshifted_at end,
  released_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'queued' then statement_timestamp() + interval '1 millisecond' * coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint, 0)::float8
  else released_at end,
  first_due_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'queued' then coalesce(
    case
    when released_at between available_at
    and greatest(available_at, statement_timestamp()) then first_due_at end,
    greatest(available_at, created_at)
  )
  else first_due_at end,
  attempts = attempts - (((select by_id from settlement_fields) -> job.id::text -> 'isUncounted') is not null)::int,
  expired_leases = least(
    expired_leases + (((select by_id from settlement_fields) -> job.id::text -> 'hasLostLease') is not null)::int,
    32767
  ),
  last_error = coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'), last_error),
  error_history = case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is not null then case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (
    ((select by_id from settlement_fields) -> job.id::text -> 'error') || jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  when ((select by_id from settlement_fields) -> job.id::text -> 'facts') is not null then (error_history - -1) || (
    (error_history -> -1) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  else error_history end
  where ctid = any(array(select ctid from end_item))
  returning id,
  name,
  coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key,
  input_hash,
  keep_key_ms,
  result,
  status
),
item as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as known_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select place,
    (job ->> 'queue')::text as queue,
    (job ->> 'name')::text as name,
    job -> 'payload' as payload,
    (job ->> 'priority')::smallint as priority,
    (job ->> 'maxAttempts')::integer as max_attempts,
    (job ->> 'orderingKey')::text as ordering_key,
    (job ->> 'idempotencyKey')::text as idempotency_key,
    job -> 'traceContext' as trace_context,
    job -> 'input' as input,
    coalesce(
      (job ->> 'runAt')::text::timestamptz,
      statement_timestamp() + (job ->> 'delayMs')::float8 * interval '1 millisecond'
    ) as due_at,
    (job ->> 'maxDelayMs')::float8 * interval '1 millisecond' as max_delay
    from (
      select id as place, (select $follow_ups::text::jsonb) -> id::text as job
      from (select id, status from end_job) as finished
      where status = 'failed' offset 0
    ) as failed
    where job is not null
  ) given
  left join lateral (
    select id, status, input_hash
    from {jobs}
    where name = given.name and idempotency_key = given.idempotency_key
    union all
    select job_id, 'processed', input_hash
    from {processedKeys}
    where name = given.name
    and idempotency_key = given.idempotency_key
    and coalesce(expires_at > statement_timestamp(), true)
    limit 1
  ) known on true
),
added as (select * from item where known_id is null),
written as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    idempotency_key,
    trace_context,
    available_at,
    created_at,
    blockers,
    input_hash
  )
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  trace_context,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when ordering_key is null then 0
  else 1 end,
  hash
  from added
  order by ordering_key collate "C" nulls first,
  case
  when ordering_key is not null then place end,
  name collate "C",
  idempotency_key collate "C"
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning id, queue, name, ordering_key, available_at as due_at
),
follow_ups as (
  select concat_ws(
    ',',
    '"followed"',
    json_build_object( 'id', id, 'name', name, 'queue', queue, 'orderingKey', ordering_key, 'created', created )
  ) as tagged_row
  from (
    select id, name, queue, ordering_key, true as created
    from written
    union all
    select known_id, name, queue, null, false
    from item
    where known_id is not null
  ) as follow_up
),woken as (
  select concat_ws(
    ',',
    '"woken"',
    (
      select count(pg_notify('{channel}', worker.id))
      from (
        select distinct chosen.id
        from (select queue, name, count(*) as jobs from written group by queue, name) job_group
        cross join lateral (
          select id
          from {workers}
          where waiting
          and seen_at > statement_timestamp() - interval '30 seconds'
          and job_group.queue = any(queues)
          and job_group.name = any(names)
          order by random()
          limit job_group.jobs + 1
        ) chosen
      ) worker
    )
  ) as tagged_row
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($end_ids::text::bigint[]) as item(id)
    where (select count(*) from end_job) < $end_count::int and item.id not in (select id from end_job)
    union all
    select id, 'cancelled'
    from end_job as job
    where status = 'cancelled'
    and ((select by_id from settlement_fields) -> job.id::text ->> 'status') <> 'cancelled'
  ) as item
)
select tagged_row
from unsettled
union all
select tagged_row
from follow_ups
union all
select tagged_row
from woken

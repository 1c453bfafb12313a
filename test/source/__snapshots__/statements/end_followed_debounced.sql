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
listed as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as found_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select *
    from (
      select *, lead(name) over (partition by queue, ordering_key order by place) as next_name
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
      ) as follow_up
    ) as follow_up
    where max_delay is null or next_name is distinct from name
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
waiting as materialized (
  select given.*, job.id as job_id
  from (select *, row_number() over (partition by queue, ordering_key order by place) as nth from listed) as given
  cross join lateral (
    select id
    from {jobs}
    where id = coalesce(
      (
        select id
        from {jobs}
        where finished_at is null
        and blockers = 1
        and queue = given.queue
        and ordering_key >= given.ordering_key
        and ordering_key <= given.ordering_key
        order by ordering_key desc, id desc
        limit 1
      ),
      (
        select id
        from {jobs}
        where finished_at is null
        and blockers = 0
        and ordering_key is not null
        and (queue, ordering_key) >= (given.queue, given.ordering_key)
        and (queue, ordering_key) <= (given.queue, given.ordering_key)
        order by queue, ordering_key
        limit 1
      )
    )
    and name = given.name
    and status = 'queued'
    and lease_version = 0
    and not (
      available_at <= statement_timestamp()
      and given.due_at > statement_timestamp() + given.max_delay + interval '1 second'
    )
    for no key update skip locked
  ) as job
  where max_delay is not null
  and nth = 1
  and not current_setting('transaction_isolation') in ('repeatable read', 'serializable')
),
added as (select * from listed where found_id is null and place not in (select place from waiting)),
inserted as (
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
  case
  when max_delay is null then hash
  else ''::bytea end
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
replaced as (
  update {jobs} as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = coalesce(waiting.trace_context, 'null'),
  available_at = case
  when waiting.due_at > statement_timestamp() + waiting.max_delay + interval '1 second' then waiting.due_at
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end
  from waiting
  where job.id = job_id and job.id = any(array(select job_id from waiting))
  returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
),
item as ( select listed.*, coalesce(found_id, replaced.id) as known_id from listed left join replaced using (place) ),
written as (select * from inserted union all select id, queue, name, ordering_key, due_at from replaced),
follow_ups as (
  select concat_ws(
    ',',
    '"followed"',
    json_build_object( 'id', id, 'name', name, 'queue', queue, 'orderingKey', ordering_key, 'created', created )
  ) as tagged_row
  from (
    select id, name, queue, ordering_key, true as created
    from inserted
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

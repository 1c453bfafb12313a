-- find_awaiting_follow_up
select job.id::text as id
from unnest($ids::text::bigint[]) as requested (id)
cross join lateral (select * from {jobs} where id = requested.id limit 1) as job
where job.outcome = 'cancelled'
and (job.followed_up_at is null or job.followed_up_at < job.cancel_requested_at)
and job.finished_at >= (
  select processed_at
  from {processedKeys} as registered
  where registered.name = job.name and registered.idempotency_key = ''
  limit 1
) - interval '1 hour'
and (
  job.lease_version = 0
  or job.finished_at >= (
    select processed_at
    from {processedKeys} as registered
    where registered.name = job.name and registered.idempotency_key = ''
    limit 1
  )
)
and (
  select expires_at
  from {processedKeys} as registered
  where registered.name = job.name and registered.idempotency_key = ''
  limit 1
) > statement_timestamp() + interval '28 days'

-- find_cancelled
select exists (
  select
  from unnest($cancel_names::text::text[]) as requested (name)
  where (
    (
      select expires_at
      from {processedKeys} as registered
      where registered.name = requested.name and registered.idempotency_key = ''
      limit 1
    ) > statement_timestamp() + interval '29 days'
  ) is not true
) as needs_registration,
(
  select coalesce(json_agg(job), '[]')
  from (
    select found.*
    from unnest($cancel_names::text::text[]) as requested (name)
    cross join lateral (
      select json_build_object(
        'id',
        id,
        'version',
        xmin::text,
        'name',
        name,
        'payload',
        payload,
        'traceContext',
        trace_context::text,
        'context',
        context,
        'hasStarted',
        lease_version > 0,
        'isReplaced',
        replaced_at is not null
      ) as job
      from {jobs} as job
      where job.name >= requested.name
      and job.name <= requested.name
      and job.outcome = 'cancelled'
      and (job.followed_up_at is null or job.followed_up_at < job.cancel_requested_at)
      and job.finished_at >= (
        select processed_at
        from {processedKeys} as registered
        where registered.name = requested.name and registered.idempotency_key = ''
        limit 1
      ) - interval '1 hour'
      and (
        job.lease_version = 0
        or job.finished_at >= (
          select processed_at
          from {processedKeys} as registered
          where registered.name = requested.name and registered.idempotency_key = ''
          limit 1
        )
      )
      and id <> all($skipped::text::bigint[])
      order by job.name, job.finished_at
      limit $limit::int
    ) as found
    limit $limit::int
  ) as found
)::text as jobs

-- follow_up_cancelled
with followed as (
  update {jobs}
  set followed_up_at = greatest(statement_timestamp(), cancel_requested_at)
  where id = any(
    array(
      select job.id
      from unnest($ids::text::bigint[], $versions::text::text[]) as expected (id, version)
      cross join lateral (
        select id
        from {jobs}
        where id = expected.id and xmin::text = expected.version
        for no key update skip locked
      ) as job
    )
  )
  returning id, status
),
marked as (select concat_ws(',', '"marked"', id) as tagged_row from followed),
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
    statement_timestamp() + (job ->> 'delayMs')::float8 * interval '1 millisecond' as due_at,
    (job ->> 'maxDelayMs')::float8 * interval '1 millisecond' as max_delay
    from (
      select id as place, (select $follow_ups::text::jsonb) -> id::text as job
      from (select id, status from followed) as finished
      where status = 'cancelled' offset 0
    ) as cancelled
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
)
select tagged_row
from marked
union all
select tagged_row
from follow_ups
union all
select tagged_row
from woken

-- when_cancelled_since
insert into {processedKeys} (job_id, name, idempotency_key, processed_at, expires_at)
select 0,
name,
'',
statement_timestamp() - $ago_ms::float8 * interval '1 millisecond',
statement_timestamp() + interval '30 days'
from unnest($cancel_names::text::text[]) as requested (name)
order by name collate "C"
on conflict (name, idempotency_key) do update
set expires_at = excluded.expires_at

-- cancel_outdated
with searched as materialized (
  select *
  from unnest($key_queues::text::text[], $keys::text::text[]) as listed (queue, key)
  union (
    with recursive found as (
      (
        select queue, ordering_key as key
        from {jobs}
        where finished_at is null and blockers = 1 and (queue, ordering_key) > ($after_queue::text, $after_key::text)
        order by queue, ordering_key
        limit 1
      )
      union all
      select next.queue, next.key
      from found
      cross join lateral (
        select queue, ordering_key as key
        from {jobs}
        where finished_at is null and blockers = 1 and (queue, ordering_key) > (found.queue, found.key)
        order by queue, ordering_key
        limit 1
      ) as next
    )
    select queue, key
    from found
    limit $limit::int
  )
),
outdated as materialized (
  select head.*
  from searched as target
  cross join lateral (
    select id, name, cancel_requested_at
    from {jobs}
    where finished_at is null
    and blockers = 0
    and ordering_key is not null
    and (queue, ordering_key) >= (target.queue, target.key)
    and (queue, ordering_key) <= (target.queue, target.key)
    order by queue, ordering_key
    limit 1
  ) as head
  where case
  when ((select $cancelling::text::jsonb) ->> head.name) is not null then (
    select true
    from {jobs}
    where finished_at is null
    and blockers = 1
    and ordering_key is not null
    and (queue, ordering_key) >= (target.queue, target.key)
    and (queue, ordering_key) <= (target.queue, target.key)
    and ((select $cancelling::text::jsonb) ->> name) = ((select $cancelling::text::jsonb) ->> head.name)
    and id <> all(string_to_array(coalesce(current_setting('drizzle_queue.debounced_ids', true), ''), ',')::bigint[])
    order by queue, ordering_key, id
    limit 1
  ) end
),
cancelled as (
  update {jobs}
  set cancel_requested_at = coalesce(cancel_requested_at, statement_timestamp()),
  status = case
  when (status <> 'running' or lease_until <= statement_timestamp()) then 'cancelled'
  else status end,
  outcome = nullif(
    nullif(
      case
      when (status <> 'running' or lease_until <= statement_timestamp()) then 'cancelled'
      else status end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when (status <> 'running' or lease_until <= statement_timestamp()) then 'cancelled'
  else status end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = case
  when not (status <> 'running' or lease_until <= statement_timestamp()) then lease_until end,
  lease_version = lease_version + ((status <> 'running' or lease_until <= statement_timestamp()) and status = 'running')::int,
  replaced_at = statement_timestamp()
  where id = any(
    array(
      select job.id
      from outdated
      cross join lateral (
        select id
        from {jobs}
        where id = outdated.id and finished_at is null and (cancel_requested_at is null or replaced_at is null)
        for no key update skip locked
      ) as job
    )
  )
  returning name, status
)
select string_agg(id::text, ',') as ids,
(
  select count(pg_notify('{channel}', 'cancelled'))
  from (
    select
    from {workers}
    where seen_at > statement_timestamp() - interval '30 seconds'
    and cancel_names && array(select name from cancelled where status = 'cancelled')
    limit 1
  ) as worker
) as notified
from outdated

-- is_outdated
select head.*
from (select $queue::text as queue, $key::text as key) as target
cross join lateral (
  select id, name, cancel_requested_at
  from {jobs}
  where finished_at is null
  and blockers = 0
  and ordering_key is not null
  and (queue, ordering_key) >= (target.queue, target.key)
  and (queue, ordering_key) <= (target.queue, target.key)
  order by queue, ordering_key
  limit 1
) as head
where case
when ((select $cancelling::text::jsonb) ->> head.name) is not null then (
  select true
  from {jobs}
  where finished_at is null
  and blockers = 1
  and ordering_key is not null
  and (queue, ordering_key) >= (target.queue, target.key)
  and (queue, ordering_key) <= (target.queue, target.key)
  and ((select $cancelling::text::jsonb) ->> name) = ((select $cancelling::text::jsonb) ->> head.name)
  and id <> all(string_to_array(coalesce(current_setting('drizzle_queue.debounced_ids', true), ''), ',')::bigint[])
  order by queue, ordering_key, id
  limit 1
) end
and head.id = $id::bigint

-- lock_alone
select id
from {jobs} as job
where id = $id::bigint
and lease_version = $version::int
and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
and (select id from {jobs} where id = job.id for update skip locked) is null

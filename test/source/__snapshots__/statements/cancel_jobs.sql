with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id
    and (finished_at is null or holds_key and outcome = 'failed' and blockers = 0)
    and true
    for no key update skip locked
  ) as job on true
  where (
    $callMark::text is null
    or split_part($callMark::text, ' ', 1) = extract(epoch from transaction_timestamp())::text
    and split_part($callMark::text, ' ', 2)::int <= concat('0', current_setting('drizzle_queue.calls', true))::int
  )
),
changed as (
  update {jobs} as job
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
  lease_version = lease_version + ((status <> 'running' or lease_until <= statement_timestamp()) and status = 'running')::int
  where id = any(array(select job_id from item where job_id is not null))
  returning id, status, queue, name, ordering_key, parent_id, locked_by
)
select item.id::text as id,
coalesce(
  case
  when item.id in (select id from changed where status = 'cancelled') then 'cancelled'
  when item.id in (select id from changed where status = 'running') then 'requested' end,
  (
    select case
    when finished_at is null
    or holds_key
    and outcome = 'failed'
    and blockers = 0 then 'busy'
    else 'ended' end
    from {jobs}
    where id = item.id
    limit 1
  ),
  'missing'
) as verdict,
(
  select count(pg_notify('{channel}', worker.id))
  from (
    select distinct chosen.id
    from (
      select job.queue, served.name, count(*) as jobs
      from (select * from changed where status = 'cancelled') as job
      cross join lateral (
        select job.name
        union (
          select name
          from {jobs}
          where finished_at is null
          and blockers = 1
          and ordering_key is not null
          and (queue, ordering_key) >= (job.queue, job.ordering_key)
          and (queue, ordering_key) <= (job.queue, job.ordering_key)
          order by queue, ordering_key, id
          limit 1
        )
      ) as served
      where job.ordering_key is not null
      group by job.queue, served.name
    ) job_group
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
) as woken,
(
  select count(pg_notify('{channel}', 'children'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
  where exists (select from changed where status = 'cancelled' and parent_id is not null)
) as notified_of_children,
(
  select count(pg_notify('{channel}', 'cancelled'))
  from (
    select
    from {workers}
    where seen_at > statement_timestamp() - interval '30 seconds'
    and cancel_names && array(select distinct name from changed where status = 'cancelled')
    limit 1
  ) as worker
) + (
  select count(pg_notify('{channel}', 'cancel ' || id))
  from {workers}
  where id = any(array(select distinct locked_by from changed where status = 'running'))
) as notified_of_cancels,
case
when $callMark::text is null then (
  select concat(
    extract(epoch from transaction_timestamp())::text,
    ' ',
    set_config('drizzle_queue.calls', (concat('0', current_setting('drizzle_queue.calls', true))::int + 1)::text, true)
  )
)
when (
  $callMark::text is null
  or split_part($callMark::text, ' ', 1) = extract(epoch from transaction_timestamp())::text
  and split_part($callMark::text, ' ', 2)::int <= concat('0', current_setting('drizzle_queue.calls', true))::int
) then $callMark::text end as mark,
case
when item.id = (select min(id) from item) then ( select string_agg(distinct parent_id::text, ',') from changed where status = 'cancelled' ) end as parents
from item

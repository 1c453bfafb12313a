-- confirm_starts
update {limits}
set pending_starts = pending_starts - array(select jsonb_object_keys($unused::text::jsonb)),
starts = (
  select coalesce(
    jsonb_agg(
      case
      when unused is null then at::bigint
      else (extract(epoch from statement_timestamp()) * 1000000)::bigint - 1 end
    ),
    '[]'
  )
  from (
    select at,
    row_number() over (partition by at) as nth,
    case
    when pending_starts -> at is not null then ((select $unused::text::jsonb) ->> at)::int end as unused
    from jsonb_array_elements_text(starts) as stored (at)
  ) as start
  where nth > coalesce(unused, 0)
)
where ctid = (
  select ctid
  from {limits}
  where ctid = (select ctid from {limits} where queue >= $queue::text and queue <= $queue::text order by queue desc limit 1)
  for no key update skip locked
)
returning queue

-- full_keys
select to_json(full_key)::text as key
from (
  select queue,
  fair_key as key,
  started as running,
  max_per_key as "maxRunning",
  (
    select count(*)
    from (
      select
      from generate_series(0, 9) as level(priority)
      cross join lateral (
        select
        from {jobs}
        where available_at <= line_checked_at
        and finished_at is null
        and blockers < 1
        and queue = full_key.queue
        and priority = level.priority::smallint
        and coalesce(fair_key, '') = full_key.fair_key
        and lease_until is null
        order by name
        limit 10000
      ) as waiting
      limit 10000
    ) as waiting
  ) as waiting
  from (
    select limited.queue, limited.max_per_key, started.fair_key, count(*) as started
    from {limits} as limited
    cross join lateral (
      select id, fair_key
      from {jobs}
      where id = any(array(select jsonb_array_elements_text(limited.running)::bigint))
      and lease_until > statement_timestamp()
      and fair_key is not null
    ) as started
    group by limited.queue, limited.max_per_key, started.fair_key
    having count(*) >= limited.max_per_key
  ) as full_key
) as full_key
where waiting > 0
order by waiting desc, queue, key
limit $limit::int

-- key_state
select to_json(found)::text as state
from (
  select coalesce(job.fair_key, job.limit_key) as key,
  limited.max_per_key as "maxRunning",
  (
    select coalesce(json_agg(id order by id), '[]')
    from (select id, fair_key from {jobs} where id … 177 characters as in full_keys) as started
    where fair_key = coalesce(job.fair_key, job.limit_key)
  ) as running,
  (
    select count(*)
    from (
      select
      from generate_series(0, job.priority) as level(priority)
      cross join lateral (
        select
        from {jobs} as earlier
        where available_at <= line_checked_at
        and finished_at is null
        and blockers < 1
        and queue = job.queue
        and priority = level.priority::smallint
        and coalesce(fair_key, '') = coalesce(job.fair_key, job.limit_key)
        and lease_until is null
        and (
          level.priority < job.priority
          or (available_at, id) < (
            case
            when not (
              job.available_at >= '2110-01-01 00:00+00'
              and job.available_at < '2640-01-01 00:00+00'
              and job.available_at is distinct from job.unshifted_at
            ) then job.available_at
            when job.available_at - interval '1753152 hours' = job.unshifted_at then job.unshifted_at
            when job.lease_version > 0
            and job.available_at - case
            when job.available_at < '2310-01-01 00:00+00' then case
            when job.lease_version > 0
            or job.parent_id is not null
            or job.unshifted_at is not null then interval '876576 hours'
            else '0' end
            when job.available_at < '2440-01-01 00:00+00'
            and (job.limit_key is not null or job.line_checked_at is not null or job.unshifted_at is not null) then interval '2629728 hours'
            when job.available_at >= '2510-01-01 00:00+00'
            and (job.limit_key is not null or job.line_checked_at is not null or job.unshifted_at is not null) then interval '4382880 hours'
            when job.parent_id is not null then interval '876576 hours'
            else '0' end > statement_timestamp() + interval '50 years' then 'infinity'
            else job.available_at - case
            when job.available_at < '2310-01-01 00:00+00' then case
            when job.lease_version > 0
            or job.parent_id is not null
            or job.unshifted_at is not null then interval '876576 hours'
            else '0' end
            when job.available_at < '2440-01-01 00:00+00'
            and (job.limit_key is not null or job.line_checked_at is not null or job.unshifted_at is not null) then interval '2629728 hours'
            when job.available_at >= '2510-01-01 00:00+00'
            and (job.limit_key is not null or job.line_checked_at is not null or job.unshifted_at is not null) then interval '4382880 hours'
            when job.parent_id is not null then interval '876576 hours'
            else '0' end end,
            job.id
          )
        )
        order by name
        limit 10000
      ) as earlier
      limit 10000
    ) as earlier
  ) as ahead
  from {jobs} as job
  left join {limits} as limited on limited.queue = job.queue
  where job.id = $id::bigint
) as found

-- read_key_limits
select json_object_agg(queue, max_per_key)::text as known
from {limits}
where max_per_key is not null

-- store_key_limits
insert into {limits} (queue, max_per_key)
select *
from unnest($queues::text::text[], $per_key::text::int[]) as given (queue, per_key)
where not exists (select from {limits} where queue = given.queue and max_per_key = given.per_key)
order by queue
on conflict (queue) do update
set max_per_key = excluded.max_per_key

-- survey_lines
with recursive level as (select unnest('{0,1,2,3,4,5,6,7,8,9}'::smallint[]) as priority),
walk (priority, key, name, at, id) as (
  select priority, '', '', null::timestamptz, null::bigint
  from level
  union all
  select walk.priority, next.*
  from walk
  cross join lateral (
    select coalesce(fair_key, ''), name, available_at, id
    from {jobs}
    where available_at <= line_checked_at
    and finished_at is null
    and blockers < 1
    and queue = $queue::text
    and priority = walk.priority
    and (coalesce(fair_key, ''), name) > (walk.key, walk.name)
    and (lease_until > statement_timestamp() and ordering_key is null) is not true
    order by coalesce(fair_key, ''), name, available_at, id
    limit 1
  ) as next
),
walked as materialized (select * from walk limit 10000),
old_line as materialized (
  select *, row_number() over (partition by priority order by at, id) <= 20 as has_own
  from (
    select distinct on (priority, key) priority, key, at, id
    from walked
    where at < statement_timestamp() - interval '1 second'
    order by priority, key, at, id
  ) as line
),
line_position as (
  select priority, key, at, id
  from old_line
  where has_own
  union all
  select priority, null, floor.*
  from level
  cross join lateral (
    select statement_timestamp() - interval '1 second' as at, 0 as id
    union all
    select at, id
    from old_line
    where priority = level.priority and not has_own
    union all (
      select available_at, id
      from {jobs}
      where available_at > line_checked_at
      and finished_at is null
      and blockers < 1
      and queue = $queue::text
      and priority = level.priority
      order by available_at, id
      limit 1
    )
    order by at, id
    limit 1
  ) as floor
)
select json_build_object(
  'positions',
  (
    select json_agg(line_position order by priority, key)
    from line_position
    where (select count(*) from walked) < 10000
  ),
  'lines',
  (select count(id) from walked),
  'tookMs',
  date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000
)::text as survey

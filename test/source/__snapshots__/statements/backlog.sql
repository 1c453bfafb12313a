-- list_backlogs
select null::text as backlog
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive ready as (
    (select queue from {jobs} where finished_at is null and blockers = 0 order by queue limit 1)
    union all
    select next.queue
    from ready
    cross join lateral (
      select queue
      from {jobs}
      where finished_at is null and blockers = 0 and queue > ready.queue
      order by queue
      limit 1
    ) as next
  ),
  blocked as (
    (select queue from {jobs} where finished_at is null and blockers = 1 order by queue limit 1)
    union all
    select next.queue
    from blocked
    cross join lateral (
      select queue
      from {jobs}
      where finished_at is null and blockers = 1 and queue > blocked.queue
      order by queue
      limit 1
    ) as next
  )
  select json_build_object(
    'queue',
    queue,
    'jobs',
    jobs,
    'bytes',
    bytes,
    'isAtLeast',
    jobs >= $limit::int,
    'oldestAgeMs',
    greatest(round((date_part('epoch', statement_timestamp()) - date_part('epoch', oldest_at)) * 1000::float8), 0),
    'readyAgeMs',
    greatest(
      round(
        (
          date_part('epoch', statement_timestamp()) - date_part(
            'epoch',
            (
              select min(first.available_at)
              from generate_series(0, 9) as level (priority)
              cross join lateral (
                select available_at
                from {jobs}
                where queue = queues.queue
                and priority = level.priority
                and finished_at is null
                and blockers = 0
                and status = 'queued'
                and available_at > '-infinity'
                and available_at <= statement_timestamp()
                order by available_at, id
                limit 1
              ) as first
            )
          )
        ) * 1000::float8
      ),
      0
    )
  )::text as backlog
  from (select queue from ready union select queue from blocked) as queues
  cross join lateral (
    select count(*) as jobs, sum(size) as bytes, min(created_at) filter (where isfinite(created_at)) as oldest_at
    from (
      (
        select created_at, pg_catalog.pg_column_size(payload) as size
        from {jobs}
        where queue >= queues.queue
        and queue <= queues.queue
        and finished_at is null
        and blockers = 0
        and status = 'queued'
        order by queue
        limit $limit::int
      )
      union all (
        select created_at, pg_catalog.pg_column_size(payload) as size
        from {jobs}
        where queue >= queues.queue
        and queue <= queues.queue
        and finished_at is null
        and blockers = 1
        and status = 'queued'
        order by queue
        limit $limit::int
      )
      limit $limit::int
    ) as queued
  ) as found
  where jobs > 0
  order by queue
) as uncompiled
limit 1000000

-- list_paused_backlogs
select queue
from {controls}
where paused_at is not null

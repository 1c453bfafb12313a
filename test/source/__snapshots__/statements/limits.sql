-- clear_throttle
delete from {limits}
where limit_key = coalesce($limit_key::text, '')
and of_queue = $queue::text
and limit_key is not null
and held_until > statement_timestamp()
returning (
  select count(pg_notify('{channel}', 'controls'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified

-- confirm_starts
with queue_row_version as materialized (
  select ctid
  from {limits}
  where queue >= $limited::text and queue <= $limited::text
  order by queue desc
  limit 1
),
locked_queue_row as materialized (
  select ctid as row_version, pending_key_starts
  from {limits}
  where ctid = (select * from queue_row_version)
  for no key update skip locked
),
queue_state as materialized (select * from locked_queue_row where row_version = (select * from queue_row_version)),
earlier_key_starts as materialized (
  select *, unused is not null or counts_from = call_by as is_final
  from (
    select start.*,
    least(call_by, (select (extract(epoch from clock_timestamp()) * 1000000::numeric)::bigint from queue_state)) as counts_from,
    (select $unused_by_key::text::jsonb) -> at::text as unused
    from queue_state
    cross join jsonb_to_recordset(pending_key_starts) as start (at bigint, call_by bigint, key text, number int, per_ms bigint)
  ) as start
),
final_key_starts as materialized (
  select key, max(per_ms) as per_ms, array_agg(counts_from order by counts_from) as starts
  from earlier_key_starts
  cross join pg_catalog.generate_series(1, number - coalesce((unused ->> key)::int, 0))
  where is_final and true
  group by key
),
key_rows as materialized (
  select key,
  per_ms,
  (
    select (max(key_starts))[width_bucket(
      (select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint) - final_key_starts.per_ms * 1000,
      max(key_starts)
    ) + 1 : width_bucket(
      (select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint) + final_key_starts.per_ms * 1000,
      max(key_starts)
    )]
    from {limits}
    where limit_key = final_key_starts.key and of_queue = $limited::text
  ) || starts as starts,
  (
    select ctid
    from {limits}
    where limit_key = final_key_starts.key and of_queue = $limited::text and held_until is null
    limit 1
    for no key update skip locked
  ) as row_version
  from final_key_starts
),
updated_key_rows as (
  update {limits} as stored
  set key_starts = key_rows.starts, per_ms = key_rows.per_ms
  from key_rows
  where stored.ctid = key_rows.row_version and stored.ctid = any(array(select row_version from key_rows))
),
inserted_key_rows as (
  insert into {limits} (queue, of_queue, limit_key, key_starts, per_ms)
  select gen_random_uuid()::text, $limited::text, key, starts, per_ms
  from key_rows
  where row_version is null
) update {limits}
set pending_starts = pending_starts - array(select jsonb_object_keys($unused::text::jsonb)),
starts = (
  select coalesce(
    jsonb_agg(
      case
      when unused is null then at::bigint
      else (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint - 1 end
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
),
pending_key_starts = (
  select coalesce(jsonb_agg(start), '[]')
  from ( select at, call_by, key, number, per_ms from earlier_key_starts where not is_final ) as start
)
where ctid = (select row_version from queue_state)
returning queue

-- count_waiting_jobs
select null::text as waiting
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select (
    select count(*)
    from (
      select
      from generate_series(0, 9) as level(priority)
      cross join lateral (
        (
          select
          from {jobs}
          where available_at <= line_checked_at
          and isfinite(line_checked_at)
          and finished_at is null
          and blockers < 1
          and queue = target.queue
          and priority = level.priority::smallint
          and coalesce(fair_key, '') = target.key
          and lease_until is null
          order by name
          limit 10000
        )
        union all (
          select
          from {jobs}
          where available_at <= line_checked_at
          and not isfinite(line_checked_at)
          and finished_at is null
          and blockers < 1
          and queue = target.queue
          and priority = level.priority::smallint
          and coalesce(fair_key, '') = target.key
          and available_at <= statement_timestamp()
          and lease_until is null
          order by name
          limit 10000
        )
      ) as waiting
      limit 10000
    ) as waiting
  )::text as waiting
  from unnest($queues::text::text[], $keys::text::text[]) with ordinality as target(queue, key, nth)
  order by nth
) as uncompiled
limit 1000000

-- key_state
select null::text as state
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select to_json(found)::text as state
  from (
    select job.id,
    job_key.key,
    case
    when queue_row.max_per_key is not null then key_usage.max_running end as "maxRunning",
    key_usage.max_starts as "maxStarts",
    key_usage.per_ms as "perMs",
    key_usage.throttled_until_us / 1000 as "throttledUntilMs",
    key_usage.available_us / 1000 as "nextStartMs",
    (
      select coalesce(json_agg(id order by id), '[]')
      from (
        select id, fair_key
        from {jobs}
        where id = any(array(select jsonb_array_elements_text(queue_row.running)::bigint))
        and lease_until > statement_timestamp()
        and fair_key is not null
      ) as started
      where fair_key = job_key.key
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
          and isfinite(line_checked_at)
          and finished_at is null
          and blockers < 1
          and queue = job.queue
          and priority = level.priority::smallint
          and coalesce(fair_key, '') = job_key.key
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
      where $is_detailed::boolean
    ) as ahead
    from {jobs} as job
    cross join lateral (select coalesce(job.fair_key, job.limit_key) as key) as job_key
    left join {limits} as queue_row on queue_row.queue = job.queue
    cross join lateral (
      select queue_row.queue as queue,
      queue_row.queue as overridden,
      (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint as at_us,
      coalesce((override.limits -> 'perKey' ->> 'running')::int, queue_row.max_per_key) as max_running,
      coalesce((override.limits -> 'perKey' -> 'starts' ->> 'count')::int, queue_row.max_key_starts) as max_starts,
      coalesce((override.limits -> 'perKey' -> 'starts' ->> 'perMs')::bigint, queue_row.key_per_ms) as per_ms,
      (
        select jsonb_object_agg(key, starts::text)
        from (
          select key,
          array_agg(
            least((select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint), call_by)
            order by call_by
          ) as starts
          from jsonb_to_recordset(queue_row.pending_key_starts) as start (key text, call_by bigint, number int)
          cross join pg_catalog.generate_series(1, number)
          group by key
        ) as per_key_starts
      ) as pending
      from (select (select limits from {controls} where queue = array[queue_row.queue, '']::text) as limits offset 0) as override offset 0
    ) as key_defaults
    cross join lateral (
      select max_running,
      max_starts,
      per_ms,
      throttled_until_us,
      available_us,
      case
      when available_us is null then max_starts - cardinality(recent)
      else 0 end as starts_left,
      coalesce(available_us, coalesce(recent[1], key_defaults.at_us) + per_ms * 1000) as refill_us
      from (
        select *,
        greatest(throttled_until_us, recent[cardinality(recent) - max_starts + 1] + per_ms * 1000) as available_us
        from (
          select *,
          (key_state.starts)[width_bucket(key_defaults.at_us - key_state.per_ms * 1000, key_state.starts) + 1 : width_bucket(key_defaults.at_us + key_state.per_ms * 1000, key_state.starts)] as recent
          from (
            select coalesce((stored.override ->> 'running')::int, key_defaults.max_running) as max_running,
            coalesce((stored.override -> 'starts' ->> 'count')::int, key_defaults.max_starts) as max_starts,
            coalesce((stored.override -> 'starts' ->> 'perMs')::bigint, key_defaults.per_ms) as per_ms,
            case
            when stored.throttled_until_us > key_defaults.at_us then stored.throttled_until_us end as throttled_until_us,
            coalesce(stored.starts, '{}') || (key_defaults.pending ->> job_key.key)::bigint[] as starts
            from (
              select (extract(epoch from max(held_until)) * 1000000::numeric)::bigint as throttled_until_us,
              max(key_starts) as starts,
              (select limits from {controls} where queue = array[key_defaults.overridden, job_key.key]::text) as override
              from {limits}
              where limit_key = job_key.key and of_queue = key_defaults.queue
            ) as stored offset 0
          ) as key_state offset 0
        ) as key_state
      ) as key_state
    ) as key_usage
    where job.id = any($ids::text::bigint[])
  ) as found
) as uncompiled
limit 1000000

-- known_limit
select max_per_key is not null as has_keys,
max_starts is not null
and max_running is null
and max_per_key is null as has_only_starts
from {limits}
where queue = $queue::text

-- list_overrides
select json_build_object('queue', of_queue, 'limitKey', nullif(limit_key, ''), 'limit', limits)::text as found
from {controls}
where limits is not null
and ($queue::text is null or of_queue = $queue::text)
and ($limit_key::text is null or limit_key = $limit_key::text)
order by limit_key, of_queue
limit $limit::int

-- list_throttles
select json_build_object(
  'queue',
  of_queue,
  'limitKey',
  nullif(limit_key, ''),
  'until',
  date_part('epoch', max(held_until)) * 1000::float8
)::text as found
from {limits}
where limit_key is not null
and held_until > statement_timestamp()
and ($queue::text is null or of_queue = $queue::text)
and ($limit_key::text is null or limit_key = $limit_key::text)
group by limit_key, of_queue
order by limit_key, of_queue
limit $limit::int

-- move_lines
with recursive parked_page (priority, key, name, nth) as (
  select ($page::text::json ->> 0)::smallint, $page::text::json ->> 1, $page::text::json ->> 2, 0
  where $page::text is not null
  union all
  select next.*, parked_page.nth + 1
  from parked_page
  cross join lateral (
    select priority, coalesce(fair_key, ''), name
    from {jobs}
    where available_at <= line_checked_at
    and not isfinite(line_checked_at)
    and finished_at is null
    and blockers < 1
    and queue = $limited::text
    and (priority, coalesce(fair_key, ''), name) > (parked_page.priority, parked_page.key, parked_page.name)
    order by priority, coalesce(fair_key, ''), name
    limit 1
  ) as next
  where parked_page.nth < 1000
),
key_defaults as materialized (
  select $limited::text as queue,
  $overridden::text as overridden,
  (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint + 100000 as at_us,
  coalesce((override.limits -> 'perKey' ->> 'running')::int, $per_key::int) as max_running,
  coalesce((override.limits -> 'perKey' -> 'starts' ->> 'count')::int, $key_starts::int) as max_starts,
  coalesce((override.limits -> 'perKey' -> 'starts' ->> 'perMs')::bigint, $key_per_ms::bigint) as per_ms,
  (
    select jsonb_object_agg(key, starts::text)
    from (
      select key,
      array_agg(
        least((select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint + 100000), call_by)
        order by call_by
      ) as starts
      from jsonb_to_recordset(
        (
          select pending_key_starts
          from {limits}
          where ctid = (
            select ctid
            from {limits}
            where queue >= $limited::text and queue <= $limited::text
            order by queue desc
            limit 1
          )
        )
      ) as start (key text, call_by bigint, number int)
      cross join pg_catalog.generate_series(1, number)
      group by key
    ) as per_key_starts
  ) as pending
  from (select (select limits from {controls} where queue = array[$overridden::text, '']::text) as limits offset 0) as override offset 0
),
backlog as materialized (
  select backlog_id.*,
  key_usage.available_us is not null as is_unavailable,
  (key_usage.refill_us - key_defaults.at_us) / 1000 + 1 as refill_in_ms,
  case
  when key_usage.per_ms > 1000 then key_usage.starts_left end as unpark_count
  from key_defaults
  cross join (
    select priority, key, name
    from parked_page
    where nth > 0
    union
    select (requested ->> 0)::smallint, requested ->> 1, requested ->> 2
    from json_array_elements($backlogs::text::json) as requested
  ) as backlog_id
  cross join lateral (
    select max_running,
    max_starts,
    per_ms,
    throttled_until_us,
    available_us,
    case
    when available_us is null then max_starts - cardinality(recent)
    else 0 end as starts_left,
    coalesce(available_us, coalesce(recent[1], key_defaults.at_us) + per_ms * 1000) as refill_us
    from (
      select *,
      greatest(throttled_until_us, recent[cardinality(recent) - max_starts + 1] + per_ms * 1000) as available_us
      from (
        select *,
        (key_state.starts)[width_bucket(key_defaults.at_us - key_state.per_ms * 1000, key_state.starts) + 1 : width_bucket(key_defaults.at_us + key_state.per_ms * 1000, key_state.starts)] as recent
        from (
          select coalesce((stored.override ->> 'running')::int, key_defaults.max_running) as max_running,
          coalesce((stored.override -> 'starts' ->> 'count')::int, key_defaults.max_starts) as max_starts,
          coalesce((stored.override -> 'starts' ->> 'perMs')::bigint, key_defaults.per_ms) as per_ms,
          case
          when stored.throttled_until_us > key_defaults.at_us then stored.throttled_until_us end as throttled_until_us,
          coalesce(stored.starts, '{}') || (key_defaults.pending ->> backlog_id.key)::bigint[] as starts
          from (
            select (extract(epoch from max(held_until)) * 1000000::numeric)::bigint as throttled_until_us,
            max(key_starts) as starts,
            (select limits from {controls} where queue = array[key_defaults.overridden, backlog_id.key]::text) as override
            from {limits}
            where limit_key = backlog_id.key and of_queue = key_defaults.queue
          ) as stored offset 0
        ) as key_state offset 0
      ) as key_state
    ) as key_state
  ) as key_usage
),
move_budget as materialized (
  select ceil(5000.0 / greatest(1, count(*))::numeric)::int as max_jobs, clock_timestamp() as read_at
  from backlog
),
planned_moves as materialized (
  select backlog.*,
  is_too_long,
  case
  when is_too_long then '{}'
  when is_unavailable then array(
    select id
    from (
      select id, available_at
      from {jobs}
      where available_at <= line_checked_at
      and isfinite(line_checked_at)
      and finished_at is null
      and blockers < 1
      and lease_until is null
      and queue = $limited::text
      and priority = backlog.priority
      and coalesce(fair_key, '') = backlog.key
      and name >= backlog.name
      and name <= backlog.name
      order by name, available_at, id
      limit (select max_jobs from move_budget)
    ) as job
  )
  else array(
    select id
    from (
      select *, true as is_parked
      from (
        select id, available_at
        from {jobs}
        where available_at <= line_checked_at
        and not isfinite(line_checked_at)
        and finished_at is null
        and blockers < 1
        and queue = $limited::text
        and priority = backlog.priority
        and coalesce(fair_key, '') = backlog.key
        and name >= backlog.name
        and name <= backlog.name
        order by name, available_at, id
        limit least(backlog.unpark_count, (select max_jobs from move_budget))
      ) as job
      union all
      select *, false
      from (
        select id, available_at
        from {jobs}
        where available_at <= line_checked_at
        and isfinite(line_checked_at)
        and finished_at is null
        and blockers < 1
        and lease_until is null
        and queue = $limited::text
        and priority = backlog.priority
        and coalesce(fair_key, '') = backlog.key
        and name >= backlog.name
        and name <= backlog.name
        order by name, available_at, id
        limit coalesce(backlog.unpark_count, 0)
      ) as job
      order by available_at, id
      limit backlog.unpark_count
    ) as job
    where is_parked
  ) end as ids
  from backlog
  cross join lateral (
    select is_unavailable
    and (
      select id
      from (
        select id, available_at
        from {jobs}
        where available_at <= line_checked_at
        and isfinite(line_checked_at)
        and finished_at is null
        and blockers < 1
        and lease_until is null
        and queue = $limited::text
        and priority = backlog.priority
        and coalesce(fair_key, '') = backlog.key
        and name >= backlog.name
        and name <= backlog.name
        order by name, available_at, id
        limit 1 offset 1000
      ) as job
    ) is not null as is_too_long offset 0
  ) as length
),
parked_jobs as (
  update {jobs}
  set line_checked_at = 'infinity'
  where id = any(
    array(
      select id
      from {jobs}
      where id = any(array(select unnest(ids) from planned_moves where is_unavailable)) and status = 'queued'
      for no key update skip locked
    )
  )
  returning id
),
unparked_jobs as (
  update {jobs}
  set line_checked_at = statement_timestamp()
  where id = any(
    array(
      select id
      from {jobs}
      where id = any(array(select unnest(ids) from planned_moves where not is_unavailable)) and true
      for no key update skip locked
    )
  )
  returning id
),
next_visits as (
  select json_build_array(priority, key, name) as backlog_id,
  is_too_long,
  case
  when cardinality(ids) = (select max_jobs from move_budget)
  and (exists (select from parked_jobs) or exists (select from unparked_jobs)) then 0
  when is_too_long
  or cardinality(ids) > 0
  or (
    select id
    from (
      select id, available_at
      from {jobs}
      where available_at <= line_checked_at
      and not isfinite(line_checked_at)
      and finished_at is null
      and blockers < 1
      and queue = $limited::text
      and priority = backlog.priority
      and coalesce(fair_key, '') = backlog.key
      and name >= backlog.name
      and name <= backlog.name
      order by name, available_at, id
      limit 1
    ) as job
  ) is not null then refill_in_ms end as in_ms
  from planned_moves as backlog
)
select json_build_object(
  'visits',
  (
    select coalesce(json_agg(json_build_array(backlog_id, in_ms, is_too_long)), '[]')
    from next_visits
    where in_ms is not null
  ),
  'nextPage',
  (select json_build_array(priority, key, name) from parked_page where nth = 1000),
  'found',
  (select count(*) from parked_page where nth > 0),
  'hasUnparked',
  exists (select from unparked_jobs),
  'readMs',
  (select date_part('epoch', read_at - statement_timestamp()) * 1000::float8 from move_budget)
)::text as result

-- prune_limits
with pruned as (
  delete from {limits}
  where ctid = any(
    array(
      select ctid
      from {limits}
      where limit_key is not null
      and coalesce(
        held_until,
        (
          'epoch'::timestamptz + (key_starts[cardinality(key_starts)] + per_ms::bigint * 1000)::float8 * interval '1 microsecond'
        )
      ) < statement_timestamp()
      limit 1000
      for update skip locked
    )
  )
  returning 1
)
select count(*) = 1000 as has_more
from pruned

-- read_key_limits
select json_build_object(
  'perKey',
  (
    select coalesce(
      json_object_agg(
        queue,
        json_strip_nulls(
          json_build_object(
            'running',
            max_per_key,
            'starts',
            case
            when max_key_starts is not null then json_build_object('count', max_key_starts, 'perMs', key_per_ms) end
          )
        )
      ),
      '{}'
    )
    from {limits}
    where max_per_key is not null
  ),
  'hasExpiredRows',
  exists (
    select ctid
    from {limits}
    where limit_key is not null
    and coalesce(
      held_until,
      (
        'epoch'::timestamptz + (key_starts[cardinality(key_starts)] + per_ms::bigint * 1000)::float8 * interval '1 microsecond'
      )
    ) < statement_timestamp()
  ),
  'overridden',
  (
    select coalesce(json_agg(override), '[]')
    from (
      select of_queue as queue,
      bool_or(limit_key <> '' or limits -> 'perKey' is not null) as "hasKeys",
      bool_or(limit_key = '' and limits -> 'running' is not null) as "hasRunning"
      from {controls}
      where limits is not null
      group by of_queue
    ) as override
  )
)::text as result

-- remove_override
delete from {controls}
where queue = array[$queue::text, coalesce($limit_key::text, '')]::text and limits is not null
returning (
  select count(pg_notify('{channel}', 'controls'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified

-- saturated_keys
select null::text as key
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select to_json(saturated_key)::text as key
  from (
    select queue,
    fair_key as key,
    running,
    max_running as "maxRunning",
    (
      select count(*)
      from (
        select
        from generate_series(0, 9) as level(priority)
        cross join lateral (
          select
          from {jobs}
          where available_at <= line_checked_at
          and isfinite(line_checked_at)
          and finished_at is null
          and blockers < 1
          and queue = saturated_key.queue
          and priority = level.priority::smallint
          and coalesce(fair_key, '') = saturated_key.fair_key
          and lease_until is null
          order by name
          limit 10000
        ) as waiting
        limit 10000
      ) as waiting
    ) as waiting
    from (
      select queue_row.queue, started.*, key_usage.max_running
      from {limits} as queue_row
      cross join lateral (
        select fair_key, count(*) as running
        from (
          select id, fair_key
          from {jobs}
          where id = any(array(select jsonb_array_elements_text(queue_row.running)::bigint))
          and lease_until > statement_timestamp()
          and fair_key is not null
        ) as job
        group by fair_key
      ) as started
      cross join lateral (
        select queue_row.queue as queue,
        queue_row.queue as overridden,
        (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint as at_us,
        coalesce((override.limits -> 'perKey' ->> 'running')::int, queue_row.max_per_key) as max_running,
        coalesce((override.limits -> 'perKey' -> 'starts' ->> 'count')::int, queue_row.max_key_starts) as max_starts,
        coalesce((override.limits -> 'perKey' -> 'starts' ->> 'perMs')::bigint, queue_row.key_per_ms) as per_ms,
        (
          select jsonb_object_agg(key, starts::text)
          from (
            select key,
            array_agg(
              least((select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint), call_by)
              order by call_by
            ) as starts
            from jsonb_to_recordset(queue_row.pending_key_starts) as start (key text, call_by bigint, number int)
            cross join pg_catalog.generate_series(1, number)
            group by key
          ) as per_key_starts
        ) as pending
        from (select (select limits from {controls} where queue = array[queue_row.queue, '']::text) as limits offset 0) as override offset 0
      ) as key_defaults
      cross join lateral (
        select max_running,
        max_starts,
        per_ms,
        throttled_until_us,
        available_us,
        case
        when available_us is null then max_starts - cardinality(recent)
        else 0 end as starts_left,
        coalesce(available_us, coalesce(recent[1], key_defaults.at_us) + per_ms * 1000) as refill_us
        from (
          select *,
          greatest(throttled_until_us, recent[cardinality(recent) - max_starts + 1] + per_ms * 1000) as available_us
          from (
            select *,
            (key_state.starts)[width_bucket(key_defaults.at_us - key_state.per_ms * 1000, key_state.starts) + 1 : width_bucket(key_defaults.at_us + key_state.per_ms * 1000, key_state.starts)] as recent
            from (
              select coalesce((stored.override ->> 'running')::int, key_defaults.max_running) as max_running,
              coalesce((stored.override -> 'starts' ->> 'count')::int, key_defaults.max_starts) as max_starts,
              coalesce((stored.override -> 'starts' ->> 'perMs')::bigint, key_defaults.per_ms) as per_ms,
              case
              when stored.throttled_until_us > key_defaults.at_us then stored.throttled_until_us end as throttled_until_us,
              coalesce(stored.starts, '{}') || (key_defaults.pending ->> started.fair_key)::bigint[] as starts
              from (
                select (extract(epoch from max(held_until)) * 1000000::numeric)::bigint as throttled_until_us,
                max(key_starts) as starts,
                (select limits from {controls} where queue = array[key_defaults.overridden, started.fair_key]::text) as override
                from {limits}
                where limit_key = started.fair_key and of_queue = key_defaults.queue
              ) as stored offset 0
            ) as key_state offset 0
          ) as key_state
        ) as key_state
      ) as key_usage
      where queue_row.max_per_key is not null and started.running >= key_usage.max_running
    ) as saturated_key
  ) as saturated_key
  where waiting > 0
  order by waiting desc, queue, key
  limit $limit::int
) as uncompiled
limit 1000000

-- set_override
insert into {controls} as control (queue, of_queue, limit_key, limits)
values (
  array[$queue::text,
  coalesce($limit_key::text, '')]::text,
  $queue::text,
  coalesce($limit_key::text, ''),
  $limits::text::jsonb
)
on conflict (queue) do update
set limits = excluded.limits
where control.limits is distinct from excluded.limits
returning (
  select count(pg_notify('{channel}', 'controls'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified

-- store_key_limits
insert into {limits} (queue, max_per_key, max_key_starts, key_per_ms)
select *
from json_to_recordset($limits::text::json) as declared (limited text, per_key int, key_starts int, key_per_ms int)
where not exists (
  select
  from {limits}
  where queue = declared.limited
  and (max_per_key, max_key_starts, key_per_ms) is not distinct from (declared.per_key, declared.key_starts, declared.key_per_ms)
)
order by limited
on conflict (queue) do update
set max_per_key = excluded.max_per_key,
max_key_starts = excluded.max_key_starts,
key_per_ms = excluded.key_per_ms

-- survey_lines
with recursive priorities as (select unnest('{0,1,2,3,4,5,6,7,8,9}'::smallint[]) as priority),
oldest_unparked (priority, key, name, at, id) as (
  select priority, '', '', null::timestamptz, null::bigint
  from priorities
  union all
  select previous.priority, next.*
  from oldest_unparked as previous
  cross join lateral (
    select coalesce(fair_key, ''), name, available_at, id
    from {jobs}
    where available_at <= line_checked_at
    and isfinite(line_checked_at)
    and finished_at is null
    and blockers < 1
    and queue = $queue::text
    and priority = previous.priority
    and (coalesce(fair_key, ''), name) > (previous.key, previous.name)
    and (lease_until > statement_timestamp() and ordering_key is null) is not true
    order by coalesce(fair_key, ''), name, available_at, id
    limit 1
  ) as next
),
oldest_parked (priority, key, name, at, id) as (
  select priority, '', '', null::timestamptz, null::bigint
  from priorities
  union all
  select previous.priority, next.*
  from oldest_parked as previous
  cross join lateral (
    select coalesce(fair_key, ''), name, available_at, id
    from {jobs}
    where available_at <= line_checked_at
    and not isfinite(line_checked_at)
    and finished_at is null
    and blockers < 1
    and queue = $queue::text
    and priority = previous.priority
    and (coalesce(fair_key, ''), name) > (previous.key, previous.name)
    and (lease_until > statement_timestamp() and ordering_key is null) is not true
    order by coalesce(fair_key, ''), name, available_at, id
    limit 1
  ) as next
),
oldest_per_name as materialized (select * from oldest_unparked union all select * from oldest_parked limit 10000),
oldest_per_key as materialized (
  select *, row_number() over (partition by priority order by at, id) <= 20 as has_own_cursor
  from (
    select distinct on (priority, key) priority, key, at, id
    from oldest_per_name
    where at < statement_timestamp() - interval '1 second'
    order by priority, key, at, id
  ) as backlog
),
new_cursors as (
  select priority, key, at, id
  from oldest_per_key
  where has_own_cursor
  union all
  select priority, null, shared_cursor.*
  from priorities
  cross join lateral (
    select statement_timestamp() - interval '1 second' as at, 0 as id
    union all
    select at, id
    from oldest_per_key
    where priority = priorities.priority and not has_own_cursor
    union all (
      select available_at, id
      from {jobs}
      where available_at > line_checked_at
      and finished_at is null
      and blockers < 1
      and queue = $queue::text
      and priority = priorities.priority
      order by available_at, id
      limit 1
    )
    order by at, id
    limit 1
  ) as shared_cursor
)
select json_build_object(
  'cursors',
  (
    select json_agg(new_cursors order by priority, key)
    from new_cursors
    where (select count(*) from oldest_per_name) < 10000
  ),
  'backlogs',
  (select count(id) from oldest_per_name),
  'tookMs',
  date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000::float8
)::text as result

-- convert_old_rows
with unfinished as materialized (
  select id,
  case
  when not (
    available_at >= '2110-01-01 00:00+00'
    and available_at < '2640-01-01 00:00+00'
    and available_at is distinct from unshifted_at
  ) then available_at
  when available_at - interval '1753152 hours' = unshifted_at then unshifted_at
  when lease_version > 0
  and available_at - case
  when available_at < '2310-01-01 00:00+00' then case
  when lease_version > 0
  or parent_id is not null
  or unshifted_at is not null then interval '876576 hours'
  else '0' end
  when available_at < '2440-01-01 00:00+00'
  and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '2629728 hours'
  when available_at >= '2510-01-01 00:00+00'
  and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '4382880 hours'
  when parent_id is not null then interval '876576 hours'
  else '0' end > statement_timestamp() + interval '50 years' then 'infinity'
  else available_at - case
  when available_at < '2310-01-01 00:00+00' then case
  when lease_version > 0
  or parent_id is not null
  or unshifted_at is not null then interval '876576 hours'
  else '0' end
  when available_at < '2440-01-01 00:00+00'
  and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '2629728 hours'
  when available_at >= '2510-01-01 00:00+00'
  and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '4382880 hours'
  when parent_id is not null then interval '876576 hours'
  else '0' end end as due_at
  from {jobs}
  where (
    length(limit_key) > 0
    or (
      available_at >= '2110-01-01 00:00+00'
      and available_at < '2640-01-01 00:00+00'
      and available_at is distinct from unshifted_at
    )
  )
  and finished_at is null
  order by finished_at, id
  limit 1000
  for no key update skip locked
),
finished as materialized (
  select id,
  case
  when not (
    available_at >= '2110-01-01 00:00+00'
    and available_at < '2640-01-01 00:00+00'
    and available_at is distinct from unshifted_at
  ) then available_at
  when available_at - interval '1753152 hours' = unshifted_at then unshifted_at
  when lease_version > 0
  and available_at - case
  when available_at < '2310-01-01 00:00+00' then case
  when lease_version > 0
  or parent_id is not null
  or unshifted_at is not null then interval '876576 hours'
  else '0' end
  when available_at < '2440-01-01 00:00+00'
  and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '2629728 hours'
  when available_at >= '2510-01-01 00:00+00'
  and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '4382880 hours'
  when parent_id is not null then interval '876576 hours'
  else '0' end > statement_timestamp() + interval '50 years' then 'infinity'
  else available_at - case
  when available_at < '2310-01-01 00:00+00' then case
  when lease_version > 0
  or parent_id is not null
  or unshifted_at is not null then interval '876576 hours'
  else '0' end
  when available_at < '2440-01-01 00:00+00'
  and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '2629728 hours'
  when available_at >= '2510-01-01 00:00+00'
  and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '4382880 hours'
  when parent_id is not null then interval '876576 hours'
  else '0' end end as due_at
  from {jobs}
  where (
    length(limit_key) > 0
    or (
      available_at >= '2110-01-01 00:00+00'
      and available_at < '2640-01-01 00:00+00'
      and available_at is distinct from unshifted_at
    )
  )
  and (finished_at is not null) is true
  order by finished_at, id
  limit 1000 - (select count(*) from unfinished)
  for no key update skip locked
),
converted as (
  update {jobs} as job
  set available_at = old.due_at,
  unshifted_at = case
  when old.due_at >= '2110-01-01 00:00+00'
  and old.due_at < '2640-01-01 00:00+00' then old.due_at end,
  fair_key = coalesce(fair_key, limit_key),
  limit_key = null,
  progress = case
  when (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00') then progress || '{"isDurable": true}'
  else progress end,
  line_checked_at = case
  when limit_key is not null
  or line_checked_at is not null then statement_timestamp() end,
  waits_for = case
  when not (status = 'queued' and started_at is not null and old.due_at > statement_timestamp()) then null
  when old.due_at in (
    'infinity'::timestamptz,
    (select due_at from {steps} where job_id = job.id and ended_at is null order by due_at, id limit 1)
  ) then (
    select case
    when kind = 'jobs' then 'children'
    when kind in ('sleep', 'retry')
    or kind = 'message' then kind end
    from {steps}
    where job_id = job.id and ended_at is null
    order by due_at, id
    limit 1
  )
  when error_history -> -1 -> 'startedAt' = to_jsonb(started_at) then 'retry'
  else 'snooze' end
  from (select * from unfinished union all select * from finished) as old
  where job.id = old.id and job.id = any(array(select id from unfinished union all select id from finished))
  returning queue, name, finished_at is null as is_unfinished
)
select count(*)::int as rows,
count(*) filter (where is_unfinished)::int as open,
(
  select count(pg_notify('{channel}', worker.id))
  from (
    select distinct chosen.id
    from (select queue, name, count(*) as jobs from converted where is_unfinished group by queue, name) job_group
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
) as notified
from converted

-- count_old_rows
select count(*)::int as rows
from (
  select id
  from {jobs}
  where (
    length(limit_key) > 0
    or (
      available_at >= '2110-01-01 00:00+00'
      and available_at < '2640-01-01 00:00+00'
      and available_at is distinct from unshifted_at
    )
  )
  order by finished_at desc, id desc
  limit 100000
) as old

-- look_for_old_rows
select (
  select id
  from {jobs}
  where (
    length(limit_key) > 0
    or (
      available_at >= '2110-01-01 00:00+00'
      and available_at < '2640-01-01 00:00+00'
      and available_at is distinct from unshifted_at
    )
  )
  order by finished_at desc, id desc
  limit 1
) is not null as has_rows,
exists (
  select
  from pg_get_functiondef(to_regprocedure($signature::text)) as definition
  where strpos(definition, 'fair_key') = 0
) as has_function

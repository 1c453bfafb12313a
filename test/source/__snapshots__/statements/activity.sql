-- add_activity
insert into {activity} as activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
select 1,
date_bin(
  '1 minute',
  greatest(
    'epoch'::timestamptz + $minute_ms::float8 * interval '1 millisecond',
    statement_timestamp() - interval '2 minutes'
  ),
  'epoch'
),
queue,
name,
done,
failed,
retried,
waited,
took
from jsonb_to_recordset($activity::text::jsonb) as tally(queue text, name text, done int, failed int, retried int, waited int[], took int[])
order by queue, name
on conflict (minutes, begins_at, queue, name) do update
set done = activity.done + excluded.done,
failed = activity.failed + excluded.failed,
retried = activity.retried + excluded.retried,
waited = array(
  select least(coalesce(one, 0)::bigint + coalesce(other, 0), 2147483647)::int
  from unnest(activity.waited, excluded.waited) as pair(one, other)
),
took = array(
  select least(coalesce(one, 0)::bigint + coalesce(other, 0), 2147483647)::int
  from unnest(activity.took, excluded.took) as pair(one, other)
)

-- read_activity
with period as materialized (
  select last, last - ($slices::int - 1)::float8 * $minutes::float8 * interval '1 minute' as first
  from date_bin(
    $minutes::float8 * interval '1 minute',
    statement_timestamp() - $delay_ms::float8 * interval '1 millisecond',
    'epoch'
  ) as last
),
time_range as materialized (
  select $minutes::int as minutes, first as since
  from period
  union all
  select 1,
  greatest(first, (select 'epoch'::timestamptz + done::float8 * interval '1 minute' from {activity} where minutes = 0))
  from period
  where $minutes::int > 1
)
select json_build_object('queue', queue, 'name', name, 'lastMinute', (select date_part('epoch', last) / 60::float8 from period))::text as header,
string_agg(
  concat(
    '[',
    (date_part('epoch', begins_at) / 60::float8)::bigint,
    ',',
    done,
    ',',
    failed,
    ',',
    retried,
    ',',
    waited,
    ',',
    took,
    ']'
  ),
  ','
) as counts
from period
cross join time_range
cross join lateral (
  select *
  from {activity}
  where minutes = time_range.minutes and begins_at >= time_range.since and begins_at <= statement_timestamp()
) as activity
group by queue, name
order by sum(done + failed + retried) desc, queue, name
limit 1000

-- recently_finished_jobs
select json_agg(job order by "atMs")::text as jobs, date_part('epoch', statement_timestamp())::text as now
from (values ('done'), ('failed')) as counted(outcome)
cross join lateral (
  select queue,
  name,
  outcome,
  date_part('epoch', finished_at) * 1000::float8 as "atMs",
  date_part(
    'epoch',
    started_at - least(
      started_at,
      greatest(
        created_at,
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
        else '0' end end
      )
    )
  ) * 1000::float8 as "waitedMs",
  case
  when lease_version = 1 then date_part('epoch', finished_at - started_at) * 1000::float8 end as "tookMs"
  from {jobs}
  where finished_at is not null
  and outcome = counted.outcome
  and finished_at between statement_timestamp() - interval '58 minutes'
  and statement_timestamp()
  order by finished_at desc, id desc
  limit 1000
) as job

-- sum_up_activity
with created_watermark as (
  insert into {activity} (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select 0, 'epoch', '', '', 0, 0, 0, '{}', '{}'
  where (select id from {activity} where minutes = 0) is null
  on conflict do nothing
),
watermark as materialized (
  select id,
  'epoch'::timestamptz + done::float8 * interval '1 minute' as since,
  date_bin('5 minutes', statement_timestamp() - interval '3 minutes', 'epoch') as until
  from {activity}
  where minutes = 0
  for update skip locked
),
pending as materialized (select * from watermark where until > since),
advanced as (
  update {activity} as activity
  set done = date_part('epoch', until) / 60::float8
  from pending
  where activity.id = pending.id
),
pruned as (
  delete from {activity}
  where id = any(
    array(
      select old.id
      from pending
      cross join (values (1, 75), (60, 1500), (1440, 11520)) as retention(minutes, age)
      cross join lateral (
        select id
        from {activity}
        where minutes = retention.minutes
        and begins_at < statement_timestamp() - retention.age::float8 * interval '1 minute'
        and (minutes > 1 or begins_at < pending.since)
      ) as old
    )
  )
),
minute_rows as materialized (
  select granularity.minutes,
  date_bin(granularity.minutes::float8 * interval '1 minute', begins_at, 'epoch') as begins_at,
  queue,
  name,
  done,
  failed,
  retried,
  waited,
  took
  from pending
  cross join lateral ( select * from {activity} where minutes = 1 and begins_at >= pending.since and begins_at < pending.until ) as activity
  cross join (values (60), (1440)) as granularity(minutes)
),
bucket as (
  select minutes, begins_at, queue, name, is_wait, nth, least(sum(number), 2147483647)::int as number
  from minute_rows
  cross join lateral (
    select true as is_wait, nth, number
    from unnest(waited) with ordinality as waits(number, nth)
    union all
    select false, nth, number
    from unnest(took) with ordinality as times(number, nth)
  ) as counted
  group by minutes, begins_at, queue, name, is_wait, nth
),
times as (
  select minutes,
  begins_at,
  queue,
  name,
  array_agg(number order by nth) filter (where is_wait) as waited,
  array_agg(number order by nth) filter (where not is_wait) as took
  from bucket
  group by minutes, begins_at, queue, name
),
total as (
  select minutes, begins_at, queue, name, sum(done) as done, sum(failed) as failed, sum(retried) as retried
  from minute_rows
  group by minutes, begins_at, queue, name
)
insert into {activity} as activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
select minutes, begins_at, queue, name, done, failed, retried, coalesce(waited, '{}'), coalesce(took, '{}')
from total
left join times using (minutes, begins_at, queue, name)
on conflict (minutes, begins_at, queue, name) do update
set done = activity.done + excluded.done,
failed = activity.failed + excluded.failed,
retried = activity.retried + excluded.retried,
waited = array(
  select least(coalesce(one, 0)::bigint + coalesce(other, 0), 2147483647)::int
  from unnest(activity.waited, excluded.waited) as pair(one, other)
),
took = array(
  select least(coalesce(one, 0)::bigint + coalesce(other, 0), 2147483647)::int
  from unnest(activity.took, excluded.took) as pair(one, other)
)

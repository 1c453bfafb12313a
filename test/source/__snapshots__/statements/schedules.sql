-- begin_schedules
insert into {schedules} (name, last_due_at)
select name, date_trunc('milliseconds', statement_timestamp())
from unnest($names::text::text[]) as item(name),
(
  select set_config(
    'lock_timeout',
    least(
      date_part('epoch', nullif(current_setting('lock_timeout'), '0')::interval) * '1000', ceil($wait_ms::float8)
    )::bigint::text,
    true
  )
) as timeout
order by name collate "C"
on conflict do nothing

-- find_rollback
select 1
where pg_catalog.pg_xact_status($id::text::xid8) = 'aborted'

-- find_unfinished_scheduled_job
select id
from {jobs}
where id = $id::bigint and finished_at is null

-- limit_lock_waits
select set_config(
  'lock_timeout',
  least(
    date_part('epoch', nullif(current_setting('lock_timeout'), '0')::interval) * '1000', ceil($wait_ms::float8)
  )::bigint::text,
  true
)

-- list_schedules
select json_build_object(
  'name',
  name,
  'lastDueAt',
  date_part('epoch', last_due_at) * 1000::float8,
  'nextDueAt',
  date_part('epoch', next_due_at) * 1000::float8,
  'lastJobId',
  last_job_id,
  'pausedAt',
  date_part('epoch', paused_at) * 1000::float8,
  'cron',
  cron,
  'timeZone',
  time_zone
)::text as schedule
from {schedules}
order by name

-- list_stuck_user_schedules
with recursive job (name) as (
  select min(name)
  from {userSchedules}
  where name >= $afterName::text
  union all
  select (select min(name) from {userSchedules} where name > job.name)
  from job
  where job.name is not null
)
select json_build_object(
  'id',
  id,
  'name',
  job.name,
  'key',
  key,
  'cron',
  cron,
  'timeZone',
  time_zone,
  'lastDueAt',
  date_part('epoch', last_due_at) * 1000::float8,
  'nextDueAt',
  date_part('epoch', case when paused_at is null then coalesce(next_due_at, extended_due_at) end) * 1000::float8,
  'lastJobId',
  last_job_id,
  'lastError',
  last_error,
  'pausedAt',
  date_part('epoch', paused_at) * 1000::float8
)::text as schedule
from job
cross join lateral (
  (
    select *
    from {userSchedules}
    where name = job.name
    and ($key::text is null or key = $key::text)
    and errors > 0
    and (
      $plainKey::text is null
      or strpos(key, $plainKey::text) > 0
      and regexp_replace(key, $prefixPattern::text, '') = $plainKey::text
    )
    and ($prefix::text is null or starts_with(key, $prefix::text) = $hasPrefix::boolean)
    order by id
    limit $limit::int
  )
  union all (
    select *
    from {userSchedules}
    where name = job.name
    and ($key::text is null or key = $key::text)
    and errors = 0
    and paused_at is null
    and coalesce(next_due_at, extended_due_at) < statement_timestamp() - $overdueMs::float8 * interval '1 millisecond'
    and (
      $plainKey::text is null
      or strpos(key, $plainKey::text) > 0
      and regexp_replace(key, $prefixPattern::text, '') = $plainKey::text
    )
    and ($prefix::text is null or starts_with(key, $prefix::text) = $hasPrefix::boolean)
    order by coalesce(next_due_at, extended_due_at)
    limit $limit::int
  )
) as found
where $names::text is null or job.name = any($names::text::text[])
order by job.name, key
limit $limit::int

-- list_user_schedules
with recursive job (name) as (
  select min(name)
  from {userSchedules}
  where name >= $afterName::text
  union all
  select (select min(name) from {userSchedules} where name > job.name)
  from job
  where job.name is not null
)
select json_build_object(
  'id',
  id,
  'name',
  job.name,
  'key',
  key,
  'cron',
  cron,
  'timeZone',
  time_zone,
  'lastDueAt',
  date_part('epoch', last_due_at) * 1000::float8,
  'nextDueAt',
  date_part('epoch', case when paused_at is null then coalesce(next_due_at, extended_due_at) end) * 1000::float8,
  'lastJobId',
  last_job_id,
  'lastError',
  last_error,
  'pausedAt',
  date_part('epoch', paused_at) * 1000::float8
)::text as schedule
from job
cross join lateral (
  (
    select *
    from {userSchedules}
    where name = job.name
    and ($key::text is null or key = $key::text)
    and key > case
    when job.name = $afterName::text then $afterKey::text
    else '' end
    and (
      $plainKey::text is null
      or strpos(key, $plainKey::text) > 0
      and regexp_replace(key, $prefixPattern::text, '') = $plainKey::text
    )
    and ($prefix::text is null or starts_with(key, $prefix::text) = $hasPrefix::boolean)
    order by key
    limit $limit::int
  )
) as found
where $names::text is null or job.name = any($names::text::text[])
order by job.name, key
limit $limit::int

-- lock_schedule_to_run
select json_build_object(
  'lastJobId',
  last_job_id,
  'lastDueMs',
  round(
    date_part('epoch', date_trunc('milliseconds', least(greatest(last_due_at, 'epoch'), '9999-01-01 00:00:00+00'))) * 1000::float8
  )::bigint::text::bigint,
  'isRepeated',
  coalesce(last_manual_run_at >= 'epoch'::timestamptz + $requestedMs::float8 * interval '1 millisecond', false),
  'dueMs',
  round(
    date_part(
      'epoch',
      coalesce('epoch'::timestamptz + $requestedMs::float8 * interval '1 millisecond', statement_timestamp())
    ) * 1000::float8
  )::bigint::text::bigint,
  'nowMs',
  round(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint::text::bigint
)::text as schedule
from {schedules} as schedule
where name = $name::text
order by name
limit 1
for no key update of schedule

-- lock_user_schedule_to_run
select json_build_object(
  'lastJobId',
  last_job_id,
  'lastDueMs',
  round(
    date_part('epoch', date_trunc('milliseconds', least(greatest(last_due_at, 'epoch'), '9999-01-01 00:00:00+00'))) * 1000::float8
  )::bigint::text::bigint,
  'isRepeated',
  coalesce(last_manual_run_at >= 'epoch'::timestamptz + $requestedMs::float8 * interval '1 millisecond', false),
  'dueMs',
  round(
    date_part(
      'epoch',
      coalesce('epoch'::timestamptz + $requestedMs::float8 * interval '1 millisecond', statement_timestamp())
    ) * 1000::float8
  )::bigint::text::bigint,
  'nowMs',
  round(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint::text::bigint,
  'cron',
  cron,
  'timeZone',
  time_zone,
  'settings',
  settings,
  'payload',
  payload
)::text as schedule
from {userSchedules} as schedule
where name = any($names::text::text[]) and key = $key::text
order by name
limit 1
for no key update of schedule

-- look_at_schedules
select name,
round(
  date_part('epoch', date_trunc('milliseconds', least(greatest(last_due_at, 'epoch'), '9999-01-01 00:00:00+00'))) * 1000::float8
)::bigint::text as last,
case
when next_due_at is not null then round(
  date_part('epoch', date_trunc('milliseconds', least(greatest(next_due_at, 'epoch'), '9999-01-01 00:00:00+00'))) * 1000::float8
)::bigint::text end as next,
paused_at is not null as paused,
cron,
time_zone as zone,
round(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint::text as now
from (select) as clock
left join {schedules} on name = any($names::text::text[])

-- look_at_user_schedules
select name,
date_part(
  'epoch',
  date_trunc('milliseconds', least(greatest(next_due_at, 'epoch'), '9999-01-01 00:00:00+00')) - statement_timestamp()
) * 1000::float8 as due
from (
  select job.name, first.next_due_at
  from unnest($names::text::text[]) as job (name)
  cross join lateral (
    select coalesce(next_due_at, extended_due_at) as next_due_at
    from {userSchedules}
    where name = job.name and coalesce(next_due_at, extended_due_at) is not null and paused_at is null
    order by coalesce(next_due_at, extended_due_at)
    limit 1
  ) as first
) as schedule
order by next_due_at

-- mark_transaction
select pg_current_xact_id()::text as id,
floor(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint::text as now

-- move_schedule_on
update {schedules}
set last_due_at = 'epoch'::timestamptz + $due_ms::float8 * interval '1 millisecond',
next_due_at = 'epoch'::timestamptz + $next_ms::float8 * interval '1 millisecond',
last_job_id = coalesce($job_id::bigint, last_job_id)
where name = $name::text

-- move_user_schedules_on
with locked_row as materialized (
  select id, xmin::text as version
  from {userSchedules}
  where id = any($ids::text::bigint[])
  for no key update skip locked
) update {userSchedules} as schedule
set last_due_at = 'epoch'::timestamptz + item.last_ms::float8 * interval '1 millisecond',
next_due_at = case
when not item.is_extended then 'epoch'::timestamptz + item.next_ms::float8 * interval '1 millisecond' end,
extended_due_at = case
when item.is_extended then 'epoch'::timestamptz + item.next_ms::float8 * interval '1 millisecond' end,
last_job_id = coalesce(item.job_id, schedule.last_job_id),
last_error = item.error,
errors = case
when item.error is null then 0
else schedule.errors + 1 end
from locked_row
join unnest(
  $ids::text::bigint[],
  $versions::text::text[],
  $last_ms::text::bigint[],
  $next_ms::text::bigint[],
  $job_ids::text::bigint[],
  $errors::text::text[],
  $extended::text::boolean[]
) as item (id, version, last_ms, next_ms, job_id, error, is_extended) using (id, version)
where schedule.id = locked_row.id

-- next_occurrence
select (date_part('epoch', min(next_due_at) - statement_timestamp()) * 1000::float8)::float8 as due_in_ms
from (
  select name, next_due_at
  from {schedules}
  where paused_at is null and next_due_at between statement_timestamp() and '9999-01-01 00:00:00+00'
) as schedule

-- next_occurrence_of_all
select (date_part('epoch', min(next_due_at) - statement_timestamp()) * 1000::float8)::float8 as due_in_ms
from (
  select name, next_due_at
  from {schedules}
  where paused_at is null and next_due_at between statement_timestamp() and '9999-01-01 00:00:00+00'
  union all
  select job.name, first.next_due_at
  from unnest($names::text::text[]) as job (name)
  cross join lateral (
    select coalesce(next_due_at, extended_due_at) as next_due_at
    from {userSchedules}
    where name = job.name
    and coalesce(next_due_at, extended_due_at) between statement_timestamp()
    and '9999-01-01 00:00:00+00'
    and paused_at is null
    order by coalesce(next_due_at, extended_due_at)
    limit 1
  ) as first
) as schedule

-- note_next_occurrence
update {schedules} as schedule
set next_due_at = 'epoch'::timestamptz + item.next_ms::float8 * interval '1 millisecond',
cron = item.cron,
time_zone = item.time_zone,
last_due_at = greatest(last_due_at, 'epoch'::timestamptz + item.last_ms::float8 * interval '1 millisecond')
from ( select name from {schedules} where name = any($names::text::text[]) for no key update skip locked ) as locked_row
join unnest(
  $names::text::text[],
  $last_ms::text::bigint[],
  $next_ms::text::bigint[],
  $crons::text::text[],
  $zones::text::text[]
) as item(name, last_ms, next_ms, cron, time_zone) using (name)
where schedule.name = locked_row.name
returning schedule.name

-- pause_schedule
with found as (
  select name, paused_at is not null as is_paused
  from {schedules}
  where name = $name::text
  for no key update
),
changed as (
  update {schedules} as schedule
  set paused_at = statement_timestamp()
  from found
  where schedule.name = found.name and found.is_paused = false
  returning schedule.name
)
select exists (select from changed) as changed
from found

-- pause_user_schedule
with found as materialized (
  select id, paused_at is not null as is_paused
  from {userSchedules}
  where key = $key::text
  and name = any($names::text::text[])
  and ($transactionId::text is null or pg_current_xact_id_if_assigned()::text = $transactionId::text)
  order by id
  for no key update
),
changed as (
  update {userSchedules}
  set paused_at = statement_timestamp(), next_due_at = null, extended_due_at = null, errors = 0
  where id = any(array(select id from found where is_paused = false))
  returning id
)
select case
when exists (select from changed) then 'paused'
when exists (select from found) then 'unchanged'
else 'missing' end as result
where ($transactionId::text is null or pg_current_xact_id_if_assigned()::text = $transactionId::text)

-- read_user_schedule_pattern
select json_build_object(
  'cron',
  cron,
  'timeZone',
  time_zone,
  'resumedMs',
  round(
    date_part(
      'epoch',
      date_trunc(
        'milliseconds',
        least(
          greatest(greatest(last_due_at, date_trunc('milliseconds', statement_timestamp())), 'epoch'),
          '9999-01-01 00:00:00+00'
        )
      )
    ) * 1000::float8
  )::bigint::text::bigint
)::text as pattern
from {userSchedules}
where key = $key::text and name = any($names::text::text[])
limit 1

-- read_user_schedule_payloads
select json_build_object(
  'id',
  id,
  'name',
  name,
  'queue',
  settings->'options'->>'queue',
  'payload',
  payload,
  'cron',
  cron,
  'timeZone',
  time_zone,
  'settings',
  settings,
  'nextDueMs',
  floor(date_part('epoch', coalesce(coalesce(next_due_at, extended_due_at), statement_timestamp())) * 1000::float8)
)::text as schedule
from {userSchedules}
where id < $beforeId::bigint and (coalesce(next_due_at, extended_due_at) is not null or paused_at is not null)
order by id desc
limit $limit::int

-- remove_user_schedule
with removed as (
  delete from {userSchedules}
  where name = any($names::text::text[])
  and key = $key::text
  and pg_current_xact_id_if_assigned()::text = $transactionId::text
  returning id
)
select exists (select from removed) as removed
where pg_current_xact_id_if_assigned()::text = $transactionId::text

-- resume_schedule
with found as (
  select name, paused_at is not null as is_paused
  from {schedules}
  where name = $name::text
  for no key update
),
changed as (
  update {schedules} as schedule
  set paused_at = null,
  next_due_at = null,
  last_due_at = greatest(last_due_at, date_trunc('milliseconds', statement_timestamp()))
  from found
  where schedule.name = found.name and found.is_paused = true
  returning schedule.name
)
select exists (select from changed) as changed
from found

-- resume_user_schedule
with found as materialized (
  select id, paused_at is not null as is_paused
  from {userSchedules}
  where key = $key::text
  and name = any($names::text::text[])
  and ($transactionId::text is null or pg_current_xact_id_if_assigned()::text = $transactionId::text)
  order by id
  for no key update
),
changed as (
  update {userSchedules}
  set paused_at = null,
  last_error = null,
  last_due_at = greatest(last_due_at, date_trunc('milliseconds', statement_timestamp())),
  next_due_at = case
  when not $isExtended::boolean then case
  when (cron, time_zone) = ($cron::text, $timeZone::text) then 'epoch'::timestamptz + $nextDueMs::float8 * interval '1 millisecond'
  else greatest(last_due_at, date_trunc('milliseconds', statement_timestamp())) end end,
  extended_due_at = case
  when $isExtended::boolean then case
  when (cron, time_zone) = ($cron::text, $timeZone::text) then 'epoch'::timestamptz + $nextDueMs::float8 * interval '1 millisecond'
  else greatest(last_due_at, date_trunc('milliseconds', statement_timestamp())) end end
  where id = any(array(select id from found where is_paused = true))
  returning id
)
select case
when exists (select from changed) then 'resumed'
when exists (select from found) then 'unchanged'
else 'missing' end as result
where ($transactionId::text is null or pg_current_xact_id_if_assigned()::text = $transactionId::text)

-- set_schedule_job
update {schedules}
set last_job_id = coalesce($id::bigint, last_job_id),
last_manual_run_at = greatest(last_manual_run_at, 'epoch'::timestamptz + $ranMs::float8 * interval '1 millisecond')
where name = $name::text

-- set_user_schedule_job
update {userSchedules}
set last_job_id = coalesce($id::bigint, last_job_id),
last_manual_run_at = greatest(last_manual_run_at, 'epoch'::timestamptz + $ranMs::float8 * interval '1 millisecond')
where name = any($names::text::text[]) and key = $key::text

-- store_user_schedule
with existing as materialized (
  select name
  from {userSchedules}
  where key = $key::text and name = any($names::text::text[])
  order by name <> $originalName::text, id
  limit 1
),
deleted_duplicates as (
  delete from {userSchedules}
  where key = $key::text
  and name = any($names::text::text[])
  and name <> (select name from existing)
  and pg_current_xact_id_if_assigned()::text = $transactionId::text
)
insert into {userSchedules} as stored (name, key, cron, time_zone, settings, payload, last_due_at, next_due_at, extended_due_at)
select coalesce((select name from existing), $originalName::text),
$key::text,
$cron::text,
$timeZone::text,
$settings::text::jsonb,
$payload::text::jsonb,
'epoch'::timestamptz + $nowMs::float8 * interval '1 millisecond',
case
when not $isExtended::boolean then 'epoch'::timestamptz + $nextDueMs::float8 * interval '1 millisecond' end,
case
when $isExtended::boolean then 'epoch'::timestamptz + $nextDueMs::float8 * interval '1 millisecond' end
where pg_current_xact_id_if_assigned()::text = $transactionId::text
on conflict (name, key) do update
set cron = excluded.cron,
time_zone = excluded.time_zone,
settings = excluded.settings,
payload = excluded.payload,
errors = 0,
last_error = null,
last_due_at = case
when (
  stored.time_zone = excluded.time_zone
  and (
    stored.cron = excluded.cron
    or split_part(stored.cron, ' until ', 1) = split_part(excluded.cron, ' until ', 1)
    and (stored.errors > 0 or coalesce(stored.next_due_at, stored.extended_due_at) <= excluded.last_due_at)
  )
) then stored.last_due_at
else greatest(stored.last_due_at, excluded.last_due_at) end,
next_due_at = case
when not $isExtended::boolean then case
when stored.paused_at is not null then null
when (
  stored.time_zone = excluded.time_zone
  and (
    stored.cron = excluded.cron
    or split_part(stored.cron, ' until ', 1) = split_part(excluded.cron, ' until ', 1)
    and (stored.errors > 0 or coalesce(stored.next_due_at, stored.extended_due_at) <= excluded.last_due_at)
  )
) is not true then 'epoch'::timestamptz + $nextDueMs::float8 * interval '1 millisecond'
when stored.errors > 0 then excluded.last_due_at
else coalesce(stored.next_due_at, stored.extended_due_at) end end,
extended_due_at = case
when $isExtended::boolean then case
when stored.paused_at is not null then null
when (
  stored.time_zone = excluded.time_zone
  and (
    stored.cron = excluded.cron
    or split_part(stored.cron, ' until ', 1) = split_part(excluded.cron, ' until ', 1)
    and (stored.errors > 0 or coalesce(stored.next_due_at, stored.extended_due_at) <= excluded.last_due_at)
  )
) is not true then 'epoch'::timestamptz + $nextDueMs::float8 * interval '1 millisecond'
when stored.errors > 0 then excluded.last_due_at
else coalesce(stored.next_due_at, stored.extended_due_at) end end
returning id, paused_at is not null as paused

-- take_schedule
select exists (select from {jobs} where id = schedule.last_job_id and finished_at is null) as unfinished,
round(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint::text as now,
set_config(
  'lock_timeout',
  least(
    date_part('epoch', nullif(current_setting('lock_timeout'), '0')::interval) * '1000', ceil($wait_ms::float8)
  )::bigint::text,
  true
) as timeout
from {schedules} as schedule
where name = $name::text
and date_trunc('milliseconds', least(greatest(last_due_at, 'epoch'), '9999-01-01 00:00:00+00')) = 'epoch'::timestamptz + $last_ms::float8 * interval '1 millisecond'
and paused_at is null
for no key update skip locked

-- take_user_schedules
with due as materialized (
  select xmin::text as version, coalesce(next_due_at, extended_due_at) as due_at, *
  from {userSchedules}
  where name = $name::text
  and coalesce(next_due_at, extended_due_at) <= statement_timestamp()
  and paused_at is null
  order by due_at
  limit $limit::int
  for no key update skip locked
)
select json_build_object(
  'id',
  id,
  'version',
  version,
  'name',
  name,
  'cron',
  cron,
  'timeZone',
  time_zone,
  'settings',
  settings,
  'payload',
  payload,
  'errors',
  errors,
  'lastDueMs',
  round(
    date_part('epoch', date_trunc('milliseconds', least(greatest(last_due_at, 'epoch'), '9999-01-01 00:00:00+00'))) * 1000::float8
  )::bigint::text::bigint,
  'nextDueMs',
  round(
    date_part('epoch', date_trunc('milliseconds', least(greatest(due_at, 'epoch'), '9999-01-01 00:00:00+00'))) * 1000::float8
  )::bigint::text::bigint,
  'isUnfinished',
  coalesce((select finished_at is null from {jobs} where id = due.last_job_id), false),
  'nowMs',
  round(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint::text::bigint
)::text as schedule,
set_config(
  'lock_timeout',
  least(
    date_part('epoch', nullif(current_setting('lock_timeout'), '0')::interval) * '1000', ceil($wait_ms::float8)
  )::bigint::text,
  true
) as timeout
from due
order by due_at

-- wait_for_migration
select
from {jobs}
where false

with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id
    and finished_at is not null
    and outcome in ('failed', 'cancelled')
    and (finished_at > to_timestamp($seenAt::float8)) is not true
    for no key update skip locked
  ) as job on true
  where (
    $callMark::text is null
    or split_part($callMark::text, ' ', 1) = extract(epoch from transaction_timestamp())::text
    and split_part($callMark::text, ' ', 2)::int <= concat('0', current_setting('drizzle_queue.calls', true))::int
  )
),
debounced as materialized (
  select id,
  queue,
  name,
  ordering_key,
  finished_at,
  superseded_at is not null as is_superseded,
  pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(queue || ' ' || ordering_key)) as is_key_locked,
  extract(epoch from statement_timestamp() - finished_at) * 1000::numeric as age_ms,
  (error_history -> -1 -> 'doneMs')::float8 as retention_ms
  from {jobs}
  where id = any(array(select job_id from item where job_id is not null))
  and ordering_key is not null
  and (input_hash = ''::bytea or name = any($debounced::text::text[]))
),
newest as materialized (
  select queue, ordering_key, max(id) as id
  from {jobs} as known
  where exists (select from debounced)
  and id > (select min(id) from debounced)
  and ordering_key is not null
  and (ordering_key in (select ordering_key from debounced)) is true
  group by queue, ordering_key
),
gapless as materialized (
  select min(id) as from_id
  from ( select id, row_number() over (order by id desc) as nth from {jobs} as known order by id desc limit 1000 ) as latest
  where exists (select from debounced)
  and id + nth = (
    select case when has_sequence_privilege(sequence, 'usage, select') then pg_sequence_last_value(sequence) end
    from (select pg_get_serial_sequence(pg_typeof(null::{jobs})::text, 'id')::regclass as sequence) as own
  ) + 1
),
oldest_done as materialized (
  select name,
  (
    select finished_at
    from {jobs} as done
    where outcome = 'done' and finished_at is not null and done.name = named.name
    order by finished_at
    limit 1
  ) as since
  from (select distinct name from debounced) as named
),
rejected as materialized (
  select debounced.id,
  case
  when is_superseded
  or newest.id > debounced.id then 'outdated'
  else 'unknown' end as verdict
  from debounced
  left join newest using (queue, ordering_key)
  join oldest_done using (name)
  cross join gapless
  where is_key_locked
  and (
    is_superseded
    or newest.id > debounced.id
    or (
      $force::boolean
      or debounced.id >= gapless.from_id
      or coalesce(age_ms::float8 < retention_ms, debounced.finished_at >= oldest_done.since)
    ) is not true
  )
),
sources as materialized ( select * from jsonb_to_recordset($sources::text::jsonb) as source(root bigint, id bigint) ),
planned as materialized (
  select *
  from jsonb_to_recordset($jobs::text::jsonb) as planned(root bigint, id bigint, version text, action text, parent_id bigint)
  where (root in (select job_id from item where job_id is not null)) is true
),
unchanged as materialized (
  select job.*
  from (select distinct id, version from planned) as wanted
  cross join lateral (
    select id, queue, ordering_key, sequence_number, holds_key
    from {jobs}
    where id = wanted.id and xmin::text = wanted.version
    for no key update skip locked
  ) as job
),
ordered as materialized (
  select *
  from unchanged
  where ordering_key is not null
  and (id in (select id from planned where action in ('resume', 'from_start', 'rewind'))) is true
),
later_heads as materialized (
  select ordered.id,
  head.id as head_id,
  head.is_due,
  (
    select id
    from {jobs}
    where id = head.id and finished_at is null and started_at is null
    limit 1
    for no key update skip locked
  ) is not null as is_locked
  from ordered
  cross join lateral (
    select id, sequence_number, started_at, available_at <= statement_timestamp() as is_due
    from {jobs}
    where finished_at is null
    and blockers = 0
    and ordering_key is not null
    and (queue, ordering_key) >= (ordered.queue, ordered.ordering_key)
    and (queue, ordering_key) <= (ordered.queue, ordered.ordering_key)
    order by queue, ordering_key
    limit 1
  ) as head
  where head.started_at is null
  and coalesce( (ordered.sequence_number, ordered.id) < (head.sequence_number, head.id), ordered.id < head.id )
),
order_conflicts as materialized (
  select id
  from later_heads
  where not is_locked and not is_due
  union all
  select id
  from ordered
  where case
  when holds_key then not case
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then true
  else pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(queue || ' ' || ordering_key))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null end end
),
applicable as materialized (
  select root
  from planned except
  select root
  from planned
  where id not in (select id from unchanged) or id in (select id from order_conflicts) except
  select root
  from sources
  where id in (select id from rejected) or id in (select id from debounced where not is_key_locked)
),
job_actions as materialized ( select id, action, parent_id from planned where (root in (select root from applicable)) is true ),
new_parents as materialized (
  select jsonb_object_agg(id, parent_id) as by_id
  from job_actions
  where action in ('resume', 'from_start', 'rewind', 'keep')
),
requeued as (
  update {jobs} as job
  set status = 'queued',
  outcome = null,
  finished_at = null,
  (available_at, unshifted_at, waits_for, start_by, finish_by) = (
    select coalesce(kept_at, statement_timestamp()),
    case
    when kept_at >= '2110-01-01 00:00+00'
    and kept_at < '2640-01-01 00:00+00' then kept_at end,
    case
    when kept_at is not null then waits_for end,
    case
    when kept_at is not null then start_by end,
    case
    when kept_at is not null then finish_by end
    from (
      select case
      when ($keep_time::boolean or id not in (select root from applicable))
      and case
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
      else '0' end end > statement_timestamp()
      and coalesce(
        waits_for = 'snooze',
        attempts = 0
        and (select id from {steps} where job_id = job.id and ended_at is null limit 1) is null
      ) then case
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
      else '0' end end end as kept_at offset 0
    ) as due
  ),
  blockers = case
  when ordering_key is null then 0
  else 1 end,
  attempts = 0,
  expired_leases = 0,
  cancel_requested_at = null,
  followed_up_at = null,
  started_at = null,
  locked_by = null,
  replaced_at = null,
  first_due_at = null,
  released_at = null,
  cut_off_at = null,
  parent_id = ((select by_id from new_parents) ->> job.id::text)::bigint
  where id = any(array(select id from job_actions where action in ('resume', 'from_start', 'rewind')))
  returning queue, name
),
replaced as (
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
  lease_version = lease_version + ((status <> 'running' or lease_until <= statement_timestamp()) and status = 'running')::int,
  replaced_at = statement_timestamp(),
  idempotency_key = null,
  input_hash = coalesce(
    input_hash,
    case
    when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8')) end
  )
  where id = any(array(select id from job_actions where action in ('replace')))
  returning queue, name, ordering_key, status, locked_by
),
reblocked_heads as materialized (
  select head_id as id
  from later_heads
  where is_locked
  and (id in (select id from job_actions where action in ('resume', 'from_start', 'rewind'))) is true
),
updated_unfinished as (
  update {jobs} as job
  set blockers = case
  when id in (select id from reblocked_heads) then 1
  else blockers end,
  available_at = case
  when id in (select id from job_actions where action in ('wake')) then least(available_at, statement_timestamp())
  else available_at end,
  waits_for = case
  when id in (select id from job_actions where action in ('wake')) then null
  else waits_for end,
  unshifted_at = case
  when id in (select id from job_actions where action in ('wake')) then null
  else unshifted_at end,
  parent_id = case
  when id in (select id from job_actions where action in ('keep')) then coalesce(
    ((select by_id from new_parents) ->> job.id::text)::bigint,
    case
    when parent_id is not null
    and (
      length(limit_key) > 0
      or (
        available_at >= '2110-01-01 00:00+00'
        and available_at < '2640-01-01 00:00+00'
        and available_at is distinct from unshifted_at
      )
    ) then 0 end
  )
  else parent_id end
  where finished_at is null
  and id = any(
    array(
      select id
      from reblocked_heads
      union
      select id
      from job_actions
      where action in ('wake', 'keep') except
      select id
      from job_actions
      where action in ('replace')
    )
  )
  returning queue, name
),
step_actions as materialized (
  select id, action
  from jsonb_to_recordset($steps::text::jsonb) as step(root bigint, id bigint, action text)
  where (root in (select root from applicable)) is true
),
reset_jobs as materialized (
  select distinct id,
  action = 'rewind' as is_rewound,
  ((select value from {steps} where job_id = job_actions.id and kind = 'start') ? 'mark') is true as has_restarted
  from job_actions
  where action in ('from_start', 'rewind')
),
discarded_steps as materialized (
  select id
  from step_actions
  where action = 'delete'
  union
  select step.id
  from reset_jobs
  cross join lateral ( select id from {steps} where job_id = reset_jobs.id and (kind = 'start' or not is_rewound) offset 0 ) as step
),
deleted as ( delete from {steps} where id = any(array(select id from discarded_steps)) ),
restarted_waits as (
  update {steps}
  set ended_at = null,
  position = null,
  has_failed = false,
  started_at = statement_timestamp(),
  due_at = statement_timestamp() + (due_at - started_at)
  where id = any(array(select id from step_actions where action = 'restart' except select id from discarded_steps))
),
reopened_waits as (
  update {steps}
  set ended_at = null, position = null
  where id = any(
    array(
      select id
      from step_actions
      where action = 'reopen' except
      select id
      from step_actions
      where action = 'restart' except
      select id
      from discarded_steps
    )
  )
),
start_rows as (
  insert into {steps} (job_id, job_created_at, kind, name, started_at, ended_at, value)
  select id,
  (select created_at from {jobs} where id = reset_jobs.id limit 1),
  'start',
  statement_timestamp()::text,
  case
  when is_rewound
  or has_restarted then greatest(
    (select created_at from {jobs} where id = reset_jobs.id),
    (select started_at from {steps} where job_id = reset_jobs.id and kind = 'start')
  )
  else statement_timestamp() end,
  statement_timestamp(),
  case
  when is_rewound then (
    select current_start.value || jsonb_build_object(
      'taken',
      coalesce(current_start.value -> 'taken', '{}') || (
        select coalesce(
          jsonb_object_agg(
            name,
            coalesce(current_start.value -> 'taken' -> name, '{}') || jsonb_build_object(
              'ids',
              array(
                select unnest(ids)
                union
                select jsonb_array_elements_text(current_start.value -> 'taken' -> name -> 'ids')::bigint
                order by 1
              )
            )
          ),
          '{}'
        )
        from (
          select jsonb_build_array(step.message, step.key)::text as name, array_agg(message_id) as ids
          from {steps} as step
          where job_id = reset_jobs.id and message_id is not null and (id in (select id from discarded_steps)) is true
          group by 1
        ) as deleted
      )
    )
    from (select coalesce((select value from {steps} where job_id = reset_jobs.id and kind = 'start'), '{}') as value) as current_start
  )
  when has_restarted then (select value from {steps} where job_id = reset_jobs.id and kind = 'start') end
  from reset_jobs
)
select id::text as id,
case
when id in (select root from applicable) then 'requeued'
when id in (select root from sources where id in (select id from rejected where verdict = 'outdated')) then 'outdated'
when id in (select root from sources where id in (select id from rejected)) then 'unknown'
else 'busy' end as verdict,
(
  select count(pg_notify('{channel}', worker.id))
  from (
    select distinct chosen.id
    from (
      select queue, name, count(*) as jobs
      from (
        select *
        from requeued
        union all
        select *
        from updated_unfinished
        union all
        select queue, name
        from replaced
        where ordering_key is not null
      ) as changed
      group by queue, name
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
  select count(pg_notify('{channel}', 'cancelled'))
  from (
    select
    from {workers}
    where seen_at > statement_timestamp() - interval '30 seconds'
    and cancel_names && array(select distinct name from replaced where status = 'cancelled')
    limit 1
  ) as worker
) + (
  select count(pg_notify('{channel}', 'cancel ' || id))
  from {workers}
  where id = any(array(select distinct locked_by from replaced where status = 'running'))
) as notified
from item

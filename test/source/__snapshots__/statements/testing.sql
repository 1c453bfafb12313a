-- find_jobs_left
select null::text as id, null::text as name, null::text as status, null::text as total
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with served as materialized (
    select queue
    from unnest($queues::text::text[]) as listed (queue)
    where queue not in (select queue from {controls} where paused_at is not null)
  )
  select id::text as id, name, status, (count(*) over ())::text as total
  from {jobs} as job
  where finished_at is null
  and (
    finished_at is null
    and blockers = 0
    and name in (select unnest($names::text::text[]))
    and (
      (status = 'running' and locked_by = $worker::text)
      or (queue in (select queue from served) and greatest(available_at, lease_until) <= statement_timestamp())
    )
  )
  order by priority, available_at, job.id
  limit $limit::int
) as uncompiled
limit 1000000

-- find_jobs_left_to_duties
select null::text as id, null::text as name, null::text as status, null::text as total
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with served as materialized (
    select queue
    from unnest($queues::text::text[]) as listed (queue)
    where queue not in (select queue from {controls} where paused_at is not null)
  ),
  ordering_key as materialized (
    with recursive found as (
      (
        select queue, ordering_key as key
        from {jobs}
        where finished_at is null and blockers = 1 and (queue, ordering_key) > ('', '')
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
    limit $maxRows::int
  ),
  wait as materialized (
    select id, job_id, job_created_at, started_at, ended_at, children
    from {steps}
    where children is not null and ended_at is null
    order by id
    limit $maxRows::int
  )
  select id::text as id, name, status, (count(*) over ())::text as total
  from {jobs} as job
  where finished_at is null
  and (
    id in (
      select id
      from (
        select input_keys.queue, input_keys.key, waiting.id
        from ordering_key as input_keys
        cross join lateral (
          select case
          when oldest.sequence_number is null then oldest.id
          else (
            select id
            from {jobs}
            where finished_at is null
            and blockers = 1
            and ordering_key is not null
            and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
            and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
            and sequence_number is not null
            order by queue, ordering_key, sequence_number, id
            limit 1
          ) end as id
          from (
            select id, sequence_number
            from {jobs}
            where finished_at is null
            and blockers = 1
            and ordering_key is not null
            and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
            and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
            order by queue, ordering_key, id
            limit 1
          ) as oldest
          where (
            select id
            from {jobs}
            where holds_key
            and outcome = 'failed'
            and blockers = 0
            and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
            and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
            order by queue, ordering_key, id
            limit 1
          ) is null
        ) as waiting
        where (
          select id
          from {jobs}
          where finished_at is null
          and blockers = 0
          and ordering_key is not null
          and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
          and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
          order by queue, ordering_key
          limit 1
        ) is null
      ) as head
    )
    or id in (
      select job_id
      from wait as step
      where case
      when (
        select id
        from {jobs} as child
        where child.parent_id = step.id and finished_at is null
        order by child.id desc
        limit 1
      ) is not null then false
      when (
        select parent.status = 'queued'
        and parent.available_at > statement_timestamp()
        and parent.available_at in (
          'infinity'::timestamptz,
          (select due_at from {steps} where job_id = parent.id and ended_at is null order by due_at, id limit 1)
        )
        from {jobs} as parent
        where id = step.job_id
        limit 1
      ) is not true then false
      when not not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
        ) is true
      ) then false
      else (
        select id
        from (
          select unfinished_job.id, unfinished_job.status
          from rows
          from (unnest((step.children ->> 'ids')::bigint[]), jsonb_array_elements_text(step.children -> 'keys')) with ordinality as listed(id, key, ordinal)
          cross join lateral (
            select id, status
            from {jobs}
            where id = listed.id
            and (
              parent_id = step.id
              or (
                name = (select step.children ->> 'name')
                and listed.key is not null
                and coalesce(idempotency_key = listed.key, length(input_hash) > 0)
              )
            ) is true
            and finished_at is null
            limit 1
          ) as unfinished_job
        ) as open
        limit 1
      ) is null end
      union all
      select job_id
      from {steps} as step
      join {messages} as sent on sent.name = step.message and sent.key = step.key
      where step.ended_at is null
      and sent.delivered_at is null
      and (step.tenant = sent.tenant) is not false
      and not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
        ) is true
      )
    )
  )
  order by priority, available_at, job.id
  limit $limit::int
) as uncompiled
limit 1000000

-- keep_role
select set_config('drizzle_queue.other_role', current_setting('role'), true)

-- list_due_times
select json_build_object(
  'id',
  id,
  'leaseVersion',
  lease_version,
  'isChild',
  parent_id is not null,
  'createdMs',
  case
  when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000::float8) / 1000::float8)
  else 0 end,
  'dueAtMs',
  (date_part('epoch', available_at) * 1000::float8),
  'dueInMs',
  (date_part('epoch', available_at) * 1000::float8) - (date_part('epoch', statement_timestamp()) * 1000::float8),
  'waitInMs',
  (
    date_part(
      'epoch',
      (
        select min(due_at)
        from {steps} as step
        where job_id = job.id
        and ended_at is null
        and not (
          (
            coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
          ) is true
        )
      )
    ) * 1000::float8
  ) - (date_part('epoch', statement_timestamp()) * 1000::float8)
)::text as found
from {jobs} as job
where finished_at is null
and status = 'queued'
and (
  isfinite(available_at)
  or case
  when status = 'queued'
  and not case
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
  else '0' end end <= statement_timestamp() then waits_for end in ('message', 'children')
)
and queue in (select unnest($queues::text::text[]))
and name in (select unnest($names::text::text[]))
and queue not in (select queue from {controls} where paused_at is not null)
order by id

-- make_due
with later as materialized (
  select job.id, target.ordinal
  from {jobs} as job
  join unnest($ids::text::bigint[], $versions::text::int[]) with ordinality as target (id, version, ordinal) on job.id = target.id
  and job.lease_version = target.version
  where finished_at is null and status = 'queued' and available_at > statement_timestamp()
  for no key update of job skip locked
) update {jobs} as job
set available_at = statement_timestamp() - ($count::int + 1 - later.ordinal)::float8 * interval '1 microsecond',
waits_for = null,
unshifted_at = null,
start_by = case
when isfinite(available_at) then start_by - (available_at - statement_timestamp())
else start_by end
from later
where job.id = later.id
returning job.id

-- next_deadline
select json_build_object(
  'kind',
  'wait',
  'id',
  id,
  'leaseVersion',
  lease_version,
  'inMs',
  (date_part('epoch', start_by - statement_timestamp()) * 1000::float8)
)::text as found
from {jobs}
where start_by > statement_timestamp()
and finished_at is null
and status = 'queued'
and available_at <= statement_timestamp()
and isfinite(start_by)
and queue = any($queues::text::text[])
and name = any($names::text::text[])
order by start_by
limit 1

-- pass_time
with throttles as (
  update {limits}
  set held_until = held_until - $ms::float8 * interval '1 millisecond'
  where limit_key is not null and held_until > statement_timestamp()
),
deadlines as (
  update {jobs}
  set start_by = start_by - $ms::float8 * interval '1 millisecond'
  where id = any(
    array(
      select id
      from {jobs}
      where start_by > statement_timestamp()
      and finished_at is null
      and status = 'queued'
      and available_at <= statement_timestamp()
      for no key update skip locked
    )
  )
),
kept_keys as (
  update {jobs}
  set keep_key_ms = greatest(keep_key_ms::float8 - $ms::float8, 0)
  where id = any(array(select id from {jobs} where keep_key_ms > 0 and finished_at is not null for no key update skip locked))
) update {steps}
set due_at = due_at - $ms::float8 * interval '1 millisecond'
where job_id in (select unnest($ids::text::bigint[])) and position is null and due_at is not null

-- transaction_id
select pg_current_xact_id()::text as transaction

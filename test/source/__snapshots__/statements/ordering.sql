-- check_order
with checked as materialized (
  select job.id,
  case
  when (
    select id
    from {jobs}
    where holds_key
    and outcome = 'failed'
    and blockers = 0
    and (queue, ordering_key) >= (job.queue, job.ordering_key)
    and (queue, ordering_key) <= (job.queue, job.ordering_key)
    order by queue, ordering_key, id
    limit 1
  ) is not null then false
  when (
    select (sequence_number, id) < (job.sequence_number, job.id)
    from {jobs}
    where finished_at is null
    and blockers = 1
    and ordering_key is not null
    and (queue, ordering_key) >= (job.queue, job.ordering_key)
    and (queue, ordering_key) <= (job.queue, job.ordering_key)
    and sequence_number is not null
    order by queue, ordering_key, sequence_number, id
    limit 1
  )
  or (
    select id < job.id
    and (holds_key or job.holds_key)
    and (sequence_number is null or job.sequence_number is null)
    from {jobs}
    where finished_at is null
    and blockers = 1
    and ordering_key is not null
    and (queue, ordering_key) >= (job.queue, job.ordering_key)
    and (queue, ordering_key) <= (job.queue, job.ordering_key)
    order by queue, ordering_key, id
    limit 1
  ) then (
    select id
    from {steps} as step
    where job_id = job.id
    and not (
      (
        coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
      ) is true
    )
    order by kind, name
    limit 1
  ) is not null
  else true end as may_start
  from unnest($claimed_ids::text::bigint[]) as claimed (id)
  cross join lateral (
    select id, queue, ordering_key, holds_key, sequence_number
    from {jobs}
    where id = claimed.id
    and lease_version = (select $claimed_versions::text::int[])[width_bucket(id, (select $claimed_first_ids::text::bigint[]))]
    and started_at = 'epoch'::timestamptz + (select $claimed_claimed_us::text::float8[])[width_bucket(id, (select $claimed_first_ids::text::bigint[]))] * interval '1 microsecond'
    limit 1
  ) as job
),
reblocked_jobs as (
  update {jobs}
  set status = case
  when cancel_requested_at is null then 'queued'
  else 'cancelled' end,
  outcome = nullif(nullif(case when cancel_requested_at is null then 'queued' else 'cancelled' end, 'queued'), 'running'),
  finished_at = case
  when case
  when cancel_requested_at is null then 'queued'
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  blockers = 1,
  attempts = attempts - 1,
  started_at = case
  when attempts > 1 then started_at end
  where id = any(array(select id from checked where not may_start))
  and status = 'running'
  and lease_version = (select $claimed_versions::text::int[])[width_bucket(id, (select $claimed_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $claimed_claimed_us::text::float8[])[width_bucket(id, (select $claimed_first_ids::text::bigint[]))] * interval '1 microsecond'
  returning id, status
)
select id, 'starts' as verdict
from checked
where may_start
union all
select id, status
from reblocked_jobs
where status = 'cancelled'

-- list_blocked_keys
select null::text as found
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive key as (
    (
      select queue, ordering_key
      from {jobs}
      where finished_at is null and blockers = 1
      order by queue, ordering_key, id
      limit 1
    )
    union all
    select next.queue, next.ordering_key
    from key
    cross join lateral (
      select queue, ordering_key
      from {jobs}
      where finished_at is null and blockers = 1 and (queue, ordering_key) > (key.queue, key.ordering_key)
      order by queue, ordering_key, id
      limit 1
    ) as next
  ),
  failed_heads as (
    select queue,
    ordering_key,
    id,
    name,
    status,
    attempts,
    started_at,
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
    else '0' end end as due_at,
    last_error,
    lease_until,
    created_at
    from {jobs}
    where holds_key and outcome = 'failed' and blockers = 0
    order by queue, ordering_key, id
    limit 2000
  ),
  slow_heads as (
    select key.*, head.*
    from (select * from key limit 2000) as key
    cross join lateral (
      select id,
      name,
      status,
      attempts,
      started_at,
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
      else '0' end end as due_at,
      last_error,
      lease_until,
      created_at
      from {jobs}
      where finished_at is null
      and blockers = 0
      and ordering_key is not null
      and (queue, ordering_key) >= (key.queue, key.ordering_key)
      and (queue, ordering_key) <= (key.queue, key.ordering_key)
      order by queue, ordering_key
      limit 1
    ) as head
    cross join lateral (
      select case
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
      else '0' end end as next_due_at
      from {jobs}
      where finished_at is null
      and blockers = 1
      and ordering_key is not null
      and (queue, ordering_key) >= (key.queue, key.ordering_key)
      and (queue, ordering_key) <= (key.queue, key.ordering_key)
      order by queue, ordering_key, id
      limit 1
    ) as next
    where next_due_at < statement_timestamp() - interval '1 minute'
    and case
    when lease_until is null then due_at > statement_timestamp()
    else started_at < statement_timestamp() - interval '1 minute' end
    and (
      select id
      from {jobs}
      where holds_key
      and outcome = 'failed'
      and blockers = 0
      and (queue, ordering_key) >= (key.queue, key.ordering_key)
      and (queue, ordering_key) <= (key.queue, key.ordering_key)
      order by queue, ordering_key, id
      limit 1
    ) is null
  ),
  blocked_keys as (
    select *
    from (select * from failed_heads union all select * from slow_heads) as key
    order by status = 'failed' desc, created_at, id
    limit $limit::int
  )
  select json_build_object(
    'queue',
    queue,
    'orderingKey',
    ordering_key,
    'waiting',
    least(
      1000,
      (
        select count(*)
        from (
          select id
          from {jobs}
          where finished_at is null
          and blockers = 1
          and ordering_key is not null
          and (queue, ordering_key) >= (key.queue, key.ordering_key)
          and (queue, ordering_key) <= (key.queue, key.ordering_key)
          order by queue, ordering_key, id
          limit 1000
        ) as waiting
      ) + (
        status = 'failed'
        and (
          select id
          from {jobs}
          where finished_at is null
          and blockers = 0
          and ordering_key is not null
          and (queue, ordering_key) >= (key.queue, key.ordering_key)
          and (queue, ordering_key) <= (key.queue, key.ordering_key)
          order by queue, ordering_key
          limit 1
        ) is not null
      )::int
    ),
    'head',
    json_build_object(
      'id',
      id,
      'name',
      name,
      'status',
      status,
      'attempts',
      attempts,
      'lastError',
      last_error,
      'availableAt',
      date_part('epoch', due_at) * 1000::float8,
      'startedAt',
      date_part('epoch', started_at) * 1000::float8
    )
  )::text as found
  from blocked_keys as key
  order by status = 'failed' desc, created_at, id
) as uncompiled
limit 1000000

-- search_heads
with input_keys as materialized (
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
),
requested_pairs as materialized (
  select queue,
  priority,
  rank,
  position_id,
  coalesce('epoch'::timestamptz + position_us::float8 * interval '1 microsecond', '-infinity') as position_at
  from unnest(
    $queues::text::text[],
    $priorities::text::smallint[],
    $positions_us::text::bigint[],
    $position_ids::text::bigint[]
  ) with ordinality as pair(queue, priority, position_us, position_id, rank)
),
next as materialized (
  select input_keys.queue, input_keys.key, waiting.id
  from input_keys as input_keys
  cross join lateral (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and ordering_key is not null
    and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
    and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
    order by queue, ordering_key, id
    limit 1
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
),
locked as materialized (
  select next.queue, next.key, job.id, job.priority, job.name = any($names::text::text[]) as is_served
  from next
  left join lateral (
    select id, priority, name
    from {jobs}
    where queue = next.queue
    and ordering_key = next.key
    and finished_at is null
    and blockers = 1
    and id = next.id
    and pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(next.queue || ' ' || next.key))
    for no key update skip locked
  ) as job on true
),
positions as materialized (
  select pair.queue,
  pair.priority,
  pair.is_served,
  (
    select available_at
    from {jobs} as job
    where job.queue = pair.queue
    and job.priority = pair.priority
    and finished_at is null
    and blockers = 0
    and (available_at, id) > (pair.position_at, pair.position_id)
    and available_at <= statement_timestamp()
    and lease_until is null
    order by available_at,
    id offset coalesce(($offset_by_queue::text::jsonb ->> pair.queue)::int, $cursor_offset::int)
    limit 1
  ) as due_at
  from (
    select distinct locked.queue,
    locked.priority,
    locked.is_served,
    coalesce(position_at, '-infinity') as position_at,
    coalesce(position_id, 0) as position_id
    from locked
    left join requested_pairs on is_served
    and requested_pairs.queue = locked.queue
    and requested_pairs.priority = locked.priority
    where locked.id is not null
  ) as pair
),
unblocked_jobs as (
  update {jobs} as job
  set blockers = 0,
  available_at = case
  when line_checked_at is null then greatest(
    available_at,
    coalesce(
      (
        select due_at
        from positions
        where positions.queue = job.queue
        and positions.priority = job.priority
        and is_served = (job.name = any($names::text::text[]))
      ),
      statement_timestamp()
    )
  )
  else available_at end
  where id = any(array(select id from locked where id is not null))
  returning queue, name
),
notified as materialized (
  select (
    select count(pg_notify('{channel}', worker.id))
    from (
      select distinct chosen.id
      from (select queue, name, count(*) as jobs from unblocked_jobs group by queue, name) job_group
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
  ) as workers
)
select count(unblocked_jobs.*) as unblocked,
(select count(*) from input_keys) as scanned_keys,
(select count(*) from locked where id is null) as locked_keys,
( select json_build_array(queue, key) from input_keys offset $limit::int - 1 )::text as last,
(select workers from notified) as notified
from unblocked_jobs

-- search_heads_by_rules
with input_keys as materialized (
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
),
requested_pairs as materialized (
  select queue,
  priority,
  rank,
  position_id,
  coalesce('epoch'::timestamptz + position_us::float8 * interval '1 microsecond', '-infinity') as position_at
  from unnest(
    $queues::text::text[],
    $priorities::text::smallint[],
    $positions_us::text::bigint[],
    $position_ids::text::bigint[]
  ) with ordinality as pair(queue, priority, position_us, position_id, rank)
),
next as materialized (
  select input_keys.queue, input_keys.key, waiting.id
  from input_keys as input_keys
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
),
locked as materialized (
  select next.queue, next.key, job.id, job.priority, job.name = any($names::text::text[]) as is_served
  from next
  left join lateral (
    select id, priority, name
    from {jobs}
    where queue = next.queue
    and ordering_key = next.key
    and finished_at is null
    and blockers = 1
    and id = next.id
    and pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(next.queue || ' ' || next.key))
    for no key update skip locked
  ) as job on true
),
positions as materialized (
  select pair.queue,
  pair.priority,
  pair.is_served,
  (
    select available_at
    from {jobs} as job
    where job.queue = pair.queue
    and job.priority = pair.priority
    and finished_at is null
    and blockers = 0
    and (available_at, id) > (pair.position_at, pair.position_id)
    and available_at <= statement_timestamp()
    and lease_until is null
    order by available_at,
    id offset coalesce(($offset_by_queue::text::jsonb ->> pair.queue)::int, $cursor_offset::int)
    limit 1
  ) as due_at
  from (
    select distinct locked.queue,
    locked.priority,
    locked.is_served,
    coalesce(position_at, '-infinity') as position_at,
    coalesce(position_id, 0) as position_id
    from locked
    left join requested_pairs on is_served
    and requested_pairs.queue = locked.queue
    and requested_pairs.priority = locked.priority
    where locked.id is not null
  ) as pair
),
unblocked_jobs as (
  update {jobs} as job
  set blockers = 0,
  available_at = case
  when line_checked_at is null then greatest(
    available_at,
    coalesce(
      (
        select due_at
        from positions
        where positions.queue = job.queue
        and positions.priority = job.priority
        and is_served = (job.name = any($names::text::text[]))
      ),
      statement_timestamp()
    )
  )
  else available_at end
  where id = any(array(select id from locked where id is not null))
  returning queue, name
),
notified as materialized (
  select (
    select count(pg_notify('{channel}', worker.id))
    from (
      select distinct chosen.id
      from (select queue, name, count(*) as jobs from unblocked_jobs group by queue, name) job_group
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
  ) as workers
)
select count(unblocked_jobs.*) as unblocked,
(select count(*) from input_keys) as scanned_keys,
(select count(*) from locked where id is null) as locked_keys,
( select json_build_array(queue, key) from input_keys offset $limit::int - 1 )::text as last,
(select workers from notified) as notified
from unblocked_jobs

-- unblock_heads
with input_keys as materialized (
  select queue, key, nth
  from unnest($key_queues::text::text[], $keys::text::text[]) with ordinality as input_keys (queue, key, nth)
),
requested_pairs as materialized (
  select queue,
  priority,
  rank,
  position_id,
  coalesce('epoch'::timestamptz + position_us::float8 * interval '1 microsecond', '-infinity') as position_at
  from unnest(
    $queues::text::text[],
    $priorities::text::smallint[],
    $positions_us::text::bigint[],
    $position_ids::text::bigint[]
  ) with ordinality as pair(queue, priority, position_us, position_id, rank)
),
next as materialized (
  select input_keys.queue, input_keys.key, waiting.id
  from input_keys as input_keys
  cross join lateral (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and ordering_key is not null
    and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
    and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
    order by queue, ordering_key, id
    limit 1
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
),
locked as materialized (
  select next.queue, next.key, job.id, job.priority, job.name = any($names::text::text[]) as is_served
  from next
  left join lateral (
    select id, priority, name
    from {jobs}
    where queue = next.queue
    and ordering_key = next.key
    and finished_at is null
    and blockers = 1
    and id = next.id
    and pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(next.queue || ' ' || next.key))
    for no key update skip locked
  ) as job on true
),
positions as materialized (
  select pair.queue,
  pair.priority,
  pair.is_served,
  (
    select available_at
    from {jobs} as job
    where job.queue = pair.queue
    and job.priority = pair.priority
    and finished_at is null
    and blockers = 0
    and (available_at, id) > (pair.position_at, pair.position_id)
    and available_at <= statement_timestamp()
    and lease_until is null
    order by available_at,
    id offset coalesce(($offset_by_queue::text::jsonb ->> pair.queue)::int, $cursor_offset::int)
    limit 1
  ) as due_at
  from (
    select distinct locked.queue,
    locked.priority,
    locked.is_served,
    coalesce(position_at, '-infinity') as position_at,
    coalesce(position_id, 0) as position_id
    from locked
    left join requested_pairs on is_served
    and requested_pairs.queue = locked.queue
    and requested_pairs.priority = locked.priority
    where locked.id is not null
  ) as pair
),
unblocked_jobs as (
  update {jobs} as job
  set blockers = 0,
  available_at = case
  when line_checked_at is null then greatest(
    available_at,
    coalesce(
      (
        select due_at
        from positions
        where positions.queue = job.queue
        and positions.priority = job.priority
        and is_served = (job.name = any($names::text::text[]))
      ),
      statement_timestamp()
    )
  )
  else available_at end
  where id = any(array(select id from locked where id is not null))
  returning queue, name
),
notified as materialized (
  select (
    select count(pg_notify('{channel}', worker.id))
    from (
      select distinct chosen.id
      from (select queue, name, count(*) as jobs from unblocked_jobs group by queue, name) job_group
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
  ) as workers
)
select count(unblocked_jobs.*) as unblocked,
(
  select string_agg(nth::text, ',')
  from input_keys
  where (queue, key) in (select queue, key from locked where id is null)
  or (
    (queue, key) not in (select queue, key from next)
    and (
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
  )
) as retry_keys,
(select workers from notified) as notified
from unblocked_jobs

-- unblock_heads_by_rules
with input_keys as materialized (
  select queue, key, nth
  from unnest($key_queues::text::text[], $keys::text::text[]) with ordinality as input_keys (queue, key, nth)
),
requested_pairs as materialized (
  select queue,
  priority,
  rank,
  position_id,
  coalesce('epoch'::timestamptz + position_us::float8 * interval '1 microsecond', '-infinity') as position_at
  from unnest(
    $queues::text::text[],
    $priorities::text::smallint[],
    $positions_us::text::bigint[],
    $position_ids::text::bigint[]
  ) with ordinality as pair(queue, priority, position_us, position_id, rank)
),
next as materialized (
  select input_keys.queue, input_keys.key, waiting.id
  from input_keys as input_keys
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
),
locked as materialized (
  select next.queue, next.key, job.id, job.priority, job.name = any($names::text::text[]) as is_served
  from next
  left join lateral (
    select id, priority, name
    from {jobs}
    where queue = next.queue
    and ordering_key = next.key
    and finished_at is null
    and blockers = 1
    and id = next.id
    and pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(next.queue || ' ' || next.key))
    for no key update skip locked
  ) as job on true
),
positions as materialized (
  select pair.queue,
  pair.priority,
  pair.is_served,
  (
    select available_at
    from {jobs} as job
    where job.queue = pair.queue
    and job.priority = pair.priority
    and finished_at is null
    and blockers = 0
    and (available_at, id) > (pair.position_at, pair.position_id)
    and available_at <= statement_timestamp()
    and lease_until is null
    order by available_at,
    id offset coalesce(($offset_by_queue::text::jsonb ->> pair.queue)::int, $cursor_offset::int)
    limit 1
  ) as due_at
  from (
    select distinct locked.queue,
    locked.priority,
    locked.is_served,
    coalesce(position_at, '-infinity') as position_at,
    coalesce(position_id, 0) as position_id
    from locked
    left join requested_pairs on is_served
    and requested_pairs.queue = locked.queue
    and requested_pairs.priority = locked.priority
    where locked.id is not null
  ) as pair
),
unblocked_jobs as (
  update {jobs} as job
  set blockers = 0,
  available_at = case
  when line_checked_at is null then greatest(
    available_at,
    coalesce(
      (
        select due_at
        from positions
        where positions.queue = job.queue
        and positions.priority = job.priority
        and is_served = (job.name = any($names::text::text[]))
      ),
      statement_timestamp()
    )
  )
  else available_at end
  where id = any(array(select id from locked where id is not null))
  returning queue, name
),
notified as materialized (
  select (
    select count(pg_notify('{channel}', worker.id))
    from (
      select distinct chosen.id
      from (select queue, name, count(*) as jobs from unblocked_jobs group by queue, name) job_group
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
  ) as workers
)
select count(unblocked_jobs.*) as unblocked,
(
  select string_agg(nth::text, ',')
  from input_keys
  where (queue, key) in (select queue, key from locked where id is null)
  or (
    (queue, key) not in (select queue, key from next)
    and (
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
  )
) as retry_keys,
(select workers from notified) as notified
from unblocked_jobs

-- cancel_jobs
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id and (finished_at is null or holds_key and outcome = 'failed' and blockers = 0)
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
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
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction,
case
when item.id = (select min(id) from item) then ( select string_agg(distinct parent_id::text, ',') from changed where status = 'cancelled' ) end as parents
from item

-- count_jobs
select null::text as counts
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive pair as (
    (
      select queue, priority
      from {jobs}
      where finished_at is null and blockers = 0
      order by queue, priority
      limit 1
    )
    union all
    select next.queue, next.priority
    from pair
    cross join lateral (
      select queue, priority
      from {jobs}
      where finished_at is null and blockers = 0 and (queue, priority) > (pair.queue, pair.priority)
      order by queue, priority
      limit 1
    ) as next
  ),
  blocked_queue as (
    (select queue from {jobs} where finished_at is null and blockers = 1 order by queue, ordering_key, id limit 1)
    union all
    select next.queue
    from blocked_queue
    cross join lateral (
      select queue
      from {jobs}
      where finished_at is null and blockers = 1 and queue > blocked_queue.queue
      order by queue, ordering_key, id
      limit 1
    ) as next
  ),
  counted as (
    select pair.queue, job.*
    from pair
    cross join lateral (
      select name,
      state,
      count(*) as jobs,
      sum(count(*)) over () as scanned,
      min(since) as oldest_at,
      count(*) filter (where is_unreadable) as unreadable,
      count(*) filter (where is_limited) as limited
      from (
        select name,
        case
        when lease_until <= statement_timestamp() then 'lost'
        when lease_until > statement_timestamp() then 'running'
        when case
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
        else '0' end end <= statement_timestamp() then 'due'
        else 'scheduled' end as state,
        coalesce(
          lease_until,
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
        ) as since,
        coalesce(fair_key, limit_key) is not null as is_limited,
        last_error is not null
        and (
          last_error like 'STORED_PAYLOAD_INVALID%'
          and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
        ) as is_unreadable
        from {jobs}
        where queue = pair.queue and priority = pair.priority and finished_at is null and blockers = 0
        order by available_at, id
        limit $limit::int
      ) as first
      group by name, state
    ) as job
    union all
    select blocked_queue.queue, job.name, 'blocked', job.jobs, job.scanned, null, 0, 0
    from blocked_queue
    cross join lateral (
      select name, count(*) as jobs, sum(count(*)) over () as scanned
      from (
        select name
        from {jobs}
        where queue = blocked_queue.queue and finished_at is null and blockers = 1
        order by ordering_key, id
        limit $limit::int
      ) as first
      group by name
    ) as job
    union all
    select queue, name, 'failed', count(*), 0, null, 0, 0
    from (
      select queue, name
      from {jobs}
      where finished_at is not null and outcome = (select 'failed'::text)
      order by finished_at desc, id desc
      limit $failed_limit::int
    ) as latest
    group by queue, name
  )
  select to_json(counts)::text as counts
  from (
    select queue,
    name,
    coalesce(sum(jobs) filter (where state = 'due'), 0) as due,
    date_part('epoch', min(oldest_at) filter (where state = 'due')) * 1000::float8 as oldest_due_at,
    coalesce(sum(jobs) filter (where state = 'scheduled'), 0) as scheduled,
    coalesce(sum(jobs) filter (where state = 'blocked'), 0) as blocked,
    coalesce(sum(jobs) filter (where state = 'running'), 0) as running,
    coalesce(sum(jobs) filter (where state = 'lost'), 0) as lost,
    date_part('epoch', min(oldest_at) filter (where state = 'lost')) * 1000::float8 as oldest_lost_at,
    coalesce(sum(jobs) filter (where state = 'failed'), 0) as failed,
    coalesce(sum(unreadable) filter (where state = 'due'), 0) as unreadable,
    coalesce(sum(limited) filter (where state = 'due'), 0) as limited,
    bool_or(max(scanned)::bigint >= $limit::int) over (partition by queue)
    or sum(coalesce(sum(jobs) filter (where state = 'failed'), 0)) over () >= $failed_limit::int::numeric as is_at_least,
    exists (select from {controls} as control where control.queue = counted.queue and paused_at is not null) as is_paused
    from counted
    group by queue, name
    order by queue, name
  ) as counts
) as uncompiled
limit 1000000

-- count_jobs_of_tenant
with target as materialized (
  select *, case when $owns_jobs::boolean and not is_running then true end as is_erased
  from (
    select requested.id, job.*
    from unnest($ids::text::bigint[]) as requested(id)
    left join lateral (
      select xmin as version,
      name,
      coalesce(idempotency_key, freed_key) as key,
      (lease_until > statement_timestamp()) is true as is_running
      from {jobs} as candidate
      where id = requested.id
      limit 1
    ) as job on true
  ) as item
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
erased_jobs as (
  select id,
  queue,
  name,
  ordering_key,
  parent_id,
  finished_at is null
  or holds_key
  and outcome = 'failed'
  and blockers = 0 as is_awaited
  from {jobs}
  where id = any(array(select id from target where is_erased))
),
erased_journal as (
  select id, name, idempotency_key as key
  from {journal}
  where id = any(array(select id from target))
  and coalesce(
    tags ->> 'tenant' = $tenant::text,
    pg_catalog.starts_with(idempotency_key, $prefix::text)
    or pg_catalog.starts_with(ordering_key, $prefix::text)
  )
),
erased_keys as (
  select id
  from {processedKeys}
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {processedKeys} where job_id = target.id offset 0) as owned
      where pg_catalog.starts_with(idempotency_key, $prefix::text)
      or (
        target.is_erased
        and owned.name = target.name
        and (idempotency_key = target.key or pg_catalog.starts_with(idempotency_key, (target.key) || ' freed '))
      )
      or exists (
        select
        from erased_journal as entry
        where entry.id = target.id
        and entry.name = owned.name
        and (idempotency_key = entry.key or pg_catalog.starts_with(idempotency_key, (entry.key) || ' freed '))
      )
    )
  )
),
erased_steps as (
  select id
  from {steps}
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {steps} where job_id = target.id offset 0) as owned
      where target.is_erased or target.version is null
    )
  )
),
erased_output as (select where false)
select json_build_object(
  'jobs',
  (select count(*) from erased_jobs),
  'journal',
  (select count(*) from erased_journal),
  'processedKeys',
  (select count(*) from erased_keys),
  'steps',
  (select count(*) from erased_steps),
  'output',
  (select count(*) from erased_output)
)::text as counts,
(
  select string_agg(id::text, ',')
  from (select id from erased_jobs union select id from erased_journal) as erased
) as erased,
(select string_agg(id::text, ',') from target where $owns_jobs::boolean and is_running) as running,
0 as notified

-- count_keys_in_use
select count(*)::text as keys
from (
  select name,
  regexp_replace(idempotency_key, ' freed ' || '[0-9a-f-]{36}$', '') as key,
  coalesce(
    coalesce(
      case deleted_job_id
      when job_id then deleted_outcome end,
      case
      when pg_column_size(result) > 99 then null
      when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
    ),
    'done'
  ) as outcome,
  coalesce(
    case deleted_job_id
    when job_id then deleted_outcome end,
    case
    when pg_column_size(result) > 99 then null
    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
  ) is not null as "isDeleted",
  date_part('epoch', processed_at) * 1000::float8 as "finishedMs",
  coalesce(expires_at > statement_timestamp(), true)
  and idempotency_key !~ (' freed ' || '[0-9a-f-]{36}$') as "isKeyInUse"
  from {processedKeys}
  where job_id = any($ids::text::bigint[])
  and coalesce(
    case deleted_job_id
    when job_id then deleted_outcome end,
    case
    when pg_column_size(result) > 99 then null
    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
  ) is not null
) as record
where "isKeyInUse"

-- count_tagged_jobs
select null::text as counts
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select json_object_agg(status, jobs)::text as counts
  from (
    select status, count(*) as jobs
    from (
      select job.*
      from (
        select is_indexed,
        newest,
        case
        when is_indexed then greatest((select min(id) from {jobs}) >> 15, newest - 1023)
        else newest end as oldest
        from (
          select exists (
            select
            from pg_class as tagged
            join pg_index on indrelid = tagged.oid
            where tagged.oid = (select typrelid from pg_type where oid = pg_typeof(null::{jobs})::oid)
            and indisvalid
            and pg_get_indexdef(indexrelid, 1, false) = 'tag_hashes'
            and (
              not row_security_active(tagged.oid)
              or (
                exists (
                  select
                  from pg_policy
                  where polrelid = tagged.oid
                  and polcmd::text in ('*', 'r')
                  and exists (
                    select
                    from unnest(polroles) as policy_role
                    where policy_role = 0::oid
                    or pg_has_role((select oid from pg_roles where rolname = current_user), nullif(policy_role, 0::oid), 'usage')
                  )
                  and polpermissive
                  and pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
                )
                and not exists (
                  select
                  from pg_policy
                  where polrelid = tagged.oid
                  and polcmd::text in ('*', 'r')
                  and exists (
                    select
                    from unnest(polroles) as policy_role
                    where policy_role = 0::oid
                    or pg_has_role((select oid from pg_roles where rolname = current_user), nullif(policy_role, 0::oid), 'usage')
                  )
                  and not polpermissive
                  and not pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
                )
              )
            )
          ) as is_indexed,
          max(id) >> 15 as newest
          from {jobs}
          where id < $beforeId::bigint offset 0
        ) as latest
      ) as sections,
      generate_series(oldest, newest) as section,
      lateral (
        select *
        from (
          select *
          from {jobs}
          where is_indexed
          and tag_hashes @> (
            select array_agg(
              ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
            )
            from jsonb_each_text(((select $tags::text::jsonb))::jsonb)
          )
          and array[(id >> 15 & 1023) * 256 + coalesce(ascii(outcome), 0)] && array(
            select (section & 1023) * 256 + coalesce(ascii(wanted.outcome), 0)
            from unnest($outcomes::text::text[]) as wanted (outcome)
          )
          union all
          select *
          from {jobs}
          where not is_indexed
          and tags @> (select $tags::text::jsonb)
          and array_position((select $outcomes::text::text[]), outcome) is not null offset 0
        ) as job
        where job.tags @> (select $tags::text::jsonb)
        and job.id < $beforeId::bigint
        and (
          status = any((select $states::text::text[])::text[])
          or (
            'blocking' = any((select $states::text::text[])::text[]) and holds_key and outcome = 'failed' and blockers = 0
          )
        )
        and ($names::text is null or name = any((select $names::text::text[])::text[]))
        and ($queue::text is null or queue = $queue::text)
        and (
          $errorHash::bigint is null
          or (
            status = 'failed'
            and hashtextextended(
              left(
                regexp_replace(
                  split_part(coalesce(last_error, ''), ' (in step "', 1),
                  '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
                  '',
                  'g'
                ),
                200
              ) || case
              when last_error like '%status%'
              or last_error like '%code%'
              or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
              else '' end,
              0
            ) = $errorHash::bigint
          )
        )
        and (
          $retrying::boolean is null
          or (
            status = 'queued'
            and blockers = 0
            and coalesce(
              waits_for = 'retry',
              attempts > 0
              and last_error is not null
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
              else '0' end end <= statement_timestamp()
            )
          ) = $retrying::boolean
        )
        and (
          coalesce($since::text, $until::text) is null
          or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
          and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
        )
        and (
          $phase::text is null
          or case
          when finished_at is null
          and blockers = 1 then $phase::text = 'blocked'
          when status = 'queued'
          or status = 'running' then case
          when lease_until <= statement_timestamp() then 'lost'
          when lease_until > statement_timestamp() then 'running'
          when case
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
          else '0' end end <= statement_timestamp() then 'due'
          else 'scheduled' end = case $phase::text
          when 'leased' then 'running'
          when 'unreadable' then case
          when (
            last_error like 'STORED_PAYLOAD_INVALID%'
            and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
          ) then 'due' end
          else $phase::text end end
        )
      ) as job
    ) as found
    group by status
  ) as counted
) as uncompiled
limit 1000000

-- delete_form_receipts
delete from {messages}
where name = '' and (idempotency_key = $key::text or idempotency_key < $before::text)

-- delete_jobs
with item as materialized (
  select id,
  version,
  name,
  key,
  coalesce(
    keep_reason,
    case
    when (key is not null or version is null)
    and id in (
      select unnest((step.children ->> 'ids')::bigint[])
      from {steps} as step
      where children is not null and ended_at is null and children -> 'keys' is not null
    ) then 'awaited' end
  ) as keep_reason
  from (
    select requested.id, job.*
    from unnest($ids::text::bigint[]) as requested(id)
    left join lateral (
      select xmin as version,
      name,
      coalesce(idempotency_key, freed_key) as key,
      case
      when finished_at is null then 'unfinished'
      when holds_key
      and outcome = 'failed'
      and blockers = 0 then 'blocks_key'
      when candidate.outcome = 'cancelled'
      and (candidate.followed_up_at is null or candidate.followed_up_at < candidate.cancel_requested_at)
      and candidate.finished_at >= (
        select processed_at
        from {processedKeys} as registered
        where registered.name = candidate.name and registered.idempotency_key = ''
        limit 1
      ) - interval '1 hour'
      and (
        candidate.lease_version = 0
        or candidate.finished_at >= (
          select processed_at
          from {processedKeys} as registered
          where registered.name = candidate.name and registered.idempotency_key = ''
          limit 1
        )
      ) then 'follow_up_pending'
      when parent_id is not null
      and not (
        parent_id is not null
        and true
        and (
          select id
          from {steps} as step
          where step.id = parent_id and (step.position is null or (step.has_failed and step.ended_at < finished_at))
          limit 1
        ) is null
      ) then 'awaited' end as keep_reason
      from {jobs} as candidate
      where id = requested.id
      limit 1
    ) as job on true
  ) as job
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
successors as materialized (
  select id, queue, ordering_key
  from {jobs}
  where id = any(array(select id from item where keep_reason is null))
  and ordering_key is not null
  and idempotency_key is null
  and (
    input_hash = ''::bytea
    or (name = any($debounced::text::text[]) or strpos(ordering_key, '[' || to_json(name)::text || ',') > 0)
  )
  union all
  select id, queue, ordering_key
  from {journal}
  where id = any(array(select id from item where keep_reason is null))
  and ordering_key is not null
  and (name = any($debounced::text::text[]) or strpos(ordering_key, '[' || to_json(name)::text || ',') > 0)
),
predecessors as materialized (
  select id,
  queue,
  ordering_key,
  ( select id from {jobs} where id = earlier.id for no key update skip locked ) is not null as is_locked
  from {jobs} as earlier
  where exists (select from successors)
  and finished_at is not null
  and outcome in ('failed', 'cancelled')
  and ordering_key is not null
  and superseded_at is null
  and case
  when (queue, ordering_key) in (select queue, ordering_key from successors) then ordering_key is not null
  and idempotency_key is null
  and (
    input_hash = ''::bytea
    or (name = any($debounced::text::text[]) or strpos(ordering_key, '[' || to_json(name)::text || ',') > 0)
  )
  and id < (select max(id) from successors where queue = earlier.queue and ordering_key = earlier.ordering_key) end
),
target as materialized (
  select *
  from item
  where case
  when keep_reason is null
  and item.id not in (
    select successors.id
    from successors
    join predecessors using (queue, ordering_key)
    where not is_locked and predecessors.id < successors.id
  ) then version is null
  or ( select id from {jobs} where id = item.id and xmin = item.version for update skip locked ) is not null end
),
superseded as (
  update {jobs}
  set superseded_at = statement_timestamp()
  where id = any(
    array(
      select id
      from (
        select id,
        is_deleted,
        max(id) filter (where is_deleted) over (partition by queue, ordering_key) as last_deleted_id
        from (
          select id, queue, ordering_key, false as is_deleted
          from predecessors
          where is_locked
          union all
          select id, queue, ordering_key, true
          from successors
          where (id in (select id from target)) is true
        ) as involved
      ) as ranked
      where id < last_deleted_id except
      select id
      from target
    )
  )
),
deleted_jobs as (
  delete from {jobs}
  where id = any(array(select id from target))
  returning id,
  name,
  idempotency_key,
  input_hash,
  outcome,
  finished_at,
  finished_at + keep_key_ms::float8 * interval '1 millisecond' as expires_at
),
deleted_steps as (
  delete from {steps}
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {steps} where job_id = target.id offset 0) as owned
      where true
    )
  )
  returning job_id
),
deleted_entries as ( delete from {journal} where id = any(array(select id from target where version is null)) returning id ),
deleted_results as (
  update {processedKeys}
  set deleted_outcome = coalesce(
    coalesce(
      case deleted_job_id
      when job_id then deleted_outcome end,
      case
      when pg_column_size(result) > 99 then null
      when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
    ),
    'done'
  ),
  deleted_job_id = job_id,
  result = jsonb_build_object(
    'tombstone',
    9007199254740993,
    'outcome',
    coalesce(
      coalesce(
        case deleted_job_id
        when job_id then deleted_outcome end,
        case
        when pg_column_size(result) > 99 then null
        when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
      ),
      'done'
    )
  ),
  expires_at = least(expires_at, case when $free_key::boolean then statement_timestamp() end)
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {processedKeys} where job_id = target.id offset 0) as owned
      where (
        target.version is null
        or (
          owned.name = target.name
          and (idempotency_key = target.key or pg_catalog.starts_with(idempotency_key, (target.key) || ' freed '))
        )
      )
    )
  )
  and (
    coalesce(
      case deleted_job_id
      when job_id then deleted_outcome end,
      case
      when pg_column_size(result) > 99 then null
      when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
    ) is null
    or ($free_key::boolean and coalesce(expires_at > statement_timestamp(), true))
  )
  returning job_id
),
kept_keys as (
  insert into {processedKeys} as processed (name, idempotency_key, job_id, input_hash, deleted_outcome, deleted_job_id, result, processed_at, expires_at)
  select name,
  idempotency_key,
  id,
  input_hash,
  outcome,
  id,
  jsonb_build_object('tombstone', 9007199254740993, 'outcome', outcome),
  finished_at,
  expires_at
  from deleted_jobs
  where not $free_key::boolean
  and idempotency_key is not null
  and outcome in ('failed', 'cancelled')
  and coalesce(expires_at > statement_timestamp(), true)
  on conflict (name, idempotency_key) do update
  set job_id = excluded.job_id,
  input_hash = excluded.input_hash,
  result = excluded.result,
  processed_at = excluded.processed_at,
  expires_at = excluded.expires_at,
  deleted_outcome = excluded.deleted_outcome,
  deleted_job_id = excluded.deleted_job_id
  where processed.expires_at <= statement_timestamp()
  or coalesce(
    coalesce(
      case processed.deleted_job_id
      when processed.job_id then processed.deleted_outcome end,
      case
      when pg_column_size(processed.result) > 99 then null
      when processed.result -> 'tombstone' = '9007199254740993' then processed.result ->> 'outcome' end
    ),
    'done'
  ) <> 'done'
)
select id::text as id,
coalesce(
  keep_reason,
  case
  when id in (
    table deleted_entries
    union table deleted_results
    union table deleted_steps
    union
    select id
    from deleted_jobs
  ) then 'deleted'
  when version is null then 'missing'
  else 'busy' end
) as verdict
from item

-- delete_jobs_and_output
with item as materialized (
  select id,
  version,
  name,
  key,
  coalesce(
    keep_reason,
    case
    when (key is not null or version is null)
    and id in (
      select unnest((step.children ->> 'ids')::bigint[])
      from {steps} as step
      where children is not null and ended_at is null and children -> 'keys' is not null
    ) then 'awaited' end
  ) as keep_reason
  from (
    select requested.id, job.*
    from unnest($ids::text::bigint[]) as requested(id)
    left join lateral (
      select xmin as version,
      name,
      coalesce(idempotency_key, freed_key) as key,
      case
      when finished_at is null then 'unfinished'
      when holds_key
      and outcome = 'failed'
      and blockers = 0 then 'blocks_key'
      when candidate.outcome = 'cancelled'
      and (candidate.followed_up_at is null or candidate.followed_up_at < candidate.cancel_requested_at)
      and candidate.finished_at >= (
        select processed_at
        from {processedKeys} as registered
        where registered.name = candidate.name and registered.idempotency_key = ''
        limit 1
      ) - interval '1 hour'
      and (
        candidate.lease_version = 0
        or candidate.finished_at >= (
          select processed_at
          from {processedKeys} as registered
          where registered.name = candidate.name and registered.idempotency_key = ''
          limit 1
        )
      ) then 'follow_up_pending'
      when parent_id is not null
      and not (
        parent_id is not null
        and true
        and (
          select id
          from {steps} as step
          where step.id = parent_id and (step.position is null or (step.has_failed and step.ended_at < finished_at))
          limit 1
        ) is null
      ) then 'awaited' end as keep_reason
      from {jobs} as candidate
      where id = requested.id
      limit 1
    ) as job on true
  ) as job
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
successors as materialized (
  select id, queue, ordering_key
  from {jobs}
  where id = any(array(select id from item where keep_reason is null))
  and ordering_key is not null
  and idempotency_key is null
  and (
    input_hash = ''::bytea
    or (name = any($debounced::text::text[]) or strpos(ordering_key, '[' || to_json(name)::text || ',') > 0)
  )
  union all
  select id, queue, ordering_key
  from {journal}
  where id = any(array(select id from item where keep_reason is null))
  and ordering_key is not null
  and (name = any($debounced::text::text[]) or strpos(ordering_key, '[' || to_json(name)::text || ',') > 0)
),
predecessors as materialized (
  select id,
  queue,
  ordering_key,
  ( select id from {jobs} where id = earlier.id for no key update skip locked ) is not null as is_locked
  from {jobs} as earlier
  where exists (select from successors)
  and finished_at is not null
  and outcome in ('failed', 'cancelled')
  and ordering_key is not null
  and superseded_at is null
  and case
  when (queue, ordering_key) in (select queue, ordering_key from successors) then ordering_key is not null
  and idempotency_key is null
  and (
    input_hash = ''::bytea
    or (name = any($debounced::text::text[]) or strpos(ordering_key, '[' || to_json(name)::text || ',') > 0)
  )
  and id < (select max(id) from successors where queue = earlier.queue and ordering_key = earlier.ordering_key) end
),
target as materialized (
  select *
  from item
  where case
  when keep_reason is null
  and item.id not in (
    select successors.id
    from successors
    join predecessors using (queue, ordering_key)
    where not is_locked and predecessors.id < successors.id
  ) then version is null
  or ( select id from {jobs} where id = item.id and xmin = item.version for update skip locked ) is not null end
),
superseded as (
  update {jobs}
  set superseded_at = statement_timestamp()
  where id = any(
    array(
      select id
      from (
        select id,
        is_deleted,
        max(id) filter (where is_deleted) over (partition by queue, ordering_key) as last_deleted_id
        from (
          select id, queue, ordering_key, false as is_deleted
          from predecessors
          where is_locked
          union all
          select id, queue, ordering_key, true
          from successors
          where (id in (select id from target)) is true
        ) as involved
      ) as ranked
      where id < last_deleted_id except
      select id
      from target
    )
  )
),
deleted_jobs as (
  delete from {jobs}
  where id = any(array(select id from target))
  returning id,
  name,
  idempotency_key,
  input_hash,
  outcome,
  finished_at,
  finished_at + keep_key_ms::float8 * interval '1 millisecond' as expires_at
),
deleted_steps as (
  delete from {steps}
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {steps} where job_id = target.id offset 0) as owned
      where true
    )
  )
  returning job_id
),
deleted_output as (
  delete from {output}
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {output} where job_id = target.id offset 0) as owned
      where true
    )
  )
  returning job_id
),
deleted_entries as ( delete from {journal} where id = any(array(select id from target where version is null)) returning id ),
deleted_results as (
  update {processedKeys}
  set deleted_outcome = coalesce(
    coalesce(
      case deleted_job_id
      when job_id then deleted_outcome end,
      case
      when pg_column_size(result) > 99 then null
      when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
    ),
    'done'
  ),
  deleted_job_id = job_id,
  result = jsonb_build_object(
    'tombstone',
    9007199254740993,
    'outcome',
    coalesce(
      coalesce(
        case deleted_job_id
        when job_id then deleted_outcome end,
        case
        when pg_column_size(result) > 99 then null
        when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
      ),
      'done'
    )
  ),
  expires_at = least(expires_at, case when $free_key::boolean then statement_timestamp() end)
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {processedKeys} where job_id = target.id offset 0) as owned
      where (
        target.version is null
        or (
          owned.name = target.name
          and (idempotency_key = target.key or pg_catalog.starts_with(idempotency_key, (target.key) || ' freed '))
        )
      )
    )
  )
  and (
    coalesce(
      case deleted_job_id
      when job_id then deleted_outcome end,
      case
      when pg_column_size(result) > 99 then null
      when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
    ) is null
    or ($free_key::boolean and coalesce(expires_at > statement_timestamp(), true))
  )
  returning job_id
),
kept_keys as (
  insert into {processedKeys} as processed (name, idempotency_key, job_id, input_hash, deleted_outcome, deleted_job_id, result, processed_at, expires_at)
  select name,
  idempotency_key,
  id,
  input_hash,
  outcome,
  id,
  jsonb_build_object('tombstone', 9007199254740993, 'outcome', outcome),
  finished_at,
  expires_at
  from deleted_jobs
  where not $free_key::boolean
  and idempotency_key is not null
  and outcome in ('failed', 'cancelled')
  and coalesce(expires_at > statement_timestamp(), true)
  on conflict (name, idempotency_key) do update
  set job_id = excluded.job_id,
  input_hash = excluded.input_hash,
  result = excluded.result,
  processed_at = excluded.processed_at,
  expires_at = excluded.expires_at,
  deleted_outcome = excluded.deleted_outcome,
  deleted_job_id = excluded.deleted_job_id
  where processed.expires_at <= statement_timestamp()
  or coalesce(
    coalesce(
      case processed.deleted_job_id
      when processed.job_id then processed.deleted_outcome end,
      case
      when pg_column_size(processed.result) > 99 then null
      when processed.result -> 'tombstone' = '9007199254740993' then processed.result ->> 'outcome' end
    ),
    'done'
  ) <> 'done'
)
select id::text as id,
coalesce(
  keep_reason,
  case
  when id in (
    table deleted_entries
    union table deleted_results
    union table deleted_steps
    union table deleted_output
    union
    select id
    from deleted_jobs
  ) then 'deleted'
  when version is null then 'missing'
  else 'busy' end
) as verdict
from item

-- delete_schedule
delete from {schedules}
where name = $name::text
returning name

-- delete_user_schedule
delete from {userSchedules}
where name = any($names::text::text[]) and key = $key::text
returning id

-- erase_jobs_of_tenant_and_output
with target as materialized (
  select *,
  case
  when $owns_jobs::boolean
  and not is_running then ( select id from {jobs} where id = item.id and xmin = item.version for update skip locked ) is not null end as is_erased
  from (
    select requested.id, job.*
    from unnest($ids::text::bigint[]) as requested(id)
    left join lateral (
      select xmin as version,
      name,
      coalesce(idempotency_key, freed_key) as key,
      (lease_until > statement_timestamp()) is true as is_running
      from {jobs} as candidate
      where id = requested.id
      limit 1
    ) as job on true
  ) as item
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
erased_jobs as (
  delete from {jobs}
  where id = any(array(select id from target where is_erased))
  returning id,
  queue,
  name,
  ordering_key,
  parent_id,
  finished_at is null
  or holds_key
  and outcome = 'failed'
  and blockers = 0 as is_awaited
),
erased_journal as (
  delete from {journal}
  where id = any(array(select id from target))
  and coalesce(
    tags ->> 'tenant' = $tenant::text,
    pg_catalog.starts_with(idempotency_key, $prefix::text)
    or pg_catalog.starts_with(ordering_key, $prefix::text)
  )
  returning id, name, idempotency_key as key
),
erased_keys as (
  delete from {processedKeys}
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {processedKeys} where job_id = target.id offset 0) as owned
      where pg_catalog.starts_with(idempotency_key, $prefix::text)
      or (
        target.is_erased
        and owned.name = target.name
        and (idempotency_key = target.key or pg_catalog.starts_with(idempotency_key, (target.key) || ' freed '))
      )
      or exists (
        select
        from erased_journal as entry
        where entry.id = target.id
        and entry.name = owned.name
        and (idempotency_key = entry.key or pg_catalog.starts_with(idempotency_key, (entry.key) || ' freed '))
      )
    )
  )
  returning id
),
erased_steps as (
  delete from {steps}
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {steps} where job_id = target.id offset 0) as owned
      where target.is_erased or target.version is null
    )
  )
  returning id
),
erased_output as (
  delete from {output}
  where id = any(
    array(
      select owned.id
      from target
      cross join lateral (select * from {output} where job_id = target.id offset 0) as owned
      where target.is_erased or target.version is null
    )
  )
  returning id
)
select json_build_object(
  'jobs',
  (select count(*) from erased_jobs),
  'journal',
  (select count(*) from erased_journal),
  'processedKeys',
  (select count(*) from erased_keys),
  'steps',
  (select count(*) from erased_steps),
  'output',
  (select count(*) from erased_output)
)::text as counts,
(
  select string_agg(id::text, ',')
  from (select id from erased_jobs union select id from erased_journal) as erased
) as erased,
(select string_agg(id::text, ',') from target where $owns_jobs::boolean and is_running) as running,
(
  select count(pg_notify('{channel}', worker.id))
  from (
    select distinct chosen.id
    from (
      select job.queue, served.name, count(*) as jobs
      from (select * from erased_jobs where is_awaited) as job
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
) + (
  select count(pg_notify('{channel}', 'children'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
  where exists (select from erased_jobs where is_awaited and parent_id is not null)
) as notified

-- erase_tenant_key_usage
delete from {limits}
where queue = any($ids::text::text[])
and ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
returning (
  select count(pg_notify('{channel}', 'controls'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified

-- erase_tenant_messages
delete from {messages}
where id = any($ids::text::bigint[])
and ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
returning 0 as notified

-- erase_tenant_overrides
delete from {controls}
where queue = any($ids::text::text[])
and ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
returning (
  select count(pg_notify('{channel}', 'controls'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified

-- erase_tenant_queue_usage
update {limits}
set turns = turns - array(select key from jsonb_each_text(turns) where value = $tenant::text),
pending_key_starts = (
  select coalesce(jsonb_agg(start), '[]')
  from jsonb_array_elements(pending_key_starts) as start
  where start ->> 'key' <> $tenant::text
)
where queue = any($ids::text::text[])
and ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
returning (
  select count(pg_notify('{channel}', 'controls'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified

-- erase_tenant_user_schedules
delete from {userSchedules}
where id = any($ids::text::bigint[])
and ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
returning 0 as notified

-- exposed_objects
with relation as (
  select *
  from pg_class
  where oid in (select to_regclass(name)::oid from unnest($tables::text::text[]) as name)
)
select json_build_object(
  'role',
  role,
  'kind',
  kind,
  'name',
  name,
  'grantee',
  case grantee
  when 0::oid then 'public'
  else quote_ident(pg_get_userbyid(grantee)) end,
  'membership',
  quote_ident(pg_get_userbyid(roleid)),
  'isRestricted',
  exists (
    select
    from relation
    where relation.oid = table_oid
    and relrowsecurity
    and not bypasses
    and (relforcerowsecurity or pg_has_role(untrusted.oid, relowner, 'usage') is not true)
    and not exists (
      select
      from unnest('{r,a,w,d}'::text[]) as letter
      where (
        exists (
          select
          from pg_policy
          where polrelid = relation.oid
          and polcmd::text in ('*', letter)
          and exists (
            select
            from unnest(polroles) as policy_role
            where policy_role = 0::oid or pg_has_role(untrusted.oid, nullif(policy_role, 0::oid), 'usage')
          )
          and polpermissive
          and pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
        )
        and not exists (
          select
          from pg_policy
          where polrelid = relation.oid
          and polcmd::text in ('*', letter)
          and exists (
            select
            from unnest(polroles) as policy_role
            where policy_role = 0::oid or pg_has_role(untrusted.oid, nullif(policy_role, 0::oid), 'usage')
          )
          and not polpermissive
          and not pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
        )
      )
    )
  ),
  'controlsJobs',
  has_column_privilege(rolname::name, $jobs::text, 'payload', 'select')
  or has_column_privilege(rolname::name, $jobs::text, 'status', 'update')
)::text as exposure
from (
  select *
  from (
    select oid, rolname::text, quote_ident(rolname) as role, rolsuper or rolbypassrls as bypasses
    from pg_roles
    where rolname = any($roles::text::text[])
    union all
    select null, 'public', 'public', false
  ) as candidate
  where has_schema_privilege(rolname::name, $schema::text, 'usage')
) as untrusted
cross join (
  select 'table' as kind,
  format('%I.%I', $schema::text, relname) as name,
  oid as table_oid,
  coalesce(relacl, acldefault('r', relowner)) || array(select unnest(attacl) from pg_attribute where attrelid = relation.oid and not attisdropped) as acl
  from relation
  union all
  select 'sequence',
  format('%I.%I', $schema::text, owned.relname),
  relation.oid,
  coalesce(owned.relacl, acldefault('s', owned.relowner))
  from relation
  join pg_depend on refclassid = 'pg_class'::regclass::oid
  and refobjid = relation.oid
  and classid = 'pg_class'::regclass::oid
  join pg_class as owned on owned.oid = objid and owned.relkind = 'S'
  union all
  select 'function',
  format('%I.%I(%s)', $schema::text, proname, oidvectortypes(proargtypes)),
  null,
  coalesce(proacl, acldefault('f', proowner))
  from pg_proc
  where prosecdef
  and proname = any($functions::text::text[])
  and pronamespace = (select oid from pg_namespace where nspname = $schema::text)
) as object
cross join lateral (
  select grantee
  from aclexplode(acl)
  union
  select oid
  from pg_roles
  where kind <> 'function' and rolname in ('pg_read_all_data', 'pg_write_all_data')
) as granted
left join pg_auth_members on member = untrusted.oid
and grantee <> untrusted.oid
and pg_has_role(roleid, nullif(grantee, 0::oid), 'usage')
where grantee = 0::oid or pg_has_role(untrusted.oid, nullif(grantee, 0::oid), 'usage')
order by role, name

-- failure_facts
with latest as materialized (
  select *,
  hashtextextended(
    left(
      regexp_replace(
        split_part(coalesce(last_error, ''), ' (in step "', 1),
        '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
        '',
        'g'
      ),
      200
    ) || case
    when last_error like '%status%'
    or last_error like '%code%'
    or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
    else '' end,
    0
  ) as fingerprint
  from (
    select queue,
    name,
    id,
    finished_at,
    last_error,
    row_number() over (partition by queue, name order by finished_at desc, id desc) as nth
    from (
      select queue, name, id, finished_at, last_error
      from {jobs}
      where finished_at is not null
      and outcome = 'failed'
      and finished_at > statement_timestamp() - interval '1 day'
      order by finished_at desc, id desc
      limit 100000
    ) as day
  ) as numbered
  where nth <= 100
),
failing as materialized (
  select queue, name, min(finished_at) as since, min(id) as from_id, max(id) as to_id
  from latest
  group by queue, name
  having count(*) >= $min_failed::int
  order by count(*) desc, max(finished_at) desc
  limit 10
)
select to_json(stats)::text as stats
from (
  select queue,
  name,
  done.count as done,
  (
    select count(*)
    from latest
    where (latest.queue, latest.name) = (failing.queue, failing.name)
    and finished_at <= coalesce(done.until, 'infinity')
  ) as failed,
  least(to_id - from_id + 1, 20000) - (
    select count(*)
    from (select from {jobs} where id between from_id and to_id order by id limit 20000) as existing
  ) as deleted,
  error.text as error,
  error.count as occurrences
  from failing
  cross join lateral (
    select count(*) filter (where (finished.queue, finished.name) = (failing.queue, failing.name)) as count,
    case
    when count(*) >= 20000 then max(finished_at) end as until
    from (
      select queue, name, finished_at
      from {jobs}
      where finished_at is not null and outcome = 'done' and finished_at >= failing.since
      order by finished_at, id
      limit 20000
    ) as finished
  ) as done
  cross join lateral (
    select (array_agg(last_error order by nth))[1] as text, count(*) as count
    from latest
    where (latest.queue, latest.name) = (failing.queue, failing.name)
    group by fingerprint
    order by count(*) desc, min(nth)
    limit 1
  ) as error
) as stats

-- find_ids_by_idempotency_key
select string_agg(id::text, ',' order by id) as ids,
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from (
  select used_by as id
  from (
    select id as used_by, status
    from {jobs}
    where name = any($scope::text::text[]) and idempotency_key = $key::text offset 0
  ) as job
  where status = any($states::text::text[])
) as found

-- find_ids_by_ordering_key
select string_agg(id::text, ',' order by id) as ids,
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from (
  select id
  from {jobs}
  where finished_at is null
  and blockers = 0
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where finished_at is null
  and blockers = 1
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where finished_at is not null
  and outcome = 'failed'
  and 'failed' = any($states::text::text[])
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where finished_at is not null
  and outcome = 'cancelled'
  and 'cancelled' = any($states::text::text[])
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where finished_at is not null
  and outcome = 'done'
  and 'done' = any($states::text::text[])
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where holds_key
  and outcome = 'failed'
  and blockers = 0
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and 'blocking' = any($states::text::text[])
) as found

-- find_jobs_by_idempotency_key
with found as materialized (
  select used_by as id
  from (
    select id as used_by, status
    from {jobs}
    where name = any($scope::text::text[]) and idempotency_key = $key::text offset 0
  ) as job
  where status = any($states::text::text[])
)
select to_json(row)::text as job
from (
  select case
  when started_at is not null
  and (
    progress -> 'run' = to_jsonb(lease_version)
    or (
      progress -> 'isDurable' = 'true'
      or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
    )
  ) then progress end as progress,
  case
  when status = 'queued' then lease_version > 0
  when status = 'running' then lease_version > 1
  else false end as may_wait_for_children,
  id,
  name,
  queue,
  status,
  priority,
  attempts,
  max_attempts,
  expired_leases,
  coalesce(idempotency_key, freed_key) as idempotency_key,
  ordering_key,
  tags,
  finished_at is null
  and blockers = 1 as is_blocked,
  locked_by,
  last_error,
  date_part(
    'epoch',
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
  ) * 1000::float8 as available_at,
  case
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
  else '0' end end <= statement_timestamp() then waits_for end as waits_for,
  date_part('epoch', created_at) * 1000::float8 as created_at,
  date_part('epoch', started_at) * 1000::float8 as started_at,
  date_part('epoch', finished_at) * 1000::float8 as finished_at,
  date_part('epoch', lease_until) * 1000::float8 as lease_until,
  date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at
  from {jobs}
  where id = any(array(select id from found where id > $afterId::bigint order by id limit $limit::int))
) as row
order by row.id

-- find_jobs_by_ordering_key
with found as materialized (
  select id
  from {jobs}
  where finished_at is null
  and blockers = 0
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where finished_at is null
  and blockers = 1
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where finished_at is not null
  and outcome = 'failed'
  and 'failed' = any($states::text::text[])
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where finished_at is not null
  and outcome = 'cancelled'
  and 'cancelled' = any($states::text::text[])
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where finished_at is not null
  and outcome = 'done'
  and 'done' = any($states::text::text[])
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and status = any($states::text::text[])
  union all
  select id
  from {jobs}
  where holds_key
  and outcome = 'failed'
  and blockers = 0
  and queue = any($scope::text::text[])
  and ordering_key = $key::text
  and 'blocking' = any($states::text::text[])
)
select to_json(row)::text as job
from (
  select case
  when started_at is not null
  and (
    progress -> 'run' = to_jsonb(lease_version)
    or (
      progress -> 'isDurable' = 'true'
      or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
    )
  ) then progress end as progress,
  case
  when status = 'queued' then lease_version > 0
  when status = 'running' then lease_version > 1
  else false end as may_wait_for_children,
  id,
  name,
  queue,
  status,
  priority,
  attempts,
  max_attempts,
  expired_leases,
  coalesce(idempotency_key, freed_key) as idempotency_key,
  ordering_key,
  tags,
  finished_at is null
  and blockers = 1 as is_blocked,
  locked_by,
  last_error,
  date_part(
    'epoch',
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
  ) * 1000::float8 as available_at,
  case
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
  else '0' end end <= statement_timestamp() then waits_for end as waits_for,
  date_part('epoch', created_at) * 1000::float8 as created_at,
  date_part('epoch', started_at) * 1000::float8 as started_at,
  date_part('epoch', finished_at) * 1000::float8 as finished_at,
  date_part('epoch', lease_until) * 1000::float8 as lease_until,
  date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at
  from {jobs}
  where id = any(array(select id from found where id > $afterId::bigint order by id limit $limit::int))
) as row
order by row.id

-- find_journal_by_id
select to_json(found)::text as found
from (
  select $id::bigint as used_by,
  name,
  idempotency_key as key,
  outcome,
  false as "isDeleted",
  date_part('epoch', finished_at) * 1000::float8 as "finishedMs",
  false as "isKeyInUse"
  from {journal}
  where id = $id::bigint and idempotency_key is distinct from ''
  limit 50
) as found

-- find_key_mates
select string_agg(job.id::text, ',') as ids
from unnest($ids::text::bigint[]) as requested(id)
cross join lateral ( select id, queue, ordering_key from {jobs} where id = requested.id and ordering_key is not null limit 1 ) as job
group by job.queue, job.ordering_key
having count(*) > 1

-- find_latest_key_use
select coalesce(
  (
    select max(used_by)
    from (
      select id as used_by, name
      from {jobs}
      where name = any($scope::text::text[]) and idempotency_key = $key::text offset 0
    ) as job
  ),
  greatest(
    coalesce(
      (
        select max(used_by)
        from (
          select job_id as used_by, name
          from {processedKeys}
          where name = any($scope::text::text[]) and idempotency_key = $key::text offset 0
        ) as pruned
        where (select id from {jobs} where id = pruned.used_by limit 1) is null
      ),
      (
        select max(used_by)
        from (
          select job_id as used_by, name
          from {processedKeys}
          where expires_at <= statement_timestamp() + interval '24 hours'
          and name = any($scope::text::text[])
          and (idempotency_key = $key::text or pg_catalog.starts_with(idempotency_key, ($key::text) || ' freed ')) offset 0
        ) as pruned
        where (select id from {jobs} where id = pruned.used_by limit 1) is null
      )
    ),
    (
      select max(used_by)
      from (
        select id as used_by, name
        from {journal}
        where name = any($scope::text::text[]) and idempotency_key = $key::text offset 0
      ) as pruned
      where (select id from {jobs} where id = pruned.used_by limit 1) is null
    )
  )
)::text as id

-- find_processedKeys_by_id
select to_json(found)::text as found
from (
  select $id::bigint as used_by,
  name,
  regexp_replace(idempotency_key, ' freed ' || '[0-9a-f-]{36}$', '') as key,
  coalesce(
    coalesce(
      case deleted_job_id
      when job_id then deleted_outcome end,
      case
      when pg_column_size(result) > 99 then null
      when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
    ),
    'done'
  ) as outcome,
  coalesce(
    case deleted_job_id
    when job_id then deleted_outcome end,
    case
    when pg_column_size(result) > 99 then null
    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
  ) is not null as "isDeleted",
  date_part('epoch', processed_at) * 1000::float8 as "finishedMs",
  coalesce(expires_at > statement_timestamp(), true)
  and idempotency_key !~ (' freed ' || '[0-9a-f-]{36}$') as "isKeyInUse"
  from {processedKeys}
  where job_id = $id::bigint and idempotency_key is distinct from ''
  limit 50
) as found

-- find_processed_key
select to_json(used)::text as found
from (
  select job_id as used_by,
  name,
  regexp_replace(idempotency_key, ' freed ' || '[0-9a-f-]{36}$', '') as key,
  coalesce(
    coalesce(
      case deleted_job_id
      when job_id then deleted_outcome end,
      case
      when pg_column_size(result) > 99 then null
      when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
    ),
    'done'
  ) as outcome,
  coalesce(
    case deleted_job_id
    when job_id then deleted_outcome end,
    case
    when pg_column_size(result) > 99 then null
    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
  ) is not null as "isDeleted",
  date_part('epoch', processed_at) * 1000::float8 as "finishedMs",
  coalesce(expires_at > statement_timestamp(), true)
  and idempotency_key !~ (' freed ' || '[0-9a-f-]{36}$') as "isKeyInUse"
  from {processedKeys}
  where name = any($scope::text::text[]) and idempotency_key = $key::text offset 0
) as used
order by used_by desc
limit 1

-- find_queue_tables
select nspname::text as schema, left(relname, -4) as prefix
from pg_attribute
join pg_class as relation on relation.oid = attrelid
join pg_namespace as namespace on namespace.oid = relnamespace
where attname = 'lease_version' and relname like '%jobs'::text and relkind in ('r', 'p')
order by 1, 2
limit 5

-- find_running_jobs
select string_agg(id::text, ',') as ids
from {jobs}
where id = any($ids::text::bigint[]) and status = 'running'

-- find_tagged_ids
select null::text as ids, null::text as transaction
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select string_agg(id::text, ',' order by id) as ids,
  case
  when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
  from (
    select job.*
    from (
      select is_indexed,
      newest,
      case
      when is_indexed then greatest((select min(id) from {jobs}) >> 15, newest - 1023)
      else newest end as oldest
      from (
        select exists (
          select
          from pg_class as tagged
          join pg_index on indrelid = tagged.oid
          where tagged.oid = (select typrelid from pg_type where oid = pg_typeof(null::{jobs})::oid)
          and indisvalid
          and pg_get_indexdef(indexrelid, 1, false) = 'tag_hashes'
          and (
            not row_security_active(tagged.oid)
            or (
              exists (
                select
                from pg_policy
                where polrelid = tagged.oid
                and polcmd::text in ('*', 'r')
                and exists (
                  select
                  from unnest(polroles) as policy_role
                  where policy_role = 0::oid
                  or pg_has_role((select oid from pg_roles where rolname = current_user), nullif(policy_role, 0::oid), 'usage')
                )
                and polpermissive
                and pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
              )
              and not exists (
                select
                from pg_policy
                where polrelid = tagged.oid
                and polcmd::text in ('*', 'r')
                and exists (
                  select
                  from unnest(polroles) as policy_role
                  where policy_role = 0::oid
                  or pg_has_role((select oid from pg_roles where rolname = current_user), nullif(policy_role, 0::oid), 'usage')
                )
                and not polpermissive
                and not pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
              )
            )
          )
        ) as is_indexed,
        max(id) >> 15 as newest
        from {jobs}
        where id < $beforeId::bigint offset 0
      ) as latest
    ) as sections,
    generate_series(oldest, newest) as section,
    lateral (
      select *
      from (
        select *
        from {jobs}
        where is_indexed
        and tag_hashes @> (
          select array_agg(
            ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
          )
          from jsonb_each_text(((select $tags::text::jsonb))::jsonb)
        )
        and array[(id >> 15 & 1023) * 256 + coalesce(ascii(outcome), 0)] && array(
          select (section & 1023) * 256 + coalesce(ascii(wanted.outcome), 0)
          from unnest($outcomes::text::text[]) as wanted (outcome)
        )
        union all
        select *
        from {jobs}
        where not is_indexed
        and tags @> (select $tags::text::jsonb)
        and array_position((select $outcomes::text::text[]), outcome) is not null offset 0
      ) as job
      where job.tags @> (select $tags::text::jsonb)
      and job.id < $beforeId::bigint
      and (
        status = any((select $states::text::text[])::text[])
        or (
          'blocking' = any((select $states::text::text[])::text[]) and holds_key and outcome = 'failed' and blockers = 0
        )
      )
      and ($names::text is null or name = any((select $names::text::text[])::text[]))
      and ($queue::text is null or queue = $queue::text)
      and (
        $errorHash::bigint is null
        or (
          status = 'failed'
          and hashtextextended(
            left(
              regexp_replace(
                split_part(coalesce(last_error, ''), ' (in step "', 1),
                '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
                '',
                'g'
              ),
              200
            ) || case
            when last_error like '%status%'
            or last_error like '%code%'
            or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
            else '' end,
            0
          ) = $errorHash::bigint
        )
      )
      and (
        $retrying::boolean is null
        or (
          status = 'queued'
          and blockers = 0
          and coalesce(
            waits_for = 'retry',
            attempts > 0
            and last_error is not null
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
            else '0' end end <= statement_timestamp()
          )
        ) = $retrying::boolean
      )
      and (
        coalesce($since::text, $until::text) is null
        or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
        and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
      )
      and (
        $phase::text is null
        or case
        when finished_at is null
        and blockers = 1 then $phase::text = 'blocked'
        when status = 'queued'
        or status = 'running' then case
        when lease_until <= statement_timestamp() then 'lost'
        when lease_until > statement_timestamp() then 'running'
        when case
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
        else '0' end end <= statement_timestamp() then 'due'
        else 'scheduled' end = case $phase::text
        when 'leased' then 'running'
        when 'unreadable' then case
        when (
          last_error like 'STORED_PAYLOAD_INVALID%'
          and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
        ) then 'due' end
        else $phase::text end end
      )
    ) as job
  ) as found
) as uncompiled
limit 1000000

-- find_tagged_jobs
select null::text as job
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with page as materialized (
    select *, coalesce(fair_key, limit_key) as display_key
    from {jobs}
    where id = any(
      array(
        with recursive walk as (
          select is_indexed, newest as section, oldest, '{}'::bigint[] as ids, 0::bigint as confirmed
          from (
            select is_indexed,
            newest,
            case
            when is_indexed then greatest((select min(id) from {jobs}) >> 15, newest - 1023)
            else newest end as oldest
            from (
              select exists (
                select
                from pg_class as tagged
                join pg_index on indrelid = tagged.oid
                where tagged.oid = (select typrelid from pg_type where oid = pg_typeof(null::{jobs})::oid)
                and indisvalid
                and pg_get_indexdef(indexrelid, 1, false) = 'tag_hashes'
                and (
                  not row_security_active(tagged.oid)
                  or (
                    exists (
                      select
                      from pg_policy
                      where polrelid = tagged.oid
                      and polcmd::text in ('*', 'r')
                      and exists (
                        select
                        from unnest(polroles) as policy_role
                        where policy_role = 0::oid
                        or pg_has_role((select oid from pg_roles where rolname = current_user), nullif(policy_role, 0::oid), 'usage')
                      )
                      and polpermissive
                      and pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
                    )
                    and not exists (
                      select
                      from pg_policy
                      where polrelid = tagged.oid
                      and polcmd::text in ('*', 'r')
                      and exists (
                        select
                        from unnest(polroles) as policy_role
                        where policy_role = 0::oid
                        or pg_has_role((select oid from pg_roles where rolname = current_user), nullif(policy_role, 0::oid), 'usage')
                      )
                      and not polpermissive
                      and not pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
                    )
                  )
                )
              ) as is_indexed,
              max(id) >> 15 as newest
              from {jobs}
              where id < $beforeId::bigint offset 0
            ) as latest
          ) as sections
          union all
          select walk.is_indexed, walk.section - 1, walk.oldest, found.ids, walk.confirmed + found.confirmed
          from walk
          cross join lateral (
            select array_agg(id) as ids, count(*) filter (where id >> 15 = walk.section) as confirmed
            from (
              select id
              from (
                select *
                from (
                  select *
                  from {jobs}
                  where is_indexed
                  and tag_hashes @> (
                    select array_agg(
                      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
                    )
                    from jsonb_each_text(((select $tags::text::jsonb))::jsonb)
                  )
                  and array[(id >> 15 & 1023) * 256 + coalesce(ascii(outcome), 0)] && array(
                    select (walk.section & 1023) * 256 + coalesce(ascii(wanted.outcome), 0)
                    from unnest($outcomes::text::text[]) as wanted (outcome)
                  )
                  union all
                  select *
                  from {jobs}
                  where not is_indexed
                  and tags @> (select $tags::text::jsonb)
                  and array_position((select $outcomes::text::text[]), outcome) is not null offset 0
                ) as job
                where job.tags @> (select $tags::text::jsonb)
                and job.id < $beforeId::bigint
                and (
                  status = any((select $states::text::text[])::text[])
                  or (
                    'blocking' = any((select $states::text::text[])::text[]) and holds_key and outcome = 'failed' and blockers = 0
                  )
                )
                and ($names::text is null or name = any((select $names::text::text[])::text[]))
                and ($queue::text is null or queue = $queue::text)
                and (
                  $errorHash::bigint is null
                  or (
                    status = 'failed'
                    and hashtextextended(
                      left(
                        regexp_replace(
                          split_part(coalesce(last_error, ''), ' (in step "', 1),
                          '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
                          '',
                          'g'
                        ),
                        200
                      ) || case
                      when last_error like '%status%'
                      or last_error like '%code%'
                      or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
                      else '' end,
                      0
                    ) = $errorHash::bigint
                  )
                )
                and (
                  $retrying::boolean is null
                  or (
                    status = 'queued'
                    and blockers = 0
                    and coalesce(
                      waits_for = 'retry',
                      attempts > 0
                      and last_error is not null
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
                      else '0' end end <= statement_timestamp()
                    )
                  ) = $retrying::boolean
                )
                and (
                  coalesce($since::text, $until::text) is null
                  or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
                  and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
                )
                and (
                  $phase::text is null
                  or case
                  when finished_at is null
                  and blockers = 1 then $phase::text = 'blocked'
                  when status = 'queued'
                  or status = 'running' then case
                  when lease_until <= statement_timestamp() then 'lost'
                  when lease_until > statement_timestamp() then 'running'
                  when case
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
                  else '0' end end <= statement_timestamp() then 'due'
                  else 'scheduled' end = case $phase::text
                  when 'leased' then 'running'
                  when 'unreadable' then case
                  when (
                    last_error like 'STORED_PAYLOAD_INVALID%'
                    and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
                  ) then 'due' end
                  else $phase::text end end
                )
              ) as job
              order by id desc
              limit $limit::int
            ) as newest
          ) as found
          where walk.confirmed < $limit::int and walk.section >= walk.oldest
        )
        select id
        from walk, unnest(ids) as id
        order by id desc
        limit $limit::int
      )
    )
  ),
  due_wait_reason as materialized (
    select queue,
    display_key,
    case
    when queue in (select queue from {controls} where paused_at is not null) then 'pause'
    when (
      waiting.queue in (
        select queue
        from (
          select of_queue as queue, held_until
          from {limits}
          where limit_key = '' and held_until > statement_timestamp()
        ) as throttle
      )
      or exists (
        select
        from {limits} as queue_row
        cross join lateral (
          select coalesce(
            ((override.limits - case when queue_row.max_running is null then 'running' else '' end) ->> 'running')::int,
            queue_row.max_running
          ) as max_running,
          coalesce(
            (
              (override.limits - case when queue_row.max_running is null then 'running' else '' end) -> 'starts' ->> 'count'
            )::int,
            queue_row.max_starts
          ) as max_starts,
          coalesce(
            (
              (override.limits - case when queue_row.max_running is null then 'running' else '' end) -> 'starts' ->> 'perMs'
            )::bigint,
            queue_row.per_ms
          ) as per_ms
          from (select (select limits from {controls} where queue = array[queue_row.queue, '']::text) as limits offset 0) as override
        ) as effective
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
                coalesce(stored.starts, '{}') || (key_defaults.pending ->> waiting.display_key)::bigint[] as starts
                from (
                  select (extract(epoch from max(held_until)) * 1000000::numeric)::bigint as throttled_until_us,
                  max(key_starts) as starts,
                  (select limits from {controls} where queue = array[key_defaults.overridden, waiting.display_key]::text) as override
                  from {limits}
                  where limit_key = waiting.display_key and of_queue = key_defaults.queue
                ) as stored offset 0
              ) as key_state offset 0
            ) as key_state
          ) as key_state
        ) as key_usage
        where queue_row.queue = waiting.queue
        and (
          effective.max_running <= (
            select count(*)
            from {jobs}
            where id = any(array(select jsonb_array_elements_text(queue_row.running)::bigint))
            and lease_until > statement_timestamp()
          )
          or (
            select counts_from + effective.per_ms * 1000
            from (
              select at,
              greatest(
                at,
                least(
                  (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint,
                  coalesce((queue_row.pending_starts ->> at::text)::bigint, at)
                )
              ) as counts_from
              from (select jsonb_array_elements_text(queue_row.starts)::bigint as at) as start
            ) as start
            order by counts_from desc offset effective.max_starts - 1
            limit 1
          ) > (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint
          or key_usage.max_running <= (
            select count(*)
            from {jobs}
            where id = any(array(select jsonb_array_elements_text(queue_row.running)::bigint))
            and lease_until > statement_timestamp()
            and fair_key = waiting.display_key
          )
          or key_usage.available_us is not null
        )
      )
    ) then 'limit'
    else 'worker' end as reason
    from (
      select distinct queue, display_key
      from page
      where case
      when not status = 'queued' then null
      when finished_at is null
      and blockers = 1 then 'order'
      when case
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
      else '0' end end <= statement_timestamp() then 'due'
      else coalesce(waits_for, 'time') end = 'due'
    ) as waiting
  )
  select to_json(row)::text as job
  from (
    select case
    when started_at is not null
    and (
      progress -> 'run' = to_jsonb(lease_version)
      or (
        progress -> 'isDurable' = 'true'
        or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
      )
    ) then progress end as progress,
    case
    when status = 'queued' then lease_version > 0
    when status = 'running' then lease_version > 1
    else false end as may_wait_for_children,
    id,
    name,
    queue,
    status,
    priority,
    attempts,
    max_attempts,
    expired_leases,
    coalesce(idempotency_key, freed_key) as idempotency_key,
    ordering_key,
    tags,
    finished_at is null
    and blockers = 1 as is_blocked,
    locked_by,
    last_error,
    date_part(
      'epoch',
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
    ) * 1000::float8 as available_at,
    case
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
    else '0' end end <= statement_timestamp() then waits_for end as waits_for,
    date_part('epoch', created_at) * 1000::float8 as created_at,
    date_part('epoch', started_at) * 1000::float8 as started_at,
    date_part('epoch', finished_at) * 1000::float8 as finished_at,
    date_part('epoch', lease_until) * 1000::float8 as lease_until,
    date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at,
    case
    when not status = 'queued' then null
    when finished_at is null
    and blockers = 1 then 'order'
    when case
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
    else '0' end end <= statement_timestamp() then (
      select reason
      from due_wait_reason
      where queue = page.queue and display_key is not distinct from page.display_key
    )
    else coalesce(waits_for, 'time') end as wait
    from page
  ) as row
  order by row.id desc
) as uncompiled
limit 1000000

-- find_tenant_blocked_jobs
select case
when count(*) = 2000 then min(id)::text end as next,
(
  json_agg(
    json_build_object(
      'id',
      id::text ,
      'queue',
      queue,
      'name',
      name,
      'keys',
      array[idempotency_key,
      freed_key,
      ordering_key],
      'tag',
      tags ->> 'tenant',
      'context',
      context
    )
    order by id desc
  ) filter (
    where finished_at is null
    and blockers = 1
    and (
      coalesce(
        tags ->> 'tenant' = $tenant::text,
        pg_catalog.starts_with(coalesce(idempotency_key, freed_key), $prefix::text)
        or pg_catalog.starts_with(ordering_key, $prefix::text)
      )
      or ($reads_context::boolean and tags -> 'tenant' is null and context <> 'null')
    )
  )
)::text as candidates
from ( select * from {jobs} where $after::text is null or id < $after::text::bigint order by id desc limit 2000 ) as page

-- find_tenant_jobs
select case
when count(*) = 2000 then max(id)::text end as next,
(
  json_agg(
    json_build_object(
      'id',
      id::text ,
      'queue',
      queue,
      'name',
      name,
      'keys',
      array[idempotency_key,
      freed_key,
      ordering_key],
      'tag',
      tags ->> 'tenant',
      'context',
      context
    )
    order by id asc
  ) filter (
    where true
    and (
      coalesce(
        tags ->> 'tenant' = $tenant::text,
        pg_catalog.starts_with(coalesce(idempotency_key, freed_key), $prefix::text)
        or pg_catalog.starts_with(ordering_key, $prefix::text)
      )
      or ($reads_context::boolean and tags -> 'tenant' is null and context <> 'null')
    )
  )
)::text as candidates
from ( select * from {jobs} where $after::text is null or id > $after::text::bigint order by id asc limit 2000 ) as page

-- find_tenant_journal
select case
when count(*) = 2000 then max(id)::text end as next,
(
  json_agg(json_build_object( 'id', id::text ) order by id asc) filter (
    where coalesce(
      tags ->> 'tenant' = $tenant::text,
      pg_catalog.starts_with(idempotency_key, $prefix::text)
      or pg_catalog.starts_with(ordering_key, $prefix::text)
    )
  )
)::text as candidates
from ( select * from {journal} where $after::text is null or id > $after::text::bigint order by id asc limit 2000 ) as page

-- find_tenant_key_usage
select case
when count(*) = 2000 then max(queue)::text end as next,
(
  json_agg(json_build_object( 'id', queue::text ) order by queue asc) filter (where limit_key = $tenant::text and of_queue = any($queues::text::text[]))
)::text as candidates
from (
  select *
  from {limits}
  where $after::text is null or queue > $after::text::text
  order by queue asc
  limit 2000
) as page

-- find_tenant_keys
select case
when count(*) = 2000 then max(id)::text end as next,
(
  json_agg(json_build_object( 'id', job_id::text ) order by id asc) filter (
    where pg_catalog.starts_with(idempotency_key, $prefix::text)
    and coalesce(
      (
        select tags ->> 'tenant'
        from {jobs}
        where id = page.job_id and name = page.name and pg_catalog.starts_with(page.idempotency_key, idempotency_key)
        limit 1
      ),
      (
        select tags ->> 'tenant'
        from {journal}
        where id = page.job_id and name = page.name and pg_catalog.starts_with(page.idempotency_key, idempotency_key)
        limit 1
      ),
      $tenant::text
    ) = $tenant::text
  )
)::text as candidates
from (
  select *
  from {processedKeys}
  where $after::text is null or id > $after::text::bigint
  order by id asc
  limit 2000
) as page

-- find_tenant_limit_keys
select case
when count(*) = 2000 then max(id)::text end as next,
(
  json_agg(
    json_build_object(
      'id',
      id::text ,
      'queue',
      queue,
      'name',
      name,
      'keys',
      array[idempotency_key,
      freed_key,
      ordering_key],
      'tag',
      tags ->> 'tenant',
      'context',
      context
    )
    order by id asc
  ) filter (where coalesce(fair_key, limit_key) = $tenant::text)
)::text as candidates
from ( select * from {jobs} where $after::text is null or id > $after::text::bigint order by id asc limit 2000 ) as page

-- find_tenant_messages
select case
when count(*) = 2000 then max(id)::text end as next,
(json_agg(json_build_object( 'id', id::text ) order by id asc) filter (where tenant = $tenant::text))::text as candidates
from (
  select *
  from {messages}
  where $after::text is null or id > $after::text::bigint
  order by id asc
  limit 2000
) as page

-- find_tenant_output
select case
when count(*) = 2000 then max(id)::text end as next,
(
  json_agg(json_build_object( 'id', job_id::text ) order by id asc) filter (where (select id from {jobs} where id = page.job_id limit 1) is null)
)::text as candidates
from ( select * from {output} where $after::text is null or id > $after::text::bigint order by id asc limit 2000 ) as page

-- find_tenant_overrides
select case
when count(*) = 2000 then max(queue)::text end as next,
(
  json_agg(json_build_object( 'id', queue::text ) order by queue asc) filter (where limit_key = $tenant::text and of_queue = any($queues::text::text[]))
)::text as candidates
from (
  select *
  from {controls}
  where $after::text is null or queue > $after::text::text
  order by queue asc
  limit 2000
) as page

-- find_tenant_queue_usage
select case
when count(*) = 2000 then max(queue)::text end as next,
(
  json_agg(json_build_object( 'id', queue::text ) order by queue asc) filter (
    where queue = any($queues::text::text[])
    and (
      $tenant::text in (select value from jsonb_each_text(turns))
      or pending_key_starts @> jsonb_build_array(jsonb_build_object('key', $tenant::text))
    )
  )
)::text as candidates
from (
  select *
  from {limits}
  where $after::text is null or queue > $after::text::text
  order by queue asc
  limit 2000
) as page

-- find_tenant_steps
select case
when count(*) = 2000 then max(id)::text end as next,
(
  json_agg(json_build_object( 'id', job_id::text ) order by id asc) filter (where (select id from {jobs} where id = page.job_id limit 1) is null)
)::text as candidates
from ( select * from {steps} where $after::text is null or id > $after::text::bigint order by id asc limit 2000 ) as page

-- find_tenant_user_schedules
select case
when count(*) = 2000 then max(id)::text end as next,
(
  json_agg(json_build_object( 'id', id::text ) order by id asc) filter (where pg_catalog.starts_with(key, $prefix::text))
)::text as candidates
from (
  select *
  from {userSchedules}
  where $after::text is null or id > $after::text::bigint
  order by id asc
  limit 2000
) as page

-- find_unfinished_follow_up
select id::text as id, name
from {jobs}
where finished_at is null and name = any($names::text::text[]) and payload ->> 'id' = any($ids::text::text[])
limit 1

-- get_found_jobs
select to_json(row)::text as job
from (
  select case
  when started_at is not null
  and (
    progress -> 'run' = to_jsonb(lease_version)
    or (
      progress -> 'isDurable' = 'true'
      or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
    )
  ) then progress end as progress,
  case
  when status = 'queued' then lease_version > 0
  when status = 'running' then lease_version > 1
  else false end as may_wait_for_children,
  id,
  name,
  queue,
  status,
  priority,
  attempts,
  max_attempts,
  expired_leases,
  coalesce(idempotency_key, freed_key) as idempotency_key,
  ordering_key,
  tags,
  finished_at is null
  and blockers = 1 as is_blocked,
  locked_by,
  last_error,
  date_part(
    'epoch',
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
  ) * 1000::float8 as available_at,
  case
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
  else '0' end end <= statement_timestamp() then waits_for end as waits_for,
  date_part('epoch', created_at) * 1000::float8 as created_at,
  date_part('epoch', started_at) * 1000::float8 as started_at,
  date_part('epoch', finished_at) * 1000::float8 as finished_at,
  date_part('epoch', lease_until) * 1000::float8 as lease_until,
  date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at
  from {jobs}
  where id = any($ids::text::bigint[])
) as row
order by row.id desc

-- get_job
select to_json(row)::text as job
from (
  select case
  when started_at is not null
  and (
    progress -> 'run' = to_jsonb(lease_version)
    or (
      progress -> 'isDurable' = 'true'
      or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
    )
  ) then progress end as progress,
  case
  when status = 'queued' then lease_version > 0
  when status = 'running' then lease_version > 1
  else false end as may_wait_for_children,
  id,
  name,
  queue,
  status,
  priority,
  attempts,
  max_attempts,
  expired_leases,
  coalesce(idempotency_key, freed_key) as idempotency_key,
  ordering_key,
  tags,
  finished_at is null
  and blockers = 1 as is_blocked,
  locked_by,
  last_error,
  date_part(
    'epoch',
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
  ) * 1000::float8 as available_at,
  case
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
  else '0' end end <= statement_timestamp() then waits_for end as waits_for,
  date_part('epoch', created_at) * 1000::float8 as created_at,
  date_part('epoch', started_at) * 1000::float8 as started_at,
  date_part('epoch', finished_at) * 1000::float8 as finished_at,
  date_part('epoch', lease_until) * 1000::float8 as lease_until,
  date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at,
  coalesce(fair_key, limit_key) as limit_key,
  sequence_number,
  payload,
  result,
  (
    parent_id is not null
    or (
      select id
      from {steps} as step
      where job_id = job.id
      and not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
        ) is true
      )
      limit 1
    ) is not null
  ) as has_steps,
  case
  when (payload_version = 0 and trace_context is null) is not true then date_part('epoch', start_by) * 1000::float8 end as start_by,
  context,
  case
  when (status = 'running' or (outcome = 'cancelled' and cancel_requested_at < finished_at))
  and progress #> '{steps,run}' = to_jsonb(lease_version) then (
    select json_agg(
      json_build_object(
        'name',
        running_step ->> 'name',
        'startedMs',
        (progress ->> 'stepsAtMs')::float8 - (running_step ->> 'forMs')::float8
      )
    )
    from pg_catalog.jsonb_array_elements(progress #> '{steps,named}') as running_step
  ) end as running_steps,
  date_part('epoch', payload_edited_at) * 1000::float8 as payload_edited_at,
  case
  when jsonb_typeof(error_history) = 'array' then error_history end as errors
  from {jobs} as job
  where id = $id::bigint
) as row

-- has_later_debounced_job
select case
when superseded_at is not null then true
when input_hash = ''::bytea then exists (
  select
  from {jobs}
  where id > job.id and id <= job.id + 100000 and queue = job.queue and ordering_key = job.ordering_key
) end as is_outdated
from {jobs} as job
where id = $id::bigint

-- has_later_debounced_job_with_journal
select case
when superseded_at is not null then true
when input_hash = ''::bytea then exists (
  select
  from {jobs}
  where id > job.id and id <= job.id + 100000 and queue = job.queue and ordering_key = job.ordering_key
)
or exists (
  select
  from {journal}
  where id > job.id and id <= job.id + 100000 and queue = job.queue and ordering_key = job.ordering_key
) end as is_outdated
from {jobs} as job
where id = $id::bigint

-- insert_form_receipt
insert into {messages} (name, key, value, idempotency_key, delivered_at)
values ('', '', 'null', $key::text, statement_timestamp())
on conflict do nothing
returning true as inserted

-- job_circumstances
select null::text as job
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select to_json(found)::text as job
  from (
    select case
    when started_at is not null
    and (
      progress -> 'run' = to_jsonb(lease_version)
      or (
        progress -> 'isDurable' = 'true'
        or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
      )
    ) then progress end as progress,
    case
    when status = 'queued' then lease_version > 0
    when status = 'running' then lease_version > 1
    else false end as may_wait_for_children,
    id,
    name,
    queue,
    status,
    priority,
    attempts,
    max_attempts,
    expired_leases,
    coalesce(idempotency_key, freed_key) as idempotency_key,
    ordering_key,
    tags,
    finished_at is null
    and blockers = 1 as is_blocked,
    locked_by,
    last_error,
    date_part(
      'epoch',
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
    ) * 1000::float8 as available_at,
    case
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
    else '0' end end <= statement_timestamp() then waits_for end as waits_for,
    date_part('epoch', created_at) * 1000::float8 as created_at,
    date_part('epoch', started_at) * 1000::float8 as started_at,
    date_part('epoch', finished_at) * 1000::float8 as finished_at,
    date_part('epoch', lease_until) * 1000::float8 as lease_until,
    date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at,
    error_history -> -1 ->> 'step' as error_step,
    case
    when (payload_version = 0 and trace_context is null) is not true then date_part('epoch', start_by) * 1000::float8 end as start_by,
    date_part('epoch', statement_timestamp()) * 1000::float8 as now,
    (
      select date_part('epoch', paused_at) * 1000::float8
      from {controls} as control
      where control.queue = job.queue
    ) as paused_at,
    (
      select date_part('epoch', max(held_until)) * 1000::float8
      from (
        select of_queue as queue, held_until
        from {limits}
        where limit_key = '' and held_until > statement_timestamp()
      ) as throttle
      where throttle.queue = job.queue
    ) as throttled_until,
    exists (
      select
      from {workers}
      where seen_at > statement_timestamp() - interval '30 seconds'
      and job.name = any(names)
      and (job.queue = any(queues) or job.queue in (select queue from {controls} where paused_at is not null))
    ) as is_served,
    job.finished_at is null
    and (job.queue, job.name) in (
      select queue, name
      from (
        select queue, name, started_at
        from {jobs}
        where finished_at is not null
        and outcome = 'done'
        and finished_at > statement_timestamp() - interval '2 minutes'
        order by finished_at desc, id desc
        limit 200
      ) as latest
      where started_at is not null
    ) as has_run_lately,
    (
      select json_build_object('id', head.id, 'status', head.status)
      from (
        select id, status
        from {jobs}
        where finished_at is null
        and blockers = 0
        and ordering_key is not null
        and (queue, ordering_key) >= (job.queue, job.ordering_key)
        and (queue, ordering_key) <= (job.queue, job.ordering_key)
        order by queue, ordering_key
        limit 1
      ) as head
      where job.finished_at is null and job.blockers = 1
    ) as head,
    case
    when holds_key
    and outcome = 'failed'
    and blockers = 0 then id
    when ordering_key is not null then (
      select id
      from {jobs}
      where holds_key
      and outcome = 'failed'
      and blockers = 0
      and (queue, ordering_key) >= (job.queue, job.ordering_key)
      and (queue, ordering_key) <= (job.queue, job.ordering_key)
      order by queue, ordering_key, id
      limit 1
    ) end as blocking_job_id,
    (
      select json_build_object(
        'maxRunning',
        effective.max_running,
        'maxStarts',
        effective.max_starts,
        'perMs',
        effective.per_ms,
        'running',
        (
          select count(*)
          from {jobs}
          where id = any(array(select jsonb_array_elements_text(queue_row.running)::bigint))
          and lease_until > statement_timestamp()
        ),
        'nextStartAt',
        (
          select counts_from + effective.per_ms * 1000
          from (
            select at,
            greatest(
              at,
              least(
                (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint,
                coalesce((queue_row.pending_starts ->> at::text)::bigint, at)
              )
            ) as counts_from
            from (select jsonb_array_elements_text(queue_row.starts)::bigint as at) as start
          ) as start
          order by counts_from desc offset effective.max_starts - 1
          limit 1
        ) / 1000
      )
      from {limits} as queue_row
      cross join lateral (
        select coalesce(
          ((override.limits - case when queue_row.max_running is null then 'running' else '' end) ->> 'running')::int,
          queue_row.max_running
        ) as max_running,
        coalesce(
          (
            (override.limits - case when queue_row.max_running is null then 'running' else '' end) -> 'starts' ->> 'count'
          )::int,
          queue_row.max_starts
        ) as max_starts,
        coalesce(
          (
            (override.limits - case when queue_row.max_running is null then 'running' else '' end) -> 'starts' ->> 'perMs'
          )::bigint,
          queue_row.per_ms
        ) as per_ms
        from (select (select limits from {controls} where queue = array[queue_row.queue, '']::text) as limits offset 0) as override
      ) as effective
      where queue_row.queue = job.queue
    ) as queue_limit,
    case
    when (
      last_error like 'STORED_PAYLOAD_INVALID%'
      and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
    ) then json_build_object(
      'since',
      date_part(
        'epoch',
        case
        when (
          last_error like 'STORED_PAYLOAD_INVALID%'
          and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
        ) then ((error_history -> -1) ->> 'at')::timestamptz end
      ) * 1000::float8,
      'workers',
      jsonb_array_length((error_history -> -1) -> 'triedBy')
    ) end as unreadable,
    (
      select count(*)
      from (
        select
        from generate_series(0, job.priority) as level(priority)
        cross join lateral (
          select least(
            statement_timestamp(),
            case
            when level.priority = job.priority then case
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
            else '0' end end end
          ) as at,
          case
          when level.priority = job.priority then job.id
          else 9223372036854775807 end as id
        ) as bound
        cross join lateral (
          select
          from {jobs}
          where queue = job.queue
          and priority = level.priority
          and finished_at is null
          and blockers = 0
          and (available_at, id) < (bound.at, bound.id)
          and lease_until is null
          and fair_key is null
          order by available_at, id
          limit 10000
        ) as earlier
        limit 10000
      ) as earlier
      where $is_detailed::boolean
    ) as ahead,
    $is_detailed::boolean
    and (
      parent_id is not null
      or (
        select id
        from {steps} as step
        where job_id = job.id
        and not (
          (
            coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
          ) is true
        )
        limit 1
      ) is not null
    ) as has_steps,
    fair_key is not null as has_fair_key
    from {jobs} as job
    where id = any($ids::text::bigint[])
  ) as found
) as uncompiled
limit 1000000

-- last_job_id
select coalesce(max(id), 0)::text as id
from {jobs}

-- list_ended_jobs
select null::text as job, null::text as last
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with page as materialized (
    select case
    when started_at is not null
    and (
      progress -> 'run' = to_jsonb(lease_version)
      or (
        progress -> 'isDurable' = 'true'
        or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
      )
    ) then progress end as progress,
    case
    when status = 'queued' then lease_version > 0
    when status = 'running' then lease_version > 1
    else false end as may_wait_for_children,
    id,
    name,
    queue,
    status,
    priority,
    attempts,
    max_attempts,
    expired_leases,
    coalesce(idempotency_key, freed_key) as idempotency_key,
    ordering_key,
    tags,
    finished_at is null
    and blockers = 1 as is_blocked,
    locked_by,
    last_error,
    date_part(
      'epoch',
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
    ) * 1000::float8 as available_at,
    case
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
    else '0' end end <= statement_timestamp() then waits_for end as waits_for,
    date_part('epoch', created_at) * 1000::float8 as created_at,
    date_part('epoch', started_at) * 1000::float8 as started_at,
    date_part('epoch', finished_at) * 1000::float8 as finished_at,
    date_part('epoch', lease_until) * 1000::float8 as lease_until,
    date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at,
    case
    when isfinite(finished_at) then trunc(extract(epoch from finished_at) * 1000000::numeric)::text
    else finished_at::text end as at
    from (
      select *
      from {jobs}
      where finished_at is not null and outcome = $status::text
      order by finished_at desc, id desc
      limit 20000
    ) as scanned
    where status = $status::text
    and ($name::text is null or name = $name::text)
    and (
      $retrying::boolean is null
      or (
        status = 'queued'
        and blockers = 0
        and coalesce(
          waits_for = 'retry',
          attempts > 0
          and last_error is not null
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
          else '0' end end <= statement_timestamp()
        )
      ) = $retrying::boolean
    )
    and (
      coalesce($since::text, $until::text) is null
      or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
      and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
    )
    and (
      $phase::text is null
      or case
      when finished_at is null
      and blockers = 1 then $phase::text = 'blocked'
      when status = 'queued'
      or status = 'running' then case
      when lease_until <= statement_timestamp() then 'lost'
      when lease_until > statement_timestamp() then 'running'
      when case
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
      else '0' end end <= statement_timestamp() then 'due'
      else 'scheduled' end = case $phase::text
      when 'leased' then 'running'
      when 'unreadable' then case
      when (
        last_error like 'STORED_PAYLOAD_INVALID%'
        and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
      ) then 'due' end
      else $phase::text end end
    )
    and (
      $errorHash::bigint is null
      or hashtextextended(
        left(
          regexp_replace(
            split_part(coalesce(last_error, ''), ' (in step "', 1),
            '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
            '',
            'g'
          ),
          200
        ) || case
        when last_error like '%status%'
        or last_error like '%code%'
        or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
        else '' end,
        0
      ) = $errorHash::bigint
    )
    and ($limit_key::text is null or coalesce(fair_key, limit_key) = $limit_key::text)
    and ($queue::text is null or queue = $queue::text)
    limit $limit::int
  )
  select to_json(page)::text as job, null as last
  from page
  union all
  select null,
  case
  when (select count(*) from page) < $limit::int then (
    select to_json(last_scanned)::text
    from (
      select id,
      queue,
      priority,
      ordering_key,
      finished_at is null
      and blockers = 1 as is_blocked,
      case
      when isfinite(finished_at) then trunc(extract(epoch from finished_at) * 1000000::numeric)::text
      else finished_at::text end as at
      from (
        select *
        from {jobs}
        where finished_at is not null and outcome = $status::text
        order by finished_at desc, id desc offset 20000 - 1
        limit 1
      ) as scanned
    ) as last_scanned
  ) end
) as uncompiled
limit 1000000

-- list_failed_jobs
with recursive all_sources as (
  (select queue, name from {jobs} where outcome = 'failed' order by queue, name limit 1)
  union all
  select next.queue, next.name
  from all_sources as source
  cross join lateral (
    select queue, name
    from {jobs}
    where outcome = 'failed' and (queue, name) > (source.queue, source.name)
    order by queue, name
    limit 1
  ) as next
),
source as (
  select queue, name
  from all_sources
  where ($queue::text is null or queue = $queue::text) and ($name::text is null or name = $name::text)
),
first_sources as materialized (select * from source limit 100 + 1),
page as materialized (
  select case
  when started_at is not null
  and (
    progress -> 'run' = to_jsonb(lease_version)
    or (
      progress -> 'isDurable' = 'true'
      or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
    )
  ) then progress end as progress,
  case
  when status = 'queued' then lease_version > 0
  when status = 'running' then lease_version > 1
  else false end as may_wait_for_children,
  id,
  name,
  queue,
  status,
  priority,
  attempts,
  max_attempts,
  expired_leases,
  coalesce(idempotency_key, freed_key) as idempotency_key,
  ordering_key,
  tags,
  finished_at is null
  and blockers = 1 as is_blocked,
  locked_by,
  last_error,
  date_part(
    'epoch',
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
  ) * 1000::float8 as available_at,
  case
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
  else '0' end end <= statement_timestamp() then waits_for end as waits_for,
  date_part('epoch', created_at) * 1000::float8 as created_at,
  date_part('epoch', started_at) * 1000::float8 as started_at,
  date_part('epoch', finished_at) * 1000::float8 as finished_at,
  date_part('epoch', lease_until) * 1000::float8 as lease_until,
  date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at,
  case
  when isfinite(finished_at) then trunc(extract(epoch from finished_at) * 1000000::numeric)::text
  else finished_at::text end as at
  from (
    select job.*
    from (select * from first_sources where (select count(*) from first_sources) <= 100) as source
    cross join lateral (
      select *
      from {jobs}
      where outcome = 'failed' and queue = source.queue and name = source.name
      order by finished_at desc, id desc
      limit $limit::int
    ) as job
    order by finished_at desc, id desc
    limit $limit::int
  ) as found
)
select to_json(page)::text as job, null as last, null as overflow
from page
union all
select null, null, (select count(*) from first_sources) > 100

-- list_failures
select null::text as failures
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive all_sources as (
    (select queue, name from {jobs} where outcome = 'failed' order by queue, name limit 1)
    union all
    select next.queue, next.name
    from all_sources as source
    cross join lateral (
      select queue, name
      from {jobs}
      where outcome = 'failed' and (queue, name) > (source.queue, source.name)
      order by queue, name
      limit 1
    ) as next
  ),
  source as (
    select queue, name
    from all_sources
    where ($queue::text is null or queue = $queue::text) and ($name::text is null or name = $name::text)
  ),
  size as materialized (
    select count(*) as jobs
    from source
    cross join lateral (
      select id
      from {jobs}
      where outcome = 'failed' and queue = source.queue and name = source.name
      order by finished_at desc, id desc
      limit $scan_limit::int / greatest(1, (select count(*) from source)) + 1
    ) as job
    group by source.queue, source.name
  ),
  share as materialized (
    select total.exceeds_scan_limit as is_sampled,
    case
    when not total.exceeds_scan_limit then $scan_limit::int
    else (
      select greatest(
        1,
        ($scan_limit::int / greatest(1, (select count(*) from source)))::numeric + sum(greatest(0, $scan_limit::int / greatest(1, (select count(*) from source)) - jobs)) / greatest(1, count(*) filter (where jobs > $scan_limit::int / greatest(1, (select count(*) from source))))::numeric
      )
      from size
    ) end as max_rows
    from (
      select count(*) > $scan_limit::int as exceeds_scan_limit
      from (
        select
        from source
        cross join lateral (
          select id
          from {jobs}
          where outcome = 'failed' and queue = source.queue and name = source.name
          order by finished_at desc, id desc
          limit $scan_limit::int + 1
        ) as job
        limit $scan_limit::int + 1
      ) as job
    ) as total
  ),
  sampled as (
    select job.queue,
    job.name,
    finished_at,
    hashtextextended(
      left(
        regexp_replace(
          split_part(coalesce(last_error, ''), ' (in step "', 1),
          '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
          '',
          'g'
        ),
        200
      ) || case
      when last_error like '%status%'
      or last_error like '%code%'
      or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
      else '' end,
      0
    ) as error_hash
    from source
    cross join lateral (
      select queue, name, finished_at, last_error
      from {jobs}
      where outcome = 'failed' and queue = source.queue and name = source.name
      order by finished_at desc, id desc
      limit (select max_rows::int from share)
    ) as job
  ),
  source_group as materialized (
    select error_hash, queue, name, count(*) as jobs, min(finished_at) as first_at, max(finished_at) as last_at
    from sampled
    group by error_hash, queue, name
  ),
  found as materialized (
    select error_hash, sum(jobs) as jobs, min(first_at) as first_at, max(last_at) as last_at
    from source_group
    where $errorHash::bigint is null or error_hash = $errorHash::bigint
    group by error_hash
    order by last_at desc, error_hash
    limit $limit::int
  )
  select json_build_object(
    'count',
    (
      select count(distinct error_hash)
      from source_group
      where $errorHash::bigint is null or error_hash = $errorHash::bigint
    ),
    'isAtLeast',
    (select is_sampled from share),
    'groups',
    (
      select coalesce(
        json_agg(
          json_build_object(
            'error',
            to_hex(error_hash),
            'jobs',
            jobs,
            'firstMs',
            date_part('epoch', first_at) * 1000::float8,
            'of',
            (
              select json_agg(json_build_object('queue', queue, 'name', name) order by last_at desc, queue, name)
              from source_group
              where source_group.error_hash = found.error_hash
            ),
            'latest',
            (
              select json_build_object(
                'id',
                id,
                'name',
                name,
                'ms',
                date_part('epoch', finished_at) * 1000::float8,
                'lastError',
                coalesce(last_error, '')
              )
              from {jobs}
              where outcome = 'failed'
              and finished_at is not null
              and finished_at = found.last_at
              and hashtextextended(
                left(
                  regexp_replace(
                    split_part(coalesce(last_error, ''), ' (in step "', 1),
                    '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
                    '',
                    'g'
                  ),
                  200
                ) || case
                when last_error like '%status%'
                or last_error like '%code%'
                or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
                else '' end,
                0
              ) = found.error_hash
              order by id desc
              limit 1
            )
          )
          order by last_at desc, error_hash
        ),
        '[]'
      )
      from found
    )
  )::text as failures
) as uncompiled
limit 1000000

-- list_failures_in_range
select null::text as failures
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive all_sources as (
    (select queue, name from {jobs} where outcome = 'failed' order by queue, name limit 1)
    union all
    select next.queue, next.name
    from all_sources as source
    cross join lateral (
      select queue, name
      from {jobs}
      where outcome = 'failed' and (queue, name) > (source.queue, source.name)
      order by queue, name
      limit 1
    ) as next
  ),
  source as (
    select queue, name
    from all_sources
    where ($queue::text is null or queue = $queue::text) and ($name::text is null or name = $name::text)
  ),
  size as materialized (
    select count(*) as jobs
    from source
    cross join lateral (
      select id
      from {jobs}
      where outcome = 'failed'
      and queue = source.queue
      and name = source.name
      and finished_at between coalesce($since::text::timestamptz, '-infinity')
      and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
      order by finished_at desc, id desc
      limit $scan_limit::int / greatest(1, (select count(*) from source)) + 1
    ) as job
    group by source.queue, source.name
  ),
  share as materialized (
    select total.exceeds_scan_limit as is_sampled,
    case
    when not total.exceeds_scan_limit then $scan_limit::int
    else (
      select greatest(
        1,
        ($scan_limit::int / greatest(1, (select count(*) from source)))::numeric + sum(greatest(0, $scan_limit::int / greatest(1, (select count(*) from source)) - jobs)) / greatest(1, count(*) filter (where jobs > $scan_limit::int / greatest(1, (select count(*) from source))))::numeric
      )
      from size
    ) end as max_rows
    from (
      select count(*) > $scan_limit::int as exceeds_scan_limit
      from (
        select
        from source
        cross join lateral (
          select id
          from {jobs}
          where outcome = 'failed'
          and queue = source.queue
          and name = source.name
          and finished_at between coalesce($since::text::timestamptz, '-infinity')
          and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
          order by finished_at desc, id desc
          limit $scan_limit::int + 1
        ) as job
        limit $scan_limit::int + 1
      ) as job
    ) as total
  ),
  sampled as (
    select job.queue,
    job.name,
    finished_at,
    hashtextextended(
      left(
        regexp_replace(
          split_part(coalesce(last_error, ''), ' (in step "', 1),
          '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
          '',
          'g'
        ),
        200
      ) || case
      when last_error like '%status%'
      or last_error like '%code%'
      or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
      else '' end,
      0
    ) as error_hash
    from source
    cross join lateral (
      select queue, name, finished_at, last_error
      from {jobs}
      where outcome = 'failed'
      and queue = source.queue
      and name = source.name
      and finished_at between coalesce($since::text::timestamptz, '-infinity')
      and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
      order by finished_at desc, id desc
      limit (select max_rows::int from share)
    ) as job
  ),
  source_group as materialized (
    select error_hash, queue, name, count(*) as jobs, min(finished_at) as first_at, max(finished_at) as last_at
    from sampled
    group by error_hash, queue, name
  ),
  found as materialized (
    select error_hash, sum(jobs) as jobs, min(first_at) as first_at, max(last_at) as last_at
    from source_group
    where $errorHash::bigint is null or error_hash = $errorHash::bigint
    group by error_hash
    order by last_at desc, error_hash
    limit $limit::int
  )
  select json_build_object(
    'count',
    (
      select count(distinct error_hash)
      from source_group
      where $errorHash::bigint is null or error_hash = $errorHash::bigint
    ),
    'isAtLeast',
    (select is_sampled from share),
    'groups',
    (
      select coalesce(
        json_agg(
          json_build_object(
            'error',
            to_hex(error_hash),
            'jobs',
            jobs,
            'firstMs',
            date_part('epoch', first_at) * 1000::float8,
            'of',
            (
              select json_agg(json_build_object('queue', queue, 'name', name) order by last_at desc, queue, name)
              from source_group
              where source_group.error_hash = found.error_hash
            ),
            'latest',
            (
              select json_build_object(
                'id',
                id,
                'name',
                name,
                'ms',
                date_part('epoch', finished_at) * 1000::float8,
                'lastError',
                coalesce(last_error, '')
              )
              from {jobs}
              where outcome = 'failed'
              and finished_at is not null
              and finished_at = found.last_at
              and hashtextextended(
                left(
                  regexp_replace(
                    split_part(coalesce(last_error, ''), ' (in step "', 1),
                    '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
                    '',
                    'g'
                  ),
                  200
                ) || case
                when last_error like '%status%'
                or last_error like '%code%'
                or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
                else '' end,
                0
              ) = found.error_hash
              order by id desc
              limit 1
            )
          )
          order by last_at desc, error_hash
        ),
        '[]'
      )
      from found
    )
  )::text as failures
) as uncompiled
limit 1000000

-- list_further_blocked_queue_jobs
select null::text as job, null::text as last
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with page as materialized (
    select case
    when started_at is not null
    and (
      progress -> 'run' = to_jsonb(lease_version)
      or (
        progress -> 'isDurable' = 'true'
        or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
      )
    ) then progress end as progress,
    case
    when status = 'queued' then lease_version > 0
    when status = 'running' then lease_version > 1
    else false end as may_wait_for_children,
    id,
    name,
    queue,
    status,
    priority,
    attempts,
    max_attempts,
    expired_leases,
    coalesce(idempotency_key, freed_key) as idempotency_key,
    ordering_key,
    tags,
    finished_at is null
    and blockers = 1 as is_blocked,
    locked_by,
    last_error,
    date_part(
      'epoch',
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
    ) * 1000::float8 as available_at,
    case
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
    else '0' end end <= statement_timestamp() then waits_for end as waits_for,
    date_part('epoch', created_at) * 1000::float8 as created_at,
    date_part('epoch', started_at) * 1000::float8 as started_at,
    date_part('epoch', finished_at) * 1000::float8 as finished_at,
    date_part('epoch', lease_until) * 1000::float8 as lease_until,
    date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at,
    case
    when isfinite(available_at) then trunc(extract(epoch from available_at) * 1000000::numeric)::text
    else available_at::text end as at
    from (
      select *
      from {jobs}
      where finished_at is null
      and blockers = 1
      and queue = $queue::text
      and (queue, ordering_key, id) > ($after_queue::text, $after_key::text, $after_id::bigint)
      order by queue, ordering_key, id
      limit 20000
    ) as scanned
    where status = $status::text
    and ($name::text is null or name = $name::text)
    and (
      $retrying::boolean is null
      or (
        status = 'queued'
        and blockers = 0
        and coalesce(
          waits_for = 'retry',
          attempts > 0
          and last_error is not null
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
          else '0' end end <= statement_timestamp()
        )
      ) = $retrying::boolean
    )
    and (
      coalesce($since::text, $until::text) is null
      or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
      and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
    )
    and (
      $phase::text is null
      or case
      when finished_at is null
      and blockers = 1 then $phase::text = 'blocked'
      when status = 'queued'
      or status = 'running' then case
      when lease_until <= statement_timestamp() then 'lost'
      when lease_until > statement_timestamp() then 'running'
      when case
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
      else '0' end end <= statement_timestamp() then 'due'
      else 'scheduled' end = case $phase::text
      when 'leased' then 'running'
      when 'unreadable' then case
      when (
        last_error like 'STORED_PAYLOAD_INVALID%'
        and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
      ) then 'due' end
      else $phase::text end end
    )
    and (
      $errorHash::bigint is null
      or hashtextextended(
        left(
          regexp_replace(
            split_part(coalesce(last_error, ''), ' (in step "', 1),
            '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
            '',
            'g'
          ),
          200
        ) || case
        when last_error like '%status%'
        or last_error like '%code%'
        or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
        else '' end,
        0
      ) = $errorHash::bigint
    )
    and ($limit_key::text is null or coalesce(fair_key, limit_key) = $limit_key::text)
    and ($queue::text is null or queue = $queue::text)
    limit $limit::int
  )
  select to_json(page)::text as job, null as last
  from page
  union all
  select null,
  case
  when (select count(*) from page) < $limit::int then (
    select to_json(last_scanned)::text
    from (
      select id,
      queue,
      priority,
      ordering_key,
      finished_at is null
      and blockers = 1 as is_blocked,
      case
      when isfinite(available_at) then trunc(extract(epoch from available_at) * 1000000::numeric)::text
      else available_at::text end as at
      from (
        select *
        from {jobs}
        where finished_at is null
        and blockers = 1
        and queue = $queue::text
        and (queue, ordering_key, id) > ($after_queue::text, $after_key::text, $after_id::bigint)
        order by queue, ordering_key, id offset 20000 - 1
        limit 1
      ) as scanned
    ) as last_scanned
  ) end
) as uncompiled
limit 1000000

-- list_further_failed_jobs
with recursive all_sources as (
  (select queue, name from {jobs} where outcome = 'failed' order by queue, name limit 1)
  union all
  select next.queue, next.name
  from all_sources as source
  cross join lateral (
    select queue, name
    from {jobs}
    where outcome = 'failed' and (queue, name) > (source.queue, source.name)
    order by queue, name
    limit 1
  ) as next
),
source as (
  select queue, name
  from all_sources
  where ($queue::text is null or queue = $queue::text) and ($name::text is null or name = $name::text)
),
first_sources as materialized (select * from source limit 100 + 1),
page as materialized (
  select case
  when started_at is not null
  and (
    progress -> 'run' = to_jsonb(lease_version)
    or (
      progress -> 'isDurable' = 'true'
      or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
    )
  ) then progress end as progress,
  case
  when status = 'queued' then lease_version > 0
  when status = 'running' then lease_version > 1
  else false end as may_wait_for_children,
  id,
  name,
  queue,
  status,
  priority,
  attempts,
  max_attempts,
  expired_leases,
  coalesce(idempotency_key, freed_key) as idempotency_key,
  ordering_key,
  tags,
  finished_at is null
  and blockers = 1 as is_blocked,
  locked_by,
  last_error,
  date_part(
    'epoch',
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
  ) * 1000::float8 as available_at,
  case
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
  else '0' end end <= statement_timestamp() then waits_for end as waits_for,
  date_part('epoch', created_at) * 1000::float8 as created_at,
  date_part('epoch', started_at) * 1000::float8 as started_at,
  date_part('epoch', finished_at) * 1000::float8 as finished_at,
  date_part('epoch', lease_until) * 1000::float8 as lease_until,
  date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at,
  case
  when isfinite(finished_at) then trunc(extract(epoch from finished_at) * 1000000::numeric)::text
  else finished_at::text end as at
  from (
    select job.*
    from (select * from first_sources where (select count(*) from first_sources) <= 100) as source
    cross join lateral (
      select *
      from {jobs}
      where outcome = 'failed'
      and queue = source.queue
      and name = source.name
      and (finished_at, id) < (
        case
        when $at::text like '%infinity' then $at::text::timestamptz
        else (
          'epoch'::timestamp + div($at::text::numeric, 86400000000)::float8 * interval '1 day' + mod($at::text::numeric, 86400000000)::float8 * interval '1 microsecond'
        ) at time zone 'UTC' end,
        $after_id::bigint
      )
      order by finished_at desc, id desc
      limit $limit::int
    ) as job
    order by finished_at desc, id desc
    limit $limit::int
  ) as found
)
select to_json(page)::text as job, null as last, null as overflow
from page
union all
select null, null, (select count(*) from first_sources) > 100

-- list_grantees
select rolname::text as role
from pg_roles
where oid in (
  select refobjid
  from pg_shdepend
  where dbid = (select oid from pg_database where datname = current_database())
  and classid = 'pg_class'::regclass::oid
  and deptype = 'a'
  and objid = (
    select pg_class.oid
    from pg_class
    join pg_namespace on pg_namespace.oid = relnamespace
    where nspname = $schema::text::name and relname = $jobs::text::name
  )
)
order by rolname
limit 50

-- list_open_jobs
select null::text as job, null::text as last
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with page as materialized (
    select case
    when started_at is not null
    and (
      progress -> 'run' = to_jsonb(lease_version)
      or (
        progress -> 'isDurable' = 'true'
        or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
      )
    ) then progress end as progress,
    case
    when status = 'queued' then lease_version > 0
    when status = 'running' then lease_version > 1
    else false end as may_wait_for_children,
    id,
    name,
    queue,
    status,
    priority,
    attempts,
    max_attempts,
    expired_leases,
    coalesce(idempotency_key, freed_key) as idempotency_key,
    ordering_key,
    tags,
    finished_at is null
    and blockers = 1 as is_blocked,
    locked_by,
    last_error,
    date_part(
      'epoch',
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
    ) * 1000::float8 as available_at,
    case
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
    else '0' end end <= statement_timestamp() then waits_for end as waits_for,
    date_part('epoch', created_at) * 1000::float8 as created_at,
    date_part('epoch', started_at) * 1000::float8 as started_at,
    date_part('epoch', finished_at) * 1000::float8 as finished_at,
    date_part('epoch', lease_until) * 1000::float8 as lease_until,
    date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at,
    case
    when isfinite(available_at) then trunc(extract(epoch from available_at) * 1000000::numeric)::text
    else available_at::text end as at
    from (
      select *
      from {jobs}
      where finished_at is null and blockers = 0
      order by queue, priority, available_at, id
      limit 20000
    ) as scanned
    where status = $status::text
    and ($name::text is null or name = $name::text)
    and (
      $retrying::boolean is null
      or (
        status = 'queued'
        and blockers = 0
        and coalesce(
          waits_for = 'retry',
          attempts > 0
          and last_error is not null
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
          else '0' end end <= statement_timestamp()
        )
      ) = $retrying::boolean
    )
    and (
      coalesce($since::text, $until::text) is null
      or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
      and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
    )
    and (
      $phase::text is null
      or case
      when finished_at is null
      and blockers = 1 then $phase::text = 'blocked'
      when status = 'queued'
      or status = 'running' then case
      when lease_until <= statement_timestamp() then 'lost'
      when lease_until > statement_timestamp() then 'running'
      when case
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
      else '0' end end <= statement_timestamp() then 'due'
      else 'scheduled' end = case $phase::text
      when 'leased' then 'running'
      when 'unreadable' then case
      when (
        last_error like 'STORED_PAYLOAD_INVALID%'
        and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
      ) then 'due' end
      else $phase::text end end
    )
    and (
      $errorHash::bigint is null
      or hashtextextended(
        left(
          regexp_replace(
            split_part(coalesce(last_error, ''), ' (in step "', 1),
            '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
            '',
            'g'
          ),
          200
        ) || case
        when last_error like '%status%'
        or last_error like '%code%'
        or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
        else '' end,
        0
      ) = $errorHash::bigint
    )
    and ($limit_key::text is null or coalesce(fair_key, limit_key) = $limit_key::text)
    and ($queue::text is null or queue = $queue::text)
    limit $limit::int
  )
  select to_json(page)::text as job, null as last
  from page
  union all
  select null,
  case
  when (select count(*) from page) < $limit::int then (
    select to_json(last_scanned)::text
    from (
      select id,
      queue,
      priority,
      ordering_key,
      finished_at is null
      and blockers = 1 as is_blocked,
      case
      when isfinite(available_at) then trunc(extract(epoch from available_at) * 1000000::numeric)::text
      else available_at::text end as at
      from (
        select *
        from {jobs}
        where finished_at is null and blockers = 0
        order by queue, priority, available_at, id offset 20000 - 1
        limit 1
      ) as scanned
    ) as last_scanned
  ) end
) as uncompiled
limit 1000000

-- list_open_queue_job_ids
select string_agg(id::text, ',' order by id) as ids
from (
  select id
  from {jobs} as scanned
  where finished_at is null
  and blockers = 0
  and queue = $queue::text
  and status = $status::text
  and ($name::text is null or name = $name::text)
  and (
    $retrying::boolean is null
    or (
      status = 'queued'
      and blockers = 0
      and coalesce(
        waits_for = 'retry',
        attempts > 0
        and last_error is not null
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
        else '0' end end <= statement_timestamp()
      )
    ) = $retrying::boolean
  )
  and (
    coalesce($since::text, $until::text) is null
    or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
    and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
  )
  and (
    $phase::text is null
    or case
    when finished_at is null
    and blockers = 1 then $phase::text = 'blocked'
    when status = 'queued'
    or status = 'running' then case
    when lease_until <= statement_timestamp() then 'lost'
    when lease_until > statement_timestamp() then 'running'
    when case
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
    else '0' end end <= statement_timestamp() then 'due'
    else 'scheduled' end = case $phase::text
    when 'leased' then 'running'
    when 'unreadable' then case
    when (
      last_error like 'STORED_PAYLOAD_INVALID%'
      and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
    ) then 'due' end
    else $phase::text end end
  )
  and (
    $errorHash::bigint is null
    or hashtextextended(
      left(
        regexp_replace(
          split_part(coalesce(last_error, ''), ' (in step "', 1),
          '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
          '',
          'g'
        ),
        200
      ) || case
      when last_error like '%status%'
      or last_error like '%code%'
      or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
      else '' end,
      0
    ) = $errorHash::bigint
  )
  and ($limit_key::text is null or coalesce(fair_key, limit_key) = $limit_key::text)
  union all
  select id
  from {jobs} as scanned
  where finished_at is null
  and blockers = 1
  and queue = $queue::text
  and status = $status::text
  and ($name::text is null or name = $name::text)
  and (
    $retrying::boolean is null
    or (
      status = 'queued'
      and blockers = 0
      and coalesce(
        waits_for = 'retry',
        attempts > 0
        and last_error is not null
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
        else '0' end end <= statement_timestamp()
      )
    ) = $retrying::boolean
  )
  and (
    coalesce($since::text, $until::text) is null
    or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
    and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
  )
  and (
    $phase::text is null
    or case
    when finished_at is null
    and blockers = 1 then $phase::text = 'blocked'
    when status = 'queued'
    or status = 'running' then case
    when lease_until <= statement_timestamp() then 'lost'
    when lease_until > statement_timestamp() then 'running'
    when case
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
    else '0' end end <= statement_timestamp() then 'due'
    else 'scheduled' end = case $phase::text
    when 'leased' then 'running'
    when 'unreadable' then case
    when (
      last_error like 'STORED_PAYLOAD_INVALID%'
      and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
    ) then 'due' end
    else $phase::text end end
  )
  and (
    $errorHash::bigint is null
    or hashtextextended(
      left(
        regexp_replace(
          split_part(coalesce(last_error, ''), ' (in step "', 1),
          '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
          '',
          'g'
        ),
        200
      ) || case
      when last_error like '%status%'
      or last_error like '%code%'
      or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
      else '' end,
      0
    ) = $errorHash::bigint
  )
  and ($limit_key::text is null or coalesce(fair_key, limit_key) = $limit_key::text)
) as job

-- list_paused_queues
select queue, date_part('epoch', paused_at) * 1000::float8 as at
from {controls}
where paused_at is not null
order by queue

-- list_recent_jobs
select null::text as job, null::text as last
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with page as materialized (
    select case
    when started_at is not null
    and (
      progress -> 'run' = to_jsonb(lease_version)
      or (
        progress -> 'isDurable' = 'true'
        or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
      )
    ) then progress end as progress,
    case
    when status = 'queued' then lease_version > 0
    when status = 'running' then lease_version > 1
    else false end as may_wait_for_children,
    id,
    name,
    queue,
    status,
    priority,
    attempts,
    max_attempts,
    expired_leases,
    coalesce(idempotency_key, freed_key) as idempotency_key,
    ordering_key,
    tags,
    finished_at is null
    and blockers = 1 as is_blocked,
    locked_by,
    last_error,
    date_part(
      'epoch',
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
    ) * 1000::float8 as available_at,
    case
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
    else '0' end end <= statement_timestamp() then waits_for end as waits_for,
    date_part('epoch', created_at) * 1000::float8 as created_at,
    date_part('epoch', started_at) * 1000::float8 as started_at,
    date_part('epoch', finished_at) * 1000::float8 as finished_at,
    date_part('epoch', lease_until) * 1000::float8 as lease_until,
    date_part('epoch', cancel_requested_at) * 1000::float8 as cancel_requested_at
    from (select * from {jobs} where id < $before::bigint order by id desc limit 20000) as scanned
    where ($status::text is null or status = $status::text)
    and ($queue::text is null or queue = $queue::text)
    and ($name::text is null or name = $name::text)
    and (
      $retrying::boolean is null
      or (
        status = 'queued'
        and blockers = 0
        and coalesce(
          waits_for = 'retry',
          attempts > 0
          and last_error is not null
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
          else '0' end end <= statement_timestamp()
        )
      ) = $retrying::boolean
    )
    and (
      coalesce($since::text, $until::text) is null
      or coalesce(finished_at, case when status = 'running' then started_at end, available_at) between coalesce($since::text::timestamptz, '-infinity')
      and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')
    )
    and (
      $phase::text is null
      or case
      when finished_at is null
      and blockers = 1 then $phase::text = 'blocked'
      when status = 'queued'
      or status = 'running' then case
      when lease_until <= statement_timestamp() then 'lost'
      when lease_until > statement_timestamp() then 'running'
      when case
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
      else '0' end end <= statement_timestamp() then 'due'
      else 'scheduled' end = case $phase::text
      when 'leased' then 'running'
      when 'unreadable' then case
      when (
        last_error like 'STORED_PAYLOAD_INVALID%'
        and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
      ) then 'due' end
      else $phase::text end end
    )
    and (
      $errorHash::bigint is null
      or hashtextextended(
        left(
          regexp_replace(
            split_part(coalesce(last_error, ''), ' (in step "', 1),
            '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
            '',
            'g'
          ),
          200
        ) || case
        when last_error like '%status%'
        or last_error like '%code%'
        or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
        else '' end,
        0
      ) = $errorHash::bigint
    )
    and ($limit_key::text is null or coalesce(fair_key, limit_key) = $limit_key::text)
    limit $limit::int + 1
  )
  select to_json(page)::text as job, null as last
  from page
  union all
  select null,
  case
  when (select count(*) from page) <= $limit::int then (
    select id::text
    from (select * from {jobs} where id < $before::bigint order by id desc offset 20000 - 1 limit 1) as scanned
  ) end
) as uncompiled
limit 1000000

-- list_workers
select to_json(worker)::text as worker
from (
  select id,
  queues,
  names,
  date_part('epoch', started_at) * 1000::float8 as "startedAt",
  date_part('epoch', least(seen_at, statement_timestamp())) * 1000::float8 as "seenAt",
  seen_at > statement_timestamp() - interval '30 seconds' as "isAlive"
  from {workers}
) as worker
order by worker."startedAt", worker.id

-- may_read_table
select has_table_privilege(to_regclass($table::text), 'select')::text as may_read

-- outdated_functions
select proname::text as name
from pg_proc
where proname = any($functions::text::text[])
and pronamespace = (select oid from pg_namespace where nspname = $schema::text)
and strpos(prosrc, 'found_hash') > 0
and strpos(prosrc, 'pg_logical_emit_message') = 0
order by proname

-- pause_queue
insert into {controls} as control (queue, paused_at)
values ($queue::text, statement_timestamp())
on conflict (queue) do update
set paused_at = excluded.paused_at
where control.paused_at is null
returning $is_defined::boolean
or (
  select id
  from {jobs}
  where queue = $queue::text and finished_at is null and blockers = 0
  order by priority, available_at, id
  limit 1
) is not null
or exists (select from {workers} where $queue::text = any(queues)) as known,
(
  select count(pg_notify('{channel}', 'controls'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified

-- prepare_delete
select to_regclass($output::text) is not null as has_output,
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction

-- preview_change
select null::text as preview
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select json_build_object(
    'seenAt',
    date_part('epoch', statement_timestamp()),
    'ready',
    coalesce(json_agg(requested.id order by requested.id) filter (where is_scheduled is not true), '[]'),
    'scheduled',
    coalesce(json_agg(requested.id order by requested.id) filter (where is_scheduled), '[]'),
    'retrying',
    coalesce(json_agg(requested.id order by requested.id) filter (where is_scheduled and not is_delayed), '[]'),
    'cancelledDelays',
    coalesce(
      json_agg(requested.id order by requested.id) filter (where is_delayed and is_cancelled and coalesce(waits_for = 'snooze', true)),
      '[]'
    ),
    'readyNames',
    coalesce(json_agg(distinct name) filter (where is_scheduled is not true and name is not null), '[]'),
    'scheduledNames',
    coalesce(json_agg(distinct name) filter (where is_scheduled), '[]')
  )::text as preview
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select name,
    waits_for,
    (
      status in ('queued', 'cancelled')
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
      else '0' end end <= statement_timestamp()
      and not coalesce(
        waits_for = 'retry',
        attempts > 0
        and last_error is not null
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
        else '0' end end <= statement_timestamp()
      )
    ) as is_delayed,
    status = 'cancelled' as is_cancelled,
    (
      (
        status in ('queued', 'cancelled')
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
        else '0' end end <= statement_timestamp()
        and not coalesce(
          waits_for = 'retry',
          attempts > 0
          and last_error is not null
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
          else '0' end end <= statement_timestamp()
        )
      )
      or (
        status = 'queued'
        and (
          select id
          from {steps}
          where job_id = requested.id and ended_at is null and kind = 'sleep' and due_at > statement_timestamp()
          limit 1
        ) is not null
      )
    ) as is_scheduled,
    started_at > to_timestamp($seen_at::float8) as has_run,
    finished_at > to_timestamp($seen_at::float8) as has_finished
    from {jobs}
    where id = requested.id
    limit 1
  ) as job on true
  where (has_finished or (has_run and is_scheduled)) is not true
) as uncompiled
limit 1000000

-- read_families
select null::text as jobs, null::text as parents, null::text as transaction
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with job as materialized (
    select found.*
    from unnest($ids::text::bigint[]) as requested(id)
    cross join lateral (
      select id,
      name,
      status,
      xmin::text as version,
      lease_until,
      parent_id,
      idempotency_key,
      freed_key,
      ordering_key,
      (
        (replaced_at is not null and idempotency_key is null and (parent_id is not null or length(input_hash) > 0)) is true
        or case
        when freed_key is not null then status in ('failed', 'cancelled')
        else parent_id is not null
        and idempotency_key is null
        and length(input_hash) > 0 end is true
      ) as is_replaced,
      (holds_key and outcome = 'failed' and blockers = 0) is true as blocks_key,
      status = 'cancelled'
      and (
        listed.outcome = 'cancelled'
        and (listed.followed_up_at is null or listed.followed_up_at < listed.cancel_requested_at)
      ) is not true as has_cancel_follow_up,
      case
      when status in ('failed', 'cancelled') then error_history -> -1 -> 'whenFailed' end as when_failed,
      (start_by <= statement_timestamp() and not (payload_version = 0 and trace_context is null)) is true as is_expired,
      case
      when status = 'failed' then error_history -> -1
      when status = 'cancelled'
      and holds_key then jsonb_build_object('afterStep', error_history -> -1 -> 'afterStep') end as error
      from {jobs} as listed
      where id = requested.id
      limit 1
    ) as found
  ),
  sharable as materialized (select id, idempotency_key from job where idempotency_key is not null and status in ('failed', 'cancelled')),
  link as materialized (
    select id, parent_id as step_id
    from job
    where parent_id is not null
    union
    select listed.id, step.id
    from (
      select id, children
      from {steps}
      where children is not null and ended_at is null and children -> 'keys' is not null
      union all
      select id, children
      from {steps}
      where children is not null and has_failed and children -> 'keys' is not null
    ) as step
    cross join lateral rows
    from (unnest((step.children ->> 'ids')::bigint[]), jsonb_array_elements_text(step.children -> 'keys')) with ordinality as listed(id, key, ordinal)
    where exists (select from sharable) and ((listed.id, listed.key) in (select * from sharable)) is true
  ),
  parents as materialized (
    select json_object_agg(id, steps) as by_job
    from (
      select link.id,
      json_agg(
        json_build_object(
          'stepId',
          step_id,
          'jobId',
          (
            select parent.id
            from {steps} as step
            cross join lateral (select id from {jobs} where id = step.job_id limit 1) as parent
            where step.id = link.step_id
            and not (
              (
                coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
              ) is true
            )
            limit 1
          )
        )
        order by step_id
      ) as steps
      from link
      group by link.id
    ) as linked
  )
  select coalesce(
    json_agg(
      json_build_object(
        'id',
        id,
        'name',
        name,
        'status',
        status,
        'version',
        version,
        'isLeased',
        (lease_until > statement_timestamp()) is true,
        'isReplaced',
        is_replaced,
        'hasIdempotencyKey',
        idempotency_key is not null,
        'hasOrderingKey',
        ordering_key is not null,
        'hasFreedKey',
        freed_key is not null,
        'hasCancelFollowUp',
        has_cancel_follow_up,
        'blocksOrderingKey',
        blocks_key,
        'parentStepId',
        parent_id,
        'steps',
        (
          with job_step as (
            select id,
            kind,
            case
            when kind = 'error' then substr(name, strpos(name, ' ') + 1)
            else name end as name,
            message,
            children,
            value,
            position,
            after_position,
            started_at,
            due_at,
            ended_at,
            has_failed,
            (kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is not null and position is null) as has_lost_race,
            case
            when kind = 'start' then ended_at
            when after_position is null then started_at end as fallback_start
            from {steps} as step
            where job_id = job.id
            and not (
              (
                coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
              ) is true
            )
          ),
          marked as (
            select job_step.*,
            ( name = $from::text or coalesce(after_position >= from_step.position, started_at > from_step.ended_at) ) is true as is_rewound
            from job_step,
            (
              select min(position) as position, min(ended_at) as ended_at
              from job_step
              where name = $from::text and kind <> 'retry'
            ) as from_step
          )
          select coalesce(
            json_agg(
              json_build_object(
                'id',
                id,
                'kind',
                kind,
                'name',
                name,
                'isPending',
                ended_at is null,
                'hasFailed',
                has_failed,
                'hasLostRace',
                has_lost_race,
                'endedAtUs',
                date_part('epoch', ended_at) * 1e6::float8,
                'isOverdue',
                (message is not null and due_at <= statement_timestamp()) is true,
                'isLastFailure',
                has_failed
                and coalesce(ended_at, 'infinity') = last_failure,
                'isMovedPast',
                has_later_step
                or has_lost_race
                or (kind = 'error' and value ? 'next'),
                'hasLaterSuccess',
                has_later_success,
                'isRewound',
                is_rewound,
                'children',
                case
                when children is not null
                and $with_children::boolean then (
                  select json_build_object(
                    'name',
                    step.children ->> 'name',
                    'ids',
                    coalesce(
                      json_agg(listed.id) filter (
                        where status in ('failed', 'cancelled')
                        or $from_start::boolean
                        and (
                          not status = 'done'
                          or not (listed.key is not null and keep_key_ms is distinct from 0)
                          and ( select id from {steps} where job_id = child.id and kind = 'jobs' limit 1 ) is not null
                        )
                      ),
                      '[]'
                    ),
                    'doneWithKey',
                    coalesce(
                      json_agg(listed.id) filter (
                        where $from_start::boolean
                        and (listed.key is not null and keep_key_ms is distinct from 0)
                        and coalesce(status, listed.recorded ->> 'status', 'done') = 'done'
                      ),
                      '[]'
                    ),
                    'hasDone',
                    bool_or(status = 'done' or listed.recorded ->> 'status' = 'done') is true,
                    'areAllDeleted',
                    bool_or(child.id is not null or listed.recorded ->> 'status' = 'done') is not true
                  )
                  from rows
                  from (
                    unnest((step.children ->> 'ids')::bigint[]),
                    jsonb_array_elements_text(step.children -> 'keys'),
                    jsonb_array_elements((step.value #>> '{}')::jsonb)
                  ) as listed(id, key, recorded)
                  left join lateral (
                    select id, status, keep_key_ms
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
                    and not (
                      (replaced_at is not null and idempotency_key is null and (parent_id is not null or length(input_hash) > 0)) is true
                      or case
                      when freed_key is not null then status in ('failed', 'cancelled')
                      else parent_id is not null
                      and idempotency_key is null
                      and length(input_hash) > 0 end is true
                    )
                    limit 1
                  ) as child on true
                ) end
              )
              order by id
            ),
            '[]'
          )
          from (
            select *,
            (
              position <= max(after_position) filter (where true) over ()
              or ended_at < max(fallback_start) filter (where true) over ()
            ) is true as has_later_step,
            (
              position <= max(after_position) filter (where position is not null and not has_failed and kind not in ('error', 'retry')) over ()
              or ended_at < max(fallback_start) filter (where position is not null and not has_failed and kind not in ('error', 'retry')) over ()
            ) is true as has_later_success,
            max(coalesce(ended_at, 'infinity')) filter (where has_failed) over () as last_failure,
            bool_or(kind = 'step' and not is_rewound) over (partition by name) as has_succeeded
            from marked
          ) as step
          where case kind
          when 'start' then false
          when 'retry' then not has_succeeded
          else ended_at is null
          or has_failed
          or has_lost_race
          or $from::text is not null
          or ($from_start::boolean and $with_children::boolean and children is not null) end
        ),
        'whenFailed',
        when_failed,
        'isExpired',
        is_expired,
        'hasCompletedStep',
        $from_start::boolean
        and (
          select id
          from {steps} as step
          where job_id = job.id
          and kind in ('step', 'message', 'sleep')
          and position is not null
          and not has_failed
          and not (
            (
              coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
            ) is true
          )
          limit 1
        ) is not null,
        'error',
        case
        when error is not null then json_strip_nulls(json_build_object('name', error ->> 'name', 'step', error ->> 'step', 'afterStep', error ->> 'afterStep')) end
      )
    ),
    '[]'
  )::text as jobs,
  (select coalesce(by_job, '{}') from parents)::text as parents,
  case
  when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
  from job
) as uncompiled
limit 1000000

-- read_families_by_journal
select null::text as jobs, null::text as parents, null::text as transaction
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with job as materialized (
    select found.*
    from unnest($ids::text::bigint[]) as requested(id)
    cross join lateral (
      select id,
      name,
      status,
      xmin::text as version,
      lease_until,
      parent_id,
      idempotency_key,
      freed_key,
      ordering_key,
      (
        (replaced_at is not null and idempotency_key is null and (parent_id is not null or length(input_hash) > 0)) is true
        or case
        when freed_key is not null then status in ('failed', 'cancelled')
        else parent_id is not null
        and idempotency_key is null
        and length(input_hash) > 0 end is true
      ) as is_replaced,
      (holds_key and outcome = 'failed' and blockers = 0) is true as blocks_key,
      status = 'cancelled'
      and (
        listed.outcome = 'cancelled'
        and (listed.followed_up_at is null or listed.followed_up_at < listed.cancel_requested_at)
      ) is not true as has_cancel_follow_up,
      case
      when status in ('failed', 'cancelled') then error_history -> -1 -> 'whenFailed' end as when_failed,
      (start_by <= statement_timestamp() and not (payload_version = 0 and trace_context is null)) is true as is_expired,
      case
      when status = 'failed' then error_history -> -1
      when status = 'cancelled'
      and holds_key then jsonb_build_object('afterStep', error_history -> -1 -> 'afterStep') end as error
      from {jobs} as listed
      where id = requested.id
      limit 1
    ) as found
  ),
  sharable as materialized (select id, idempotency_key from job where idempotency_key is not null and status in ('failed', 'cancelled')),
  link as materialized (
    select id, parent_id as step_id
    from job
    where parent_id is not null
    union
    select listed.id, step.id
    from (
      select id, children
      from {steps}
      where children is not null and ended_at is null and children -> 'keys' is not null
      union all
      select id, children
      from {steps}
      where children is not null and has_failed and children -> 'keys' is not null
    ) as step
    cross join lateral rows
    from (unnest((step.children ->> 'ids')::bigint[]), jsonb_array_elements_text(step.children -> 'keys')) with ordinality as listed(id, key, ordinal)
    where exists (select from sharable) and ((listed.id, listed.key) in (select * from sharable)) is true
  ),
  parents as materialized (
    select json_object_agg(id, steps) as by_job
    from (
      select link.id,
      json_agg(
        json_build_object(
          'stepId',
          step_id,
          'jobId',
          (
            select parent.id
            from {steps} as step
            cross join lateral (select id from {jobs} where id = step.job_id limit 1) as parent
            where step.id = link.step_id
            and not (
              (
                coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
              ) is true
            )
            limit 1
          )
        )
        order by step_id
      ) as steps
      from link
      group by link.id
    ) as linked
  )
  select coalesce(
    json_agg(
      json_build_object(
        'id',
        id,
        'name',
        name,
        'status',
        status,
        'version',
        version,
        'isLeased',
        (lease_until > statement_timestamp()) is true,
        'isReplaced',
        is_replaced,
        'hasIdempotencyKey',
        idempotency_key is not null,
        'hasOrderingKey',
        ordering_key is not null,
        'hasFreedKey',
        freed_key is not null,
        'hasCancelFollowUp',
        has_cancel_follow_up,
        'blocksOrderingKey',
        blocks_key,
        'parentStepId',
        parent_id,
        'steps',
        (
          with job_step as (
            select id,
            kind,
            case
            when kind = 'error' then substr(name, strpos(name, ' ') + 1)
            else name end as name,
            message,
            children,
            value,
            position,
            after_position,
            started_at,
            due_at,
            ended_at,
            has_failed,
            (kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is not null and position is null) as has_lost_race,
            case
            when kind = 'start' then ended_at
            when after_position is null then started_at end as fallback_start
            from {steps} as step
            where job_id = job.id
            and not (
              (
                coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
              ) is true
            )
          ),
          marked as (
            select job_step.*,
            ( name = $from::text or coalesce(after_position >= from_step.position, started_at > from_step.ended_at) ) is true as is_rewound
            from job_step,
            (
              select min(position) as position, min(ended_at) as ended_at
              from job_step
              where name = $from::text and kind <> 'retry'
            ) as from_step
          )
          select coalesce(
            json_agg(
              json_build_object(
                'id',
                id,
                'kind',
                kind,
                'name',
                name,
                'isPending',
                ended_at is null,
                'hasFailed',
                has_failed,
                'hasLostRace',
                has_lost_race,
                'endedAtUs',
                date_part('epoch', ended_at) * 1e6::float8,
                'isOverdue',
                (message is not null and due_at <= statement_timestamp()) is true,
                'isLastFailure',
                has_failed
                and coalesce(ended_at, 'infinity') = last_failure,
                'isMovedPast',
                has_later_step
                or has_lost_race
                or (kind = 'error' and value ? 'next'),
                'hasLaterSuccess',
                has_later_success,
                'isRewound',
                is_rewound,
                'children',
                case
                when children is not null
                and $with_children::boolean then (
                  select json_build_object(
                    'name',
                    step.children ->> 'name',
                    'ids',
                    coalesce(
                      json_agg(listed.id) filter (
                        where status in ('failed', 'cancelled')
                        or $from_start::boolean
                        and (
                          not status = 'done'
                          or not (listed.key is not null and keep_key_ms is distinct from 0)
                          and ( select id from {steps} where job_id = child.id and kind = 'jobs' limit 1 ) is not null
                        )
                      ),
                      '[]'
                    ),
                    'doneWithKey',
                    coalesce(
                      json_agg(listed.id) filter (
                        where $from_start::boolean
                        and (listed.key is not null and keep_key_ms is distinct from 0)
                        and coalesce(status, listed.recorded ->> 'status', 'done') = 'done'
                      ),
                      '[]'
                    ),
                    'hasDone',
                    bool_or(
                      status = 'done'
                      or listed.recorded ->> 'status' = 'done'
                      or (select outcome = 'done' from {journal} where id = listed.id limit 1)
                    ) is true,
                    'areAllDeleted',
                    bool_or(
                      child.id is not null
                      or listed.recorded ->> 'status' = 'done'
                      or (select outcome = 'done' from {journal} where id = listed.id limit 1)
                    ) is not true
                  )
                  from rows
                  from (
                    unnest((step.children ->> 'ids')::bigint[]),
                    jsonb_array_elements_text(step.children -> 'keys'),
                    jsonb_array_elements((step.value #>> '{}')::jsonb)
                  ) as listed(id, key, recorded)
                  left join lateral (
                    select id, status, keep_key_ms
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
                    and not (
                      (replaced_at is not null and idempotency_key is null and (parent_id is not null or length(input_hash) > 0)) is true
                      or case
                      when freed_key is not null then status in ('failed', 'cancelled')
                      else parent_id is not null
                      and idempotency_key is null
                      and length(input_hash) > 0 end is true
                    )
                    limit 1
                  ) as child on true
                ) end
              )
              order by id
            ),
            '[]'
          )
          from (
            select *,
            (
              position <= max(after_position) filter (where true) over ()
              or ended_at < max(fallback_start) filter (where true) over ()
            ) is true as has_later_step,
            (
              position <= max(after_position) filter (where position is not null and not has_failed and kind not in ('error', 'retry')) over ()
              or ended_at < max(fallback_start) filter (where position is not null and not has_failed and kind not in ('error', 'retry')) over ()
            ) is true as has_later_success,
            max(coalesce(ended_at, 'infinity')) filter (where has_failed) over () as last_failure,
            bool_or(kind = 'step' and not is_rewound) over (partition by name) as has_succeeded
            from marked
          ) as step
          where case kind
          when 'start' then false
          when 'retry' then not has_succeeded
          else ended_at is null
          or has_failed
          or has_lost_race
          or $from::text is not null
          or ($from_start::boolean and $with_children::boolean and children is not null) end
        ),
        'whenFailed',
        when_failed,
        'isExpired',
        is_expired,
        'hasCompletedStep',
        $from_start::boolean
        and (
          select id
          from {steps} as step
          where job_id = job.id
          and kind in ('step', 'message', 'sleep')
          and position is not null
          and not has_failed
          and not (
            (
              coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
            ) is true
          )
          limit 1
        ) is not null,
        'error',
        case
        when error is not null then json_strip_nulls(json_build_object('name', error ->> 'name', 'step', error ->> 'step', 'afterStep', error ->> 'afterStep')) end
      )
    ),
    '[]'
  )::text as jobs,
  (select coalesce(by_job, '{}') from parents)::text as parents,
  case
  when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
  from job
) as uncompiled
limit 1000000

-- read_further_blocked_queue_payloads
with candidates as materialized (
  select *,
  case
  when pg_column_size(payload) > 2048
  or pg_column_compression(payload) is not null then payload end as large_payload
  from {jobs}
  where finished_at is null
  and blockers = 1
  and queue = $queue::text
  and (id <= $last_id::bigint) is true
  and (queue, ordering_key, id) > ($after_queue::text, $after_key::text, $after_id::bigint)
  order by queue, ordering_key, id
  limit $limit::int
)
select json_build_object(
  'id',
  id,
  'name',
  name,
  'queue',
  queue,
  'priority',
  priority,
  'key',
  ordering_key,
  'at',
  case
  when isfinite(available_at) then trunc(extract(epoch from available_at) * 1000000::numeric)::text
  else available_at::text end,
  'payload',
  payload,
  'context',
  context
)::text as job
from (
  select *
  from candidates
  limit (
    select max_jobs
    from (
      select row_number() over so_far as max_jobs, sum(pg_column_size(large_payload #> '{}')) over so_far as bytes
      from candidates window so_far as (rows unbounded preceding)
    ) as running_total
    where exists (select from candidates where large_payload is not null) and bytes >= 16777216
    limit 1
  )
) as page
order by queue, ordering_key, id

-- read_job_to_correct
select json_build_object(
  'id',
  id,
  'name',
  name,
  'queue',
  queue,
  'version',
  xmin::text,
  'context',
  context,
  'tags',
  tags,
  'idempotencyKey',
  idempotency_key,
  'orderingKey',
  ordering_key,
  'limitKey',
  coalesce(fair_key, limit_key),
  'sequenceNumber',
  sequence_number,
  'hasSteps',
  (
    error_history @? '$[*] ? (exists(@.step) || @.code like_regex "^(ATTEMPT_TIMED_OUT|LEASE_|WORKER_STOPPING|JOB_CANCELLED)")'
    or (
      outcome = 'cancelled'
      and attempts > 0
      and error_history -> -1 -> 'attempt' is distinct from to_jsonb(attempts)
    )
  ) is true
  or (
    select id
    from {steps} as step
    where job_id = job.id
    and kind <> 'start'
    and not (
      (
        coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
      ) is true
    )
    limit 1
  ) is not null
)::text as job,
payload::text as payload,
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from {jobs} as job
where id = $id::bigint

-- read_open_payloads
with candidates as materialized (
  select *,
  case
  when pg_column_size(payload) > 2048
  or pg_column_compression(payload) is not null then payload end as large_payload
  from {jobs}
  where finished_at is null and blockers = 0 and (id <= $last_id::bigint) is true
  order by queue, priority, available_at, id
  limit $limit::int
)
select json_build_object(
  'id',
  id,
  'name',
  name,
  'queue',
  queue,
  'priority',
  priority,
  'key',
  ordering_key,
  'at',
  case
  when isfinite(available_at) then trunc(extract(epoch from available_at) * 1000000::numeric)::text
  else available_at::text end,
  'payload',
  payload,
  'context',
  context
)::text as job
from (
  select *
  from candidates
  limit (
    select max_jobs
    from (
      select row_number() over so_far as max_jobs, sum(pg_column_size(large_payload #> '{}')) over so_far as bytes
      from candidates window so_far as (rows unbounded preceding)
    ) as running_total
    where exists (select from candidates where large_payload is not null) and bytes >= 16777216
    limit 1
  )
) as page
order by queue, priority, available_at, id

-- read_payload_previews
select id::text as id,
case
when pg_column_size(payload) <= 8000 then left(payload::text, 120 + 1) end as preview
from {jobs}
where id = any($ids::text::bigint[])

-- recent_runs
select null::text as runs
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with finished as (
    select job.*,
    max(finished_at) over ( partition by queue order by started_at rows between unbounded preceding and 1 preceding ) as idle_since
    from unnest('{done, failed}'::text[]) as wanted(outcome)
    cross join lateral (
      select queue, name, greatest(available_at, created_at) as due_at, available_at, started_at, finished_at
      from {jobs}
      where finished_at is not null
      and outcome = wanted.outcome
      and finished_at > statement_timestamp() - interval '1 day'
      order by finished_at desc, id desc
      limit 1000
    ) as job
    where started_at is not null and isfinite(due_at) and isfinite(available_at)
  ),
  run as (
    select queue,
    name,
    finished_at as ran_at,
    available_at,
    started_at - greatest(due_at, coalesce(idle_since, started_at - interval '5 minutes')) as gap
    from finished
    union all (
      select queue, name, least(begins_at + interval '1 minute', statement_timestamp()), null, null
      from {activity}
      where minutes = 1 and begins_at > statement_timestamp() - interval '1 day'
      order by begins_at desc
      limit 1000
    )
  ),
  usual as (
    select queue,
    greatest(
      (array_agg(gap order by gap desc))[2],
      max(least(gap, case when (select count(*) from finished) < 1000 then interval '5 minutes' end)) filter (where ran_at + 2::float8 * gap > statement_timestamp())
    ) as gap
    from run
    where gap is not null
    group by queue
  )
  select to_json(runs)::text as runs
  from (
    select queue,
    name,
    date_part(
      'epoch',
      case
      when max(ran_at) filter (where gap is not null) >= max(ran_at) - interval '1 minute' then max(ran_at) filter (where gap is not null)
      else max(ran_at) end
    ) * 1000::float8 as "lastRunMs",
    date_part('epoch', max(available_at)) * 1000::float8 as "reachedMs",
    greatest(0, date_part('epoch', (select gap from usual where usual.queue = run.queue)) * 1000::float8) as "usualGapMs"
    from run
    group by queue, name
  ) as runs
) as uncompiled
limit 1000000

-- recent_runs_of_jobs
select null::text as runs
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with finished as (
    select job.*,
    max(finished_at) over ( partition by queue order by started_at rows between unbounded preceding and 1 preceding ) as idle_since
    from unnest('{done, failed}'::text[]) as wanted(outcome)
    cross join lateral (
      select queue, name, greatest(available_at, created_at) as due_at, available_at, started_at, finished_at
      from {jobs}
      where finished_at is not null
      and outcome = wanted.outcome
      and finished_at > statement_timestamp() - interval '1 day'
      order by finished_at desc, id desc
      limit 1000
    ) as job
    where started_at is not null and isfinite(due_at) and isfinite(available_at)
  ),
  run as (
    select queue,
    name,
    finished_at as ran_at,
    available_at,
    started_at - greatest(due_at, coalesce(idle_since, started_at - interval '5 minutes')) as gap
    from finished
  ),
  usual as (
    select queue,
    greatest(
      (array_agg(gap order by gap desc))[2],
      max(least(gap, case when (select count(*) from finished) < 1000 then interval '5 minutes' end)) filter (where ran_at + 2::float8 * gap > statement_timestamp())
    ) as gap
    from run
    where gap is not null
    group by queue
  )
  select to_json(runs)::text as runs
  from (
    select queue,
    name,
    date_part(
      'epoch',
      case
      when max(ran_at) filter (where gap is not null) >= max(ran_at) - interval '1 minute' then max(ran_at) filter (where gap is not null)
      else max(ran_at) end
    ) * 1000::float8 as "lastRunMs",
    date_part('epoch', max(available_at)) * 1000::float8 as "reachedMs",
    greatest(0, date_part('epoch', (select gap from usual where usual.queue = run.queue)) * 1000::float8) as "usualGapMs"
    from run
    group by queue, name
  ) as runs
) as uncompiled
limit 1000000

-- requeue_corrected_job
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id and finished_at is not null and outcome in ('failed', 'cancelled')
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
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
  (available_at, unshifted_at, waits_for, start_by) = (
    select coalesce(kept_at, statement_timestamp()),
    case
    when kept_at >= '2110-01-01 00:00+00'
    and kept_at < '2640-01-01 00:00+00' then kept_at end,
    case
    when kept_at is not null then waits_for end,
    case
    when kept_at is not null then start_by end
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
  parent_id = ((select by_id from new_parents) ->> job.id::text)::bigint,
  payload = case
  when id = $id::bigint then $payload::text::jsonb
  else payload end,
  payload_version = case
  when id = $id::bigint then 1
  else payload_version end,
  payload_edited_at = case
  when id = $id::bigint then statement_timestamp()
  else payload_edited_at end,
  input_hash = case
  when id = $id::bigint then case
  when idempotency_key is null
  or keep_key_ms is not null then input_hash end
  else input_hash end,
  tags = case
  when id = $id::bigint then ($tags::text)::jsonb
  else tags end,
  tag_hashes = case
  when id = $id::bigint then (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text(($tags::text)::jsonb)
  )
  else tag_hashes end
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
  when id in (select id from job_actions where action in ('wake')) then statement_timestamp()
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

-- requeue_corrected_job_by_journal
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id and finished_at is not null and outcome in ('failed', 'cancelled')
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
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
  (error_history -> -1 -> 'historyMs')::float8 as retention_ms
  from {jobs}
  where id = any(array(select job_id from item where job_id is not null))
  and ordering_key is not null
  and (input_hash = ''::bytea or name = any($debounced::text::text[]))
),
newest as materialized (
  select queue, ordering_key, max(id) as id
  from (
    select id, queue, name, ordering_key, outcome, finished_at
    from {jobs}
    union all
    select id, queue, name, ordering_key, outcome, finished_at
    from {journal}
  ) as known
  where exists (select from debounced)
  and id > (select min(id) from debounced)
  and ordering_key is not null
  and (ordering_key in (select ordering_key from debounced)) is true
  group by queue, ordering_key
),
gapless as materialized (
  select min(id) as from_id
  from (
    select id, row_number() over (order by id desc) as nth
    from (
      select id, queue, name, ordering_key, outcome, finished_at
      from {jobs}
      union all
      select id, queue, name, ordering_key, outcome, finished_at
      from {journal}
    ) as known
    order by id desc
    limit 1000
  ) as latest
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
    from (
      select id, queue, name, ordering_key, outcome, finished_at
      from {jobs}
      union all
      select id, queue, name, ordering_key, outcome, finished_at
      from {journal}
    ) as done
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
  (available_at, unshifted_at, waits_for, start_by) = (
    select coalesce(kept_at, statement_timestamp()),
    case
    when kept_at >= '2110-01-01 00:00+00'
    and kept_at < '2640-01-01 00:00+00' then kept_at end,
    case
    when kept_at is not null then waits_for end,
    case
    when kept_at is not null then start_by end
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
  parent_id = ((select by_id from new_parents) ->> job.id::text)::bigint,
  payload = case
  when id = $id::bigint then $payload::text::jsonb
  else payload end,
  payload_version = case
  when id = $id::bigint then 1
  else payload_version end,
  payload_edited_at = case
  when id = $id::bigint then statement_timestamp()
  else payload_edited_at end,
  input_hash = case
  when id = $id::bigint then case
  when idempotency_key is null
  or keep_key_ms is not null then input_hash end
  else input_hash end,
  tags = case
  when id = $id::bigint then ($tags::text)::jsonb
  else tags end,
  tag_hashes = case
  when id = $id::bigint then (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text(($tags::text)::jsonb)
  )
  else tag_hashes end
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
  when id in (select id from job_actions where action in ('wake')) then statement_timestamp()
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

-- requeue_jobs
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id and finished_at is not null and outcome in ('failed', 'cancelled')
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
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
  (available_at, unshifted_at, waits_for, start_by) = (
    select coalesce(kept_at, statement_timestamp()),
    case
    when kept_at >= '2110-01-01 00:00+00'
    and kept_at < '2640-01-01 00:00+00' then kept_at end,
    case
    when kept_at is not null then waits_for end,
    case
    when kept_at is not null then start_by end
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
  when id in (select id from job_actions where action in ('wake')) then statement_timestamp()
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

-- requeue_jobs_by_journal
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id and finished_at is not null and outcome in ('failed', 'cancelled')
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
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
  (error_history -> -1 -> 'historyMs')::float8 as retention_ms
  from {jobs}
  where id = any(array(select job_id from item where job_id is not null))
  and ordering_key is not null
  and (input_hash = ''::bytea or name = any($debounced::text::text[]))
),
newest as materialized (
  select queue, ordering_key, max(id) as id
  from (
    select id, queue, name, ordering_key, outcome, finished_at
    from {jobs}
    union all
    select id, queue, name, ordering_key, outcome, finished_at
    from {journal}
  ) as known
  where exists (select from debounced)
  and id > (select min(id) from debounced)
  and ordering_key is not null
  and (ordering_key in (select ordering_key from debounced)) is true
  group by queue, ordering_key
),
gapless as materialized (
  select min(id) as from_id
  from (
    select id, row_number() over (order by id desc) as nth
    from (
      select id, queue, name, ordering_key, outcome, finished_at
      from {jobs}
      union all
      select id, queue, name, ordering_key, outcome, finished_at
      from {journal}
    ) as known
    order by id desc
    limit 1000
  ) as latest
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
    from (
      select id, queue, name, ordering_key, outcome, finished_at
      from {jobs}
      union all
      select id, queue, name, ordering_key, outcome, finished_at
      from {journal}
    ) as done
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
  (available_at, unshifted_at, waits_for, start_by) = (
    select coalesce(kept_at, statement_timestamp()),
    case
    when kept_at >= '2110-01-01 00:00+00'
    and kept_at < '2640-01-01 00:00+00' then kept_at end,
    case
    when kept_at is not null then waits_for end,
    case
    when kept_at is not null then start_by end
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
  when id in (select id from job_actions where action in ('wake')) then statement_timestamp()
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

-- reschedule_jobs
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id
    and status = 'queued'
    and attempts = 0
    and waits_for is null
    and (
      select id
      from {steps} as step
      where job_id = requested.id
      and not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = requested.id limit 1)
        ) is true
      )
      limit 1
    ) is null
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
changed as (
  update {jobs}
  set available_at = case
  when coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') > statement_timestamp() then coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond')
  else least(available_at, statement_timestamp()) end,
  unshifted_at = case
  when coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') >= '2110-01-01 00:00+00'
  and coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') < '2640-01-01 00:00+00' then coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') end,
  start_by = case
  when isfinite(start_by)
  and isfinite(available_at) then case
  when coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') > statement_timestamp() then coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond')
  else least(available_at, statement_timestamp()) end + date_part('epoch', start_by - available_at) * interval '1 second'
  else start_by end,
  line_checked_at = case
  when line_checked_at is not null then statement_timestamp() end
  where id = any(array(select job_id from item where job_id is not null))
  returning id, queue, name, available_at
)
select item.id::text as id,
coalesce(
  case
  when item.id in (select id from changed where true) then 'rescheduled' end,
  (
    select case
    when finished_at is not null then 'ended'
    when status = 'queued'
    and attempts = 0
    and waits_for is null
    and (
      select id
      from {steps} as step
      where job_id = item.id
      and not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = item.id limit 1)
        ) is true
      )
      limit 1
    ) is null then 'busy'
    else 'started' end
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
    from (select queue, name, count(*) as jobs, min(available_at) as due_at from changed group by queue, name) job_group
    cross join lateral (
      select id
      from {workers}
      where waiting
      and seen_at > statement_timestamp() - interval '30 seconds'
      and job_group.queue = any(queues)
      and job_group.name = any(names)
      and job_group.due_at <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'
      order by random()
      limit job_group.jobs + 1
    ) chosen
  ) worker
) as woken,
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from item

-- resume_queue
delete from {controls}
where queue = $queue::text and paused_at is not null
returning true as changed,
(
  select count(pg_notify('{channel}', 'controls'))
  from (select from {workers} where seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified

-- roles_that_cannot_wait
select quote_ident(rolname) as role,
coalesce(
  to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
  to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
)::text as signature
from pg_roles
where current_setting('synchronous_standby_names') <> ''
and rolname !~ '^pg_'
and (
  has_any_column_privilege(oid, $jobs::text, 'insert')
  or has_any_column_privilege(oid, $messages::text, 'insert')
)
and not has_function_privilege(
  oid,
  coalesce(
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
  )::oid,
  'execute'
)
order by rolname

-- run_jobs_now
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id and finished_at is null and status = 'queued' and not false
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
locked_jobs as materialized (select job_id as id from item where job_id is not null),
waiting as materialized (
  select wait.job_id as id
  from (
    select job_id
    from {steps}
    where job_id = any(array(select id from locked_jobs)) and ended_at is null
    group by job_id
    having not bool_or(kind in ('sleep', 'retry'))
  ) as wait
  where (
    select job.status = 'queued'
    and job.available_at > statement_timestamp()
    and job.available_at in (
      'infinity'::timestamptz,
      (select due_at from {steps} where job_id = job.id and ended_at is null order by due_at, id limit 1)
    )
    from {jobs} as job
    where id = wait.job_id
    limit 1
  )
),
ended_sleeps as (
  update {steps} as step
  set due_at = statement_timestamp()
  where job_id = any(array(select id from locked_jobs))
  and kind in ('sleep', 'retry')
  and ended_at is null
  and due_at > statement_timestamp()
),
changed as (
  update {jobs} as job
  set available_at = case
  when (
    last_error like 'STORED_PAYLOAD_INVALID%'
    and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
  ) then statement_timestamp()
  else least(available_at, statement_timestamp()) end,
  waits_for = null,
  unshifted_at = null
  where id = any(array(select id from locked_jobs))
  returning id, queue, name, blockers
)
select item.id::text as id,
coalesce(
  case
  when item.id in (select id from waiting) then 'waits' end,
  case
  when item.id in (select id from changed where blockers = 0) then 'due'
  when item.id in (select id from changed where not blockers = 0) then 'blocked' end,
  (
    select case
    when finished_at is not null then 'ended'
    when status = 'running' then 'running'
    when false then 'scheduled'
    else 'busy' end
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
    from (select queue, name, count(*) as jobs from changed group by queue, name) job_group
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
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from item

-- run_unscheduled_jobs_now
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id
    and finished_at is null
    and status = 'queued'
    and not (
      status in ('queued', 'cancelled')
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
      else '0' end end <= statement_timestamp()
      and not coalesce(
        waits_for = 'retry',
        attempts > 0
        and last_error is not null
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
        else '0' end end <= statement_timestamp()
      )
    )
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
locked_jobs as materialized (select job_id as id from item where job_id is not null),
waiting as materialized (
  select wait.job_id as id
  from (
    select job_id
    from {steps}
    where job_id = any(array(select id from locked_jobs)) and ended_at is null
    group by job_id
    having not bool_or(kind in ('sleep', 'retry'))
  ) as wait
  where (
    select job.status = 'queued'
    and job.available_at > statement_timestamp()
    and job.available_at in (
      'infinity'::timestamptz,
      (select due_at from {steps} where job_id = job.id and ended_at is null order by due_at, id limit 1)
    )
    from {jobs} as job
    where id = wait.job_id
    limit 1
  )
),
ended_sleeps as (
  update {steps} as step
  set due_at = statement_timestamp()
  where job_id = any(array(select id from locked_jobs))
  and kind = 'retry'
  and ended_at is null
  and due_at > statement_timestamp()
),
changed as (
  update {jobs} as job
  set available_at = case
  when (
    last_error like 'STORED_PAYLOAD_INVALID%'
    and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
  ) then statement_timestamp()
  else least(available_at, statement_timestamp()) end,
  waits_for = null,
  unshifted_at = null
  where id = any(array(select id from locked_jobs))
  returning id, queue, name, blockers
)
select item.id::text as id,
coalesce(
  case
  when item.id in (select id from waiting) then 'waits' end,
  case
  when item.id in (select id from changed where blockers = 0) then 'due'
  when item.id in (select id from changed where not blockers = 0) then 'blocked' end,
  (
    select case
    when finished_at is not null then 'ended'
    when status = 'running' then 'running'
    when (
      status in ('queued', 'cancelled')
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
      else '0' end end <= statement_timestamp()
      and not coalesce(
        waits_for = 'retry',
        attempts > 0
        and last_error is not null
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
        else '0' end end <= statement_timestamp()
      )
    ) then 'scheduled'
    else 'busy' end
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
    from (select queue, name, count(*) as jobs from changed group by queue, name) job_group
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
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from item

-- scan_for_key
select null::text as found
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select to_json(found)::text as found
  from (
    select distinct id, case when is_key then key else ordering_key end as key
    from (
      select *,
      key is not null
      and exists (
        select
        from unnest((select $keys::text::text[])) as form
        where case when right(key, length(form)) = form then left(key, -length(form)) ~ $key_start::text end
      ) as is_key
      from (
        (
          select id, coalesce(idempotency_key, freed_key) as key, ordering_key, input_hash = ''::bytea as is_debounced
          from {jobs}
          order by id desc
          limit 10000
        )
        union all (
          select id, coalesce(idempotency_key, freed_key) as key, ordering_key, input_hash = ''::bytea as is_debounced
          from {jobs}
          where finished_at is not null and outcome = 'failed'
          order by finished_at desc, id desc
          limit 5000
        )
        union all (
          select id, coalesce(idempotency_key, freed_key) as key, ordering_key, input_hash = ''::bytea as is_debounced
          from {jobs}
          where finished_at is null and blockers = 0 and ordering_key is not null
          order by queue, ordering_key
          limit 5000
        )
      ) as scanned offset 0
    ) as job
    where is_key
    or (
      ordering_key is not null
      and (
        exists (
          select
          from unnest((select $keys::text::text[])) as form
          where case
          when right(ordering_key, length(form)) = form then left(ordering_key, -length(form)) ~ $key_start::text end
        )
        or (
          is_debounced
          and exists (
            select
            from unnest((select $debounce_ends::text::text[])) as form
            where case
            when right(ordering_key, length(form)) = form then left(ordering_key, -length(form)) ~ $debounce_start::text end
          )
        )
      )
    )
    order by id desc
    limit 50 + 1
  ) as found
) as uncompiled
limit 1000000

-- scan_for_value
select null::text as found
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select id::text as found
  from (
    (select id, tags, fair_key from {jobs} order by id desc limit 10000)
    union all (
      select id, tags, fair_key
      from {jobs}
      where finished_at is not null and outcome = 'failed'
      order by finished_at desc, id desc
      limit 5000
    )
  ) as scanned
  where fair_key = $text::text or jsonb_path_query_array(tags, '$.*') @> to_jsonb($text::text)
  group by id
  order by id desc
  limit 50 + 1
) as uncompiled
limit 1000000

-- search_heads_keys
select null::text as found
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive all_scopes (scope) as (
    select (
      select queue
      from {jobs}
      where finished_at is null and blockers = 0 and ordering_key is not null and true
      order by queue, ordering_key
      limit 1
    )
    union all
    select (
      select queue
      from {jobs}
      where finished_at is null and blockers = 0 and ordering_key is not null and queue > all_scopes.scope
      order by queue, ordering_key
      limit 1
    )
    from all_scopes
    where scope is not null
  ),
  scopes as materialized (select scope from all_scopes where scope is not null limit 2000),
  tenant_keys (scope, key) as (
    select scope,
    (
      select ordering_key
      from {jobs}
      where finished_at is null
      and blockers = 0
      and ordering_key is not null
      and queue = scopes.scope
      and ordering_key >= 'tenant:"'
      order by queue, ordering_key
      limit 1
    )
    from scopes
    union all
    select scope,
    (
      select ordering_key
      from {jobs}
      where finished_at is null
      and blockers = 0
      and ordering_key is not null
      and queue = visited.scope
      and ordering_key > greatest(visited.key, left(prefix, -1) || ';', prefix || 'zzzzzzzz')
      order by queue, ordering_key
      limit 1
    )
    from (select scope, key, substring(key, $tenant_pattern::text) as prefix from tenant_keys offset 0) as visited
    where prefix is not null
  ),
  tenants as materialized (
    select scope, substring(key, $tenant_pattern::text) as prefix
    from tenant_keys
    where $prefix::text is null and pg_catalog.starts_with(key, 'tenant:"')
    limit 2000
  ),
  wanted as (
    select scope, key
    from scopes, unnest($stored_keys::text::text[]) as key
    union
    select scope, prefix || key
    from tenants, unnest($keys::text::text[]) as key
  )
  select json_build_object(
    'hasTenants',
    exists (select from tenants),
    'rows',
    array(
      select to_json(used)
      from wanted
      cross join lateral (
        select *
        from (
          select id as used_by
          from {jobs}
          where finished_at is null
          and blockers = 0
          and ordering_key is not null
          and queue = wanted.scope
          and ordering_key = wanted.key
          order by queue, ordering_key
        ) as uses
        limit 1000
      ) as used
      order by used_by desc
      limit 50 + 1
    )
  )::text as found
) as uncompiled
limit 1000000

-- search_processedKeys_keys
select null::text as found
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive all_scopes (scope) as (
    select (
      select name
      from {processedKeys}
      where idempotency_key is not null and true
      order by name, idempotency_key
      limit 1
    )
    union all
    select (
      select name
      from {processedKeys}
      where idempotency_key is not null and name > all_scopes.scope
      order by name, idempotency_key
      limit 1
    )
    from all_scopes
    where scope is not null
  ),
  scopes as materialized (select scope from all_scopes where scope is not null limit 2000),
  tenant_keys (scope, key) as (
    select scope,
    (
      select idempotency_key
      from {processedKeys}
      where idempotency_key is not null and name = scopes.scope and idempotency_key >= 'tenant:"'
      order by name, idempotency_key
      limit 1
    )
    from scopes
    union all
    select scope,
    (
      select idempotency_key
      from {processedKeys}
      where idempotency_key is not null
      and name = visited.scope
      and idempotency_key > greatest(visited.key, left(prefix, -1) || ';', prefix || 'zzzzzzzz')
      order by name, idempotency_key
      limit 1
    )
    from (select scope, key, substring(key, $tenant_pattern::text) as prefix from tenant_keys offset 0) as visited
    where prefix is not null
  ),
  tenants as materialized (
    select scope, substring(key, $tenant_pattern::text) as prefix
    from tenant_keys
    where $prefix::text is null and pg_catalog.starts_with(key, 'tenant:"')
    limit 2000
  ),
  wanted as (
    select scope, key
    from scopes, unnest($stored_keys::text::text[]) as key
    union
    select scope, prefix || key
    from tenants, unnest($keys::text::text[]) as key
  )
  select json_build_object(
    'hasTenants',
    exists (select from tenants),
    'rows',
    array(
      select to_json(used)
      from wanted
      cross join lateral (
        select *
        from (
          (
            select job_id as used_by,
            name,
            regexp_replace(idempotency_key, ' freed ' || '[0-9a-f-]{36}$', '') as key,
            coalesce(
              coalesce(
                case deleted_job_id
                when job_id then deleted_outcome end,
                case
                when pg_column_size(result) > 99 then null
                when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
              ),
              'done'
            ) as outcome,
            coalesce(
              case deleted_job_id
              when job_id then deleted_outcome end,
              case
              when pg_column_size(result) > 99 then null
              when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
            ) is not null as "isDeleted",
            date_part('epoch', processed_at) * 1000::float8 as "finishedMs",
            coalesce(expires_at > statement_timestamp(), true)
            and idempotency_key !~ (' freed ' || '[0-9a-f-]{36}$') as "isKeyInUse"
            from {processedKeys}
            where name = wanted.scope and idempotency_key = wanted.key offset 0
          )
          union all (
            select job_id as used_by,
            name,
            regexp_replace(idempotency_key, ' freed ' || '[0-9a-f-]{36}$', '') as key,
            coalesce(
              coalesce(
                case deleted_job_id
                when job_id then deleted_outcome end,
                case
                when pg_column_size(result) > 99 then null
                when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
              ),
              'done'
            ) as outcome,
            coalesce(
              case deleted_job_id
              when job_id then deleted_outcome end,
              case
              when pg_column_size(result) > 99 then null
              when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
            ) is not null as "isDeleted",
            date_part('epoch', processed_at) * 1000::float8 as "finishedMs",
            coalesce(expires_at > statement_timestamp(), true)
            and idempotency_key !~ (' freed ' || '[0-9a-f-]{36}$') as "isKeyInUse"
            from {processedKeys}
            where name = wanted.scope
            and idempotency_key > wanted.key || ' freed '
            and idempotency_key < wanted.key || ' freed ' || 'g'
            and pg_catalog.starts_with(idempotency_key, wanted.key || ' freed ') offset 0
          )
        ) as uses
        limit 1000
      ) as used
      order by used_by desc
      limit 50 + 1
    )
  )::text as found
) as uncompiled
limit 1000000

-- sequence_access
select json_object_agg(
  key,
  json_build_object(
    'mayRead',
    has_table_privilege(name, 'select'),
    'sequence',
    sequence,
    'maySelect',
    has_sequence_privilege(sequence, 'select'),
    'mayUse',
    has_sequence_privilege(sequence, 'select, usage')
  )
)::text as access
from unnest($keys::text::text[], $tables::text::text[]) as listed (key, name)
cross join lateral (select case when key <> 'schedules' then pg_get_serial_sequence(name, 'id') end as sequence) as owned
where key <> 'output' or to_regclass(name) is not null

-- server_facts
select to_json(info)::text as info
from (
  select date_part('epoch', statement_timestamp()) * 1000::float8 as now,
  current_setting('server_version') as version,
  current_database() as database,
  pg_is_in_recovery()
  or (select reset_val from pg_settings where name = 'default_transaction_read_only') = 'on' as "isReadOnly",
  (select reset_val from pg_settings where name = 'autovacuum') = 'on'
  and (select reset_val from pg_settings where name = 'track_counts') = 'on' as "hasAutovacuum",
  (select reset_val from pg_settings where name = 'statement_timeout')::int as "statementTimeoutMs",
  coalesce(
    nullif(current_setting('drizzle_queue.default_isolation', true), ''),
    current_setting('default_transaction_isolation')
  ) as "isolationLevel",
  (
    select count(*)
    from pg_stat_activity
    where datname is not null and coalesce(backend_type, 'client backend') = 'client backend'
  ) as connections,
  (select reset_val from pg_settings where name = 'max_connections')::int as "maxConnections",
  pg_notification_queue_usage() as "notificationQueueUsage",
  (
    select count(*)
    from pg_stat_activity
    where datname = current_database() and query = '<insufficient privilege>'
  ) as "hiddenSessions"
) as info

-- skip_jobs
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id and holds_key and outcome = 'failed' and blockers = 0
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
changed as (
  update {jobs}
  set blockers = 1
  where id = any(array(select job_id from item where job_id is not null))
  returning id, queue, name, ordering_key
)
select item.id::text as id,
coalesce(
  case
  when item.id in (select id from changed where true) then 'skipped' end,
  (
    select case when holds_key and outcome = 'failed' and blockers = 0 then 'busy' else 'not_holding' end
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
      from (select * from changed) as job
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
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from item

-- snapshot_holders
with holder as materialized (
  select case
  when pid in (select pid from pg_stat_replication) then 'standby'
  else 'process' end as kind,
  pid::text as id,
  usename::text as role,
  application_name as application,
  datname::text as database,
  state,
  xact_start as since,
  age(backend_xid) as xid_age,
  age(backend_xmin) as xmin_age
  from pg_stat_activity
  where (backend_xid is not null or backend_xmin is not null and coalesce(datname = current_database(), true))
  and usename is not null
  and pid not in (select pid from pg_stat_progress_vacuum)
  and leader_pid is null
  and pid <> pg_backend_pid()
  union all
  select 'prepared', gid, owner::text, null, database::text, null, prepared, age(transaction), null
  from pg_prepared_xacts
  union all
  select 'slot', slot_name::text, null, null, null, null, null, null, age(xmin)
  from pg_replication_slots
  where xmin is not null
)
select to_json(oldest)::text as holder
from (
  select kind,
  id,
  role,
  application,
  database,
  state,
  greatest(xid_age, xmin_age) as transactions,
  date_part('epoch', statement_timestamp() - since) * 1000::float8 as ms
  from holder
  where coalesce(
    since <= statement_timestamp() - $ms::float8 * interval '1 millisecond',
    xid_age >= $transactions::int
    or xmin_age >= $transactions::int
    and xmin_age > all(select xid_age from holder where xid_age is not null)
  )
  order by transactions desc, since, id
  limit 5
) as oldest

-- survey_waiting
select null::text as survey
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive pair as (
    (
      select queue, priority
      from {jobs}
      where finished_at is null and blockers = 0
      order by queue, priority
      limit 1
    )
    union all
    select next.queue, next.priority
    from pair
    cross join lateral (
      select queue, priority
      from {jobs}
      where finished_at is null and blockers = 0 and (queue, priority) > (pair.queue, pair.priority)
      order by queue, priority
      limit 1
    ) as next
  ),
  examined as materialized (
    select pair.queue, job.*
    from pair
    cross join lateral (
      (
        select *, row_number() over () = $limit::int as is_at_limit
        from (
          select id,
          name,
          attempts,
          max_attempts,
          available_at,
          started_at,
          last_error,
          status = 'queued'
          and blockers = 0
          and coalesce(
            waits_for = 'retry',
            attempts > 0
            and last_error is not null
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
            else '0' end end <= statement_timestamp()
          ) as is_retrying,
          case
          when lease_until <= statement_timestamp() then 'lost'
          when lease_until > statement_timestamp() then 'running'
          when case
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
          else '0' end end <= statement_timestamp() then 'due'
          else 'scheduled' end as state
          from {jobs}
          where queue = pair.queue
          and priority = pair.priority
          and finished_at is null
          and blockers = 0
          and available_at > statement_timestamp()
          order by available_at asc, id asc
          limit $limit::int
        ) as nearest
      )
      union all (
        select *, row_number() over () = least($limit::int, 2000) as is_at_limit
        from (
          select id,
          name,
          attempts,
          max_attempts,
          available_at,
          started_at,
          last_error,
          status = 'queued'
          and blockers = 0
          and coalesce(
            waits_for = 'retry',
            attempts > 0
            and last_error is not null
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
            else '0' end end <= statement_timestamp()
          ) as is_retrying,
          case
          when lease_until <= statement_timestamp() then 'lost'
          when lease_until > statement_timestamp() then 'running'
          when case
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
          else '0' end end <= statement_timestamp() then 'due'
          else 'scheduled' end as state
          from {jobs}
          where queue = pair.queue
          and priority = pair.priority
          and finished_at is null
          and blockers = 0
          and available_at <= statement_timestamp()
          order by available_at desc, id desc
          limit least($limit::int, 2000)
        ) as nearest
      )
    ) as job
  ),
  retry as materialized (
    select queue,
    name,
    id,
    attempts,
    max_attempts,
    available_at,
    started_at,
    coalesce(
      (
        select concat(
          coalesce(value #>> '{error,code}', value #>> '{error,name}'),
          ': ',
          split_part(left(value #>> '{error,message}', 500), chr(10), 1),
          ' (in step "',
          name,
          '")'
        )
        from {steps}
        where job_id = examined.id and ended_at is null and kind = 'retry'
        order by due_at, id
        limit 1
      ),
      examined.last_error,
      ''
    ) as last_error
    from examined
    where is_retrying
  ),
  retry_group as materialized (
    select distinct on (queue, name, error_hash) queue,
    name,
    error_hash,
    id,
    attempts,
    max_attempts,
    last_error,
    count(*) over alike as jobs,
    min(available_at) over alike as next_due_at
    from (
      select *,
      hashtextextended(
        left(
          regexp_replace(
            split_part(coalesce(last_error, ''), ' (in step "', 1),
            '[^][ "''(){}<>,;]*[0-9/@\\][^][ "''(){}<>,;]*',
            '',
            'g'
          ),
          200
        ) || case
        when last_error like '%status%'
        or last_error like '%code%'
        or last_error like '%HTTP%' then coalesce(substring(last_error, '(?:status|code|HTTP)[ :=]+([1-5][0-9][0-9])'), '')
        else '' end,
        0
      ) as error_hash
      from retry
    ) as hashed window alike as (partition by queue, name, error_hash)
    order by queue, name, error_hash, started_at desc nulls last, id desc
  )
  select json_build_object(
    'counts',
    (
      select coalesce(json_agg(counts), '[]')
      from (
        select queue,
        name,
        count(*) filter (where state = 'scheduled') as scheduled,
        count(*) filter (where is_retrying and state = 'scheduled') as "backingOff",
        count(*) filter (where is_retrying) as retrying
        from examined
        group by queue, name
      ) as counts
    ),
    'groups',
    (
      select coalesce(
        json_agg(
          json_build_object(
            'queue',
            queue,
            'name',
            name,
            'error',
            to_hex(error_hash),
            'jobs',
            jobs,
            'nextDueMs',
            date_part('epoch', next_due_at) * 1000::float8,
            'latest',
            json_build_object('id', id, 'attempts', attempts, 'maxAttempts', max_attempts, 'lastError', last_error)
          )
          order by jobs desc, id desc
        ),
        '[]'
      )
      from (select * from retry_group order by jobs desc, id desc limit 8) as largest
    ),
    'groupCount',
    (select count(*) from retry_group),
    'isAtLeast',
    exists (select from examined where is_at_limit)
  )::text as survey
) as uncompiled
limit 1000000

-- table_facts
select to_json(info)::text as info
from (
  select relation.relname as name,
  coalesce(reloptions, '{}') as settings,
  coalesce(
    (
      select json_agg(
        json_build_object(
          'name',
          entry.relname,
          'isValid',
          indisvalid
          and indisready,
          'columns',
          (
            select json_agg(attname)
            from pg_attribute
            where attrelid = indrelid
            and (
              attnum = any(indkey)
              or attnum in (
                select refobjsubid
                from pg_depend
                where classid = 'pg_class'::regclass::oid
                and objid = indexrelid
                and refclassid = 'pg_class'::regclass::oid
                and refobjid = indrelid
              )
            )
          )
        )
      )
      from pg_index
      join pg_class as entry on entry.oid = indexrelid
      where indrelid = relation.oid
    ),
    '[]'
  ) as indexes,
  coalesce(n_tup_upd, 0) as updates,
  coalesce(n_tup_hot_upd, 0) as "hotUpdates",
  coalesce(n_live_tup, 0) as "liveRows",
  coalesce(n_dead_tup, 0) as "deadRows",
  date_part('epoch', greatest(last_vacuum, last_autovacuum)) * 1000::float8 as "vacuumedAt"
  from pg_class as relation
  left join pg_stat_all_tables as stats on stats.relid = relation.oid
  where relation.relnamespace = (select oid from pg_namespace where nspname = $schema::text)
  and relation.relname = any($names::text::text[])
  and relkind in ('r', 'p')
) as info

-- update_jobs
with item as materialized (
  select requested.id, job.id as job_id
  from unnest($ids::text::bigint[]) as requested(id)
  left join lateral (
    select id
    from {jobs}
    where id = requested.id
    and status = 'queued'
    and attempts = 0
    and waits_for is null
    and (
      select id
      from {steps} as step
      where job_id = requested.id
      and not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = requested.id limit 1)
        ) is true
      )
      limit 1
    ) is null
    and coalesce(xmin::text = $version::text, true)
    for no key update skip locked
  ) as job on true
  where ($transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text)
),
changed as (
  update {jobs}
  set priority = coalesce($priority::smallint, priority),
  payload = case
  when id = $id::bigint then $payload::text::jsonb
  else payload end,
  payload_version = case
  when id = $id::bigint then 1
  else payload_version end,
  payload_edited_at = case
  when id = $id::bigint then statement_timestamp()
  else payload_edited_at end,
  input_hash = case
  when id = $id::bigint then case
  when idempotency_key is null
  or keep_key_ms is not null then input_hash end
  else input_hash end,
  tags = case
  when id = $id::bigint then ($tags::text)::jsonb
  else tags end,
  tag_hashes = case
  when id = $id::bigint then (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text(($tags::text)::jsonb)
  )
  else tag_hashes end,
  last_error = case
  when id = $id::bigint
  and (
    last_error like 'STORED_PAYLOAD_INVALID%'
    and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
  ) then null
  else last_error end,
  start_by = case
  when id = $id::bigint
  and payload_version = 0
  and trace_context is null then null
  else start_by end
  where id = any(array(select job_id from item where job_id is not null))
  returning id, queue, name, available_at
)
select item.id::text as id,
coalesce(
  case
  when item.id in (select id from changed where true) then 'updated' end,
  (
    select case
    when finished_at is not null then 'ended'
    when status = 'queued'
    and attempts = 0
    and waits_for is null
    and (
      select id
      from {steps} as step
      where job_id = item.id
      and not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = item.id limit 1)
        ) is true
      )
      limit 1
    ) is null then 'busy'
    else 'started' end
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
    from (select queue, name, count(*) as jobs, min(available_at) as due_at from changed group by queue, name) job_group
    cross join lateral (
      select id
      from {workers}
      where waiting
      and seen_at > statement_timestamp() - interval '30 seconds'
      and job_group.queue = any(queues)
      and job_group.name = any(names)
      and job_group.due_at <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'
      order by random()
      limit job_group.jobs + 1
    ) chosen
  ) worker
) as woken,
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from item

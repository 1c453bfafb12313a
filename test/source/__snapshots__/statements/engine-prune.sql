-- expire_deleted_keys
with page as materialized (
  select id,
  processed_at + nullif(
    coalesce(
      (
        (select $periods::text::jsonb) ->> (
          coalesce(
            case deleted_job_id
            when job_id then deleted_outcome end,
            case
            when pg_column_size(result) > 99 then null
            when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
          ) || ' ' || name
        )
      )::float8,
      case coalesce(
        case deleted_job_id
        when job_id then deleted_outcome end,
        case
        when pg_column_size(result) > 99 then null
        when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
      )
      when 'failed' then $failed_ms::float8
      when 'cancelled' then $cancelled_ms::float8 end
    ),
    3153600000000::float8
  ) * interval '1 millisecond' < coalesce(expires_at, 'infinity') as outlasts
  from {processedKeys}
  where id > coalesce(
    $after::bigint,
    (select (min(id)::float8 + (max(id) - min(id))::float8 * $fraction::float8)::bigint from {processedKeys})
  )
  order by id
  limit 5000
),
expiring as (
  update {processedKeys}
  set expires_at = processed_at + nullif(
    coalesce(
      (
        (select $periods::text::jsonb) ->> (
          coalesce(
            case deleted_job_id
            when job_id then deleted_outcome end,
            case
            when pg_column_size(result) > 99 then null
            when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
          ) || ' ' || name
        )
      )::float8,
      case coalesce(
        case deleted_job_id
        when job_id then deleted_outcome end,
        case
        when pg_column_size(result) > 99 then null
        when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
      )
      when 'failed' then $failed_ms::float8
      when 'cancelled' then $cancelled_ms::float8 end
    ),
    3153600000000::float8
  ) * interval '1 millisecond',
  deleted_outcome = coalesce(
    case deleted_job_id
    when job_id then deleted_outcome end,
    case
    when pg_column_size(result) > 99 then null
    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
  ),
  deleted_job_id = job_id
  where id = any(
    array(
      select locked.id
      from (
        table page
        union all (
          select id,
          processed_at + nullif(
            coalesce(
              (
                (select $periods::text::jsonb) ->> (
                  coalesce(
                    case deleted_job_id
                    when job_id then deleted_outcome end,
                    case
                    when pg_column_size(result) > 99 then null
                    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
                  ) || ' ' || name
                )
              )::float8,
              case coalesce(
                case deleted_job_id
                when job_id then deleted_outcome end,
                case
                when pg_column_size(result) > 99 then null
                when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
              )
              when 'failed' then $failed_ms::float8
              when 'cancelled' then $cancelled_ms::float8 end
            ),
            3153600000000::float8
          ) * interval '1 millisecond' < coalesce(expires_at, 'infinity') as outlasts
          from {processedKeys}
          order by id desc
          limit 5000
        )
      ) as found
      cross join lateral (
        select id
        from {processedKeys}
        where id = found.id
        and processed_at + nullif(
          coalesce(
            (
              (select $periods::text::jsonb) ->> (
                coalesce(
                  case deleted_job_id
                  when job_id then deleted_outcome end,
                  case
                  when pg_column_size(result) > 99 then null
                  when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
                ) || ' ' || name
              )
            )::float8,
            case coalesce(
              case deleted_job_id
              when job_id then deleted_outcome end,
              case
              when pg_column_size(result) > 99 then null
              when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
            )
            when 'failed' then $failed_ms::float8
            when 'cancelled' then $cancelled_ms::float8 end
          ),
          3153600000000::float8
        ) * interval '1 millisecond' < coalesce(expires_at, 'infinity')
        for no key update skip locked
      ) as locked
      where outlasts
    )
  )
  returning id
)
select case when count(*) = 5000 then max(id) else 0 end::text as next, exists (table expiring) as has_found
from page

-- find_old_job_names
with recursive oldest as (
  (
    select (outcome || ' ' || name) as kind, finished_at
    from {jobs}
    where (outcome || ' ' || name) > '' and finished_at is not null
    order by (outcome || ' ' || name), finished_at
    limit 1
  )
  union all
  select next.*
  from oldest
  cross join lateral (
    select (outcome || ' ' || name) as kind, finished_at
    from {jobs}
    where (outcome || ' ' || name) > oldest.kind and finished_at is not null
    order by (outcome || ' ' || name), finished_at
    limit 1
  ) as next
)
select kind,
(date_part('epoch', statement_timestamp()) - date_part('epoch', finished_at)) * 1000::float8 as age_ms
from oldest

-- find_old_jobs
select id, round(date_part('epoch', greatest(finished_at, 'epoch')) * 1000000::float8)::bigint as at_us
from {jobs}
where outcome = $outcome::text
and finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'
and (finished_at, id) > (
  coalesce('epoch'::timestamptz + $after_us::float8 * interval '1 microsecond', '-infinity'), $after_id::bigint
)
order by finished_at, id
limit $limit::int

-- find_old_jobs_by_name
select id, round(date_part('epoch', greatest(finished_at, 'epoch')) * 1000000::float8)::bigint as at_us
from {jobs}
where (outcome || ' ' || name) = $kind::text
and finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'
and (finished_at, id) > (
  coalesce('epoch'::timestamptz + $after_us::float8 * interval '1 microsecond', '-infinity'), $after_id::bigint
)
order by finished_at, id
limit $limit::int

-- find_old_processed_keys
select id, round(date_part('epoch', greatest(expires_at, 'epoch')) * 1000000::float8)::bigint as at_us
from {processedKeys}
where expires_at <= statement_timestamp()
and (expires_at, id) > (
  coalesce('epoch'::timestamptz + $after_us::float8 * interval '1 microsecond', '-infinity'), $after_id::bigint
)
order by expires_at, id
limit $limit::int

-- find_references
select string_agg(
  'not exists (select from ' || (pg_identify_object('pg_class'::regclass, conrelid, 0)).identity || ' as referrer where referrer.' || quote_ident(attname) || ' = old.id)',
  ' and '
  order by con.oid
) as conditions
from pg_catalog.pg_constraint as con
join pg_catalog.pg_attribute on attrelid = conrelid and attnum = conkey[1]
where contype = 'f'
and confrelid = pg_typeof(null::{jobs})::text::regclass::oid
and confdeltype in ('a', 'r')
and cardinality(conkey) = 1
and conparentid = 0::oid

-- find_unreferenced_jobs_10jlfcrag7hpb
select id
from unnest($ids::text::bigint[]) as old(id)
where not exists (select from pg_class)

-- prune_children
delete from {jobs}
where id = any(
  array(
    select row.id
    from unnest($ids::text::bigint[]) as old(id)
    cross join lateral (
      select id
      from {jobs} as candidate
      where id = old.id
      and (
        outcome = $outcome::text
        and finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'
      ) is true
      and parent_id is not null
      and (holds_key and outcome = 'failed' and blockers = 0) is not true
      and (
        candidate.outcome = 'cancelled'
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
        )
      ) is not true
      and (
        select id
        from {steps} as step
        where step.id = parent_id and (step.position is null or (step.has_failed and step.ended_at < finished_at))
        limit 1
      ) is null
      and (
        finished_at > statement_timestamp() - ((select retention -> 'jobs' from {limits} where queue = '') -> (outcome || ' ' || name) ->> 'ms')::float8 * interval '1 millisecond'
      ) is not true
      for update skip locked
    ) as row
  )
)
returning id

-- prune_jobs
delete from {jobs}
where id = any(
  array(
    select row.id
    from unnest($ids::text::bigint[]) as old(id)
    cross join lateral (
      select id
      from {jobs} as candidate
      where id = old.id
      and (
        outcome = $outcome::text
        and finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'
      ) is true
      and parent_id is null
      and (holds_key and outcome = 'failed' and blockers = 0) is not true
      and (
        candidate.outcome = 'cancelled'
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
        )
      ) is not true
      and (
        finished_at > statement_timestamp() - ((select retention -> 'jobs' from {limits} where queue = '') -> (outcome || ' ' || name) ->> 'ms')::float8 * interval '1 millisecond'
      ) is not true
      for update skip locked
    ) as row
  )
)
returning id

-- prune_jobs_by_name
delete from {jobs}
where id = any(
  array(
    select row.id
    from unnest($ids::text::bigint[]) as old(id)
    cross join lateral (
      select id
      from {jobs} as candidate
      where id = old.id
      and (
        (outcome || ' ' || name) = $kind::text
        and finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'
      ) is true
      and parent_id is null
      and (holds_key and outcome = 'failed' and blockers = 0) is not true
      and (
        candidate.outcome = 'cancelled'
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
        )
      ) is not true
      and (
        finished_at > statement_timestamp() - ((select retention -> 'jobs' from {limits} where queue = '') -> (outcome || ' ' || name) ->> 'ms')::float8 * interval '1 millisecond'
      ) is not true
      for update skip locked
    ) as row
  )
)
returning id

-- prune_jobs_to_journal
with deleted as (
  delete from {jobs}
  where id = any(
    array(
      select row.id
      from unnest($ids::text::bigint[]) as old(id)
      cross join lateral (
        select id
        from {jobs} as candidate
        where id = old.id
        and (
          outcome = $outcome::text
          and finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'
        ) is true
        and parent_id is null
        and (holds_key and outcome = 'failed' and blockers = 0) is not true
        and (
          candidate.outcome = 'cancelled'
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
          )
        ) is not true
        and (
          finished_at > statement_timestamp() - ((select retention -> 'jobs' from {limits} where queue = '') -> (outcome || ' ' || name) ->> 'ms')::float8 * interval '1 millisecond'
        ) is not true
        for update skip locked
      ) as row
    )
  )
  returning id,
  name,
  idempotency_key,
  queue,
  ordering_key,
  freed_key,
  attempts,
  created_at,
  started_at,
  finished_at,
  outcome,
  locked_by,
  tags,
  tag_hashes
),
deleted_entry as (
  insert into {journal} (
    id,
    queue,
    name,
    idempotency_key,
    ordering_key,
    attempts,
    created_at,
    started_at,
    finished_at,
    outcome,
    worker,
    tags,
    tag_hashes
  )
  select id,
  queue,
  name,
  coalesce(idempotency_key, freed_key),
  ordering_key,
  attempts,
  created_at,
  started_at,
  coalesce(finished_at, statement_timestamp()),
  coalesce(outcome, 'done'),
  locked_by,
  tags,
  tag_hashes
  from deleted
  on conflict (id) do update
  set id = -1 - floor(random() * 4503599627370496::float8)::bigint, reused_id = excluded.id
  returning reused_id
),
deleted_later_entry as (
  insert into {journal} (
    id,
    queue,
    name,
    idempotency_key,
    ordering_key,
    attempts,
    created_at,
    started_at,
    finished_at,
    outcome,
    worker,
    tags,
    tag_hashes
  )
  select id,
  queue,
  name,
  coalesce(idempotency_key, freed_key),
  ordering_key,
  attempts,
  created_at,
  started_at,
  coalesce(finished_at, statement_timestamp()),
  coalesce(outcome, 'done'),
  locked_by,
  tags,
  tag_hashes
  from deleted
  where id in (select reused_id from deleted_entry where reused_id is not null)
)
select id
from deleted

-- prune_output_of_jobs
with deleted as (
  delete from {output}
  where id = any(
    array(
      select owned.id
      from unnest($ids::text::bigint[]) as old(id)
      cross join lateral (select id from {output} where job_id = old.id offset 0) as owned
      where (select id from {jobs} where id = old.id limit 1) is null
      limit 10000
    )
  )
  returning id
)
select count(*)::int as deleted
from deleted

-- prune_processed_keys
delete from {processedKeys}
where id = any(
  array(
    select row.id
    from unnest($ids::text::bigint[]) as old(id)
    cross join lateral (
      select id
      from {processedKeys} as candidate
      where id = old.id and (expires_at <= statement_timestamp()) is true and true
      for update skip locked
    ) as row
  )
)
returning id

-- prune_steps_of_jobs
with deleted as (
  delete from {steps}
  where id = any(
    array(
      select owned.id
      from unnest($ids::text::bigint[]) as old(id)
      cross join lateral (select id from {steps} where job_id = old.id offset 0) as owned
      where (select id from {jobs} where id = old.id limit 1) is null
      limit 10000
    )
  )
  returning id
)
select count(*)::int as deleted
from deleted

-- read_retention
select (select retention::text from {limits} where queue = '') as retention,
round(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint as now_ms

-- store_retention
insert into {limits} as stored (queue, retention)
values ('', $retention::text::jsonb)
on conflict (queue) do update
set retention = excluded.retention
where stored.retention is not distinct from $previous::text::jsonb
returning queue

-- read_journal_0
select round(extract(epoch from finished_at) * 1000000::numeric) || '_' || id as cursor,
json_build_object(
  'id',
  job_id,
  'name',
  name,
  'queue',
  queue,
  'idempotencyKey',
  idempotency_key,
  'orderingKey',
  ordering_key,
  'tags',
  tags,
  'outcome',
  outcome,
  'attempts',
  attempts,
  'createdAt',
  extract(epoch from created_at) * 1000::numeric,
  'startedAt',
  extract(epoch from started_at) * 1000::numeric,
  'finishedAt',
  extract(epoch from finished_at) * 1000::numeric,
  'worker',
  worker
)::text as entry
from (
  (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    tags,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    coalesce(reused_id, id) as job_id,
    worker
    from {journal}
    where finished_at is not null
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    tags,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null and outcome = 'done'
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    tags,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null and outcome = 'failed'
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    tags,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null and outcome = 'cancelled'
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
) as finished
order by finished_at desc, id desc
limit $limit::int + 1

-- read_journal_1_id_key_beforeMs_after
select round(extract(epoch from finished_at) * 1000000::numeric) || '_' || id as cursor,
json_build_object(
  'id',
  job_id,
  'name',
  name,
  'queue',
  queue,
  'idempotencyKey',
  idempotency_key,
  'orderingKey',
  ordering_key,
  'tags',
  tags,
  'outcome',
  outcome,
  'attempts',
  attempts,
  'createdAt',
  extract(epoch from created_at) * 1000::numeric,
  'startedAt',
  extract(epoch from started_at) * 1000::numeric,
  'finishedAt',
  extract(epoch from finished_at) * 1000::numeric,
  'worker',
  worker
)::text as entry
from (
  (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    tags,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    coalesce(reused_id, id) as job_id,
    worker
    from {journal}
    where finished_at is not null
    and name = $name0::text
    and (id = $id::bigint or (id < 0 and reused_id = $id::bigint))
    and idempotency_key = $key::text
    and finished_at < to_timestamp($beforeMs::float8 / 1000::float8)
    and (finished_at, id) < (
      'epoch'::timestamptz + split_part($after::text, '_', 1)::float8 * interval '1 microsecond',
      split_part($after::text, '_', 2)::bigint
    )
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    tags,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null
    and outcome = 'done'
    and name = $name0::text
    and id = $id::bigint
    and idempotency_key = $key::text
    and finished_at < to_timestamp($beforeMs::float8 / 1000::float8)
    and (finished_at, id) < (
      'epoch'::timestamptz + split_part($after::text, '_', 1)::float8 * interval '1 microsecond',
      split_part($after::text, '_', 2)::bigint
    )
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    tags,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null
    and outcome = 'failed'
    and name = $name0::text
    and id = $id::bigint
    and idempotency_key = $key::text
    and finished_at < to_timestamp($beforeMs::float8 / 1000::float8)
    and (finished_at, id) < (
      'epoch'::timestamptz + split_part($after::text, '_', 1)::float8 * interval '1 microsecond',
      split_part($after::text, '_', 2)::bigint
    )
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    tags,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null
    and outcome = 'cancelled'
    and name = $name0::text
    and id = $id::bigint
    and idempotency_key = $key::text
    and finished_at < to_timestamp($beforeMs::float8 / 1000::float8)
    and (finished_at, id) < (
      'epoch'::timestamptz + split_part($after::text, '_', 1)::float8 * interval '1 microsecond',
      split_part($after::text, '_', 2)::bigint
    )
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
) as finished
order by finished_at desc, id desc
limit $limit::int + 1

-- read_tagged_journal_1
select null::text as cursor, null::text as entry
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select round(extract(epoch from finished_at) * 1000000::numeric) || '_' || id as cursor,
  json_build_object(
    'id',
    job_id,
    'name',
    name,
    'queue',
    queue,
    'idempotencyKey',
    idempotency_key,
    'orderingKey',
    ordering_key,
    'tags',
    tags,
    'outcome',
    outcome,
    'attempts',
    attempts,
    'createdAt',
    extract(epoch from created_at) * 1000::numeric,
    'startedAt',
    extract(epoch from started_at) * 1000::numeric,
    'finishedAt',
    extract(epoch from finished_at) * 1000::numeric,
    'worker',
    worker
  )::text as entry
  from (
    (
      select id,
      name,
      queue,
      idempotency_key,
      ordering_key,
      tags,
      outcome,
      attempts,
      created_at,
      started_at,
      finished_at,
      coalesce(reused_id, id) as job_id,
      worker
      from {journal}
      where id = any(
        array(
          with recursive walk as (
            select is_indexed, newest as section, oldest, '{}'::bigint[] as ids, 0::bigint as confirmed
            from (
              select is_indexed,
              newest,
              case
              when is_indexed then greatest((select min(id) from {journal}) >> 15, newest - 1023)
              else newest end as oldest
              from (
                select exists (
                  select
                  from pg_class as tagged
                  join pg_index on indrelid = tagged.oid
                  where tagged.oid = (select typrelid from pg_type where oid = pg_typeof(null::{journal})::oid)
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
                from {journal}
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
                    from {journal}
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
                    from {journal}
                    where not is_indexed
                    and tags @> (select $tags::text::jsonb)
                    and array_position((select $outcomes::text::text[]), outcome) is not null offset 0
                  ) as job
                  where job.tags @> (select $tags::text::jsonb)
                  and job.id < $beforeId::bigint
                  and true
                  and name in ($name0::text)
                ) as job
                order by id desc
                limit $limit::int + 1
              ) as newest
            ) as found
            where walk.confirmed < $limit::int + 1 and walk.section >= walk.oldest
          )
          select id
          from walk, unnest(ids) as id
          order by id desc
          limit $limit::int + 1
        )
      )
    )
    union all (
      select id,
      name,
      queue,
      idempotency_key,
      ordering_key,
      tags,
      outcome,
      attempts,
      created_at,
      started_at,
      finished_at,
      id,
      locked_by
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
                  and true
                  and name in ($name0::text)
                ) as job
                order by id desc
                limit $limit::int + 1
              ) as newest
            ) as found
            where walk.confirmed < $limit::int + 1 and walk.section >= walk.oldest
          )
          select id
          from walk, unnest(ids) as id
          order by id desc
          limit $limit::int + 1
        )
      )
    )
  ) as finished
  order by id desc
  limit $limit::int + 1
) as uncompiled
limit 1000000

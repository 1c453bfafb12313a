-- look_at_jobs_check
with requested as materialized (select unnest($ids::text::bigint[]) as id),
existing as materialized (
  select id, status
  from {jobs} as job
  where id = any(array(select id from requested))
  and not (
    case
    when (select $known::text::jsonb) -> id::text ->> 1 is not null then (
      select (name, idempotency_key) is distinct from (job.name, job.idempotency_key)
      from {processedKeys}
      where name = (select $known::text::jsonb) -> job.id::text ->> 0
      and idempotency_key = (select $known::text::jsonb) -> job.id::text ->> 1
      and job_id = job.id
      limit 1
    ) end is true
  )
),
missing as materialized (
  select id, (select $known::text::jsonb) -> id::text as known
  from requested
  where (select count(*) from existing) < $count::int and id not in (select id from existing)
),
found as materialized (
  select job.*
  from (
    select id
    from existing
    where status not in ('queued', 'running') or id in (select unnest($include_unfinished::text::bigint[]))
  ) as reported
  cross join lateral (
    select id,
    status,
    name,
    idempotency_key as key,
    case
    when started_at is not null
    and (
      progress -> 'run' = to_jsonb(lease_version)
      or (
        progress -> 'isDurable' = 'true'
        or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
      )
    ) then progress end as progress,
    case
    when status = 'done' then result end as result,
    true as has_result,
    last_error as error,
    null::bigint as created_us,
    (select has_column_privilege($table::text, 'created_at', 'select')) as may_read_created_at,
    null::json as thrown,
    (select has_column_privilege($table::text, 'error_history', 'select')) as may_read_errors,
    false as needs_deletions,
    case
    when status = 'queued' then lease_version > 0
    when status = 'running' then lease_version > 1
    else false end as may_wait_for_children,
    (
      select json_build_object(
        'deniedRole',
        case
        when not (
          has_column_privilege($table::text, 'tags', 'select')
          and has_column_privilege($table::text, 'context', 'select')
        ) then quote_ident(current_user) end
      )
    ) as owner
    from {jobs}
    where id = reported.id
    limit 1
  ) as job
  union all
  select missing.id,
  deleted.status,
  deleted.name,
  null,
  null,
  deleted.result,
  deleted.has_result,
  null,
  (extract(epoch from deleted.created_at) * 1000000::numeric)::bigint,
  false,
  null,
  false,
  deleted.has_result
  and deleted.result is null
  and exists (
    select
    from pg_catalog.pg_attribute
    where attrelid = pg_typeof(null::{processedKeys})::text::regclass::oid
    and attname = 'deleted_outcome'
    and has_column_privilege(attrelid, attnum, 'select')
  )
  and exists (
    select
    from pg_catalog.pg_attribute
    where attrelid = pg_typeof(null::{processedKeys})::text::regclass::oid
    and attname = 'deleted_job_id'
    and has_column_privilege(attrelid, attnum, 'select')
  ),
  false,
  deleted.extra
  from missing
  left join lateral (
    select name,
    coalesce(deleted_as, 'done') as status,
    case
    when deleted_as is null then result end as result,
    deleted_as is null as has_result,
    null::timestamptz as created_at,
    extra
    from (
      select name,
      result,
      deleted_as,
      count(*) over () as match_count,
      json_build_object('name', name, 'keys', array[idempotency_key]) as extra
      from (
        select name,
        idempotency_key,
        result,
        case
        when pg_column_size(result) > 99 then null
        when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end as deleted_as
        from {processedKeys}
        where job_id = missing.id offset 0
      ) as by_id
      where (
        known is null
        or (
          name = known ->> 0
          and (
            known -> 1 is null
            or (idempotency_key = known ->> 1 or pg_catalog.starts_with(idempotency_key, (known ->> 1) || ' freed '))
          )
        )
      )
    ) as processed
    where match_count = 1
    limit 1
  ) as deleted on true
)
select to_json(found)::text as job, null as writers, null as may_read_journal
from found
union all
select null,
case
when not pg_is_in_recovery() then (
  select coalesce(json_agg(distinct case when pid is null then 'prepared' else virtualtransaction end), '[]')
  from pg_locks
  where locktype = 'relation'
  and mode = 'RowExclusiveLock'
  and granted
  and relation = $table::text::regclass::oid
  and database = (select oid from pg_database where datname = current_database())
)::text end,
has_table_privilege($journal::text, 'select')
where exists (select from found where status is null)
union all
select null, null, has_table_privilege($journal::text, 'select')
where not exists (select from found where status is null)
and exists (select from found where owner -> 'keys' is not null and owner -> 'tag' is null)

-- look_at_jobs_read_and_output_and_journal_with_times_errors_deletions
select polled.*, null as page
from (
  with requested as materialized (select unnest($ids::text::bigint[]) as id),
  existing as materialized (
    select id, status
    from {jobs} as job
    where id = any(array(select id from requested))
    and not (
      case
      when (select $known::text::jsonb) -> id::text ->> 1 is not null then (
        select (name, idempotency_key) is distinct from (job.name, job.idempotency_key)
        from {processedKeys}
        where name = (select $known::text::jsonb) -> job.id::text ->> 0
        and idempotency_key = (select $known::text::jsonb) -> job.id::text ->> 1
        and job_id = job.id
        limit 1
      ) end is true
    )
  ),
  missing as materialized (
    select id, (select $known::text::jsonb) -> id::text as known
    from requested
    where (select count(*) from existing) < $count::int and id not in (select id from existing)
  ),
  found as materialized (
    select job.*
    from (
      select id
      from existing
      where status not in ('queued', 'running') or id in (select unnest($include_unfinished::text::bigint[]))
    ) as reported
    cross join lateral (
      select id,
      status,
      name,
      idempotency_key as key,
      case
      when started_at is not null
      and (
        progress -> 'run' = to_jsonb(lease_version)
        or (
          progress -> 'isDurable' = 'true'
          or (available_at >= '2110-01-01 00:00+00' and available_at < '2310-01-01 00:00+00')
        )
      ) then progress end as progress,
      case
      when status = 'done' then result end as result,
      true as has_result,
      last_error as error,
      (extract(epoch from created_at) * 1000000::numeric)::bigint as created_us,
      (select has_column_privilege($table::text, 'created_at', 'select')) as may_read_created_at,
      case
      when status = 'failed'
      and error_history is not null then (
        with recursive chain as (
          select error_history -> -1 as error, 0 as depth
          union all
          select error -> 'cause', depth + 1
          from chain
          where error -> 'cause' is not null and depth < 5
        )
        select json_strip_nulls(
          json_agg(
            json_build_object(
              'name',
              coalesce(left(error ->> 'name', 100), 'Error'),
              'message',
              left(error ->> 'message', 2000),
              'code',
              left(error ->> 'code', 100),
              'step',
              left(error ->> 'step', 1024)
            )
            order by depth
          )
        )
        from chain
        where error ->> 'message' is not null
      ) end as thrown,
      (select has_column_privilege($table::text, 'error_history', 'select')) as may_read_errors,
      false as needs_deletions,
      case
      when status = 'queued' then lease_version > 0
      when status = 'running' then lease_version > 1
      else false end as may_wait_for_children,
      json_build_object('name', name, 'keys', array[idempotency_key, ordering_key], 'tag', tags ->> 'tenant', 'context', context) as owner
      from {jobs}
      where id = reported.id
      limit 1
    ) as job
    union all
    select missing.id,
    deleted.status,
    deleted.name,
    null,
    null,
    deleted.result,
    deleted.has_result,
    null,
    (extract(epoch from deleted.created_at) * 1000000::numeric)::bigint,
    false,
    null,
    false,
    false,
    false,
    deleted.extra
    from missing
    left join lateral (
      select name,
      coalesce(deleted_as, 'done') as status,
      case
      when deleted_as is null then result end as result,
      deleted_as is null as has_result,
      null::timestamptz as created_at,
      extra
      from (
        select name,
        result,
        deleted_as,
        count(*) over () as match_count,
        coalesce(
          (
            select json_build_object('name', name, 'keys', array[idempotency_key, ordering_key], 'tag', tags ->> 'tenant')
            from {journal}
            where id = missing.id and name = by_id.name and pg_catalog.starts_with(by_id.idempotency_key, idempotency_key)
            limit 1
          ),
          json_build_object('name', name, 'keys', array[idempotency_key])
        ) as extra
        from (
          select name,
          idempotency_key,
          result,
          coalesce(
            case deleted_job_id
            when job_id then deleted_outcome end,
            case
            when pg_column_size(result) > 99 then null
            when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
          ) as deleted_as
          from {processedKeys}
          where job_id = missing.id offset 0
        ) as by_id
        where (
          known is null
          or (
            name = known ->> 0
            and (
              known -> 1 is null
              or (idempotency_key = known ->> 1 or pg_catalog.starts_with(idempotency_key, (known ->> 1) || ' freed '))
            )
          )
        )
      ) as processed
      where match_count = 1
      union all
      select name,
      outcome,
      null,
      false,
      created_at,
      json_build_object('name', name, 'keys', array[idempotency_key, ordering_key], 'tag', tags ->> 'tenant')
      from {journal}
      where id = missing.id and (known ->> 1 is null or idempotency_key = known ->> 1)
      limit 1
    ) as deleted on true
  )
  select to_json(found)::text as job, null as writers, null as may_read_journal
  from found
  union all
  select null,
  case
  when not pg_is_in_recovery() then (
    select coalesce(json_agg(distinct case when pid is null then 'prepared' else virtualtransaction end), '[]')
    from pg_locks
    where locktype = 'relation'
    and mode = 'RowExclusiveLock'
    and granted
    and relation = $table::text::regclass::oid
    and database = (select oid from pg_database where datname = current_database())
  )::text end,
  has_table_privilege($journal::text, 'select')
  where exists (select from found where status is null)
  union all
  select null, null, has_table_privilege($journal::text, 'select')
  where not exists (select from found where status is null)
  and exists (select from found where owner -> 'keys' is not null and owner -> 'tag' is null)
) as polled
union all
select null, null, null, page
from (
  select null::text as page
  from (select generate_series(1, 1000000000000000) where (select false)) as nothing
  union all
  select *
  from (
    select page
    from (
      select reader.id as job_id,
      json_build_array(
        reader.key,
        last_read is null,
        page.has_more,
        coalesce(page.page_rows, '[]'),
        (
          select notes
          from {output}
          where job_id = reader.id and job_created_at = job.created_at
          order by lease_version, number
          limit 1
        )
      )::text as page
      from json_to_recordset($readers::text::json) as reader (key text, id bigint, version int, number int, written_us bigint, max_rows int, max_bytes int)
      cross join lateral (
        select coalesce(
          (select created_at from {jobs} where id = reader.id limit 1),
          (select max(job_created_at) from {output} where job_id = reader.id)
        ) as created_at offset 0
      ) as job
      left join lateral (
        select lease_version, number
        from {output}
        where job_id = reader.id
        and job_created_at = job.created_at
        and lease_version = reader.version
        and number = reader.number
        and (extract(epoch from written_at) * 1000000::numeric)::bigint = reader.written_us
        limit 1
      ) as last_read on true
      cross join lateral (
        select bool_or(not fits) is true as has_more,
        json_agg(
          json_build_array(
            lease_version,
            number,
            (extract(epoch from written_at) * 1000000::numeric)::bigint,
            chunks_from,
            chunks,
            is_cut
          )
          order by lease_version, number
        ) filter (where fits) as page_rows
        from (
          select lease_version,
          number,
          written_at,
          chunks_from,
          chunks,
          is_cut,
          row_number() over so_far = 1
          or row_number() over so_far <= reader.max_rows
          and coalesce(sum(octet_length(chunks)) over so_far, 0) <= reader.max_bytes as fits
          from {output}
          where job_id = reader.id
          and job_created_at = job.created_at
          and (lease_version, number) > (coalesce(last_read.lease_version, -1), coalesce(last_read.number, -1)) window so_far as (order by lease_version, number rows unbounded preceding)
          order by lease_version, number
          limit reader.max_rows + 1
        ) as next_rows
      ) as page
      where page.page_rows is not null or (last_read is null and reader.version is not null)
    ) as pages
    where (
      select case
      when (select $known::text::jsonb) -> id::text ->> 1 is not null then (
        select (name, idempotency_key) is distinct from (job.name, job.idempotency_key)
        from {processedKeys}
        where name = (select $known::text::jsonb) -> job.id::text ->> 0
        and idempotency_key = (select $known::text::jsonb) -> job.id::text ->> 1
        and job_id = job.id
        limit 1
      ) end is true
      from {jobs} as job
      where id = pages.job_id
      limit 1
    ) is not true
  ) as uncompiled
  limit 1000000
) as pages

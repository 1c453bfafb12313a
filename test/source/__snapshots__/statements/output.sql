-- load_output
with job as materialized (
  select created_at
  from {jobs}
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
),
step as materialized (
  select kind, name, ended_at
  from {steps} as step
  where job_id = $id::bigint
  and not (
    (
      coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = $id::bigint limit 1)
    ) is true
  )
)
select (
  select json_agg(
    json_build_object(
      'from',
      chunks_from,
      'chunks',
      chunks,
      'log',
      log,
      'notes',
      notes,
      'isBeforeStart',
      (written_at < (select max(ended_at) from step where kind = 'start')) is true
    )
    order by lease_version, number
  )::text
  from {output}
  where job_id = $id::bigint and job_created_at = (select created_at from job)
) as earlier,
(
  select coalesce(json_agg(name) filter (where kind = 'step'), '[]')::text
  from step
  where kind <> 'start'
  having count(*) > 0
) as steps

-- may_use_output
select bool_and(has_table_privilege(to_regclass($table::text)::oid, privilege)) as allowed
from unnest($privileges::text::text[]) as privilege

-- prune_output
with recursive writer as (
  select 1 as nth, *
  from (
    select job_id, job_created_at
    from {output}
    where job_id > $after::bigint
    order by job_id, job_created_at
    limit 1
  ) as first
  union all
  select nth + 1, later.*
  from writer
  cross join lateral (
    select job_id, job_created_at
    from {output}
    where (job_id, job_created_at) > (writer.job_id, writer.job_created_at)
    order by job_id, job_created_at
    limit 1
  ) as later
  where nth < 2000
),
deleted as (
  delete from {output}
  where id = any(
    array(
      select old.id
      from writer
      cross join lateral (select id from {output} where job_id = writer.job_id and job_created_at = writer.job_created_at offset 0) as old
      where (select created_at from {jobs} where id = writer.job_id limit 1) is distinct from writer.job_created_at
      and (
        select written_at
        from {output}
        where job_id = writer.job_id and job_created_at = writer.job_created_at
        order by lease_version desc, number desc
        limit 1
      ) < statement_timestamp() - interval '600000 milliseconds'
      limit 10000
    )
  )
  returning id
)
select (select job_id::text from writer where nth = 2000) as last,
(select count(*) from deleted)::int as deleted,
(select job_id from {output} order by job_id desc limit 1)::text as max

-- read_output
select null::text as output
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with job_rows as materialized (
    select lease_version,
    number,
    chunks_from,
    chunk_count,
    is_cut,
    chunks,
    log,
    least(chunk_count, min(chunks_from) over later - chunks_from) as kept
    from {output}
    where job_id = $id::bigint
    and job_created_at = coalesce(
      (select created_at from {jobs} where id = $id::bigint limit 1),
      (select max(job_created_at) from {output} where job_id = $id::bigint)
    ) window later as (order by lease_version desc, number desc rows between unbounded preceding and 1 preceding)
  ),
  live_rows as (
    select chunks_from,
    chunks,
    kept,
    sum(octet_length(chunks) - 1) filter (where kept = chunk_count) over earlier as bytes_before
    from job_rows
    where chunks_from is not null
    and kept > 0 window earlier as (order by chunks_from rows between unbounded preceding and 1 preceding)
  )
  select json_build_object(
    'count',
    (select coalesce(sum(kept), 0) from live_rows),
    'isCut',
    (select is_cut from job_rows where chunks_from is not null order by lease_version desc, number desc limit 1) is true,
    'rows',
    array(
      select json_build_array(chunks, kept)
      from live_rows
      where coalesce(bytes_before, 0) < $bytes::int
      order by chunks_from
    ),
    'logs',
    array(select log from job_rows where log is not null order by lease_version, number)
  )::text as output
) as uncompiled
limit 1000000

-- write_output
with flushing as materialized (
  select item.*, job.*
  from jsonb_to_recordset($items::text::jsonb) as item(nth int, id bigint, version int, claimed_us float8, flushed jsonb, replaces boolean)
  left join lateral (
    select created_at, tags ->> 'tenant' as tag, cancel_requested_at is not null as is_cancelled
    from {jobs}
    where id = item.id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    for no key update skip locked
  ) as job on true
),
written as (
  insert into {output} (
    job_id,
    job_created_at,
    written_at,
    lease_version,
    number,
    chunks_from,
    chunk_count,
    is_cut,
    chunks,
    log,
    notes
  )
  select id,
  created_at,
  statement_timestamp(),
  version,
  number,
  "from",
  count,
  "isCut",
  chunks,
  log,
  case
  when number = 0
  and tag is not null
  and (notes is null or notes = '{"tenant":null}') then '{"tenant":' || to_json(tag)::text || '}'
  else notes end
  from flushing,
  jsonb_to_recordset(flushed) as entry(number int, "from" int, count int, "isCut" boolean, chunks text, log text, notes text)
  where created_at is not null
  on conflict (job_id, job_created_at, lease_version, number) do nothing
),
replaced as (
  delete from {output}
  where id = any(
    array(
      select old.id
      from flushing
      cross join lateral (
        select id
        from {output}
        where job_id = flushing.id and job_created_at = flushing.created_at and lease_version < version offset 0
      ) as old
      where replaces
    )
  )
)
select nth,
case
when is_cancelled then 'cancelled'
else coalesce(
  (
    select 'locked'
    from {jobs}
    where id = item.id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    limit 1
  ),
  'lost'
) end as result
from flushing as item
where is_cancelled is not false

-- write_output_in_transaction
with flushing as materialized (
  select item.*, job.*
  from jsonb_to_recordset($items::text::jsonb) as item(nth int, id bigint, version int, claimed_us float8, flushed jsonb, replaces boolean)
  left join lateral (
    select created_at, tags ->> 'tenant' as tag, cancel_requested_at is not null as is_cancelled
    from {jobs}
    where id = item.id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    for no key update
  ) as job on true
),
written as (
  insert into {output} (
    job_id,
    job_created_at,
    written_at,
    lease_version,
    number,
    chunks_from,
    chunk_count,
    is_cut,
    chunks,
    log,
    notes
  )
  select id,
  created_at,
  statement_timestamp(),
  version,
  number,
  "from",
  count,
  "isCut",
  chunks,
  log,
  case
  when number = 0
  and tag is not null
  and (notes is null or notes = '{"tenant":null}') then '{"tenant":' || to_json(tag)::text || '}'
  else notes end
  from flushing,
  jsonb_to_recordset(flushed) as entry(number int, "from" int, count int, "isCut" boolean, chunks text, log text, notes text)
  where created_at is not null
  on conflict (job_id, job_created_at, lease_version, number) do nothing
),
replaced as (
  delete from {output}
  where id = any(
    array(
      select old.id
      from flushing
      cross join lateral (
        select id
        from {output}
        where job_id = flushing.id and job_created_at = flushing.created_at and lease_version < version offset 0
      ) as old
      where replaces
    )
  )
)
select nth,
case
when is_cancelled then 'cancelled'
else coalesce(
  (
    select 'locked'
    from {jobs}
    where id = item.id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    limit 1
  ),
  'lost'
) end as result
from flushing as item
where is_cancelled is not false

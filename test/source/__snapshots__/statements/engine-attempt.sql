-- avoid_table_scans
select scans,
jit,
set_config('enable_seqscan', 'off', true) as new_scans,
set_config('jit', 'off', true) as new_jit
from (select current_setting('enable_seqscan') as scans, current_setting('jit') as jit offset 0) as previous

-- guard
with done as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id
)
select
where (coalesce((select 't' from done), 'drizzle_queue: lease lost'))::boolean

-- guard_storing
with done as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null,
  result = coalesce($result::text::jsonb, result),
  progress = coalesce($progress::text::jsonb, progress)
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id
)
select
where (coalesce((select 't' from done), 'drizzle_queue: lease lost'))::boolean

-- guard_with_key
with done as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id, name, idempotency_key, input_hash, keep_key_ms, result
) ,
recorded as (
  insert into {processedKeys} as processed (name, idempotency_key, job_id, input_hash, result, processed_at, expires_at)
  select name,
  case
  when keep_key_ms = 0 then idempotency_key || ' freed ' || pg_catalog.gen_random_uuid()
  else idempotency_key end,
  id,
  input_hash,
  result,
  statement_timestamp(),
  statement_timestamp() + coalesce(
    keep_key_ms::float8 * interval '1 millisecond' + interval '24 hours',
    $processed_keys_ms::float8 * interval '1 millisecond'
  )
  from done
  where idempotency_key is not null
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
  returning job_id
)
select
where (
  coalesce(
    (
      select case
      when idempotency_key is null
      or exists (select from recorded) then 't'
      else 'drizzle_queue: already processed' end
      from done
    ),
    'drizzle_queue: lease lost'
  )
)::boolean

-- guard_with_key_storing
with done as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null,
  result = coalesce($result::text::jsonb, result),
  progress = coalesce($progress::text::jsonb, progress)
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id, name, idempotency_key, input_hash, keep_key_ms, result
) ,
recorded as (
  insert into {processedKeys} as processed (name, idempotency_key, job_id, input_hash, result, processed_at, expires_at)
  select name,
  case
  when keep_key_ms = 0 then idempotency_key || ' freed ' || pg_catalog.gen_random_uuid()
  else idempotency_key end,
  id,
  input_hash,
  result,
  statement_timestamp(),
  statement_timestamp() + coalesce(
    keep_key_ms::float8 * interval '1 millisecond' + interval '24 hours',
    $processed_keys_ms::float8 * interval '1 millisecond'
  )
  from done
  where idempotency_key is not null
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
  returning job_id
)
select
where (
  coalesce(
    (
      select case
      when idempotency_key is null
      or exists (select from recorded) then 't'
      else 'drizzle_queue: already processed' end
      from done
    ),
    'drizzle_queue: lease lost'
  )
)::boolean

-- in_transaction
select 1
where pg_current_xact_id_if_assigned()::text = $id::text

-- locate_jobs
select ctid::text as location
from {jobs}
where id = any($job_ids::text::bigint[])
and lease_version = (select $job_versions::text::int[])[width_bucket(id, (select $job_first_ids::text::bigint[]))]
and started_at = 'epoch'::timestamptz + (select $job_claimed_us::text::float8[])[width_bucket(id, (select $job_first_ids::text::bigint[]))] * interval '1 microsecond'
and status = 'running'

-- lock_jobs
with locked as materialized (
  select id
  from {jobs}
  where ctid = any($locations::text::tid[])
  and (
    id = any($job_ids::text::bigint[])
    and lease_version = (select $job_versions::text::int[])[width_bucket(id, (select $job_first_ids::text::bigint[]))]
    and started_at = 'epoch'::timestamptz + (select $job_claimed_us::text::float8[])[width_bucket(id, (select $job_first_ids::text::bigint[]))] * interval '1 microsecond'
    and status = 'running'
  ) is true
  order by id + 0
  for no key update
)
select id::text as id,
set_config('enable_seqscan', $scans::text, true) as scans,
set_config('jit', $jit::text, true) as jit
from locked

-- open_transaction
select state = 'idle in transaction' as is_idle
from pg_catalog.pg_stat_get_activity(case pg_catalog.set_config('role', 'none', true) when 'none' then $pid::int end)
where backend_xid = $id::text::xid8::xid
union all
select false
where pg_catalog.pg_is_in_recovery()

-- read_evidence
select case
when job.is_done is null then coalesce(
  (
    select 'locked'
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    limit 1
  ),
  'unknown'
)
when item.kind is null
and job.is_done then 'committed'
else 'none' end as status,
null::text as value
from unnest(
  $ids::text::bigint[],
  $versions::text::int[],
  $claimed_us::text::float8[],
  $kinds::text::text[],
  $names::text::text[]
) with ordinality as item(job_id, version, claimed_us, kind, name, nth)
left join lateral (
  select status = 'done' as is_done
  from {jobs}
  where id = item.job_id
  and lease_version = item.version
  and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
  for key share skip locked
) as job on true
order by nth

-- read_evidence_of_steps
select case
when job.is_done is null then coalesce(
  (
    select 'locked'
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    limit 1
  ),
  'unknown'
)
when item.kind is null
and job.is_done
or step.id is not null then 'committed'
else 'none' end as status,
step.value::text as value
from unnest(
  $ids::text::bigint[],
  $versions::text::int[],
  $claimed_us::text::float8[],
  $kinds::text::text[],
  $names::text::text[]
) with ordinality as item(job_id, version, claimed_us, kind, name, nth)
left join lateral (
  select status = 'done' as is_done
  from {jobs}
  where id = item.job_id
  and lease_version = item.version
  and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
  for key share skip locked
) as job on true
left join lateral (select id, value from {steps} where job_id = item.job_id and kind = item.kind and name = item.name limit 1) as step on true
order by nth

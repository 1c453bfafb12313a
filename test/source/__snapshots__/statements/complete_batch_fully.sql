with completed as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null ,
  result = coalesce((select $results::text::jsonb) -> id::text, result),
  progress = coalesce((select $progress::text::jsonb) -> id::text, progress)
  where id = any((select $batch_ids::text::bigint[])::bigint[])
  and lease_version = (select $batch_versions::text::int[])[width_bucket(id, (select $batch_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $batch_claimed_us::text::float8[])[width_bucket(id, (select $batch_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id,
  name,
  coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key,
  input_hash,
  keep_key_ms,
  result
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
  from completed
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
  case pg_xact_status($xid::text::xid8)
  when 'aborted' then 'drizzle_queue: rolled back'
  else coalesce(
    (
      select 'drizzle_queue: already processed ' || string_agg(id::text, ',')
      from completed
      where idempotency_key is not null and id not in (select job_id from recorded)
    ),
    (select case count(*) when $count::int then 't' else 'drizzle_queue: lease lost' end from completed)
  ) end
)::boolean

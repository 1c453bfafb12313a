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
  case pg_xact_status($xid::text::xid8)
  when 'aborted' then 'drizzle_queue: rolled back'
  else coalesce(
    (
      select case
      when idempotency_key is null
      or exists (select from recorded) then 't'
      else 'drizzle_queue: already processed' end
      from done
    ),
    'drizzle_queue: lease lost'
  ) end
)::boolean

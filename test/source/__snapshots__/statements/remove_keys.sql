with remove_item as materialized (
  select ctid
  from only {jobs}
  where id = any($remove_ids::text::bigint[])
  and lease_version = (select $remove_versions::text::int[])[width_bucket(id, (select $remove_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $remove_claimed_us::text::float8[])[width_bucket(id, (select $remove_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for update skip locked
),remove_job as (
  delete from only {jobs} as job
  where ctid = any(array(select ctid from remove_item))
  returning id,
  name,
  coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key,
  input_hash,
  keep_key_ms,
  result,
  status
),recorded as (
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
  from (select id, name, idempotency_key, input_hash, keep_key_ms, result, status from remove_job) as job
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
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then 'settled'
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $remove_versions::text::int[])[width_bucket(id, (select $remove_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $remove_claimed_us::text::float8[])[width_bucket(id, (select $remove_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($remove_ids::text::bigint[]) as item(id)
    where (select count(*) from remove_job) < $remove_count::int and item.id not in (select id from remove_job)
  ) as item
)
select tagged_row
from unsettled

-- complete
with complete_item as materialized (
  select ctid
  from only {jobs}
  where id = any($complete_ids::text::bigint[])
  and lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),complete_job as (
  update only {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null
  where ctid = any(array(select ctid from complete_item))
  returning id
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
          lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($complete_ids::text::bigint[]) as item(id)
    where (select count(*) from complete_job) < $complete_count::int
    and item.id not in (select id from complete_job)
  ) as item
)
select tagged_row
from unsettled

-- complete_details
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
complete_item as materialized (
  select ctid
  from only {jobs}
  where id = any($complete_ids::text::bigint[])
  and lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),complete_job as (
  update only {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null,
  result = coalesce(((select by_id from settlement_fields) -> job.id::text -> 'result'), result),
  progress = coalesce((select $progress::text::jsonb) -> job.id::text, progress)
  where ctid = any(array(select ctid from complete_item))
  returning id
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
          lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($complete_ids::text::bigint[]) as item(id)
    where (select count(*) from complete_job) < $complete_count::int
    and item.id not in (select id from complete_job)
  ) as item
)
select tagged_row
from unsettled

-- complete_keys
with complete_item as materialized (
  select ctid
  from only {jobs}
  where id = any($complete_ids::text::bigint[])
  and lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),complete_job as (
  update only {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null
  where ctid = any(array(select ctid from complete_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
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
  from (select id, name, idempotency_key, input_hash, keep_key_ms, result, status from complete_job) as job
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
          lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($complete_ids::text::bigint[]) as item(id)
    where (select count(*) from complete_job) < $complete_count::int
    and item.id not in (select id from complete_job)
  ) as item
)
select tagged_row
from unsettled

-- complete_keys_details
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
complete_item as materialized (
  select ctid
  from only {jobs}
  where id = any($complete_ids::text::bigint[])
  and lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),complete_job as (
  update only {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null,
  result = coalesce(((select by_id from settlement_fields) -> job.id::text -> 'result'), result),
  progress = coalesce((select $progress::text::jsonb) -> job.id::text, progress)
  where ctid = any(array(select ctid from complete_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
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
  from (select id, name, idempotency_key, input_hash, keep_key_ms, result, status from complete_job) as job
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
          lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($complete_ids::text::bigint[]) as item(id)
    where (select count(*) from complete_job) < $complete_count::int
    and item.id not in (select id from complete_job)
  ) as item
)
select tagged_row
from unsettled

-- complete_remove_discard_end_keys_details
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
complete_item as materialized (
  select ctid
  from only {jobs}
  where id = any($complete_ids::text::bigint[])
  and lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),complete_job as (
  update only {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null,
  result = coalesce(((select by_id from settlement_fields) -> job.id::text -> 'result'), result),
  progress = coalesce((select $progress::text::jsonb) -> job.id::text, progress)
  where ctid = any(array(select ctid from complete_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
),
remove_item as materialized (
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
  idempotency_key,
  input_hash,
  keep_key_ms,
  coalesce(((select by_id from settlement_fields) -> job.id::text -> 'result'), result) as result,
  status
),
discard_item as materialized (
  select ctid
  from only {jobs}
  where id = any($discard_ids::text::bigint[])
  and lease_version = (select $discard_versions::text::int[])[width_bucket(id, (select $discard_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $discard_claimed_us::text::float8[])[width_bucket(id, (select $discard_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'done'
  for update skip locked
),discard_job as (
  delete from only {jobs} as job
  where ctid = any(array(select ctid from discard_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
),
end_item as materialized (
  select ctid
  from only {jobs}
  where id = any($end_ids::text::bigint[])
  and lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),end_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end,
  outcome = nullif(
    nullif(
      case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  replaced_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'cancelled'
  and cancel_requested_at is null
  and ordering_key is not null then statement_timestamp()
  else replaced_at end,
  available_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint::float8
  else available_at end,
  waits_for = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is null then 'snooze'
  else 'retry' end
  else waits_for end,
  unshifted_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then null
  else unshifted_at end,
  attempts = attempts - (((select by_id from settlement_fields) -> job.id::text -> 'isUncounted') is not null)::int,
  expired_leases = least(
    expired_leases + (((select by_id from settlement_fields) -> job.id::text -> 'hasLostLease') is not null)::int,
    32767
  ),
  last_error = coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'), last_error),
  error_history = case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is not null then case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (
    ((select by_id from settlement_fields) -> job.id::text -> 'error') || jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  when ((select by_id from settlement_fields) -> job.id::text -> 'facts') is not null then (error_history - -1) || (
    (error_history -> -1) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  else error_history end,
  progress = coalesce((select $progress::text::jsonb) -> job.id::text, progress)
  where ctid = any(array(select ctid from end_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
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
  from (
    select id, name, idempotency_key, input_hash, keep_key_ms, result, status
    from complete_job
    union all
    select id, name, idempotency_key, input_hash, keep_key_ms, result, status
    from remove_job
  ) as job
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
          lease_version = (select $complete_versions::text::int[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $complete_claimed_us::text::float8[])[width_bucket(id, (select $complete_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($complete_ids::text::bigint[]) as item(id)
    where (select count(*) from complete_job) < $complete_count::int
    and item.id not in (select id from complete_job)
    union all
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
    union all
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then 'busy'
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $discard_versions::text::int[])[width_bucket(id, (select $discard_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $discard_claimed_us::text::float8[])[width_bucket(id, (select $discard_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($discard_ids::text::bigint[]) as item(id)
    where (select count(*) from discard_job) < $discard_count::int and item.id not in (select id from discard_job)
    union all
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($end_ids::text::bigint[]) as item(id)
    where (select count(*) from end_job) < $end_count::int and item.id not in (select id from end_job)
    union all
    select id, 'cancelled'
    from end_job as job
    where status = 'cancelled'
    and ((select by_id from settlement_fields) -> job.id::text ->> 'status') <> 'cancelled'
  ) as item
)
select tagged_row
from unsettled

-- discard
with discard_item as materialized (
  select ctid
  from only {jobs}
  where id = any($discard_ids::text::bigint[])
  and lease_version = (select $discard_versions::text::int[])[width_bucket(id, (select $discard_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $discard_claimed_us::text::float8[])[width_bucket(id, (select $discard_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'done'
  for update skip locked
),discard_job as (delete from only {jobs} as job where ctid = any(array(select ctid from discard_item)) returning id),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then 'busy'
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $discard_versions::text::int[])[width_bucket(id, (select $discard_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $discard_claimed_us::text::float8[])[width_bucket(id, (select $discard_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($discard_ids::text::bigint[]) as item(id)
    where (select count(*) from discard_job) < $discard_count::int and item.id not in (select id from discard_job)
  ) as item
)
select tagged_row
from unsettled

-- end
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
end_item as materialized (
  select ctid
  from only {jobs}
  where id = any($end_ids::text::bigint[])
  and lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),end_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end,
  outcome = nullif(
    nullif(
      case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  replaced_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'cancelled'
  and cancel_requested_at is null
  and ordering_key is not null then statement_timestamp()
  else replaced_at end,
  available_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint::float8
  else available_at end,
  waits_for = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is null then 'snooze'
  else 'retry' end
  else waits_for end,
  unshifted_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then null
  else unshifted_at end,
  attempts = attempts - (((select by_id from settlement_fields) -> job.id::text -> 'isUncounted') is not null)::int,
  expired_leases = least(
    expired_leases + (((select by_id from settlement_fields) -> job.id::text -> 'hasLostLease') is not null)::int,
    32767
  ),
  last_error = coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'), last_error),
  error_history = case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is not null then case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (
    ((select by_id from settlement_fields) -> job.id::text -> 'error') || jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  when ((select by_id from settlement_fields) -> job.id::text -> 'facts') is not null then (error_history - -1) || (
    (error_history -> -1) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  else error_history end
  where ctid = any(array(select ctid from end_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($end_ids::text::bigint[]) as item(id)
    where (select count(*) from end_job) < $end_count::int and item.id not in (select id from end_job)
    union all
    select id, 'cancelled'
    from end_job as job
    where status = 'cancelled'
    and ((select by_id from settlement_fields) -> job.id::text ->> 'status') <> 'cancelled'
  ) as item
)
select tagged_row
from unsettled

-- end_followed
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
end_item as materialized (
  select ctid
  from only {jobs}
  where id = any($end_ids::text::bigint[])
  and lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),end_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end,
  outcome = nullif(
    nullif(
      case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  replaced_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'cancelled'
  and cancel_requested_at is null
  and ordering_key is not null then statement_timestamp()
  else replaced_at end,
  available_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint::float8
  else available_at end,
  waits_for = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is null then 'snooze'
  else 'retry' end
  else waits_for end,
  unshifted_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then null
  else unshifted_at end,
  attempts = attempts - (((select by_id from settlement_fields) -> job.id::text -> 'isUncounted') is not null)::int,
  expired_leases = least(
    expired_leases + (((select by_id from settlement_fields) -> job.id::text -> 'hasLostLease') is not null)::int,
    32767
  ),
  last_error = coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'), last_error),
  error_history = case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is not null then case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (
    ((select by_id from settlement_fields) -> job.id::text -> 'error') || jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  when ((select by_id from settlement_fields) -> job.id::text -> 'facts') is not null then (error_history - -1) || (
    (error_history -> -1) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  else error_history end
  where ctid = any(array(select ctid from end_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
),
item as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as known_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select place,
    (job ->> 'queue')::text as queue,
    (job ->> 'name')::text as name,
    job -> 'payload' as payload,
    (job ->> 'priority')::smallint as priority,
    (job ->> 'maxAttempts')::integer as max_attempts,
    (job ->> 'orderingKey')::text as ordering_key,
    (job ->> 'idempotencyKey')::text as idempotency_key,
    job -> 'traceContext' as trace_context,
    job -> 'input' as input,
    statement_timestamp() + (job ->> 'delayMs')::float8 * interval '1 millisecond' as due_at,
    (job ->> 'maxDelayMs')::float8 * interval '1 millisecond' as max_delay
    from (
      select id as place, (select $follow_ups::text::jsonb) -> id::text as job
      from (select id, status from end_job) as finished
      where status = 'failed' offset 0
    ) as failed
    where job is not null
  ) given
  left join lateral (
    select id, status, input_hash
    from {jobs}
    where name = given.name and idempotency_key = given.idempotency_key
    union all
    select job_id, 'processed', input_hash
    from {processedKeys}
    where name = given.name
    and idempotency_key = given.idempotency_key
    and coalesce(expires_at > statement_timestamp(), true)
    limit 1
  ) known on true
),
added as (select * from item where known_id is null),
written as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    idempotency_key,
    trace_context,
    available_at,
    created_at,
    blockers,
    input_hash
  )
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  trace_context,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when ordering_key is null then 0
  else 1 end,
  hash
  from added
  order by ordering_key collate "C" nulls first,
  case
  when ordering_key is not null then place end,
  name collate "C",
  idempotency_key collate "C"
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning id, queue, name, ordering_key, available_at as due_at
),
follow_ups as (
  select concat_ws(
    ',',
    '"followed"',
    json_build_object( 'id', id, 'name', name, 'queue', queue, 'orderingKey', ordering_key, 'created', created )
  ) as tagged_row
  from (
    select id, name, queue, ordering_key, true as created
    from written
    union all
    select known_id, name, queue, null, false
    from item
    where known_id is not null
  ) as follow_up
),woken as (
  select concat_ws(
    ',',
    '"woken"',
    (
      select count(pg_notify('{channel}', worker.id))
      from (
        select distinct chosen.id
        from (select queue, name, count(*) as jobs from written group by queue, name) job_group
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
    )
  ) as tagged_row
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($end_ids::text::bigint[]) as item(id)
    where (select count(*) from end_job) < $end_count::int and item.id not in (select id from end_job)
    union all
    select id, 'cancelled'
    from end_job as job
    where status = 'cancelled'
    and ((select by_id from settlement_fields) -> job.id::text ->> 'status') <> 'cancelled'
  ) as item
)
select tagged_row
from unsettled
union all
select tagged_row
from follow_ups
union all
select tagged_row
from woken

-- end_followed_debounced
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
end_item as materialized (
  select ctid
  from only {jobs}
  where id = any($end_ids::text::bigint[])
  and lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),end_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end,
  outcome = nullif(
    nullif(
      case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  replaced_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'cancelled'
  and cancel_requested_at is null
  and ordering_key is not null then statement_timestamp()
  else replaced_at end,
  available_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint::float8
  else available_at end,
  waits_for = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is null then 'snooze'
  else 'retry' end
  else waits_for end,
  unshifted_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then null
  else unshifted_at end,
  attempts = attempts - (((select by_id from settlement_fields) -> job.id::text -> 'isUncounted') is not null)::int,
  expired_leases = least(
    expired_leases + (((select by_id from settlement_fields) -> job.id::text -> 'hasLostLease') is not null)::int,
    32767
  ),
  last_error = coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'), last_error),
  error_history = case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is not null then case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (
    ((select by_id from settlement_fields) -> job.id::text -> 'error') || jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  when ((select by_id from settlement_fields) -> job.id::text -> 'facts') is not null then (error_history - -1) || (
    (error_history -> -1) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  else error_history end
  where ctid = any(array(select ctid from end_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
),
listed as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as found_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select *
    from (
      select *, lead(name) over (partition by queue, ordering_key order by place) as next_name
      from (
        select place,
        (job ->> 'queue')::text as queue,
        (job ->> 'name')::text as name,
        job -> 'payload' as payload,
        (job ->> 'priority')::smallint as priority,
        (job ->> 'maxAttempts')::integer as max_attempts,
        (job ->> 'orderingKey')::text as ordering_key,
        (job ->> 'idempotencyKey')::text as idempotency_key,
        job -> 'traceContext' as trace_context,
        job -> 'input' as input,
        statement_timestamp() + (job ->> 'delayMs')::float8 * interval '1 millisecond' as due_at,
        (job ->> 'maxDelayMs')::float8 * interval '1 millisecond' as max_delay
        from (
          select id as place, (select $follow_ups::text::jsonb) -> id::text as job
          from (select id, status from end_job) as finished
          where status = 'failed' offset 0
        ) as failed
        where job is not null
      ) as follow_up
    ) as follow_up
    where max_delay is null or next_name is distinct from name
  ) given
  left join lateral (
    select id, status, input_hash
    from {jobs}
    where name = given.name and idempotency_key = given.idempotency_key
    union all
    select job_id, 'processed', input_hash
    from {processedKeys}
    where name = given.name
    and idempotency_key = given.idempotency_key
    and coalesce(expires_at > statement_timestamp(), true)
    limit 1
  ) known on true
),
waiting as materialized (
  select given.*, job.id as job_id
  from (select *, row_number() over (partition by queue, ordering_key order by place) as nth from listed) as given
  cross join lateral (
    select id
    from {jobs}
    where id = coalesce(
      (
        select id
        from {jobs}
        where finished_at is null
        and blockers = 1
        and queue = given.queue
        and ordering_key >= given.ordering_key
        and ordering_key <= given.ordering_key
        order by ordering_key desc, id desc
        limit 1
      ),
      (
        select id
        from {jobs}
        where finished_at is null
        and blockers = 0
        and ordering_key is not null
        and (queue, ordering_key) >= (given.queue, given.ordering_key)
        and (queue, ordering_key) <= (given.queue, given.ordering_key)
        order by queue, ordering_key
        limit 1
      )
    )
    and name = given.name
    and status = 'queued'
    and lease_version = 0
    for no key update skip locked
  ) as job
  where max_delay is not null
  and nth = 1
  and not current_setting('transaction_isolation') in ('repeatable read', 'serializable')
),
added as (select * from listed where found_id is null and place not in (select place from waiting)),
inserted as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    idempotency_key,
    trace_context,
    available_at,
    created_at,
    blockers,
    input_hash
  )
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  trace_context,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when ordering_key is null then 0
  else 1 end,
  case
  when max_delay is null then hash
  else ''::bytea end
  from added
  order by ordering_key collate "C" nulls first,
  case
  when ordering_key is not null then place end,
  name collate "C",
  idempotency_key collate "C"
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning id, queue, name, ordering_key, available_at as due_at
),
replaced as (
  update {jobs} as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = coalesce(waiting.trace_context, 'null'),
  available_at = case
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end
  from waiting
  where job.id = job_id and job.id = any(array(select job_id from waiting))
  returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
),
item as ( select listed.*, coalesce(found_id, replaced.id) as known_id from listed left join replaced using (place) ),
written as (select * from inserted union all select id, queue, name, ordering_key, due_at from replaced),
follow_ups as (
  select concat_ws(
    ',',
    '"followed"',
    json_build_object( 'id', id, 'name', name, 'queue', queue, 'orderingKey', ordering_key, 'created', created )
  ) as tagged_row
  from (
    select id, name, queue, ordering_key, true as created
    from inserted
    union all
    select known_id, name, queue, null, false
    from item
    where known_id is not null
  ) as follow_up
),woken as (
  select concat_ws(
    ',',
    '"woken"',
    (
      select count(pg_notify('{channel}', worker.id))
      from (
        select distinct chosen.id
        from (select queue, name, count(*) as jobs from written group by queue, name) job_group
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
    )
  ) as tagged_row
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($end_ids::text::bigint[]) as item(id)
    where (select count(*) from end_job) < $end_count::int and item.id not in (select id from end_job)
    union all
    select id, 'cancelled'
    from end_job as job
    where status = 'cancelled'
    and ((select by_id from settlement_fields) -> job.id::text ->> 'status') <> 'cancelled'
  ) as item
)
select tagged_row
from unsettled
union all
select tagged_row
from follow_ups
union all
select tagged_row
from woken

-- end_throttle
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
end_item as materialized (
  select ctid
  from only {jobs}
  where id = any($end_ids::text::bigint[])
  and lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),end_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end,
  outcome = nullif(
    nullif(
      case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  replaced_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'cancelled'
  and cancel_requested_at is null
  and ordering_key is not null then statement_timestamp()
  else replaced_at end,
  available_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint::float8
  else available_at end,
  waits_for = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is null then 'snooze'
  else 'retry' end
  else waits_for end,
  unshifted_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then null
  else unshifted_at end,
  attempts = attempts - (((select by_id from settlement_fields) -> job.id::text -> 'isUncounted') is not null)::int,
  expired_leases = least(
    expired_leases + (((select by_id from settlement_fields) -> job.id::text -> 'hasLostLease') is not null)::int,
    32767
  ),
  last_error = coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'), last_error),
  error_history = case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is not null then case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (
    ((select by_id from settlement_fields) -> job.id::text -> 'error') || jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  when ((select by_id from settlement_fields) -> job.id::text -> 'facts') is not null then (error_history - -1) || (
    (error_history -> -1) || coalesce(
      case
      when case
      when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  else error_history end
  where ctid = any(array(select ctid from end_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status, queue, fair_key, available_at
),
new_throttle as (
  insert into {limits} (queue, of_queue, limit_key, held_until)
  select gen_random_uuid()::text, queue, key, max(available_at)
  from (
    select queue,
    available_at,
    case ((select by_id from settlement_fields) -> job.id::text ->> 'throttle')
    when 'queue' then ''
    when 'limitKey' then fair_key end as key
    from end_job as job
  ) as job
  where key is not null
  group by queue, key
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $end_versions::text::int[])[width_bucket(id, (select $end_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $end_claimed_us::text::float8[])[width_bucket(id, (select $end_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($end_ids::text::bigint[]) as item(id)
    where (select count(*) from end_job) < $end_count::int and item.id not in (select id from end_job)
    union all
    select id, 'cancelled'
    from end_job as job
    where status = 'cancelled'
    and ((select by_id from settlement_fields) -> job.id::text ->> 'status') <> 'cancelled'
  ) as item
)
select tagged_row
from unsettled

-- journal_remove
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
  idempotency_key,
  input_hash,
  keep_key_ms,
  result,
  status,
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
remove_job_entry as (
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
  $journal_worker::text,
  tags,
  tag_hashes
  from remove_job
  on conflict (id) do update
  set id = -1 - floor(random() * 4503599627370496::float8)::bigint, reused_id = excluded.id
  returning reused_id
),
remove_job_later_entry as (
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
  $journal_worker::text,
  tags,
  tag_hashes
  from remove_job
  where id in (select reused_id from remove_job_entry where reused_id is not null)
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

-- leave
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
leave_item as materialized (
  select ctid
  from only {jobs}
  where id = any($leave_ids::text::bigint[])
  and lease_version = (select $leave_versions::text::int[])[width_bucket(id, (select $leave_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $leave_claimed_us::text::float8[])[width_bucket(id, (select $leave_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),leave_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then case
  when payload_version = 0
  and trace_context is null then 'failed'
  when case
  when (
    last_error like 'STORED_PAYLOAD_INVALID%'
    and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
  ) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
  else 'queued' end
  else 'cancelled' end,
  outcome = nullif(
    nullif(
      case
      when cancel_requested_at is null then case
      when payload_version = 0
      and trace_context is null then 'failed'
      when case
      when (
        last_error like 'STORED_PAYLOAD_INVALID%'
        and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
      ) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
      else 'queued' end
      else 'cancelled' end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when cancel_requested_at is null then case
  when payload_version = 0
  and trace_context is null then 'failed'
  when case
  when (
    last_error like 'STORED_PAYLOAD_INVALID%'
    and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
  ) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
  else 'queued' end
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  available_at = statement_timestamp(),
  waits_for = null,
  unshifted_at = null,
  attempts = attempts - (
    case
    when cancel_requested_at is null then case
    when payload_version = 0
    and trace_context is null then 'failed'
    when case
    when (
      last_error like 'STORED_PAYLOAD_INVALID%'
      and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
    ) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
    else 'queued' end
    else 'cancelled' end <> 'failed'
  )::int,
  last_error = ((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'),
  error_history = case
  when (
    last_error like 'STORED_PAYLOAD_INVALID%'
    and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
  ) then error_history - -1
  else case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end end || (
    case
    when (
      last_error like 'STORED_PAYLOAD_INVALID%'
      and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
    ) then (error_history -> -1)
    else ((select by_id from settlement_fields) -> job.id::text -> 'error') || jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) end || jsonb_build_object(
      'dueAt',
      extract(epoch from statement_timestamp()),
      'triedBy',
      jsonb_path_query_array(
        coalesce(
          case
          when (
            last_error like 'STORED_PAYLOAD_INVALID%'
            and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
          ) then (error_history -> -1) -> 'triedBy' end,
          '[]'
        ) - right(locked_by::text, 12),
        '$[last - 998 to last]'
      ) || to_jsonb(right(locked_by::text, 12))
    ) || coalesce(
      case
      when case
      when cancel_requested_at is null then case
      when payload_version = 0
      and trace_context is null then 'failed'
      when case
      when (
        last_error like 'STORED_PAYLOAD_INVALID%'
        and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
      ) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
      else 'queued' end
      else 'cancelled' end = 'failed' then ((select by_id from settlement_fields) -> job.id::text -> 'facts') end,
      '{}'
    )
  )
  where ctid = any(array(select ctid from leave_item))
  returning id, status, queue, name, error_history
),woken as (
  select concat_ws(
    ',',
    '"woken"',
    (
      select count(pg_notify('{channel}', worker.id))
      from (
        select distinct chosen.id
        from (
          select queue, name, 10000 as jobs
          from leave_job
          where status = 'queued' and jsonb_array_length((error_history -> -1) -> 'triedBy') = 1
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
    )
  ) as tagged_row
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        when 'failed' then 'failed'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $leave_versions::text::int[])[width_bucket(id, (select $leave_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $leave_claimed_us::text::float8[])[width_bucket(id, (select $leave_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($leave_ids::text::bigint[]) as item(id)
    where (select count(*) from leave_job) < $leave_count::int and item.id not in (select id from leave_job)
    union all
    select id, status
    from leave_job
    where not status = 'queued'
  ) as item
)
select tagged_row
from unsettled
union all
select tagged_row
from woken

-- remove_keys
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
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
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

-- restart
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
restart_item as materialized (
  select ctid
  from only {jobs}
  where id = any($restart_ids::text::bigint[])
  and lease_version = (select $restart_versions::text::int[])[width_bucket(id, (select $restart_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $restart_claimed_us::text::float8[])[width_bucket(id, (select $restart_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),restart_job as (
  update only {jobs} as job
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
  available_at = statement_timestamp(),
  waits_for = null,
  unshifted_at = null,
  payload = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text -> 'payload')
  else payload end,
  payload_version = case
  when cancel_requested_at is null then 1
  else payload_version end,
  tags = case
  when cancel_requested_at is null then (coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'tags')::jsonb, tags))::jsonb
  else tags end,
  tag_hashes = case
  when cancel_requested_at is null then (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text((coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'tags')::jsonb, tags))::jsonb)
  )
  else tag_hashes end,
  attempts = case
  when cancel_requested_at is null then 0
  else attempts end,
  expired_leases = case
  when cancel_requested_at is null then 0
  else expired_leases end
  where ctid = any(array(select ctid from restart_item))
  returning id,
  status,
  created_at,
  started_at,
  ((select by_id from settlement_fields) -> job.id::text -> 'received') as received
),
restart_previous as materialized (
  select job.id as job_id,
  job.created_at,
  job.received,
  start.started_at,
  start.value,
  (select max(started_at) from {steps} where job_id = job.id and started_at < job.started_at) as continued_at,
  (select max(tenant) from {steps} where job_id = job.id) as tenant,
  case
  when (start.value #>> '{mark,xid}')::xid8 < pg_snapshot_xmin(pg_current_snapshot()) then (start.value #>> '{mark,lastId}')::bigint end as final_id
  from restart_job as job
  left join lateral ( select started_at, value from {steps} where job_id = job.id and kind = 'start' limit 1 ) as start on true
  where job.status = 'queued'
),
restart_consumed as materialized (
  select job.job_id,
  job.final_id,
  job.tenant,
  listed.*,
  coalesce((job.value -> 'taken' -> listed.name ->> 'upTo')::bigint, 0) as up_to
  from restart_previous as job
  cross join lateral (
    select name, array_agg(id order by id) as ids, max(id) as last_id
    from (
      select key as name, jsonb_array_elements_text(value -> 'ids')::bigint as id
      from jsonb_each(job.value -> 'taken')
      union
      select jsonb_build_array(step.message, step.key)::text, message_id
      from {steps} as step
      where step.job_id = job.job_id
      and message_id is not null
      and coalesce((job.received -> step.name)::boolean, step.ended_at < job.continued_at)
    ) as taken
    group by name
  ) as listed
),
restart_compacted as materialized (
  select job_id,
  name,
  ids,
  case
  when final_id is null then up_to
  else greatest(
    up_to,
    least(
      final_id,
      last_id,
      (
        select min(id) - 1
        from (
          select id
          from {messages} as message
          where message.name = listed.name::jsonb ->> 0
          and message.key = listed.name::jsonb ->> 1
          and id > up_to
          and id < last_id
          and sent_at >= greatest(
            (select created_at from {jobs} where id = listed.job_id),
            (select started_at from {steps} where job_id = listed.job_id and kind = 'start')
          )
          and (listed.tenant = message.tenant) is not false except
          select unnest(ids)
        ) as unread
      )
    )
  ) end as up_to
  from restart_consumed as listed
),
restart_deleted as (
  delete from {steps}
  where id = any(
    array(
      select step.id
      from restart_previous as job
      cross join lateral (select id from {steps} where job_id = job.job_id offset 0) as step
    )
  )
),
restart_started as (
  insert into {steps} (job_id, job_created_at, kind, name, started_at, ended_at, value)
  select job_id,
  created_at,
  'start',
  statement_timestamp()::text,
  coalesce(started_at, 'epoch'),
  statement_timestamp(),
  jsonb_build_object(
    'taken',
    coalesce(
      (
        select jsonb_object_agg(key, value)
        from jsonb_each(
          coalesce(job.value -> 'taken', '{}') || (
            select coalesce(
              jsonb_object_agg(name, jsonb_build_object( 'upTo', up_to, 'ids', array(select id from unnest(ids) as id where id > up_to) )),
              '{}'
            )
            from restart_compacted
            where job_id = job.job_id
          )
        )
        where coalesce((value #>> '{ids,-1}')::bigint, coalesce((value ->> 'upTo')::bigint, 0)) >= (select min(id) from {messages})
      ),
      '{}'
    ),
    'mark',
    case
    when job.final_id is null
    and (job.value #>> '{mark,xid}')::xid8 < pg_current_xact_id() then job.value -> 'mark'
    else jsonb_build_object('xid', pg_current_xact_id()::text, 'lastId', (select coalesce(max(id), 0) from {messages})) end
  )
  from restart_previous as job
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $restart_versions::text::int[])[width_bucket(id, (select $restart_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $restart_claimed_us::text::float8[])[width_bucket(id, (select $restart_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($restart_ids::text::bigint[]) as item(id)
    where (select count(*) from restart_job) < $restart_count::int and item.id not in (select id from restart_job)
    union all
    select id, status
    from restart_job
    where not status = 'queued'
  ) as item
)
select tagged_row
from unsettled

-- wait
with wait_item as materialized (
  select ctid
  from only {jobs}
  where id = any($wait_ids::text::bigint[])
  and lease_version = (select $wait_versions::text::int[])[width_bucket(id, (select $wait_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $wait_claimed_us::text::float8[])[width_bucket(id, (select $wait_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),wait_job as (
  update only {jobs} as job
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
  attempts = greatest(attempts - 1, 0),
  available_at = case
  when available_at > started_at then statement_timestamp()
  else coalesce(
    (select due_at from {steps} where job_id = job.id and ended_at is null order by due_at, id limit 1),
    'infinity'::timestamptz
  ) end,
  waits_for = (
    select case
    when kind = 'jobs' then 'children'
    when kind in ('sleep', 'retry')
    or kind = 'message' then kind end
    from {steps}
    where job_id = job.id and ended_at is null
    order by due_at, id
    limit 1
  ),
  unshifted_at = null
  where ctid = any(array(select ctid from wait_item))
  returning id, status
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $wait_versions::text::int[])[width_bucket(id, (select $wait_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $wait_claimed_us::text::float8[])[width_bucket(id, (select $wait_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($wait_ids::text::bigint[]) as item(id)
    where (select count(*) from wait_job) < $wait_count::int and item.id not in (select id from wait_job)
    union all
    select id, status
    from wait_job
    where not status = 'queued'
  ) as item
)
select tagged_row
from unsettled

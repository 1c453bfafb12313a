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
  returning id,
  name,
  coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key,
  input_hash,
  keep_key_ms,
  result,
  status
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
  coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key,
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
  returning id,
  name,
  coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key,
  input_hash,
  keep_key_ms,
  result,
  status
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
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint, 0)::float8
  else available_at end,
  waits_for = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is null then 'snooze'
  else 'retry' end
  else waits_for end,
  unshifted_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then null
  else unshifted_at end,
  released_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'queued' then statement_timestamp() + interval '1 millisecond' * coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint, 0)::float8
  else released_at end,
  first_due_at = case
  when ((select by_id from settlement_fields) -> job.id::text ->> 'status') = 'queued' then coalesce(
    case
    when released_at between available_at
    and greatest(available_at, statement_timestamp()) then first_due_at end,
    greatest(available_at, created_at)
  )
  else first_due_at end,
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
  progress = coalesce(
    (
      select case
      when report ? 'run' then jsonb_strip_nulls(jsonb_build_object('steps', job.progress -> 'steps', 'stepsAtMs', job.progress -> 'stepsAtMs'))
      else coalesce(job.progress, '{}') end || report || case
      when report ? 'steps' then jsonb_build_object('stepsAtMs', date_part('epoch', statement_timestamp()) * 1000::float8)
      else '{}' end
      from (select (select $progress::text::jsonb) -> job.id::text as report) as own
    ),
    progress
  )
  where ctid = any(array(select ctid from end_item))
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

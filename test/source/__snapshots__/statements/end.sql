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
  else error_history end
  where ctid = any(array(select ctid from end_item))
  returning id,
  name,
  coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key,
  input_hash,
  keep_key_ms,
  result,
  status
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

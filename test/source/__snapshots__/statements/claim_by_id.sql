update only {jobs} as job
set status = 'running',
attempts = attempts + 1,
lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(($leases::text::jsonb ->> name)::bigint, $lease_ms::bigint)::float8,
lease_version = lease_version + 1,
locked_by = $worker,
started_at = statement_timestamp()
where ctid = any(
  array(
    select ctid
    from only {jobs}
    where id = any($ids::text::bigint[])
    and status = 'queued'
    and blockers = 0
    and fair_key is null
    and limit_key is null
    and available_at <= statement_timestamp()
    and attempts < max_attempts
    and expired_leases < 2
    and queue not in (
      select queue
      from (
        select queue, null::timestamptz as held_until
        from (select queue from {controls} where paused_at is not null) as pause
        union all
        select of_queue as queue, held_until
        from {limits}
        where limit_key = '' and held_until > statement_timestamp()
      ) as stopped
    )
    and lease_until is null
    and queue = any($queues::text::text[])
    and name = any(
      array(
        select name
        from unnest($names::text::text[]) as name
        where name <> all(array(select paused_job from {controls} where paused_job is not null))
      )
    )
    for no key update skip locked
  )
)
returning concat_ws(
  ',',
  '"claimed"',
  id,
  lease_version,
  attempts,
  max_attempts,
  priority,
  expired_leases,
  round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000::float8)::bigint,
  case
  when created_at = available_at then 0
  when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000::float8) / 1000::float8)::bigint
  else 0 end,
  coalesce(null::jsonb ->> queue, to_json(queue)::text),
  coalesce(null::jsonb ->> name, to_json(name)::text),
  payload,
  case
  when idempotency_key is not null
  or ordering_key is not null
  or fair_key is not null
  or context is not null
  or trace_context is not null
  or parent_id is not null
  or last_error is not null
  or start_by is not null
  or finish_by is not null then '{' || concat_ws(
    ',',
    case
    when idempotency_key is not null then '"idempotencyKey":' || to_json(idempotency_key)::text end,
    case
    when idempotency_key is not null then '"isProcessed":' || to_json(
      (
        select true
        from {processedKeys} as processed
        where processed.name = job.name
        and processed.idempotency_key = job.idempotency_key
        and (processed.expires_at is null or processed.expires_at > statement_timestamp())
        and coalesce(
          coalesce(
            case processed.deleted_job_id
            when processed.job_id then processed.deleted_outcome end,
            case
            when pg_column_size(processed.result) > 99 then null
            when processed.result -> 'tombstone' = '9007199254740993' then processed.result ->> 'outcome' end
          ),
          'done'
        ) = 'done'
        limit 1
      )
    )::text end,
    case
    when idempotency_key is not null then '"sharesIdempotencyKey":' || to_json(keep_key_ms >= 0)::text end,
    case
    when ordering_key is not null then '"orderingKey":' || to_json(ordering_key)::text end,
    case
    when fair_key is not null then '"limitKey":' || to_json(fair_key)::text end,
    case
    when context is not null then '"context":' || to_json(context)::text end,
    case
    when trace_context is not null then '"traceContext":' || to_json(trace_context)::text end,
    case
    when parent_id is not null then '"parentId":' || to_json(parent_id)::text end,
    case
    when last_error is not null then '"hasErrored":' || to_json(true)::text end,
    case
    when last_error is not null then '"batchRetry":' || to_json(error_history -> -1 -> 'batch')::text end,
    case
    when last_error is not null then '"firstUnreadableAt":' || to_json(jsonb_path_query_first(error_history, '$[*] ? (@.dueAt > 0).at'))::text end,
    case
    when start_by is not null then '"hasDeadline":' || to_json(true)::text end,
    case
    when finish_by is not null then '"finishInMs":' || to_json(
      case
      when isfinite(finish_by) then date_part(
        'epoch',
        case
        when (payload_version = 0 and trace_context is null) is not true then finish_by end - statement_timestamp()
      ) * 1000::float8 end
    )::text end
  ) || '}' end
) as tagged_row,
(extract(epoch from started_at) * 1000000::numeric)::bigint::text as claimed_us

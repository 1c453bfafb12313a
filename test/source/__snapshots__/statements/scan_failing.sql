with requested_pairs as materialized (
  select queue,
  priority,
  rank,
  position_id,
  coalesce('epoch'::timestamptz + position_us::float8 * interval '1 microsecond', '-infinity') as position_at
  from unnest(
    $queues::text::text[],
    $priorities::text::smallint[],
    $positions_us::text::bigint[],
    $position_ids::text::bigint[]
  ) with ordinality as pair(queue, priority, position_us, position_id, rank)
),
unpaused_names as materialized (
  select name
  from unnest($names::text::text[]) as name
  where name <> all(array(select paused_job from {controls} where paused_job is not null))
),
stopped_queues as materialized (
  select queue, null::timestamptz as held_until
  from (select queue from {controls} where paused_at is not null) as pause
  union all
  select of_queue as queue, held_until
  from {limits}
  where limit_key = '' and held_until > statement_timestamp()
),
active_pairs as materialized (
  select *
  from requested_pairs
  where queue not in (select queue from stopped_queues)
  and (
    $has_backlog::boolean
    or (
      select true
      from {jobs}
      where queue = requested_pairs.queue
      and priority = requested_pairs.priority
      and finished_at is null
      and blockers = 0
      and available_at < statement_timestamp() + interval '1 day'
      and (available_at, id) > (
        least(
          position_at,
          (select coalesce(statement_timestamp() - $lookback_ms::float8 * interval '1 millisecond', '-infinity'))
        ),
        case
        when position_at <= (select coalesce(statement_timestamp() - $lookback_ms::float8 * interval '1 millisecond', '-infinity')) then position_id
        else 0 end
      )
      order by available_at, id
      limit 1
    )
  )
),
lookup_maps as materialized (select $leases::text::jsonb as leases, $name_table::text::jsonb as name_table),
scan_lock as materialized ( select not $exclusive::boolean or pg_try_advisory_xact_lock($scan_lock::bigint) as may_scan ),
scan_starts as materialized (
  select active_pairs.*,
  (select coalesce(statement_timestamp() - $lookback_ms::float8 * interval '1 millisecond', '-infinity')) as from_at
  from active_pairs
  cross join scan_lock
  where may_scan
),
scan_ranges as materialized (
  select queue,
  priority,
  rank,
  true as is_before_cursor,
  true as is_early,
  from_at,
  0 as from_id,
  least(position_at, statement_timestamp()) as to_at,
  position_id as to_id
  from scan_starts
  where from_at < position_at
  union all
  select queue,
  priority,
  rank,
  false,
  position_at = '-infinity'
  and may_scan,
  position_at,
  position_id,
  statement_timestamp(),
  9223372036854775807
  from active_pairs
  cross join scan_lock
  order by priority, is_early desc, rank
),
due_jobs as materialized (
  select job.*, scan_ranges.is_before_cursor, scan_ranges.is_early, scan_ranges.rank
  from scan_ranges
  cross join lateral (
    select id,
    available_at,
    priority,
    (attempts = 0 and max_attempts > 1 and lease_until is null)
    or not (attempts < max_attempts and cancel_requested_at is null) as may_wait,
    lease_until is not null
    or attempts >= max_attempts as needs_recovery,
    case
    when pg_column_size(payload) > 2048
    or pg_column_compression(payload) is not null then payload end as large_payload
    from {jobs}
    where queue = scan_ranges.queue
    and priority = scan_ranges.priority
    and finished_at is null
    and blockers = 0
    and (name in (table unpaused_names)) is true
    and fair_key is null
    and limit_key is null
    and (available_at, id) > (scan_ranges.from_at, scan_ranges.from_id)
    and (available_at, id) <= (scan_ranges.to_at, scan_ranges.to_id)
    and (
      lease_until is null
      or (
        (select may_scan from scan_lock)
        and lease_until <= statement_timestamp()
        and (locked_by <> $worker or id <> all($leased_ids::text::bigint[]))
      )
    )
    and expired_leases + (lease_until is not null)::int < 2
    order by available_at, id
    limit $read_limit::int
    for no key update skip locked
  ) as job
  limit $read_limit::int
),
poison_suspect as materialized (
  select job.*, job.cannot_run_again or $free::int > 0 as is_taken
  from (
    select queue,
    range.priority,
    from_at,
    from_id,
    case
    when range.rank = last.rank
    and not range.is_before_cursor then last.available_at
    else to_at end as to_at,
    case
    when range.rank = last.rank
    and not range.is_before_cursor then last.id
    else to_id end as to_id
    from scan_ranges as range
    left join (select id, available_at, priority, is_early, rank from due_jobs offset greatest($read_limit::int - 1, 0)) as last on true
    where range.is_before_cursor
    or last.id is null
    or (
      (range.priority, not range.is_early, range.rank) <= (last.priority, not last.is_early, last.rank)
      and (range.is_early or range.priority = last.priority)
    )
  ) as scan_ranges
  cross join lateral (
    select id,
    available_at,
    priority,
    lease_until is not null
    or attempts >= max_attempts as needs_recovery,
    not (attempts < max_attempts and cancel_requested_at is null) as cannot_run_again
    from {jobs}
    where queue = scan_ranges.queue
    and priority = scan_ranges.priority
    and finished_at is null
    and blockers = 0
    and (name in (table unpaused_names)) is true
    and fair_key is null
    and limit_key is null
    and (available_at, id) > (scan_ranges.from_at, scan_ranges.from_id)
    and (available_at, id) <= (scan_ranges.to_at, scan_ranges.to_id)
    and (
      lease_until is null
      or (
        (select may_scan from scan_lock)
        and lease_until <= statement_timestamp()
        and (locked_by <> $worker or id <> all($leased_ids::text::bigint[]))
      )
    )
    and not (
      $skips_isolated::boolean
      and attempts < max_attempts
      and cancel_requested_at is null
      and expired_leases + (lease_until is not null)::int > max_attempts - attempts
    )
    and expired_leases + (lease_until is not null)::int >= 2
    order by available_at, id
    limit 1
    for no key update skip locked
  ) as job
  limit (select case when may_scan then $max_poison_suspects::int else 0 end from scan_lock)
),
payload_cutoff as materialized (
  select max_jobs
  from (
    select row_number() over so_far as max_jobs, sum(pg_column_size(large_payload #> '{}')) over so_far as bytes
    from due_jobs window so_far as (rows unbounded preceding)
  ) as running_total
  where exists (select from due_jobs where large_payload is not null) and bytes >= 16777216
  limit 1
),
ranked_jobs as materialized (
  select id,
  available_at,
  priority,
  may_wait as may_wait,
  needs_recovery,
  is_before_cursor
  or needs_recovery as needs_scan,
  row_number() over () + (select count(*) from poison_suspect where is_taken) as nth,
  $free::int as free_slots
  from due_jobs
  limit (select max_jobs from payload_cutoff)
),
chosen_jobs as materialized (
  select id, needs_recovery
  from ranked_jobs
  where nth <= $claim_limit::int and (may_wait or nth <= free_slots)
  union all
  select id, needs_recovery
  from poison_suspect
  where is_taken
),
due_count as materialized (select count(*) as number from ranked_jobs),
jobs_without_slot as materialized (
  select available_at, id, priority, true as needs_scan
  from poison_suspect
  where not is_taken
  union all (
    select available_at, id, priority, needs_scan
    from ranked_jobs
    where not may_wait and nth > free_slots
    order by needs_scan desc, nth
  )
),
passed_over_job as materialized (
  select available_at, id, priority, needs_scan
  from jobs_without_slot
  where available_at < statement_timestamp() - interval '500 milliseconds'
  limit 1
),
claimed as (
  update {jobs} as job
  set status = 'running',
  attempts = attempts + 1,
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint)::float8,
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp()
  where id = any(array(select id from chosen_jobs where not needs_recovery))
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
    coalesce((select name_table from lookup_maps) ->> queue, to_json(queue)::text),
    coalesce((select name_table from lookup_maps) ->> name, to_json(name)::text),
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
  ) as tagged_row
),
recovered as (
  update {jobs} as job
  set status = case
  when attempts < max_attempts
  and cancel_requested_at is null then 'running'
  else case
  when cancel_requested_at is null then 'failed'
  else 'cancelled' end end,
  outcome = nullif(
    nullif(
      case
      when attempts < max_attempts
      and cancel_requested_at is null then 'running'
      else case
      when cancel_requested_at is null then 'failed'
      else 'cancelled' end end,
      'queued'
    ),
    'running'
  ),
  finished_at = case
  when case
  when attempts < max_attempts
  and cancel_requested_at is null then 'running'
  else case
  when cancel_requested_at is null then 'failed'
  else 'cancelled' end end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = case
  when attempts < max_attempts
  and cancel_requested_at is null then statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint)::float8 end,
  attempts = attempts + (attempts < max_attempts and cancel_requested_at is null)::int,
  expired_leases = least(expired_leases + (lease_until is not null)::int, 32767),
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp(),
  last_error = 'LEASE_EXPIRED: the worker that held this job was lost',
  error_history = case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (
    jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) || jsonb_build_object(
      'attempt',
      attempts,
      'code',
      'LEASE_EXPIRED',
      'name',
      'AttemptError',
      'message',
      'The lease of ' || coalesce(locked_by, 'an unknown worker') || ' ran out.',
      'stack',
      null
    )
  )
  where id = any(array(select id from chosen_jobs where needs_recovery))
  and (
    attempts >= max_attempts and cancel_requested_at is null and name in (select unnest($followed::text::text[]))
  ) is not true
  returning concat_ws(
    ',',
    '"' || status || '"',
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
    coalesce((select name_table from lookup_maps) ->> queue, to_json(queue)::text),
    coalesce((select name_table from lookup_maps) ->> name, to_json(name)::text),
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
  ) as tagged_row
),
claim_summary as (
  select concat_ws(
    ',',
    '"summary"',
    json_build_object(
      'nowUs',
      (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint,
      'nextDueUs',
      case
      when not $has_backlog::boolean
      or (select number from due_count) < $claim_limit::int then (
        select round(date_part('epoch', min(next.available_at)) * 1000000::float8)::bigint
        from active_pairs
        cross join lateral (
          select available_at
          from (
            select *, row_number() over (rows unbounded preceding) as nth
            from (
              select available_at, (name in (table unpaused_names)) is true as has_handler
              from {jobs}
              where queue = active_pairs.queue
              and priority = active_pairs.priority
              and finished_at is null
              and blockers = 0
              and available_at > statement_timestamp()
              and available_at < statement_timestamp() + interval '1 day'
              order by available_at
              limit 100
            ) as later
          ) as later
          where has_handler or nth = 100
          limit 1
        ) as next
      ) end,
      'hasScanned',
      (select may_scan from scan_lock),
      'tookMs',
      date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000::float8,
      'isFull',
      (select number from due_count) >= least($claim_limit::int, (select max_jobs from payload_cutoff)),
      'passedOver',
      (
        select json_build_object(
          'priority',
          priority,
          'needsScan',
          needs_scan,
          'position',
          json_build_object( 'atUs', round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000::float8)::bigint, 'id', id )
        )
        from passed_over_job
      ),
      'needsAnotherClaim',
      exists (select from jobs_without_slot where not needs_scan),
      'pausedNames',
      (
        select json_agg(paused_job)
        from (select paused_job from {controls} where paused_job is not null) as pause
        where paused_job = any($names::text::text[])
      ),
      'pausedPairs',
      (
        select json_agg(json_build_array(rank, (extract(epoch from held_until) * 1000000::numeric)::bigint))
        from stopped_queues
        join requested_pairs using (queue)
      )
    )
  ) as tagged_row
),
failing as (
  update {jobs} as job
  set status = 'running',
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint)::float8,
  expired_leases = least(expired_leases + (lease_until is not null)::int, 32767),
  lease_version = lease_version + 1,
  locked_by = null,
  started_at = statement_timestamp(),
  last_error = 'LEASE_EXPIRED: the worker that held this job was lost',
  error_history = case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (
    jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) || jsonb_build_object(
      'attempt',
      attempts,
      'code',
      'LEASE_EXPIRED',
      'name',
      'AttemptError',
      'message',
      'The lease of ' || coalesce(locked_by, 'an unknown worker') || ' ran out.',
      'stack',
      null
    )
  )
  where id = any(array(select id from chosen_jobs where needs_recovery))
  and attempts >= max_attempts
  and cancel_requested_at is null
  and name in (select unnest($followed::text::text[]))
  returning concat_ws(
    ',',
    '"failing"',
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
    coalesce((select name_table from lookup_maps) ->> queue, to_json(queue)::text),
    coalesce((select name_table from lookup_maps) ->> name, to_json(name)::text),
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
  ) as tagged_row
)
select tagged_row
from claimed
union all
select tagged_row
from recovered
union all
select tagged_row
from claim_summary
union all
select tagged_row
from failing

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
        least(position_at, statement_timestamp()),
        case
        when position_at <= statement_timestamp() then position_id
        else 0 end
      )
      order by available_at, id
      limit 1
    )
  )
),
lookup_maps as materialized (select $leases::text::jsonb as leases, $name_table::text::jsonb as name_table),
due_jobs as materialized (
  select job.*
  from (select * from active_pairs order by rank) as active_pairs
  cross join lateral (
    select ctid,
    id,
    name,
    available_at,
    priority,
    (attempts = 0 and last_error is null or error_history -> -1 -> 'batch' is not null)
    and attempts < max_attempts - 1
    and expired_leases = 0
    and ((select $batch_sizes::text::jsonb) ->> name)::int is not null as may_wait,
    case
    when pg_column_size(payload) > 2048
    or pg_column_compression(payload) is not null then payload end as large_payload
    from only {jobs}
    where queue = active_pairs.queue
    and priority = active_pairs.priority
    and finished_at is null
    and blockers = 0
    and (name in (table unpaused_names)) is true
    and fair_key is null
    and limit_key is null
    and available_at <= statement_timestamp()
    and lease_until is null
    and attempts < max_attempts
    and expired_leases < 2
    and (available_at, id) > (active_pairs.position_at, active_pairs.position_id)
    order by available_at, id
    limit $read_limit::int
    for no key update skip locked
  ) as job
  limit $read_limit::int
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
ranked_jobs as materialized (select * from due_jobs limit (select max_jobs from payload_cutoff)),
due_count as materialized (select count(*) as number from ranked_jobs),
jobs_without_slot as materialized (
  select *, false as needs_scan
  from (select * from ranked_jobs offset $free::int) as beyond
  where not (
    may_wait
    and id not in (
      select id
      from (
        select id, name, row_number() over (partition by name order by nth) as nth_of_name
        from ( select id, name, row_number() over () as nth from ranked_jobs as candidate where may_wait ) as candidate
      ) as candidate
      where nth_of_name > greatest($free::int, 1) * ((select $batch_sizes::text::jsonb) ->> name)::int
    )
  )
),
passed_over_job as materialized (
  select available_at, id, priority, needs_scan
  from jobs_without_slot
  where available_at < statement_timestamp() - interval '500 milliseconds'
  limit 1
),
claimed as (
  update only {jobs} as job
  set status = 'running',
  attempts = attempts + 1,
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint)::float8,
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp()
  where ctid = any(
    array(
      (select ctid from ranked_jobs limit $free::int)
      union all
      select ctid
      from (
        select ctid,
        may_wait
        and id not in (
          select id
          from (
            select id, name, row_number() over (partition by name order by nth) as nth_of_name
            from ( select id, name, row_number() over () as nth from ranked_jobs as candidate where may_wait ) as candidate
          ) as candidate
          where nth_of_name > greatest($free::int, 1) * ((select $batch_sizes::text::jsonb) ->> name)::int
        ) as may_wait
        from ranked_jobs
        limit $claim_limit::int
      ) as prefetched
      where may_wait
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
      false,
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
)
select tagged_row
from claimed
union all
select tagged_row
from claim_summary

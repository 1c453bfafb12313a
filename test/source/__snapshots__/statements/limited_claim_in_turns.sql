with queue_row_version as materialized (
  select ctid
  from {limits}
  where queue >= $limited::text and queue <= $limited::text
  order by queue desc
  limit 1
),
locked_queue_row as materialized (
  select ctid as row_version, running, starts, pending_starts, turns, pending_key_starts
  from {limits}
  where ctid = (select * from queue_row_version)
  for no key update skip locked
),
inserted_queue_row as (
  insert into {limits} (queue)
  select $limited::text
  where not exists (select from queue_row_version)
  on conflict do nothing
),
queue_override as materialized (select (select limits from {controls} where queue = array[$overridden::text, '']::text)::text as limits),
queue_state as materialized (
  select running,
  case
  when $unused::text = '{}' then starts
  else (
    select coalesce(
      jsonb_agg(
        case
        when unused is null then at::bigint
        else (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint - 1 end
      ),
      '[]'
    )
    from (
      select at,
      row_number() over (partition by at) as nth,
      case
      when pending_starts -> at is not null then ((select $unused::text::jsonb) ->> at)::int end as unused
      from jsonb_array_elements_text(starts) as stored (at)
    ) as start
    where nth > coalesce(unused, 0)
  ) end as starts,
  pending_starts,
  turns,
  pending_key_starts
  from locked_queue_row
  where row_version = (select * from queue_row_version)
  and (select limits from queue_override) is not distinct from $override::text
),
running_jobs as materialized (
  select id, fair_key
  from {jobs} as job
  where id = any(array(select jsonb_array_elements_text(running)::bigint from queue_state))
  and case
  when lease_until > statement_timestamp() - interval '1 second' then true
  when lease_until is not null then (
    select id
    from {jobs}
    where id = job.id and lease_until <= statement_timestamp() - interval '1 second'
    for no key update skip locked
  ) is null end
),
recent_starts as materialized (
  select at, counts_from
  from queue_state
  cross join lateral (
    select at,
    greatest(
      at,
      least(
        (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint,
        coalesce((queue_state.pending_starts ->> at::text)::bigint, at)
      )
    ) as counts_from
    from (select jsonb_array_elements_text(queue_state.starts)::bigint as at) as start
  ) as start
  where abs((extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint - counts_from) < $per_ms::bigint * 1000
),
queue_capacity as materialized (
  select greatest(
    0,
    least(
      $claim_limit::int,
      $max_running::int - (select count(*) from running_jobs),
      $max_starts::int - (select count(*) from recent_starts)
    )
  )::int * (select count(*) from queue_state)::int as capacity
),
requested_pairs as materialized (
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
active_pairs as materialized (select * from requested_pairs where queue not in (select queue from stopped_queues) and true),
lookup_maps as materialized (select $leases::text::jsonb as leases, $name_table::text::jsonb as name_table),
backlog_cursors as materialized (
  select *
  from json_to_recordset($backlog_cursors::text::json) as input (priority smallint, key text, at timestamptz, id bigint)
),
priority_cursors as materialized (
  select queue, priority, at, id
  from active_pairs
  join backlog_cursors using (priority)
  where key is null
  order by rank
),
oldest_delayed_jobs as materialized (
  select job.id
  from priority_cursors
  cross join lateral (
    select id
    from {jobs}
    where available_at > line_checked_at
    and finished_at is null
    and blockers < 1
    and queue = priority_cursors.queue
    and priority = priority_cursors.priority
    and (available_at, id) >= (priority_cursors.at, priority_cursors.id)
    and available_at <= statement_timestamp()
    order by available_at, id
    limit 100
    for no key update skip locked
  ) as job
  where exists (select from queue_state)
),
newest_delayed_jobs as materialized (
  select job.id
  from priority_cursors
  cross join lateral (
    select id
    from {jobs}
    where available_at > line_checked_at
    and finished_at is null
    and blockers < 1
    and queue = priority_cursors.queue
    and priority = priority_cursors.priority
    and (available_at, id) >= (priority_cursors.at, priority_cursors.id)
    and available_at <= statement_timestamp()
    order by available_at desc, id desc
    limit 100
    for no key update skip locked
  ) as job
  where exists (select from queue_state) and (select count(*) from oldest_delayed_jobs) >= 100
),
newest_ready_jobs as materialized (
  select job.*
  from active_pairs
  cross join lateral (
    select id, line_checked_at
    from {jobs}
    where queue = active_pairs.queue
    and priority = active_pairs.priority
    and finished_at is null
    and blockers = 0
    and available_at <= statement_timestamp()
    and available_at > statement_timestamp() - $newest_ms::float8 * interval '1 millisecond'
    order by available_at desc, id desc
    limit 100
  ) as job
  where exists (select from queue_state)
),
sweep_page as materialized (
  select job.*
  from (
    select queue,
    priority,
    case
    when priority = $page_priority::int then $page_at::text::timestamptz
    else '-infinity' end as after_at,
    case
    when priority = $page_priority::int then $page_id::bigint
    else 0 end as after_id
    from active_pairs
    where priority >= $page_priority::int
    order by rank
  ) as pair
  cross join lateral (
    select id, line_checked_at, priority, available_at
    from {jobs}
    where queue = pair.queue
    and priority = pair.priority
    and finished_at is null
    and blockers = 0
    and available_at <= statement_timestamp()
    and (available_at, id) > (pair.after_at, pair.after_id)
    order by available_at, id
    limit 1000
  ) as job
  where exists (select from queue_state)
  limit 1000
),
unchecked_jobs as materialized (
  select id
  from {jobs}
  where id = any(
    array(
      select id
      from newest_ready_jobs
      where line_checked_at is null
      union
      select id
      from sweep_page
      where line_checked_at is null
    )
  )
  and limit_key is null
  for no key update skip locked
),
admitted_jobs as (
  update {jobs}
  set line_checked_at = statement_timestamp()
  where id = any(
    array(
      select id
      from oldest_delayed_jobs
      union
      select id
      from newest_delayed_jobs
      union
      select id
      from unchecked_jobs
    )
  )
  returning id
),
running_per_key as materialized (
  select coalesce(jsonb_object_agg(fair_key, number), '{}') as counts
  from ( select fair_key, count(*) as number from running_jobs where fair_key is not null group by fair_key ) as key
),
parked_priorities as materialized (
  select priority
  from backlog_cursors as shared_cursor
  where $checks_parked::boolean
  and key is null
  and (
    select id
    from {jobs}
    where available_at <= line_checked_at
    and not isfinite(line_checked_at)
    and finished_at is null
    and blockers < 1
    and queue = $limited::text
    and priority = shared_cursor.priority
    order by coalesce(fair_key, '')
    limit 1
  ) is not null
),
key_defaults as materialized (
  select $limited::text as queue,
  $overridden::text as overridden,
  (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint as at_us,
  coalesce((override.limits -> 'perKey' ->> 'running')::int, $per_key::int) as max_running,
  coalesce((override.limits -> 'perKey' -> 'starts' ->> 'count')::int, $key_starts::int) as max_starts,
  coalesce((override.limits -> 'perKey' -> 'starts' ->> 'perMs')::bigint, $key_per_ms::bigint) as per_ms,
  (
    select jsonb_object_agg(key, starts::text)
    from (
      select key,
      array_agg(
        least((select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint), call_by)
        order by call_by
      ) as starts
      from jsonb_to_recordset((select pending_key_starts from queue_state)) as start (key text, call_by bigint, number int)
      cross join pg_catalog.generate_series(1, number)
      group by key
    ) as per_key_starts
  ) as pending
  from (select (select limits from {controls} where queue = array[$overridden::text, '']::text) as limits offset 0) as override offset 0
),
keys_in_order as materialized (
  select *,
  row_number() over (rows unbounded preceding) as nth_key,
  case
  when key = '' then (
    (select capacity from queue_capacity) + least((select capacity from queue_capacity), $read_limit::int - $claim_limit::int)
  )
  else greatest(0, least(max_running - running, starts_left)) end as key_capacity
  from (
    select shared_cursor.queue,
    shared_cursor.priority,
    backlog.*,
    key_usage.*,
    key_range.after is null
    or (skips_ahead and from_key = '') as has_wrapped,
    coalesce(((select counts from running_per_key) ->> backlog.key)::int, 0) as running
    from (
      select queue,
      priority,
      at,
      id,
      skips_ahead,
      coalesce(
        case
        when skips_ahead then (
          select least(
            min(key),
            (
              select key
              from (
                select coalesce(fair_key, '') as key,
                line_checked_at,
                row_number() over (order by coalesce(fair_key, '') rows unbounded preceding) as nth
                from {jobs}
                where available_at <= line_checked_at
                and isfinite(line_checked_at)
                and finished_at is null
                and blockers < 1
                and queue = turn.queue
                and priority = turn.priority
                and (available_at, id) >= (turn.at, turn.id)
                and coalesce(fair_key, '') > turn.last_key
                order by coalesce(fair_key, '')
                limit 1000
              ) as ahead
              where line_checked_at <= turn.cutoff or nth = 1000
              limit 1
            )
          )
          from backlog_cursors
          where priority = turn.priority and key > turn.last_key and at <= turn.cutoff
        )
        else last_key end,
        ''
      ) as from_key
      from (
        select priority_cursors.*,
        turns ->> ($round_prefix::text || priority::text || '') as last_key,
        (turns ->> ($round_prefix::text || priority::text || ' cutoff'))::timestamptz as cutoff,
        (
          (turns ->> ($round_prefix::text || priority::text || ' newest'))::timestamptz > (turns ->> ($round_prefix::text || priority::text || ' cutoff'))::timestamptz
        ) is true as skips_ahead
        from priority_cursors
        cross join (select (select turns from queue_state)) as stored offset 0
      ) as turn offset 0
    ) as shared_cursor
    cross join lateral ( values (shared_cursor.from_key, null), (null, shared_cursor.from_key) ) as key_range(after, upto)
    cross join lateral (
      with recursive keys_in_range (key, first_name, first_at, first_id) as (
        select coalesce(key_range.after, ''), ''::text, null::timestamptz, null::bigint
        union all
        select next.*
        from keys_in_range
        cross join lateral (
          select next_key.*
          from (
            select min(key) as key
            from backlog_cursors
            where priority = shared_cursor.priority and key > keys_in_range.key
          ) as next_cursor
          cross join lateral (
            (
              select coalesce(fair_key, ''), name, available_at, id
              from {jobs}
              where available_at <= line_checked_at
              and isfinite(line_checked_at)
              and finished_at is null
              and blockers < 1
              and queue = shared_cursor.queue
              and priority = shared_cursor.priority
              and coalesce(fair_key, '') > keys_in_range.key
              and coalesce(fair_key, '') < next_cursor.key
              and (available_at, id) >= (shared_cursor.at, shared_cursor.id)
              order by coalesce(fair_key, ''), name, available_at, id
              limit 1
            )
            union all (
              select coalesce(fair_key, ''), name, available_at, id
              from {jobs}
              where available_at <= line_checked_at
              and isfinite(line_checked_at)
              and finished_at is null
              and blockers < 1
              and queue = shared_cursor.queue
              and priority = shared_cursor.priority
              and coalesce(fair_key, '') > keys_in_range.key
              and next_cursor.key is null
              and (available_at, id) >= (shared_cursor.at, shared_cursor.id)
              order by coalesce(fair_key, ''), name, available_at, id
              limit 1
            )
            union all
            select next_cursor.key, ''::text, null::timestamptz, null::bigint
            where next_cursor.key is not null
            limit 1
          ) as next_key
        ) as next
        where key_range.upto is null or keys_in_range.key < key_range.upto
      )
      select *
      from keys_in_range
      where key > key_range.after
      or key < key_range.upto
      or key = case
      when skips_ahead then key_range.after
      else key_range.upto end
    ) as backlog
    left join lateral (
      select key_usage.*
      from key_defaults
      cross join lateral (
        select max_running,
        max_starts,
        per_ms,
        throttled_until_us,
        available_us,
        case
        when available_us is null then max_starts - cardinality(recent)
        else 0 end as starts_left,
        coalesce(available_us, coalesce(recent[1], key_defaults.at_us) + per_ms * 1000) as refill_us
        from (
          select *,
          greatest(throttled_until_us, recent[cardinality(recent) - max_starts + 1] + per_ms * 1000) as available_us
          from (
            select *,
            (key_state.starts)[width_bucket(key_defaults.at_us - key_state.per_ms * 1000, key_state.starts) + 1 : width_bucket(key_defaults.at_us + key_state.per_ms * 1000, key_state.starts)] as recent
            from (
              select coalesce((stored.override ->> 'running')::int, key_defaults.max_running) as max_running,
              coalesce((stored.override -> 'starts' ->> 'count')::int, key_defaults.max_starts) as max_starts,
              coalesce((stored.override -> 'starts' ->> 'perMs')::bigint, key_defaults.per_ms) as per_ms,
              case
              when stored.throttled_until_us > key_defaults.at_us then stored.throttled_until_us end as throttled_until_us,
              coalesce(stored.starts, '{}') || (key_defaults.pending ->> backlog.key)::bigint[] as starts
              from (
                select (extract(epoch from max(held_until)) * 1000000::numeric)::bigint as throttled_until_us,
                max(key_starts) as starts,
                (select limits from {controls} where queue = array[key_defaults.overridden, backlog.key]::text) as override
                from {limits}
                where limit_key = backlog.key and of_queue = key_defaults.queue
              ) as stored offset 0
            ) as key_state offset 0
          ) as key_state
        ) as key_state
      ) as key_usage
    ) as key_usage on backlog.key <> ''
  ) as backlog
),
locked_jobs as materialized (
  select job.*,
  backlog.key,
  backlog.nth_key,
  backlog.key_capacity,
  backlog.has_wrapped,
  backlog.max_running - backlog.running as running_left,
  backlog.starts_left,
  backlog.refill_us,
  backlog.per_ms
  from keys_in_order as backlog
  cross join lateral (
    select at, id
    from backlog_cursors
    where priority = backlog.priority and (key = backlog.key or key is null)
    order by key nulls last
    limit 1
  ) as key_cursor
  cross join lateral (
    with recursive job_names (job_name, first_at, first_id) as (
      select backlog.first_name, backlog.first_at, backlog.first_id
      union all
      select next.*
      from job_names
      cross join lateral (
        select name, available_at, id
        from {jobs}
        where available_at <= line_checked_at
        and isfinite(line_checked_at)
        and finished_at is null
        and blockers < 1
        and queue = backlog.queue
        and priority = backlog.priority
        and coalesce(fair_key, '') = backlog.key
        and name > job_names.job_name
        and (available_at, id) >= (key_cursor.at, key_cursor.id)
        order by name, available_at, id
        limit 1
      ) as next
    )
    select job.*
    from job_names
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
      or pg_column_compression(payload) is not null then payload end as large_payload,
      line_checked_at,
      not (attempts < max_attempts and cancel_requested_at is null) as cannot_run_again,
      expired_leases + (lease_until is not null)::int >= 2 as is_poison_suspect
      from {jobs}
      where available_at <= line_checked_at
      and isfinite(line_checked_at)
      and finished_at is null
      and blockers < 1
      and queue = backlog.queue
      and priority = backlog.priority
      and coalesce(fair_key, '') = backlog.key
      and (name, available_at, id) >= (job_names.job_name, job_names.first_at, job_names.first_id)
      and name <= job_names.job_name
      and (
        lease_until is null
        or (lease_until <= statement_timestamp() and (locked_by <> $worker or id <> all($leased_ids::text::bigint[])))
      )
      and (
        expired_leases + (lease_until is not null)::int < 2
        or (
          least($max_poison_suspects::int, (select capacity from queue_capacity)) > 0
          and not (
            $skips_isolated::boolean
            and attempts < max_attempts
            and cancel_requested_at is null
            and expired_leases + (lease_until is not null)::int > max_attempts - attempts
          )
        )
      )
      order by name, available_at, id
      limit backlog.key_capacity
      for no key update skip locked
    ) as job
    where (job_names.job_name in (table unpaused_names)) is true
    order by available_at, id
    limit backlog.key_capacity
  ) as job
  where backlog.key_capacity > 0
  and not (
    exists (select from parked_priorities)
    and exists (
      with recursive oldest_parked (priority, name, at, id) as (
        select priority, ''::text, null::timestamptz, null::bigint
        from parked_priorities
        union all
        select oldest_parked.priority, next.*
        from oldest_parked
        cross join lateral (
          select name, available_at, id
          from {jobs}
          where available_at <= line_checked_at
          and not isfinite(line_checked_at)
          and finished_at is null
          and blockers < 1
          and queue = backlog.queue
          and priority = oldest_parked.priority
          and coalesce(fair_key, '') = backlog.key
          and name > oldest_parked.name
          order by name, available_at, id
          limit 1
        ) as next
      )
      select
      from oldest_parked
      where (name in (table unpaused_names)) is true
      and (priority, at, id) < (backlog.priority, job.available_at, job.id)
    )
  )
  limit (
    (select capacity from queue_capacity) + least((select capacity from queue_capacity), $read_limit::int - $claim_limit::int)
  )
),
visited_keys as materialized (
  select *
  from keys_in_order
  limit (
    select case
    when count(*) >= (
      (select capacity from queue_capacity) + least((select capacity from queue_capacity), $read_limit::int - $claim_limit::int)
    ) then coalesce(max(nth_key), 0) end
    from locked_jobs
  )
),
candidate_jobs as materialized (
  select *
  from (
    select *, row_number() over (partition by key order by nth_found) as nth_of_key
    from (select *, row_number() over () as nth_found from locked_jobs) as found
  ) as found
  where nth_of_key <= key_capacity
  order by nth_found
),
due_jobs as materialized ( select *, false as is_before_cursor from candidate_jobs where not is_poison_suspect ),
poison_suspect as materialized (
  select *, cannot_run_again or least($free::int, (select capacity from queue_capacity)) > 0 as is_taken
  from candidate_jobs
  where is_poison_suspect
  limit least($max_poison_suspects::int, (select capacity from queue_capacity))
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
  least($free::int, (select capacity from queue_capacity)) as free_slots
  from due_jobs
  limit (select max_jobs from payload_cutoff)
),
chosen_jobs as materialized (
  select id, needs_recovery
  from ranked_jobs
  where nth <= (select capacity from queue_capacity) and (may_wait or nth <= free_slots)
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
  ) as tagged_row,
  id,
  status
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
  ) as tagged_row,
  id,
  status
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
      or (select number from due_count) < (select capacity from queue_capacity) then (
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
      true,
      'tookMs',
      date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000::float8,
      'isFull',
      (select number from due_count) >= least((select capacity from queue_capacity), (select max_jobs from payload_cutoff)),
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
started_jobs as materialized ( select id from claimed union all select id from recovered where status = 'running' ),
new_key_starts as materialized (
  select key, per_ms
  from candidate_jobs
  where per_ms is not null and (id in (select id from started_jobs)) is true
),
earlier_key_starts as materialized (
  select *, unused is not null or counts_from = call_by as is_final
  from (
    select start.*,
    least(call_by, (select (extract(epoch from clock_timestamp()) * 1000000::numeric)::bigint from queue_state)) as counts_from,
    (select $unused_by_key::text::jsonb) -> at::text as unused
    from queue_state
    cross join jsonb_to_recordset(pending_key_starts) as start (at bigint, call_by bigint, key text, number int, per_ms bigint)
  ) as start
),
final_key_starts as materialized (
  select key, max(per_ms) as per_ms, array_agg(counts_from order by counts_from) as starts
  from earlier_key_starts
  cross join pg_catalog.generate_series(1, number - coalesce((unused ->> key)::int, 0))
  where is_final and exists (select from started_jobs)
  group by key
),
key_rows as materialized (
  select key,
  per_ms,
  (
    select (max(key_starts))[width_bucket(
      (select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint) - final_key_starts.per_ms * 1000,
      max(key_starts)
    ) + 1 : width_bucket(
      (select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint) + final_key_starts.per_ms * 1000,
      max(key_starts)
    )]
    from {limits}
    where limit_key = final_key_starts.key and of_queue = $limited::text
  ) || starts as starts,
  (
    select ctid
    from {limits}
    where limit_key = final_key_starts.key and of_queue = $limited::text and held_until is null
    limit 1
    for no key update skip locked
  ) as row_version
  from final_key_starts
),
updated_key_rows as (
  update {limits} as stored
  set key_starts = key_rows.starts, per_ms = key_rows.per_ms
  from key_rows
  where stored.ctid = key_rows.row_version and stored.ctid = any(array(select row_version from key_rows))
),
inserted_key_rows as (
  insert into {limits} (queue, of_queue, limit_key, key_starts, per_ms)
  select gen_random_uuid()::text, $limited::text, key, starts, per_ms
  from key_rows
  where row_version is null
),
running_after_claim as materialized (select id from running_jobs union select id from started_jobs),
starts_after_claim as materialized (
  select at, counts_from
  from recent_starts
  union all
  select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint,
  (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint
  from started_jobs
),
updated_queue_row as (
  update {limits}
  set max_running = $max_running::int,
  max_starts = $max_starts::int,
  per_ms = $per_ms::bigint,
  running = case
  when $max_running::int is null then running
  else (select jsonb_agg(id) from running_after_claim) end,
  starts = case
  when $max_starts::int is null then starts
  else (select jsonb_agg(at) from starts_after_claim) end,
  pending_starts = case
  when $max_starts::int is null then pending_starts
  else (
    select coalesce(jsonb_object_agg(key, value), '{}')
    from jsonb_each(pending_starts)
    where key::bigint in (select at from recent_starts)
  ) || jsonb_build_object(
    (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint::text,
    (extract(epoch from clock_timestamp()) * 1000000::numeric)::bigint + 5000000
  ) end,
  max_per_key = $per_key::int,
  max_key_starts = $key_starts::int,
  key_per_ms = $key_per_ms::bigint,
  turns = turns || (
    select coalesce(
      jsonb_object_agg(($round_prefix::text || priority::text || ''), last_key) || jsonb_object_agg(($round_prefix::text || priority::text || ' newest'), newest) || jsonb_object_agg(($round_prefix::text || priority::text || ' began'), coalesce(began, statement_timestamp())) || jsonb_object_agg(
        ($round_prefix::text || priority::text || ' cutoff'),
        case
        when oldest > began then (turns ->> ($round_prefix::text || priority::text || ' cutoff'))::timestamptz
        else statement_timestamp() end
      ),
      '{}'
    )
    from (
      select priority,
      (array_agg(key))[count(*)] as last_key,
      min(line_checked_at) as oldest,
      max(line_checked_at) as newest,
      case
      when not bool_or(has_wrapped)
      and (turns ->> ($round_prefix::text || priority::text || ' cutoff'))::timestamptz <= statement_timestamp() then (turns ->> ($round_prefix::text || priority::text || ' began'))::timestamptz end as began
      from (
        select priority,
        key,
        line_checked_at,
        has_wrapped,
        bool_and(id in (select id from chosen_jobs)) over (partition by priority order by nth_found) as was_served
        from candidate_jobs
      ) as candidate
      where was_served
      group by priority
    ) as served
  ),
  pending_key_starts = (
    select coalesce(jsonb_agg(start), '[]')
    from (
      select at, call_by, key, number, per_ms
      from earlier_key_starts
      where not is_final
      union all
      select (select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint),
      (select (extract(epoch from clock_timestamp()) * 1000000::numeric)::bigint + 5000000),
      key,
      count(*),
      min(per_ms)
      from new_key_starts
      group by key
    ) as start
  )
  where ctid = (select * from queue_row_version) and exists (select from started_jobs)
),
limit_summary as (
  select concat_ws(
    ',',
    '"summary"',
    json_build_object(
      'limit',
      json_build_object(
        'capacity',
        (select capacity from queue_capacity),
        'override',
        (select limits from queue_override),
        'isBusy',
        not exists (select from queue_state),
        'isFull',
        coalesce((select count(*) from running_after_claim) >= $max_running::int, false),
        'waitUs',
        (
          select counts_from + $per_ms::bigint * 1000 - (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint
          from starts_after_claim
          order by counts_from desc offset $max_starts::int - 1
          limit 1
        ),
        'hasSaturatedKeys',
        exists (select from visited_keys where running >= max_running)
        or exists (select from candidate_jobs where nth_of_key >= running_left),
        'hasMore',
        exists (select from admitted_jobs)
        or (select count(*) from locked_jobs) > (select count(*) from candidate_jobs),
        'hasParkedJobs',
        case
        when $checks_parked::boolean then exists (select from parked_priorities) end,
        'unchecked',
        json_build_object(
          'found',
          (select count(*) from unchecked_jobs),
          'nextPage',
          ( select json_build_object('priority', priority, 'at', available_at, 'id', id) from sweep_page offset 999 )
        ),
        'keyWaitUs',
        least(
          (select min(available_us) from visited_keys),
          (select min(refill_us) from candidate_jobs where nth_of_key >= starts_left)
        ) - (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint,
        'keyPerMs',
        (select min(per_ms) from new_key_starts),
        'backlogsToPark',
        (
          select json_agg(json_build_array(priority, key, first_name))
          from visited_keys
          where available_us > (select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint) + 1000000
          and running = 0
          and first_name <> ''
          having count(*) > 20
        )
      )
    )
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
from limit_summary

-- claim
with requested_pairs as materialized (
  select queue,
  priority,
  rank,
  position_id,
  coalesce('epoch'::timestamptz + position_us * interval '1 microsecond', '-infinity') as position_at
  from unnest(
    $queues::text::text[],
    $priorities::text::smallint[],
    $positions_us::text::bigint[],
    $position_ids::text::bigint[]
  ) with ordinality as pair(queue, priority, position_us, position_id, rank)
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
    available_at,
    priority,
    attempts = 0
    and max_attempts > 1 as may_wait,
    case
    when pg_column_size(payload) > 2048
    or pg_column_compression(payload) is not null then payload end as large_payload
    from only {jobs}
    where queue = active_pairs.queue
    and priority = active_pairs.priority
    and finished_at is null
    and blockers = 0
    and (name in (select unnest($names::text::text[]))) is true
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
  where not (may_wait)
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
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint),
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp()
  where ctid = any(
    array(
      (select ctid from ranked_jobs limit $free::int)
      union all
      select ctid
      from (select ctid, may_wait as may_wait from ranked_jobs limit $claim_limit::int) as prefetched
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
    round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000)::bigint,
    case
    when created_at = available_at then 0
    when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000) / 1000)::bigint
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
    or start_by is not null then '{' || concat_ws(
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
      when start_by is not null then '"hasDeadline":' || to_json(true)::text end
    ) || '}' end
  ) as tagged_row
),
claim_summary as (
  select concat_ws(
    ',',
    '"summary"',
    json_build_object(
      'nowUs',
      (extract(epoch from statement_timestamp()) * 1000000)::bigint,
      'nextDueUs',
      case
      when not $has_backlog::boolean
      or (select number from due_count) < $claim_limit::int then (
        select round(date_part('epoch', min(next.available_at)) * 1000000)::bigint
        from active_pairs
        cross join lateral (
          select available_at
          from (
            select *, row_number() over (rows unbounded preceding) as nth
            from (
              select available_at, (name in (select unnest($names::text::text[]))) is true as has_handler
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
      date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000,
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
          json_build_object( 'atUs', round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000)::bigint, 'id', id )
        )
        from passed_over_job
      ),
      'needsAnotherClaim',
      exists (select from jobs_without_slot where not needs_scan),
      'pausedPairs',
      (
        select json_agg(json_build_array(rank, (extract(epoch from held_until) * 1000000)::bigint))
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

-- claim_avoiding
with requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim),
stopped_queues as materialized (select queue, null::timestamptz as held_ … 239 characters as in claim),
active_pairs as materialized (select * from requested_pairs where queu … 498 characters as in claim),
lookup_maps as materialized (select $leases::text::jsonb as leases, $name_table::text::jsonb as name_table),
due_jobs as materialized (
  select job.*
  from (select * from active_pairs order by rank) as active_pairs
  cross join lateral (
    select ctid,
    id,
    available_at,
    priority,
    attempts = 0
    and max_attempts > 1 as may_wait,
    case
    when pg_column_size(payload) > 2048
    or pg_column_compression(payload) is not null then payload end as large_payload
    from only {jobs}
    where queue = active_pairs.queue
    and priority = active_pairs.priority
    and finished_at is null
    and blockers = 0
    and (name in (select unnest($names::text::text[]))) is true
    and (
      (
        last_error like 'STORED_PAYLOAD_INVALID%'
        and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
      )
      and (error_history -> -1) -> 'triedBy' @> to_jsonb(right($worker::text, 12))
      and available_at > statement_timestamp() - interval '300000 milliseconds'
    ) is not true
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
payload_cutoff as materialized (select max_jobs from ( select row_number … 306 characters as in claim),
ranked_jobs as materialized (select * from due_jobs limit (select max_jobs from payload_cutoff)),
due_count as materialized (select count(*) as number from ranked_jobs),
jobs_without_slot as materialized (select *, false as needs_scan from (sele … 111 characters as in claim),
passed_over_job as materialized (select available_at, id, priority, needs … 149 characters as in claim),
claimed as (update only {jobs} as job set status = ' … 2699 characters as in claim),
claim_summary as (
  select concat_ws(
    ',',
    '"summary"',
    json_build_object(
      'nowUs',
      (extract(epoch from statement_timestamp()) * 1000000)::bigint,
      'nextDueUs',
      case
      when not $has_backlog::boolean
      or (select number from due_count) < $claim_limit::int then (
        select round(date_part('epoch', min(next.available_at)) * 1000000)::bigint
        from active_pairs
        cross join lateral (
          select available_at
          from (
            select *, row_number() over (rows unbounded preceding) as nth
            from (
              select available_at,
              (name in (select unnest($names::text::text[]))) is true
              and ((last_error like 'STORED_PAYLOAD_INVALID … 276 characters as in claim_avoiding) is not true as has_handler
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
      date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000,
      'isFull',
      (select number from due_count) >= least($claim_limit::int, (select max_jobs from payload_cutoff)),
      'passedOver',
      (select json_build_object('priority', pri … 221 characters as in claim),
      'needsAnotherClaim',
      exists (select from jobs_without_slot where not needs_scan),
      'pausedPairs',
      (select json_agg(json_build_array(rank, ( … 146 characters as in claim)
    )
  ) as tagged_row
)
select tagged_row
from claimed
union all
select tagged_row
from claim_summary

-- claim_batched
with requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim),
stopped_queues as materialized (select queue, null::timestamptz as held_ … 239 characters as in claim),
active_pairs as materialized (select * from requested_pairs where queu … 498 characters as in claim),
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
    attempts = 0
    and max_attempts > 1
    and last_error is null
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
    and (name in (select unnest($names::text::text[]))) is true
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
payload_cutoff as materialized (select max_jobs from ( select row_number … 306 characters as in claim),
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
passed_over_job as materialized (select available_at, id, priority, needs … 149 characters as in claim),
claimed as (
  update only {jobs} as job
  set status = 'running',
  attempts = attempts + 1,
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint),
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
        and id not in (select id from ( select id, name, row_nu … 323 characters as in claim_batched) as may_wait
        from ranked_jobs
        limit $claim_limit::int
      ) as prefetched
      where may_wait
    )
  )
  returning concat_ws(',', '"claimed"', id, lease_version, att … 2143 characters as in claim) as tagged_row
),
claim_summary as (select concat_ws(',', '"summary"', json_ … 1582 characters as in claim)
select tagged_row
from claimed
union all
select tagged_row
from claim_summary

-- claim_by_id
update only {jobs} as job
set status = 'running',
attempts = attempts + 1,
lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(($leases::text::jsonb ->> name)::bigint, $lease_ms::bigint),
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
      from (select queue, null::timestamptz as held_ … 239 characters as in claim) as stopped
    )
    and lease_until is null
    and queue = any($queues::text::text[])
    and name = any($names::text::text[])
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
  round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000)::bigint,
  case
  when created_at = available_at then 0
  when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000) / 1000)::bigint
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
  or start_by is not null then '{' || concat_ws(',', case when idempotency_key is not nu … 1404 characters as in claim) || '}' end
) as tagged_row,
(extract(epoch from started_at) * 1000000)::bigint::text as claimed_us

-- claim_by_id_missed
select id
from only {jobs}
where id = any($ids::text::bigint[])
and status = 'queued'
and (
  available_at > created_at
  or not (
    blockers = 0
    and fair_key is null
    and limit_key is null
    and available_at <= statement_timestamp()
    and attempts < max_attempts
    and expired_leases < 2
    and queue not in (select queue from (select queue, null::t … 270 characters as in claim_by_id)
  )
)

-- claim_many
with requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim),
stopped_queues as materialized (select queue, null::timestamptz as held_ … 239 characters as in claim),
active_pairs as materialized (select * from requested_pairs where queu … 498 characters as in claim),
lookup_maps as materialized (select $leases::text::jsonb as leases, $name_table::text::jsonb as name_table),
due_jobs as materialized (select job.* from (select * from active_ … 843 characters as in claim),
payload_cutoff as materialized (select max_jobs from ( select row_number … 306 characters as in claim),
ranked_jobs as materialized (select * from due_jobs limit (select max_jobs from payload_cutoff)),
due_count as materialized (select count(*) as number from ranked_jobs),
jobs_without_slot as materialized (select *, false as needs_scan from (sele … 111 characters as in claim),
passed_over_job as materialized (select available_at, id, priority, needs … 149 characters as in claim),
claimed as (
  update only {jobs} as job
  set status = 'running',
  attempts = attempts + 1,
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint),
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp(),
  priority = priority
  where ctid = any(array( (select ctid from ranked_jobs lim … 189 characters as in claim)
  returning concat_ws(',', '"claimed"', id, lease_version, att … 2143 characters as in claim) as tagged_row
),
claimed_in_one_row as (select string_agg(tagged_row, '],[0,') as tagged_row from claimed),
claim_summary as (select concat_ws(',', '"summary"', json_ … 1582 characters as in claim)
select tagged_row
from claimed_in_one_row
union all
select tagged_row
from claim_summary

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
complete_item as materialized (select ctid from only {jobs} where id =  … 429 characters as in complete),complete_job as (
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
unsettled as (select concat_ws(',', '"unsettled"', id, … 817 characters as in complete)
select tagged_row
from unsettled

-- complete_keys
with complete_item as materialized (select ctid from only {jobs} where id =  … 429 characters as in complete),complete_job as (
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
    keep_key_ms * interval '1 millisecond' + interval '24 hours',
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
  or coalesce(coalesce(case processed.deleted_job_id w … 261 characters as in claim) <> 'done'
  returning job_id
),
unsettled as (select concat_ws(',', '"unsettled"', id, … 817 characters as in complete)
select tagged_row
from unsettled

-- complete_keys_details
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
complete_item as materialized (select ctid from only {jobs} where id =  … 429 characters as in complete),complete_job as (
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
),recorded as (insert into {processedKeys} as processed … 1235 characters as in complete_keys),
unsettled as (select concat_ws(',', '"unsettled"', id, … 817 characters as in complete)
select tagged_row
from unsettled

-- complete_remove_discard_end_keys_details
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
complete_item as materialized (select ctid from only {jobs} where id =  … 429 characters as in complete),complete_job as (update only {jobs} as job set status = ' … 447 characters as in complete_keys_details),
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
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint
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
    (error_history -> -1) || coalesce(case when case when cancel_requested_at  … 235 characters as in complete_remove_discard_end_keys_details)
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
  statement_timestamp() + coalesce(keep_key_ms * interval '1 millisecond' + … 115 characters as in complete_keys)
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
  or coalesce(coalesce(case processed.deleted_job_id w … 261 characters as in claim) <> 'done'
  returning job_id
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(( select case when not passes_fence then … 524 characters as in complete) as reason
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
with discard_item as materialized (select ctid from only {jobs} where id =  … 414 characters as in complete_remove_discard_end_keys_details),discard_job as (delete from only {jobs} as job where ctid = any(array(select ctid from discard_item)) returning id),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(( select case when not passes_fence then … 517 characters as in complete_remove_discard_end_keys_details) as reason
    from unnest($discard_ids::text::bigint[]) as item(id)
    where (select count(*) from discard_job) < $discard_count::int and item.id not in (select id from discard_job)
  ) as item
)
select tagged_row
from unsettled

-- end
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
end_item as materialized (select ctid from only {jobs} where id =  … 404 characters as in complete_remove_discard_end_keys_details),end_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end,
  outcome = nullif(nullif(case when cancel_requested_at is  … 161 characters as in complete_remove_discard_end_keys_details),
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
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint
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
  expired_leases = least(expired_leases + (((select by_id from se … 116 characters as in complete_remove_discard_end_keys_details),
  last_error = coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'), last_error),
  error_history = case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is not null then case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (((select by_id from settlement_fields) - … 431 characters as in complete_remove_discard_end_keys_details)
  when ((select by_id from settlement_fields) -> job.id::text -> 'facts') is not null then (error_history - -1) || ((error_history -> -1) || coalesce(case w … 270 characters as in complete_remove_discard_end_keys_details)
  else error_history end
  where ctid = any(array(select ctid from end_item))
  returning id, name, idempotency_key, input_hash, keep_key_ms, result, status
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(( select case when not passes_fence then … 567 characters as in complete_remove_discard_end_keys_details) as reason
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
end_item as materialized (select ctid from only {jobs} where id =  … 404 characters as in complete_remove_discard_end_keys_details),end_job as (update only {jobs} as job set status = c … 3112 characters as in end),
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
unsettled as (select concat_ws(',', '"unsettled"', id, … 1008 characters as in end)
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
end_item as materialized (select ctid from only {jobs} where id =  … 404 characters as in complete_remove_discard_end_keys_details),end_job as (update only {jobs} as job set status = c … 3112 characters as in end),
listed as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as found_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (pg_catalog.sha256(pg_catalog.convert_to( … 149 characters as in end_followed) end as is_conflict
  from (
    select *
    from (
      select *, lead(name) over (partition by queue, ordering_key order by place) as next_name
      from (select place, (job ->> 'queue')::text as … 725 characters as in end_followed) as follow_up
    ) as follow_up
    where max_delay is null or next_name is distinct from name
  ) given
  left join lateral (select id, status, input_hash from {jobs … 310 characters as in end_followed) known on true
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
  insert into {jobs} as job (queue, name, payload, priority, max_atte … 138 characters as in end_followed)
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
  select concat_ws(',', '"followed"', json_build_object( 'i … 127 characters as in end_followed) as tagged_row
  from (
    select id, name, queue, ordering_key, true as created
    from inserted
    union all
    select known_id, name, queue, null, false
    from item
    where known_id is not null
  ) as follow_up
),woken as (select concat_ws(',', '"woken"', (select … 465 characters as in end_followed),
unsettled as (select concat_ws(',', '"unsettled"', id, … 1008 characters as in end)
select tagged_row
from unsettled
union all
select tagged_row
from follow_ups
union all
select tagged_row
from woken

-- end_holds
with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
end_item as materialized (select ctid from only {jobs} where id =  … 404 characters as in complete_remove_discard_end_keys_details),end_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text ->> 'status')
  else 'cancelled' end,
  outcome = nullif(nullif(case when cancel_requested_at is  … 161 characters as in complete_remove_discard_end_keys_details),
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
  when ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint is not null then statement_timestamp() + interval '1 millisecond' * ((select by_id from settlement_fields) -> job.id::text ->> 'delayMs')::bigint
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
  expired_leases = least(expired_leases + (((select by_id from se … 116 characters as in complete_remove_discard_end_keys_details),
  last_error = coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'), last_error),
  error_history = case
  when ((select by_id from settlement_fields) -> job.id::text -> 'error') is not null then case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (((select by_id from settlement_fields) - … 431 characters as in complete_remove_discard_end_keys_details)
  when ((select by_id from settlement_fields) -> job.id::text -> 'facts') is not null then (error_history - -1) || ((error_history -> -1) || coalesce(case w … 270 characters as in complete_remove_discard_end_keys_details)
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
    case ((select by_id from settlement_fields) -> job.id::text ->> 'holds')
    when 'queue' then ''
    when 'limitKey' then fair_key end as key
    from end_job as job
  ) as job
  where key is not null
  group by queue, key
),
unsettled as (select concat_ws(',', '"unsettled"', id, … 1008 characters as in end)
select tagged_row
from unsettled

-- expire_deleted_keys
with page as materialized (
  select id,
  processed_at + case coalesce(
    case deleted_job_id
    when job_id then deleted_outcome end,
    case
    when pg_column_size(result) > 99 then null
    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
  )
  when 'failed' then $failed_ms::float8
  when 'cancelled' then $cancelled_ms::float8 end * interval '1 millisecond' < coalesce(expires_at, 'infinity') as outlasts
  from {processedKeys}
  where id > coalesce($after::bigint, (select (min(id) + (max(id) - min(id)) * $fraction::float8)::bigint from {processedKeys}))
  order by id
  limit 5000
),
expiring as (
  update {processedKeys}
  set expires_at = processed_at + case coalesce(case deleted_job_id when job_id then del … 183 characters as in expire_deleted_keys)
  when 'failed' then $failed_ms::float8
  when 'cancelled' then $cancelled_ms::float8 end * interval '1 millisecond',
  deleted_outcome = coalesce(case deleted_job_id when job_id then del … 183 characters as in expire_deleted_keys),
  deleted_job_id = job_id
  where id = any(
    array(
      select locked.id
      from (
        table page
        union all (
          select id,
          processed_at + case coalesce(case deleted_job_id when job_id then del … 183 characters as in expire_deleted_keys)
          when 'failed' then $failed_ms::float8
          when 'cancelled' then $cancelled_ms::float8 end * interval '1 millisecond' < coalesce(expires_at, 'infinity') as outlasts
          from {processedKeys}
          order by id desc
          limit 5000
        )
      ) as found
      cross join lateral (
        select id
        from {processedKeys}
        where id = found.id
        and processed_at + case coalesce(case deleted_job_id when job_id then del … 183 characters as in expire_deleted_keys)
        when 'failed' then $failed_ms::float8
        when 'cancelled' then $cancelled_ms::float8 end * interval '1 millisecond' < coalesce(expires_at, 'infinity')
        for no key update skip locked
      ) as locked
      where outlasts
    )
  )
  returning id
)
select case when count(*) = 5000 then max(id) else 0 end::text as next, exists (table expiring) as has_found
from page

-- find_cancel_requests
select string_agg(job.id::text, ',') as ids
from unnest($leased_ids::text::bigint[]) as leased(id)
cross join lateral (
  select id
  from {jobs}
  where id = leased.id
  and cancel_requested_at is not null
  and status = 'running'
  and lease_version = (select $leased_versions::text::int[])[width_bucket(id, (select $leased_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $leased_claimed_us::text::float8[])[width_bucket(id, (select $leased_first_ids::text::bigint[]))] * interval '1 microsecond'
  limit 1
) as job

-- find_old_jobs
select id, round(date_part('epoch', greatest(finished_at, 'epoch')) * 1000000)::bigint as at_us
from {jobs}
where outcome = $outcome::text
and finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'
and (finished_at, id) > (
  coalesce('epoch'::timestamptz + $after_us::bigint * interval '1 microsecond', '-infinity'), $after_id::bigint
)
order by finished_at, id
limit $limit::int

-- find_old_processed_keys
select id, round(date_part('epoch', greatest(expires_at, 'epoch')) * 1000000)::bigint as at_us
from {processedKeys}
where expires_at <= statement_timestamp()
and (expires_at, id) > (coalesce('epoch'::timestamptz + $after_u … 109 characters as in find_old_jobs)
order by expires_at, id
limit $limit::int

-- find_references
select string_agg(
  'not exists (select from ' || conrelid::regclass || ' as referrer where referrer.' || quote_ident(attname) || ' = old.id)',
  ' and '
  order by con.oid
) as conditions
from pg_catalog.pg_constraint as con
join pg_catalog.pg_attribute on attrelid = conrelid and attnum = conkey[1]
where contype = 'f'
and confrelid = pg_typeof(null::{jobs})::text::regclass
and confdeltype in ('a', 'r')
and cardinality(conkey) = 1
and conparentid = 0

-- find_unanswered_claim_in_turns
select id, lease_version as version, (extract(epoch from started_at) * 1000000)::bigint::text as claimed_us
from {jobs}
where id = any(array(select jsonb_array_elements_text(running)::bigint from {limits} where queue = $limited::text))
and status = 'running'
and locked_by = $worker
and id not in (select unnest($leased_ids::text::bigint[]))

-- find_unanswered_jobs
with requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim)
select job.id,
job.lease_version as version,
(extract(epoch from started_at) * 1000000)::bigint::text as claimed_us
from requested_pairs
cross join lateral (
  select id, lease_version, started_at, locked_by, status
  from {jobs}
  where queue = requested_pairs.queue
  and priority = requested_pairs.priority
  and finished_at is null
  and blockers = 0
  and (available_at, id) > (requested_pairs.position_at, requested_pairs.position_id)
  order by available_at, id
  limit $read_limit::int
) as job
where job.status = 'running'
and job.locked_by = $worker
and job.id not in (select unnest($leased_ids::text::bigint[]))

-- find_unreferenced_jobs_3feytmfbav2ur
select id
from unnest($ids::text::bigint[]) as old(id)
where not exists (select from holder)

-- forget
delete from {workers}
where id = any(
  array( select id from {workers} where seen_at < statement_timestamp() - interval '1 hour' for update skip locked )
)

-- guard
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
  returning id
)
select
where (coalesce((select 't' from done), 'drizzle_queue: lease lost'))::boolean

-- guard_storing
with done as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null,
  result = coalesce($result::text::jsonb, result),
  progress = coalesce($progress::text::jsonb, progress)
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id
)
select
where (coalesce((select 't' from done), 'drizzle_queue: lease lost'))::boolean

-- guard_with_key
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
  returning id, name, idempotency_key, input_hash, keep_key_ms, result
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
  statement_timestamp() + coalesce(keep_key_ms * interval '1 millisecond' + … 115 characters as in complete_keys)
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
  or coalesce(coalesce(case processed.deleted_job_id w … 261 characters as in claim) <> 'done'
  returning job_id
)
select
where (
  coalesce(
    (
      select case
      when idempotency_key is null
      or exists (select from recorded) then 't'
      else 'drizzle_queue: already processed' end
      from done
    ),
    'drizzle_queue: lease lost'
  )
)::boolean

-- guard_with_key_storing
with done as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null,
  result = coalesce($result::text::jsonb, result),
  progress = coalesce($progress::text::jsonb, progress)
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id, name, idempotency_key, input_hash, keep_key_ms, result
) ,
recorded as (insert into {processedKeys} as processed … 1139 characters as in guard_with_key)
select
where (coalesce((select case when idempotency_k … 177 characters as in guard_with_key)::boolean

-- in_transaction
select 1
where pg_current_xact_id_if_assigned()::text = $id::text

-- journal_remove
with remove_item as materialized (select ctid from only {jobs} where id =  … 412 characters as in complete_remove_discard_end_keys_details),remove_job as (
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
  set id = -1 - floor(random() * 2 ^ 52)::bigint, reused_id = excluded.id
  returning reused_id
),
remove_job_later_entry as (
  insert into {journal} (id, queue, name, idempotency_key, orderi … 128 characters as in journal_remove)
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
    coalesce(( select case when not passes_fence then … 516 characters as in complete_remove_discard_end_keys_details) as reason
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
  when (last_error like 'STORED_PAYLOAD_INVALID% … 123 characters as in claim_avoiding) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
  else 'queued' end
  else 'cancelled' end,
  outcome = nullif(
    nullif(
      case
      when cancel_requested_at is null then case
      when payload_version = 0
      and trace_context is null then 'failed'
      when case
      when (last_error like 'STORED_PAYLOAD_INVALID% … 123 characters as in claim_avoiding) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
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
  when (last_error like 'STORED_PAYLOAD_INVALID% … 123 characters as in claim_avoiding) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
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
    when (last_error like 'STORED_PAYLOAD_INVALID% … 123 characters as in claim_avoiding) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
    else 'queued' end
    else 'cancelled' end <> 'failed'
  )::int,
  last_error = ((select by_id from settlement_fields) -> job.id::text ->> 'errorLine'),
  error_history = case
  when (last_error like 'STORED_PAYLOAD_INVALID% … 123 characters as in claim_avoiding) then error_history - -1
  else case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end end || (
    case
    when (last_error like 'STORED_PAYLOAD_INVALID% … 123 characters as in claim_avoiding) then (error_history -> -1)
    else ((select by_id from settlement_fields) -> job.id::text -> 'error') || jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by)) end || jsonb_build_object(
      'dueAt',
      extract(epoch from statement_timestamp()),
      'triedBy',
      jsonb_path_query_array(
        coalesce(
          case
          when (last_error like 'STORED_PAYLOAD_INVALID% … 123 characters as in claim_avoiding) then (error_history -> -1) -> 'triedBy' end,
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
      when (last_error like 'STORED_PAYLOAD_INVALID% … 123 characters as in claim_avoiding) then ((error_history -> -1) ->> 'at')::timestamptz end <= statement_timestamp() - interval '86400000 milliseconds' then 'failed'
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
        cross join lateral (select id from {workers} where waiting a … 207 characters as in end_followed) chosen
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

-- limited_claim
with queue_row_version as materialized (
  select ctid
  from {limits}
  where queue >= $limited::text and queue <= $limited::text
  order by queue desc
  limit 1
),
locked_queue_row as materialized (
  select ctid as row_version, running, starts, pending_starts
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
        else (extract(epoch from statement_timestamp()) * 1000000)::bigint - 1 end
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
  pending_starts
  from locked_queue_row
  where row_version = (select * from queue_row_version)
  and (select limits from queue_override) is not distinct from $override::text
),
running_jobs as materialized (
  select id
  from {jobs}
  where id = any(array(select jsonb_array_elements_text(running)::bigint from queue_state))
  and lease_until > statement_timestamp() - interval '1 second'
),
recent_starts as materialized (
  select at, counts_from
  from queue_state
  cross join lateral (
    select at,
    greatest(
      at,
      least(
        (extract(epoch from statement_timestamp()) * 1000000)::bigint,
        coalesce((queue_state.pending_starts ->> at::text)::bigint, at)
      )
    ) as counts_from
    from (select jsonb_array_elements_text(queue_state.starts)::bigint as at) as start
  ) as start
  where abs((extract(epoch from statement_timestamp()) * 1000000)::bigint - counts_from) < $per_ms::bigint * 1000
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
requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim),
stopped_queues as materialized (select queue, null::timestamptz as held_ … 239 characters as in claim),
active_pairs as materialized (select * from requested_pairs where queu … 498 characters as in claim),
lookup_maps as materialized (select $leases::text::jsonb as leases, $name_table::text::jsonb as name_table),
due_jobs as materialized (
  select job.*
  from (select * from active_pairs order by rank) as active_pairs
  cross join lateral (
    select ctid,
    id,
    available_at,
    priority,
    attempts = 0
    and max_attempts > 1 as may_wait,
    case
    when pg_column_size(payload) > 2048
    or pg_column_compression(payload) is not null then payload end as large_payload
    from only {jobs}
    where queue = active_pairs.queue
    and priority = active_pairs.priority
    and finished_at is null
    and blockers = 0
    and (name in (select unnest($names::text::text[]))) is true
    and fair_key is null
    and limit_key is null
    and available_at <= statement_timestamp()
    and lease_until is null
    and attempts < max_attempts
    and expired_leases < 2
    and (available_at, id) > (active_pairs.position_at, active_pairs.position_id)
    order by available_at, id
    limit ((select capacity from queue_capacity) + $read_limit::int - $claim_limit::int)
    for no key update skip locked
  ) as job
  limit ((select capacity from queue_capacity) + $read_limit::int - $claim_limit::int)
),
payload_cutoff as materialized (select max_jobs from ( select row_number … 306 characters as in claim),
ranked_jobs as materialized (select * from due_jobs limit (select max_jobs from payload_cutoff)),
due_count as materialized (select count(*) as number from ranked_jobs),
jobs_without_slot as materialized (
  select *, false as needs_scan
  from (select * from ranked_jobs offset least($free::int, (select capacity from queue_capacity))) as beyond
  where not (may_wait)
),
passed_over_job as materialized (select available_at, id, priority, needs … 149 characters as in claim),
claimed as (
  update only {jobs} as job
  set status = 'running',
  attempts = attempts + 1,
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint),
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp()
  where ctid = any(
    array(
      (select ctid from ranked_jobs limit least($free::int, (select capacity from queue_capacity)))
      union all
      select ctid
      from (select ctid, may_wait as may_wait from ranked_jobs limit (select capacity from queue_capacity)) as prefetched
      where may_wait
    )
  )
  returning concat_ws(',', '"claimed"', id, lease_version, att … 2143 characters as in claim) as tagged_row,
  id,
  status
),
claim_summary as (
  select concat_ws(
    ',',
    '"summary"',
    json_build_object(
      'nowUs',
      (extract(epoch from statement_timestamp()) * 1000000)::bigint,
      'nextDueUs',
      case
      when not $has_backlog::boolean
      or (select number from due_count) < (select capacity from queue_capacity) then (select round(date_part('epoch', min(next … 625 characters as in claim) end,
      'hasScanned',
      false,
      'tookMs',
      date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000,
      'isFull',
      (select number from due_count) >= least((select capacity from queue_capacity), (select max_jobs from payload_cutoff)),
      'passedOver',
      (select json_build_object('priority', pri … 221 characters as in claim),
      'needsAnotherClaim',
      exists (select from jobs_without_slot where not needs_scan),
      'pausedPairs',
      (select json_agg(json_build_array(rank, ( … 146 characters as in claim)
    )
  ) as tagged_row
),
started_jobs as materialized ( select id from claimed ),
running_after_claim as materialized (select id from running_jobs union select id from started_jobs),
starts_after_claim as materialized (
  select at, counts_from
  from recent_starts
  union all
  select (extract(epoch from statement_timestamp()) * 1000000)::bigint,
  (extract(epoch from statement_timestamp()) * 1000000)::bigint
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
    (extract(epoch from statement_timestamp()) * 1000000)::bigint::text,
    (extract(epoch from clock_timestamp()) * 1000000)::bigint + 5000000
  ) end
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
          select counts_from + $per_ms::bigint * 1000 - (extract(epoch from statement_timestamp()) * 1000000)::bigint
          from starts_after_claim
          order by counts_from desc offset $max_starts::int - 1
          limit 1
        )
      )
    )
  ) as tagged_row
)
select tagged_row
from claimed
union all
select tagged_row
from claim_summary
union all
select tagged_row
from limit_summary

-- limited_claim_in_turns
with queue_row_version as materialized (select ctid from {limits} where queue >= … 111 characters as in limited_claim),
locked_queue_row as materialized (
  select ctid as row_version, running, starts, pending_starts, turns, pending_key_starts
  from {limits}
  where ctid = (select * from queue_row_version)
  for no key update skip locked
),
inserted_queue_row as (insert into {limits} (queue) select $lim … 122 characters as in limited_claim),
queue_override as materialized (select (select limits from {controls} where queue = array[$overridden::text, '']::text)::text as limits),
queue_state as materialized (
  select running,
  case
  when $unused::text = '{}' then starts
  else (select coalesce(jsonb_agg(case when unus … 414 characters as in limited_claim) end as starts,
  pending_starts,
  turns,
  pending_key_starts
  from locked_queue_row
  where row_version = (select * from queue_row_version)
  and (select limits from queue_override) is not distinct from $override::text
),
running_jobs as materialized (
  select id, fair_key
  from {jobs}
  where id = any(array(select jsonb_array_elements_text(running)::bigint from queue_state))
  and lease_until > statement_timestamp() - interval '1 second'
),
recent_starts as materialized (select at, counts_from from queue_state  … 439 characters as in limited_claim),
queue_capacity as materialized (select greatest(0, least($claim_limit::i … 218 characters as in limited_claim),
requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim),
stopped_queues as materialized (select queue, null::timestamptz as held_ … 239 characters as in claim),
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
    and available_at > statement_timestamp() - $newest_ms::bigint * interval '1 millisecond'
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
  (extract(epoch from statement_timestamp()) * 1000000)::bigint as at_us,
  coalesce((override.limits -> 'perKey' ->> 'running')::int, $per_key::int) as max_running,
  coalesce((override.limits -> 'perKey' -> 'starts' ->> 'count')::int, $key_starts::int) as max_starts,
  coalesce((override.limits -> 'perKey' -> 'starts' ->> 'perMs')::bigint, $key_per_ms::bigint) as per_ms,
  (
    select jsonb_object_agg(key, starts::text)
    from (
      select key,
      array_agg(least((select (extract(epoch from statement_timestamp()) * 1000000)::bigint), call_by) order by call_by) as starts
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
  when key = '' then ((select capacity from queue_capacity) + $read_limit::int - $claim_limit::int)
  else greatest(0, least(max_running - running, starts_left)) end as key_capacity
  from (
    select shared_cursor.queue,
    shared_cursor.priority,
    backlog.*,
    key_usage.*,
    coalesce(((select counts from running_per_key) ->> backlog.key)::int, 0) as running
    from (
      select *, coalesce((select turns from queue_state) ->> priority::text, '') as last_key
      from priority_cursors
    ) as shared_cursor
    cross join lateral ( values (shared_cursor.last_key, null), (null, shared_cursor.last_key) ) as key_range(after, upto)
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
      where key > key_range.after or key <= key_range.upto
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
                select (extract(epoch from max(held_until)) * 1000000)::bigint as throttled_until_us,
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
    where (job_names.job_name in (select unnest($names::text::text[]))) is true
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
      where name = any($names::text::text[]) and (priority, at, id) < (backlog.priority, job.available_at, job.id)
    )
  )
  limit ((select capacity from queue_capacity) + $read_limit::int - $claim_limit::int)
),
visited_keys as materialized (
  select *
  from keys_in_order
  limit (
    select case
    when count(*) >= ((select capacity from queue_capacity) + $read_limit::int - $claim_limit::int) then coalesce(max(nth_key), 0) end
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
payload_cutoff as materialized (select max_jobs from ( select row_number … 306 characters as in claim),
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
passed_over_job as materialized (select available_at, id, priority, needs … 149 characters as in claim),
claimed as (
  update {jobs} as job
  set status = 'running',
  attempts = attempts + 1,
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint),
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp()
  where id = any(array(select id from chosen_jobs where not needs_recovery))
  returning concat_ws(',', '"claimed"', id, lease_version, att … 2143 characters as in claim) as tagged_row,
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
  and cancel_requested_at is null then statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint) end,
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
    round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000)::bigint,
    case
    when created_at = available_at then 0
    when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000) / 1000)::bigint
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
    or start_by is not null then '{' || concat_ws(',', case when idempotency_key is not nu … 1404 characters as in claim) || '}' end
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
      (extract(epoch from statement_timestamp()) * 1000000)::bigint,
      'nextDueUs',
      case
      when not $has_backlog::boolean
      or (select number from due_count) < (select capacity from queue_capacity) then (select round(date_part('epoch', min(next … 625 characters as in claim) end,
      'hasScanned',
      true,
      'tookMs',
      date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000,
      'isFull',
      (select number from due_count) >= least((select capacity from queue_capacity), (select max_jobs from payload_cutoff)),
      'passedOver',
      (select json_build_object('priority', pri … 221 characters as in claim),
      'needsAnotherClaim',
      exists (select from jobs_without_slot where not needs_scan),
      'pausedPairs',
      (select json_agg(json_build_array(rank, ( … 146 characters as in claim)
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
    least(call_by, (select (extract(epoch from clock_timestamp()) * 1000000)::bigint from queue_state)) as counts_from,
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
      (select (extract(epoch from statement_timestamp()) * 1000000)::bigint) - final_key_starts.per_ms * 1000,
      max(key_starts)
    ) + 1 : width_bucket(
      (select (extract(epoch from statement_timestamp()) * 1000000)::bigint) + final_key_starts.per_ms * 1000,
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
starts_after_claim as materialized (select at, counts_from from recent_start … 201 characters as in limited_claim),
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
  else (select coalesce(jsonb_object_agg(key, va … 135 characters as in limited_claim) || jsonb_build_object((extract(epoch from statement_timestamp( … 136 characters as in limited_claim) end,
  max_per_key = $per_key::int,
  max_key_starts = $key_starts::int,
  key_per_ms = $key_per_ms::bigint,
  turns = turns || (
    select coalesce(jsonb_object_agg(priority, key), '{}')
    from (
      select priority,
      key,
      bool_and(id in (select id from chosen_jobs)) over (partition by priority order by nth_found) as was_served
      from candidate_jobs
    ) as candidate
    where was_served
  ),
  pending_key_starts = (
    select coalesce(jsonb_agg(start), '[]')
    from (
      select at, call_by, key, number, per_ms
      from earlier_key_starts
      where not is_final
      union all
      select (select (extract(epoch from statement_timestamp()) * 1000000)::bigint),
      (select (extract(epoch from clock_timestamp()) * 1000000)::bigint + 5000000),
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
        (select counts_from + $per_ms::bigint * 1 … 193 characters as in limited_claim),
        'hasFullKeys',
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
        ) - (extract(epoch from statement_timestamp()) * 1000000)::bigint,
        'keyPerMs',
        (select min(per_ms) from new_key_starts),
        'backlogsToPark',
        (
          select json_agg(json_build_array(priority, key, first_name))
          from visited_keys
          where available_us > (select (extract(epoch from statement_timestamp()) * 1000000)::bigint) + 1000000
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

-- limited_scan
with queue_row_version as materialized (select ctid from {limits} where queue >= … 111 characters as in limited_claim),
locked_queue_row as materialized (select ctid as row_version, running, sta … 150 characters as in limited_claim),
inserted_queue_row as (insert into {limits} (queue) select $lim … 122 characters as in limited_claim),
queue_override as materialized (select (select limits from {controls} where queue = array[$overridden::text, '']::text)::text as limits),
queue_state as materialized (select running, case when $unused::text  … 665 characters as in limited_claim),
running_jobs as materialized (select id from {jobs} where id = any(arr … 173 characters as in limited_claim),
recent_starts as materialized (select at, counts_from from queue_state  … 439 characters as in limited_claim),
queue_capacity as materialized (select greatest(0, least($claim_limit::i … 218 characters as in limited_claim),
requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim),
stopped_queues as materialized (select queue, null::timestamptz as held_ … 239 characters as in claim),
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
          (select coalesce(statement_timestamp() - $lookback_ms::bigint * interval '1 millisecond', '-infinity'))
        ),
        case
        when position_at <= (select coalesce(statement_timestamp() - $lookback_ms::bigint * interval '1 millisecond', '-infinity')) then position_id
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
  (select coalesce(statement_timestamp() - $lookback_ms::bigint * interval '1 millisecond', '-infinity')) as from_at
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
),
due_jobs as materialized (
  select job.*, scan_ranges.is_before_cursor
  from (select * from scan_ranges order by priority, is_early desc, rank) as scan_ranges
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
    and (name in (select unnest($names::text::text[]))) is true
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
    limit ((select capacity from queue_capacity) + $read_limit::int - $claim_limit::int)
    for no key update skip locked
  ) as job
  limit ((select capacity from queue_capacity) + $read_limit::int - $claim_limit::int)
),
poison_suspect as materialized (
  select job.*, job.cannot_run_again or least($free::int, (select capacity from queue_capacity)) > 0 as is_taken
  from (
    select *
    from scan_ranges
    where is_before_cursor
    or (select count(*) from due_jobs) < ((select capacity from queue_capacity) + $read_limit::int - $claim_limit::int)
    order by rank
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
    and (name in (select unnest($names::text::text[]))) is true
    and fair_key is null
    and limit_key is null
    and (available_at, id) > (scan_ranges.from_at, scan_ranges.from_id)
    and (available_at, id) <= (scan_ranges.to_at, scan_ranges.to_id)
    and (lease_until is null or ((select may_scan … 167 characters as in limited_scan)
    and not ($skips_isolated::boolean and attempts <  … 162 characters as in limited_claim_in_turns)
    and expired_leases + (lease_until is not null)::int >= 2
    order by available_at, id
    limit 1
    for no key update skip locked
  ) as job
  limit (
    select case
    when may_scan then least($max_poison_suspects::int, (select capacity from queue_capacity))
    else 0 end
    from scan_lock
  )
),
payload_cutoff as materialized (select max_jobs from ( select row_number … 306 characters as in claim),
ranked_jobs as materialized (select id, available_at, priority, may_w … 335 characters as in limited_claim_in_turns),
chosen_jobs as materialized (select id, needs_recovery from ranked_jo … 200 characters as in limited_claim_in_turns),
due_count as materialized (select count(*) as number from ranked_jobs),
jobs_without_slot as materialized (select available_at, id, priority, true  … 237 characters as in limited_claim_in_turns),
passed_over_job as materialized (select available_at, id, priority, needs … 149 characters as in claim),
claimed as (update {jobs} as job set status = 'runni … 2573 characters as in limited_claim_in_turns),
recovered as (update {jobs} as job set status = case w … 3969 characters as in limited_claim_in_turns),
claim_summary as (
  select concat_ws(
    ',',
    '"summary"',
    json_build_object(
      'nowUs',
      (extract(epoch from statement_timestamp()) * 1000000)::bigint,
      'nextDueUs',
      case
      when not $has_backlog::boolean
      or (select number from due_count) < (select capacity from queue_capacity) then (select round(date_part('epoch', min(next … 625 characters as in claim) end,
      'hasScanned',
      (select may_scan from scan_lock),
      'tookMs',
      date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000,
      'isFull',
      (select number from due_count) >= least((select capacity from queue_capacity), (select max_jobs from payload_cutoff)),
      'passedOver',
      (select json_build_object('priority', pri … 221 characters as in claim),
      'needsAnotherClaim',
      exists (select from jobs_without_slot where not needs_scan),
      'pausedPairs',
      (select json_agg(json_build_array(rank, ( … 146 characters as in claim)
    )
  ) as tagged_row
),
started_jobs as materialized ( select id from claimed union all select id from recovered where status = 'running' ),
running_after_claim as materialized (select id from running_jobs union select id from started_jobs),
starts_after_claim as materialized (select at, counts_from from recent_start … 201 characters as in limited_claim),
updated_queue_row as (update {limits} set max_running = $max_r … 805 characters as in limited_claim),
limit_summary as (select concat_ws(',', '"summary"', json_ … 546 characters as in limited_claim)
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

-- open_transaction
select state = 'idle in transaction' as is_idle
from pg_catalog.pg_stat_get_activity(case pg_catalog.set_config('role', 'none', true) when 'none' then $pid::int end)
where backend_xid = $id::text::xid8::xid
union all
select false
where pg_catalog.pg_is_in_recovery()

-- poll
with recursive paused as (
  select queue
  from (select queue from {controls} where paused_at is not null) as pause
  where (queue = any($queues::text::text[])) is true
),
pair (queue, priority, first_at) as (
  select queue, -1::smallint, null::timestamptz
  from unnest($queues::text::text[]) as queue
  where queue <> all(array(table paused))
  union all
  select pair.queue, first.*
  from pair
  cross join lateral (
    select priority, available_at
    from {jobs}
    where queue = pair.queue and priority > pair.priority and finished_at is null and blockers = 0
    order by priority, available_at
    limit 1
  ) as first
),
next_job as (
  select pair.queue, job.due_us
  from pair
  cross join lateral (
    select round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000)::bigint as due_us
    from {jobs}
    where queue = pair.queue
    and priority = pair.priority
    and finished_at is null
    and blockers = 0
    and available_at between first_at
    and statement_timestamp() + $horizon_ms::float8 * interval '1 millisecond'
    and (name in (select unnest($names::text::text[]))) is true
    and (lease_until > statement_timestamp()) is not true
    order by available_at, id
    limit 1
  ) as job
  where first_at <= statement_timestamp() + $horizon_ms::float8 * interval '1 millisecond'
)
select json_build_object(
  'nextJobs',
  coalesce(json_agg(json_build_array(queue, due_us)), '[]'),
  'paused',
  array(table paused),
  'nowUs',
  (extract(epoch from statement_timestamp()) * 1000000)::bigint,
  'tookMs',
  date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000
)::text as result
from next_job
where not exists (select from {jobs} where false for no key update)

-- prune_children
delete from {jobs}
where id = any(
  array(
    select row.id
    from unnest($ids::text::bigint[]) as old(id)
    cross join lateral (
      select id
      from {jobs} as candidate
      where id = old.id
      and (
        outcome = $outcome::text
        and finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'
      ) is true
      and parent_id is not null
      and (holds_key and outcome = 'failed' and blockers = 0) is not true
      and (
        candidate.outcome = 'cancelled'
        and (candidate.followed_up_at is null or candidate.followed_up_at < candidate.cancel_requested_at)
        and candidate.finished_at >= (
          select processed_at
          from {processedKeys} as registered
          where registered.name = candidate.name and registered.idempotency_key = ''
          limit 1
        ) - interval '1 hour'
        and (
          candidate.lease_version = 0
          or candidate.finished_at >= (select processed_at from {processedKeys} … 137 characters as in prune_children)
        )
      ) is not true
      and (
        select id
        from {steps} as step
        where step.id = parent_id and (step.position is null or (step.has_failed and step.ended_at < finished_at))
        limit 1
      ) is null
      for update skip locked
    ) as row
  )
)
returning id

-- prune_jobs
delete from {jobs}
where id = any(
  array(
    select row.id
    from unnest($ids::text::bigint[]) as old(id)
    cross join lateral (
      select id
      from {jobs} as candidate
      where id = old.id
      and (outcome = $outcome::text and finished_at … 117 characters as in prune_children) is true
      and parent_id is null
      and (holds_key and outcome = 'failed' and blockers = 0) is not true
      and (candidate.outcome = 'cancelled' and (can … 525 characters as in prune_children) is not true
      for update skip locked
    ) as row
  )
)
returning id

-- prune_jobs_to_journal
with deleted as (
  delete from {jobs}
  where id = any(array( select row.id from unnest($ids::t … 939 characters as in prune_jobs)
  returning id,
  name,
  idempotency_key,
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
deleted_entry as (
  insert into {journal} (id, queue, name, idempotency_key, orderi … 128 characters as in journal_remove)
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
  locked_by,
  tags,
  tag_hashes
  from deleted
  on conflict (id) do update
  set id = -1 - floor(random() * 2 ^ 52)::bigint, reused_id = excluded.id
  returning reused_id
),
deleted_later_entry as (
  insert into {journal} (id, queue, name, idempotency_key, orderi … 128 characters as in journal_remove)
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
  locked_by,
  tags,
  tag_hashes
  from deleted
  where id in (select reused_id from deleted_entry where reused_id is not null)
)
select id
from deleted

-- prune_output_of_jobs
with deleted as (
  delete from {output}
  where id = any(
    array(
      select owned.id
      from unnest($ids::text::bigint[]) as old(id)
      cross join lateral (select id from {output} where job_id = old.id offset 0) as owned
      where (select id from {jobs} where id = old.id limit 1) is null
      limit 10000
    )
  )
  returning id
)
select count(*)::int as deleted
from deleted

-- prune_processed_keys
delete from {processedKeys}
where id = any(
  array(
    select row.id
    from unnest($ids::text::bigint[]) as old(id)
    cross join lateral (
      select id
      from {processedKeys} as candidate
      where id = old.id and (expires_at <= statement_timestamp()) is true and true
      for update skip locked
    ) as row
  )
)
returning id

-- prune_steps_of_jobs
with deleted as (
  delete from {steps}
  where id = any(
    array(
      select owned.id
      from unnest($ids::text::bigint[]) as old(id)
      cross join lateral (select id from {steps} where job_id = old.id offset 0) as owned
      where (select id from {jobs} where id = old.id limit 1) is null
      limit 10000
    )
  )
  returning id
)
select count(*)::int as deleted
from deleted

-- read_evidence
select case
when job.is_done is null then coalesce(
  (
    select 'locked'
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    limit 1
  ),
  'unknown'
)
when item.kind is null
and job.is_done then 'committed'
else 'none' end as status,
null::text as value
from unnest(
  $ids::text::bigint[],
  $versions::text::int[],
  $claimed_us::text::float8[],
  $kinds::text::text[],
  $names::text::text[]
) with ordinality as item(job_id, version, claimed_us, kind, name, nth)
left join lateral (
  select status = 'done' as is_done
  from {jobs}
  where id = item.job_id
  and lease_version = item.version
  and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
  for key share skip locked
) as job on true
order by nth

-- read_evidence_of_steps
select case
when job.is_done is null then coalesce((select 'locked' from {jobs} where id =  … 187 characters as in read_evidence)
when item.kind is null
and job.is_done
or step.id is not null then 'committed'
else 'none' end as status,
step.value::text as value
from unnest($ids::text::bigint[], $versions::text::i … 117 characters as in read_evidence) with ordinality as item(job_id, version, claimed_us, kind, name, nth)
left join lateral (select status = 'done' as is_done from { … 210 characters as in read_evidence) as job on true
left join lateral (select id, value from {steps} where job_id = item.job_id and kind = item.kind and name = item.name limit 1) as step on true
order by nth

-- register
insert into {workers} as worker (id, queues, names, cancel_names, poll_interval_ms, waiting, started_at, seen_at)
values (
  $worker,
  $queues::text::text[],
  $names::text::text[],
  $cancel_names::text::text[],
  $poll_interval_ms::int,
  $waiting::boolean,
  statement_timestamp(),
  statement_timestamp()
)
on conflict (id) do update
set queues = excluded.queues, waiting = excluded.waiting, seen_at = excluded.seen_at
returning exists (select from pg_listening_channels() as channel where channel = $channel) as is_listening,
(
  select json_agg(queue)::text
  from {controls}
  where paused_at is not null and queue = any($served::text::text[])
) as paused

-- remove_keys
with remove_item as materialized (select ctid from only {jobs} where id =  … 412 characters as in complete_remove_discard_end_keys_details),remove_job as (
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
  statement_timestamp() + coalesce(keep_key_ms * interval '1 millisecond' + … 115 characters as in complete_keys)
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
  or coalesce(coalesce(case processed.deleted_job_id w … 261 characters as in claim) <> 'done'
  returning job_id
),
unsettled as (select concat_ws(',', '"unsettled"', id, … 801 characters as in journal_remove)
select tagged_row
from unsettled

-- renew
with list as materialized (select $ids::text::bigint[] as ids, $lease_ms::text::bigint[] as lease_ms),
lease as materialized (
  select item.id, item.version, item.claimed_us, job.id as job_id
  from unnest($ids::text::bigint[], $versions::text::int[], $claimed_us::text::float8[]) as item(id, version, claimed_us)
  left join lateral (
    select id
    from {jobs}
    where id = item.id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
renewed as (
  update {jobs} as job
  set lease_until = statement_timestamp() + interval '1 millisecond' * ((select lease_ms from list))[array_position((select ids from list), job.id)]
  where id = any(array(select job_id from lease where job_id is not null))
  returning id, cancel_requested_at
)
select id, 'cancelled' as renewal
from renewed
where cancel_requested_at is not null
union all
select lease.id,
coalesce(
  (
    select 'busy'
    from {jobs} as job
    where job.id = lease.id
    and lease_version = lease.version
    and started_at = 'epoch'::timestamptz + lease.claimed_us * interval '1 microsecond'
    and job.status = 'running'
    and job.lease_until > statement_timestamp()
    limit 1
  ),
  'lost'
)
from lease
where job_id is null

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

-- scan
with requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim),
stopped_queues as materialized (select queue, null::timestamptz as held_ … 239 characters as in claim),
active_pairs as materialized (select * from requested_pairs where queu … 662 characters as in limited_scan),
lookup_maps as materialized (select $leases::text::jsonb as leases, $name_table::text::jsonb as name_table),
scan_lock as materialized ( select not $exclusive::boolean or pg_try_advisory_xact_lock($scan_lock::bigint) as may_scan ),
scan_starts as materialized (select active_pairs.*, (select coalesce( … 191 characters as in limited_scan),
scan_ranges as materialized (select queue, priority, rank, true as is … 409 characters as in limited_scan),
due_jobs as materialized (
  select job.*, scan_ranges.is_before_cursor
  from (select * from scan_ranges order by priority, is_early desc, rank) as scan_ranges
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
    and (name in (select unnest($names::text::text[]))) is true
    and fair_key is null
    and limit_key is null
    and (available_at, id) > (scan_ranges.from_at, scan_ranges.from_id)
    and (available_at, id) <= (scan_ranges.to_at, scan_ranges.to_id)
    and (lease_until is null or ((select may_scan … 167 characters as in limited_scan)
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
    select *
    from scan_ranges
    where is_before_cursor or (select count(*) from due_jobs) < $read_limit::int
    order by rank
  ) as scan_ranges
  cross join lateral (select id, available_at, priority, lease … 1012 characters as in limited_scan) as job
  limit (select case when may_scan then $max_poison_suspects::int else 0 end from scan_lock)
),
payload_cutoff as materialized (select max_jobs from ( select row_number … 306 characters as in claim),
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
jobs_without_slot as materialized (select available_at, id, priority, true  … 237 characters as in limited_claim_in_turns),
passed_over_job as materialized (select available_at, id, priority, needs … 149 characters as in claim),
claimed as (
  update {jobs} as job
  set status = 'running',
  attempts = attempts + 1,
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint),
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp()
  where id = any(array(select id from chosen_jobs where not needs_recovery))
  returning concat_ws(',', '"claimed"', id, lease_version, att … 2143 characters as in claim) as tagged_row
),
recovered as (
  update {jobs} as job
  set status = case
  when attempts < max_attempts
  and cancel_requested_at is null then 'running'
  else case
  when cancel_requested_at is null then 'failed'
  else 'cancelled' end end,
  outcome = nullif(nullif(case when attempts < max_attempts … 191 characters as in limited_claim_in_turns),
  finished_at = case
  when case
  when attempts < max_attempts
  and cancel_requested_at is null then 'running'
  else case
  when cancel_requested_at is null then 'failed'
  else 'cancelled' end end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = case
  when attempts < max_attempts
  and cancel_requested_at is null then statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint) end,
  attempts = attempts + (attempts < max_attempts and cancel_requested_at is null)::int,
  expired_leases = least(expired_leases + (lease_until is not null)::int, 32767),
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp(),
  last_error = 'LEASE_EXPIRED: the worker that held this job was lost',
  error_history = case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (jsonb_strip_nulls(jsonb_build_object('at … 306 characters as in limited_claim_in_turns)
  where id = any(array(select id from chosen_jobs where needs_recovery))
  returning concat_ws(',', '"' || status || '"', id, lease_ver … 2152 characters as in limited_claim_in_turns) as tagged_row
),
claim_summary as (
  select concat_ws(
    ',',
    '"summary"',
    json_build_object(
      'nowUs',
      (extract(epoch from statement_timestamp()) * 1000000)::bigint,
      'nextDueUs',
      case
      when not $has_backlog::boolean
      or (select number from due_count) < $claim_limit::int then (select round(date_part('epoch', min(next … 625 characters as in claim) end,
      'hasScanned',
      (select may_scan from scan_lock),
      'tookMs',
      date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000,
      'isFull',
      (select number from due_count) >= least($claim_limit::int, (select max_jobs from payload_cutoff)),
      'passedOver',
      (select json_build_object('priority', pri … 221 characters as in claim),
      'needsAnotherClaim',
      exists (select from jobs_without_slot where not needs_scan),
      'pausedPairs',
      (select json_agg(json_build_array(rank, ( … 146 characters as in claim)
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

-- scan_failing
with requested_pairs as materialized (select queue, priority, rank, position_i … 343 characters as in claim),
stopped_queues as materialized (select queue, null::timestamptz as held_ … 239 characters as in claim),
active_pairs as materialized (select * from requested_pairs where queu … 662 characters as in limited_scan),
lookup_maps as materialized (select $leases::text::jsonb as leases, $name_table::text::jsonb as name_table),
scan_lock as materialized ( select not $exclusive::boolean or pg_try_advisory_xact_lock($scan_lock::bigint) as may_scan ),
scan_starts as materialized (select active_pairs.*, (select coalesce( … 191 characters as in limited_scan),
scan_ranges as materialized (select queue, priority, rank, true as is … 409 characters as in limited_scan),
due_jobs as materialized (select job.*, scan_ranges.is_before_curs … 1213 characters as in scan),
poison_suspect as materialized (select job.*, job.cannot_run_again or $f … 1337 characters as in scan),
payload_cutoff as materialized (select max_jobs from ( select row_number … 306 characters as in claim),
ranked_jobs as materialized (select id, available_at, priority, may_w … 289 characters as in scan),
chosen_jobs as materialized (select id, needs_recovery from ranked_jo … 180 characters as in scan),
due_count as materialized (select count(*) as number from ranked_jobs),
jobs_without_slot as materialized (select available_at, id, priority, true  … 237 characters as in limited_claim_in_turns),
passed_over_job as materialized (select available_at, id, priority, needs … 149 characters as in claim),
claimed as (update {jobs} as job set status = 'runni … 2561 characters as in scan),
recovered as (
  update {jobs} as job
  set status = case
  when attempts < max_attempts
  and cancel_requested_at is null then 'running'
  else case
  when cancel_requested_at is null then 'failed'
  else 'cancelled' end end,
  outcome = nullif(nullif(case when attempts < max_attempts … 191 characters as in limited_claim_in_turns),
  finished_at = case
  when case
  when attempts < max_attempts
  and cancel_requested_at is null then 'running'
  else case
  when cancel_requested_at is null then 'failed'
  else 'cancelled' end end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = case
  when attempts < max_attempts
  and cancel_requested_at is null then statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint) end,
  attempts = attempts + (attempts < max_attempts and cancel_requested_at is null)::int,
  expired_leases = least(expired_leases + (lease_until is not null)::int, 32767),
  lease_version = lease_version + 1,
  locked_by = $worker,
  started_at = statement_timestamp(),
  last_error = 'LEASE_EXPIRED: the worker that held this job was lost',
  error_history = case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (jsonb_strip_nulls(jsonb_build_object('at … 306 characters as in limited_claim_in_turns)
  where id = any(array(select id from chosen_jobs where needs_recovery))
  and (
    attempts >= max_attempts and cancel_requested_at is null and name in (select unnest($followed::text::text[]))
  ) is not true
  returning concat_ws(',', '"' || status || '"', id, lease_ver … 2152 characters as in limited_claim_in_turns) as tagged_row
),
claim_summary as (select concat_ws(',', '"summary"', json_ … 1609 characters as in scan),
failing as (
  update {jobs} as job
  set status = 'running',
  lease_until = statement_timestamp() + interval '1 millisecond' * coalesce(((select leases from lookup_maps) ->> name)::bigint, $lease_ms::bigint),
  expired_leases = least(expired_leases + (lease_until is not null)::int, 32767),
  lease_version = lease_version + 1,
  locked_by = null,
  started_at = statement_timestamp(),
  last_error = 'LEASE_EXPIRED: the worker that held this job was lost',
  error_history = case
  when jsonb_typeof(error_history) is distinct from 'array' then '[]'
  when jsonb_array_length(error_history) >= 10 then error_history - 0
  else error_history end || (jsonb_strip_nulls(jsonb_build_object('at … 306 characters as in limited_claim_in_turns)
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
    round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000)::bigint,
    case
    when created_at = available_at then 0
    when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000) / 1000)::bigint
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
    or start_by is not null then '{' || concat_ws(',', case when idempotency_key is not nu … 1404 characters as in claim) || '}' end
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

-- unregister
delete from {workers}
where id = $worker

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

select null::varchar as found
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all (
  with served as materialized (
    select queue
    from unnest($queues::text::text[]) as listed (queue)
    where queue not in (select queue from {controls} where paused_at is not null)
  ),
  unpaused_names as materialized (
    select name
    from unnest($names::text::text[]) as name
    where name <> all(array(select paused_job from {controls} where paused_job is not null))
  ),
  queue_limit as materialized (
    select served.queue,
    code.overridden,
    limited.running,
    limited.pending_key_starts,
    coalesce(code.per_key, limited.max_per_key) as per_key,
    case
    when code.per_key is null then limited.max_key_starts
    else code.key_starts end as key_starts,
    case
    when code.per_key is null then limited.key_per_ms
    else code.key_per_ms end as key_per_ms,
    greatest(
      (
        select max(held_until)
        from (
          select of_queue as queue, held_until
          from {limits}
          where limit_key = '' and held_until > statement_timestamp()
        ) as throttle
        where throttle.queue = served.queue
      ),
      (
        select min(lease_until)
        from {jobs}
        where id = any(array(select jsonb_array_elements_text(limited.running)::bigint))
        and lease_until > statement_timestamp()
        having count(*) >= effective.max_running
      ),
      (
        select ('epoch'::timestamptz + (counts_from + effective.per_ms * 1000)::float8 * interval '1 microsecond')
        from (
          select at,
          greatest(
            at,
            least(
              (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint,
              coalesce((limited.pending_starts ->> at::text)::bigint, at)
            )
          ) as counts_from
          from (select jsonb_array_elements_text(limited.starts)::bigint as at) as start
        ) as start
        where effective.max_starts is not null
        and ('epoch'::timestamptz + (at)::float8 * interval '1 microsecond') <= statement_timestamp()
        order by counts_from desc offset effective.max_starts - 1
        limit 1
      )
    ) as opens_at
    from served
    left join json_to_recordset($limits::text::json) as code (
      limited text,
      overridden text,
      max_running int,
      max_starts int,
      per_ms bigint,
      per_key int,
      key_starts int,
      key_per_ms bigint
    ) on code.limited = served.queue
    left join {limits} as limited on limited.queue = served.queue
    cross join lateral (
      select coalesce(
        ((override.limits - case when code.max_running is null then 'running' else '' end) ->> 'running')::int,
        code.max_running
      ) as max_running,
      coalesce(
        ((override.limits - case when code.max_running is null then 'running' else '' end) -> 'starts' ->> 'count')::int,
        code.max_starts
      ) as max_starts,
      coalesce(
        ((override.limits - case when code.max_running is null then 'running' else '' end) -> 'starts' ->> 'perMs')::bigint,
        code.per_ms
      ) as per_ms
      from (select (select limits from {controls} where queue = array[code.overridden, '']::text) as limits offset 0) as override
    ) as effective
  ),
  saturated_keys as materialized (
    select jsonb_object_agg(name, opens_at) filter (where opens_at is not null) as opens_at
    from (
      select array[queue_limit.queue,
      active_key.key]::text as name,
      greatest(
        ('epoch'::timestamptz + (key_usage.available_us)::float8 * interval '1 microsecond'),
        case
        when active_key.running >= key_usage.max_running then active_key.lease_until end
      ) as opens_at
      from queue_limit
      cross join lateral (
        select queue_limit.queue as queue,
        queue_limit.overridden as overridden,
        (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint as at_us,
        coalesce((override.limits -> 'perKey' ->> 'running')::int, queue_limit.per_key) as max_running,
        coalesce((override.limits -> 'perKey' -> 'starts' ->> 'count')::int, queue_limit.key_starts) as max_starts,
        coalesce((override.limits -> 'perKey' -> 'starts' ->> 'perMs')::bigint, queue_limit.key_per_ms) as per_ms,
        (
          select jsonb_object_agg(key, starts::text)
          from (
            select key,
            array_agg(
              least((select (extract(epoch from statement_timestamp()) * 1000000::numeric)::bigint), call_by)
              order by call_by
            ) as starts
            from jsonb_to_recordset(queue_limit.pending_key_starts) as start (key text, call_by bigint, number int)
            cross join pg_catalog.generate_series(1, number)
            group by key
          ) as per_key_starts
        ) as pending
        from (
          select (select limits from {controls} where queue = array[queue_limit.overridden, '']::text) as limits offset 0
        ) as override offset 0
      ) as key_defaults
      cross join lateral (
        select key, count(lease_until) as running, min(lease_until) as lease_until
        from (
          select fair_key as key, lease_until
          from {jobs}
          where id = any(array(select jsonb_array_elements_text(queue_limit.running)::bigint))
          and lease_until > statement_timestamp()
          and fair_key is not null
          union all
          select limit_key, null
          from {limits}
          where limit_key > '' and of_queue = queue_limit.queue
          union all
          select jsonb_object_keys(key_defaults.pending), null
        ) as used
        group by key
      ) as active_key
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
              coalesce(stored.starts, '{}') || (key_defaults.pending ->> active_key.key)::bigint[] as starts
              from (
                select (extract(epoch from max(held_until)) * 1000000::numeric)::bigint as throttled_until_us,
                max(key_starts) as starts,
                (select limits from {controls} where queue = array[key_defaults.overridden, active_key.key]::text) as override
                from {limits}
                where limit_key = active_key.key and of_queue = key_defaults.queue
              ) as stored offset 0
            ) as key_state offset 0
          ) as key_state
        ) as key_state
      ) as key_usage
      where queue_limit.per_key is not null offset 0
    ) as key
  ),
  ordering_key as materialized (
    with recursive found as (
      (
        select queue, ordering_key as key
        from {jobs}
        where finished_at is null and blockers = 1 and (queue, ordering_key) > ('', '')
        order by queue, ordering_key
        limit 1
      )
      union all
      select next.queue, next.key
      from found
      cross join lateral (
        select queue, ordering_key as key
        from {jobs}
        where finished_at is null and blockers = 1 and (queue, ordering_key) > (found.queue, found.key)
        order by queue, ordering_key
        limit 1
      ) as next
    )
    select queue, key
    from found
    limit $maxRows::int
  ),
  wait as materialized (
    select id, job_id, job_created_at, started_at, ended_at, children
    from {steps}
    where children is not null and ended_at is null
    order by id
    limit $maxRows::int
  ),
  first_jobs as materialized (
    select level.*,
    greatest(null::timestamptz, (select opens_at from queue_limit where queue = level.queue)) as opens_at,
    first.*
    from (served cross join generate_series(0, 9) as priority) as level
    cross join lateral (
      select count(*) as number,
      max(due_at) as last_due_at,
      min(at) filter (where has_handler) as at,
      min(at) filter (where has_handler and at > statement_timestamp()) as later_at,
      array_agg(unleased_id) filter (where has_handler and at <= statement_timestamp()) as ids,
      count(*) filter (where has_handler and at <= statement_timestamp()) as startable,
      bool_or(needs_queue_limits) as needs_queue_limits,
      bool_or(needs_key_limits) as needs_key_limits,
      bool_or(needs_bad_payloads) as needs_bad_payloads
      from (
        select available_at as due_at,
        name in (table unpaused_names) as has_handler,
        greatest(
          greatest(available_at, lease_until),
          case
          when fair_key is null then null
          when queue in (select queue from queue_limit where per_key is null) then 'infinity'::timestamptz
          else ((select opens_at from saturated_keys) ->> array[queue, fair_key]::text)::timestamptz end,
          case
          when (
            last_error like 'STORED_PAYLOAD_INVALID%'
            and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
          )
          and (error_history -> -1) -> 'triedBy' @> to_jsonb($tried_by::text::text[]) then available_at + interval '300000 milliseconds' end
        ) as at,
        case
        when lease_until is null then id end as unleased_id,
        fair_key is not null
        or queue in (select unnest($limited::text::text[])) as needs_queue_limits,
        fair_key is not null as needs_key_limits,
        last_error like 'STORED_PAYLOAD_INVALID%' as needs_bad_payloads
        from {jobs}
        where queue = level.queue and priority = level.priority and finished_at is null and blockers = 0 and true
        order by available_at, id
        limit 100
      ) as job
    ) as first
  ),
  start_times as materialized (
    select *,
    number = 100
    and (at <= statement_timestamp()) is not true
    and last_due_at <= statement_timestamp() as needs_more_jobs,
    case
    when number < 100
    or at <= statement_timestamp() then at
    when last_due_at > statement_timestamp() then least(at, last_due_at)
    when exists (select from first_jobs where at <= statement_timestamp() and (opens_at > statement_timestamp()) is not true) then at
    else coalesce(
      (
        select at
        from (
          select available_at as due_at,
          name in (table unpaused_names) as has_handler,
          greatest(
            greatest(available_at, lease_until),
            case
            when fair_key is null then null
            when queue in (select queue from queue_limit where per_key is null) then 'infinity'::timestamptz
            else ((select opens_at from saturated_keys) ->> array[queue, fair_key]::text)::timestamptz end,
            case
            when (
              last_error like 'STORED_PAYLOAD_INVALID%'
              and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
            )
            and (error_history -> -1) -> 'triedBy' @> to_jsonb($tried_by::text::text[]) then available_at + interval '300000 milliseconds' end
          ) as at
          from {jobs}
          where queue = level.queue
          and priority = level.priority
          and finished_at is null
          and blockers = 0
          and available_at <= statement_timestamp()
          order by available_at, id
        ) as job
        where has_handler and at <= statement_timestamp()
        limit 1
      ),
      least(
        (
          select min(at)
          from (
            select available_at as due_at,
            name in (table unpaused_names) as has_handler,
            greatest(
              greatest(available_at, lease_until),
              case
              when fair_key is null then null
              when queue in (select queue from queue_limit where per_key is null) then 'infinity'::timestamptz
              else ((select opens_at from saturated_keys) ->> array[queue, fair_key]::text)::timestamptz end,
              case
              when (
                last_error like 'STORED_PAYLOAD_INVALID%'
                and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
              )
              and (error_history -> -1) -> 'triedBy' @> to_jsonb($tried_by::text::text[]) then available_at + interval '300000 milliseconds' end
            ) as at
            from {jobs}
            where queue = level.queue
            and priority = level.priority
            and finished_at is null
            and blockers = 0
            and available_at <= statement_timestamp()
            order by available_at, id
          ) as job
          where has_handler
        ),
        (
          select due_at
          from (
            select available_at as due_at,
            name in (table unpaused_names) as has_handler,
            greatest(
              greatest(available_at, lease_until),
              case
              when fair_key is null then null
              when queue in (select queue from queue_limit where per_key is null) then 'infinity'::timestamptz
              else ((select opens_at from saturated_keys) ->> array[queue, fair_key]::text)::timestamptz end,
              case
              when (
                last_error like 'STORED_PAYLOAD_INVALID%'
                and (error_history -> -1) -> 'dueAt' = to_jsonb(extract(epoch from available_at))
              )
              and (error_history -> -1) -> 'triedBy' @> to_jsonb($tried_by::text::text[]) then available_at + interval '300000 milliseconds' end
            ) as at
            from {jobs}
            where queue = level.queue
            and priority = level.priority
            and finished_at is null
            and blockers = 0
            and available_at > statement_timestamp()
            order by available_at, id
            limit 1
          ) as job
        )
      )
    ) end as first_at
    from first_jobs as level
  )
  select json_build_object(
    'schedules',
    (
      select json_build_array(number, extract(epoch from at), undated)
      from (
        select number,
        undated,
        least(
          at,
          (
            select min(next_due_at)
            from (
              select job.name, first.next_due_at
              from unnest($scheduled_jobs::text::text[]) as job (name)
              cross join lateral (
                select coalesce(next_due_at, extended_due_at) as next_due_at
                from {userSchedules}
                where name = job.name and coalesce(next_due_at, extended_due_at) is not null and paused_at is null
                order by coalesce(next_due_at, extended_due_at)
                limit 1
              ) as first
            ) as user_schedule
          )
        ) as at
        from (
          select count(*) filter (where cron is null or concat_ws(' ', name, cron, time_zone) = any($patterns::text::text[])) as number,
          min(next_due_at) filter (where paused_at is null) as at,
          json_object_agg(
            name,
            round(
              date_part('epoch', date_trunc('milliseconds', least(greatest(last_due_at, 'epoch'), '9999-01-01 00:00:00+00'))) * 1000::float8
            )::bigint::text
          ) filter (where paused_at is null and next_due_at is null) as undated
          from {schedules}
          where name = any($schedules::text::text[])
        ) as code_schedule
      ) as schedule
    ),
    'setupVersion',
    concat_ws(
      ' ',
      (
        select sum(
          xmin::text::bigint + ( select sum(xmin::text::bigint) from pg_attribute where attrelid = class.oid and attnum > 0 )::bigint
        )
        from pg_class as class
        where relname = any($relations::text::name[])
        and relnamespace = (select oid from pg_namespace where nspname = $schema::text::name)
      ),
      (
        select sum(
          hashtext(concat_ws(' ', case when queue = '' then xmin::text else queue end, max_per_key, max_key_starts, key_per_ms))
        )
        from {limits}
        where queue = any(array_append($queues::text::text[], ''))
      )
    ),
    'needs',
    array_remove(
      array[case
      when bool_or(needs_queue_limits or needs_more_jobs)
      or (
        select count(*) > 0
        from (
          select of_queue as queue, held_until
          from {limits}
          where limit_key = '' and held_until > statement_timestamp()
        ) as throttle
      ) then 'queue_limits' end,
      case
      when bool_or(needs_key_limits or needs_more_jobs) then 'key_limits' end,
      case
      when bool_or(needs_bad_payloads or needs_more_jobs) then 'bad_payloads' end,
      case
      when exists (select from ordering_key) then 'blocked_jobs' end,
      case
      when exists (select from wait)
      or (select id from {messages} where delivered_at is null order by id limit 1) is not null
      and (select id from {steps} order by id limit 1) is not null then 'waits' end,
      case
      when (
        select id
        from {jobs}
        where (
          length(limit_key) > 0
          or (
            available_at >= '2110-01-01 00:00+00'
            and available_at < '2640-01-01 00:00+00'
            and available_at is distinct from unshifted_at
          )
        )
        order by finished_at desc, id desc
        limit 1
      ) is not null then 'legacy_rows' end,
      case
      when bool_or(needs_more_jobs) then 'more_jobs' end]::text[],
      null
    ),
    'now',
    extract(epoch from statement_timestamp()),
    'first',
    extract(epoch from min(greatest(first_at, opens_at)) filter (where first_at is not null)),
    'due',
    json_agg(
      json_build_object(
        'queue',
        queue,
        'priority',
        priority,
        'jobs',
        case
        when number = 100
        and last_due_at <= statement_timestamp() then number
        else startable end
      )
      order by priority
    ) filter (where first_at is not null and greatest(first_at, opens_at) <= statement_timestamp()),
    'ids',
    case
    when not bool_or(number = 100 and last_due_at <= statement_timestamp()) then json_agg(ids) filter (where first_at is not null and greatest(first_at, opens_at) <= statement_timestamp()) end,
    'later',
    extract(
      epoch
      from least(
        min(
          case
          when first_at is not null
          and greatest(first_at, opens_at) > statement_timestamp() then greatest(first_at, opens_at)
          else later_at end
        ),
        (
          select start_by
          from {jobs}
          where start_by > statement_timestamp()
          and finished_at is null
          and (lease_until > statement_timestamp()) is not true
          and (queue = any($queues::text::text[]) and name = any($start_by_names::text::text[])) is true
          order by start_by
          limit 1
        ),
        (
          select finish_by
          from {jobs}
          where finish_by > statement_timestamp()
          and finished_at is null
          and (lease_until > statement_timestamp()) is not true
          and (queue = any($queues::text::text[]) and name = any($finish_by_names::text::text[])) is true
          order by finish_by
          limit 1
        )
      )
    ),
    'work',
    case
    when (min(greatest(first_at, opens_at)) filter (where first_at is not null) <= statement_timestamp()) is not true then json_build_object(
      'tasks',
      array_remove(
        array[case
        when exists (
          select input_keys.queue, input_keys.key, waiting.id
          from ordering_key as input_keys
          cross join lateral (
            select case
            when oldest.sequence_number is null then oldest.id
            else (
              select id
              from {jobs}
              where finished_at is null
              and blockers = 1
              and ordering_key is not null
              and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
              and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
              and sequence_number is not null
              order by queue, ordering_key, sequence_number, id
              limit 1
            ) end as id
            from (
              select id, sequence_number
              from {jobs}
              where finished_at is null
              and blockers = 1
              and ordering_key is not null
              and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
              and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
              order by queue, ordering_key, id
              limit 1
            ) as oldest
            where (
              select id
              from {jobs}
              where holds_key
              and outcome = 'failed'
              and blockers = 0
              and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
              and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
              order by queue, ordering_key, id
              limit 1
            ) is null
          ) as waiting
          where (
            select id
            from {jobs}
            where finished_at is null
            and blockers = 0
            and ordering_key is not null
            and (queue, ordering_key) >= (input_keys.queue, input_keys.key)
            and (queue, ordering_key) <= (input_keys.queue, input_keys.key)
            order by queue, ordering_key
            limit 1
          ) is null
        ) then 'unblock' end,
        case
        when exists (
          select head.*
          from ordering_key as target
          cross join lateral (
            select id, name, cancel_requested_at
            from {jobs}
            where finished_at is null
            and blockers = 0
            and ordering_key is not null
            and (queue, ordering_key) >= (target.queue, target.key)
            and (queue, ordering_key) <= (target.queue, target.key)
            order by queue, ordering_key
            limit 1
          ) as head
          where case
          when ((select $cancelling::text::jsonb) ->> head.name) is not null then (
            select true
            from {jobs}
            where finished_at is null
            and blockers = 1
            and ordering_key is not null
            and (queue, ordering_key) >= (target.queue, target.key)
            and (queue, ordering_key) <= (target.queue, target.key)
            and ((select $cancelling::text::jsonb) ->> name) = ((select $cancelling::text::jsonb) ->> head.name)
            and id <> all(string_to_array(coalesce(current_setting('drizzle_queue.debounced_ids', true), ''), ',')::bigint[])
            order by queue, ordering_key, id
            limit 1
          ) end
          and head.cancel_requested_at is null
        ) then 'unblock' end,
        case
        when (select id from {messages} where delivered_at is null order by id limit 1) is not null
        and (select id from {steps} order by id limit 1) is not null
        or exists (
          select
          from wait as step
          where case
          when (
            select id
            from {jobs} as child
            where child.parent_id = step.id and finished_at is null
            order by child.id desc
            limit 1
          ) is not null then false
          when (
            select parent.status = 'queued'
            and parent.available_at > statement_timestamp()
            and parent.available_at in (
              'infinity'::timestamptz,
              (select due_at from {steps} where job_id = parent.id and ended_at is null order by due_at, id limit 1)
            )
            from {jobs} as parent
            where id = step.job_id
            limit 1
          ) is not true then false
          when not not (
            (
              coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
            ) is true
          ) then false
          else (
            select id
            from (
              select unfinished_job.id, unfinished_job.status
              from rows
              from (unnest((step.children ->> 'ids')::bigint[]), jsonb_array_elements_text(step.children -> 'keys')) with ordinality as listed(id, key, ordinal)
              cross join lateral (
                select id, status
                from {jobs}
                where id = listed.id
                and (
                  parent_id = step.id
                  or (
                    name = (select step.children ->> 'name')
                    and listed.key is not null
                    and coalesce(idempotency_key = listed.key, length(input_hash) > 0)
                  )
                ) is true
                and finished_at is null
                limit 1
              ) as unfinished_job
            ) as open
            limit 1
          ) is null end
        ) then 'wake waiting jobs' end,
        case
        when exists (
          select
          from unnest($cancel_names::text::text[]) as requested (name)
          where (
            (
              select expires_at
              from {processedKeys} as registered
              where registered.name = requested.name and registered.idempotency_key = ''
              limit 1
            ) > statement_timestamp() + interval '29 days'
          ) is not true
        )
        or (
          select found.*
          from unnest($cancel_names::text::text[]) as requested (name)
          cross join lateral (
            select id
            from {jobs} as job
            where job.name >= requested.name
            and job.name <= requested.name
            and job.outcome = 'cancelled'
            and (job.followed_up_at is null or job.followed_up_at < job.cancel_requested_at)
            and job.finished_at >= (
              select processed_at
              from {processedKeys} as registered
              where registered.name = requested.name and registered.idempotency_key = ''
              limit 1
            ) - interval '1 hour'
            and (
              job.lease_version = 0
              or job.finished_at >= (
                select processed_at
                from {processedKeys} as registered
                where registered.name = requested.name and registered.idempotency_key = ''
                limit 1
              )
            )
            and true
            order by job.name, job.finished_at
            limit 1
          ) as found
          limit 1
        ) is not null then 'follow up cancelled jobs' end,
        case
        when (
          select id
          from {jobs}
          where (start_by <= statement_timestamp() and (payload_version = 0 and trace_context is null) is not true)
          and finished_at is null
          and (lease_until > statement_timestamp()) is not true
          and (queue = any($queues::text::text[]) and name = any($start_by_names::text::text[])) is true
          order by start_by
          limit 1
        ) is not null then 'fail late jobs' end,
        case
        when (
          select id
          from {jobs}
          where (finish_by <= statement_timestamp() and (payload_version = 0 and trace_context is null) is not true)
          and finished_at is null
          and (lease_until > statement_timestamp()) is not true
          and (queue = any($queues::text::text[]) and name = any($finish_by_names::text::text[])) is true
          order by finish_by
          limit 1
        ) is not null then 'fail late jobs' end,
        case
        when (
          select id
          from {jobs}
          where (
            length(limit_key) > 0
            or (
              available_at >= '2110-01-01 00:00+00'
              and available_at < '2640-01-01 00:00+00'
              and available_at is distinct from unshifted_at
            )
          )
          order by finished_at desc, id desc
          limit 1
        ) is not null then 'convert old rows' end]::text[],
        null
      ),
      'isPartial',
      $maxRows::int is not null
      and (false or (select count(*) from ordering_key) = $maxRows::int or (select count(*) from wait) = $maxRows::int)
    ) end
  )::text as found
  from start_times
)
limit 1

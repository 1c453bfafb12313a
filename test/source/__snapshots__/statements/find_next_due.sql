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
  first_jobs as materialized (
    select level.*, greatest(null::timestamptz) as opens_at, first.*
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
        greatest(greatest(available_at, lease_until)) as at,
        case
        when lease_until is null then id end as unleased_id,
        fair_key is not null as needs_queue_limits,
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
    when last_due_at > statement_timestamp() then least(at, last_due_at) end as first_at
    from first_jobs as level
  )
  select json_build_object(
    'schedules',
    '[0, null, null]'::json,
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
      when (select true from {jobs} where finished_at is null and blockers = 1 order by queue, ordering_key limit 1) then 'blocked_jobs' end,
      case
      when (select true from {steps} where children is not null and ended_at is null order by id limit 1) then 'waits' end,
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
        ) is not null then 'follow up cancelled jobs' end]::text[],
        null
      ),
      'isPartial',
      $maxRows::int is not null
      and (false)
    ) end
  )::text as found
  from start_times
)
limit 1

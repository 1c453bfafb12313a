-- adopt_children
with step as ( update {steps} set children = $children::text::jsonb where id = $id::bigint ),
detached as (
  update {jobs}
  set parent_id = case
  when parent_id is not null
  and (
    length(limit_key) > 0
    or (
      available_at >= '2110-01-01 00:00+00'
      and available_at < '2640-01-01 00:00+00'
      and available_at is distinct from unshifted_at
    )
  ) then 0 end
  where id = any(
    array(
      select id
      from {jobs}
      where parent_id = $id::bigint
      and finished_at is null
      and id not in (select unnest(($children::text::jsonb ->> 'ids')::bigint[]))
      for no key update skip locked
    )
  )
),
found as materialized (
  select job.id
  from unnest($existing::text::bigint[]) as existing(id)
  cross join lateral (
    select id
    from {jobs}
    where id = existing.id
    and finished_at is null
    and (select id from {steps} where id = parent_id and ended_at is null limit 1) is null
    limit 1
    for no key update skip locked
  ) as job
),
adopted as ( update {jobs} set parent_id = $id::bigint where id = any(array(select id from found)) )
select (
  select count(pg_notify('{channel}', worker.id))
  from (
    select distinct chosen.id
    from ( select $queue::text as queue, $name::text as name, $created::bigint as jobs where $created::bigint > 0 ) job_group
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
) as notified

-- change_steps
with item as materialized (
  select *
  from unnest($job_id::text::bigint[], $version::text::int[], $claimed_us::text::float8[], $changes::text::jsonb[]) with ordinality as item(job_id, version, claimed_us, changes, nth)
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
stored as (
  insert into {steps} (job_id, job_created_at, kind, name, position, after_position, value, has_failed, started_at, ended_at)
  select job_id,
  created_at,
  'error',
  name,
  position,
  "afterPosition",
  value,
  "isFinal",
  statement_timestamp() - "startedAgoMs" * interval '1 millisecond',
  statement_timestamp() - "endedAgoMs" * interval '1 millisecond'
  from locked_job,
  jsonb_to_recordset(changes -> 'errors') as error(
    name text,
    position int,
    "afterPosition" int,
    value jsonb,
    "isFinal" boolean,
    "startedAgoMs" float8,
    "endedAgoMs" float8
  )
  on conflict (job_id, kind, name) do update
  set position = excluded.position,
  after_position = excluded.after_position,
  value = excluded.value,
  has_failed = excluded.has_failed,
  started_at = excluded.started_at,
  ended_at = excluded.ended_at
),
discarded as (
  delete from {steps}
  where id = any(
    array(
      select id
      from (
        select step.id, entry.*
        from locked_job
        cross join lateral jsonb_to_recordset(changes -> 'discarded') as entry(kind text, name text)
        cross join lateral (
          select id
          from {steps}
          where job_id = locked_job.job_id and kind = entry.kind and name = entry.name
          limit 1
        ) as step
      ) as target
    )
  )
),
wait as materialized (
  select step.id, entry.*
  from locked_job
  cross join lateral jsonb_to_recordset(changes -> 'raced') as entry(kind text, name text, "isLost" boolean, "racesLost" int)
  cross join lateral (
    select id
    from {steps}
    where job_id = locked_job.job_id and kind = entry.kind and name = entry.name
    limit 1
  ) as step
),
raced as (
  update {steps} as step
  set ended_at = case
  when "isLost" then statement_timestamp() end,
  races_lost = nullif("racesLost", 0),
  position = null,
  has_failed = false,
  message_id = null,
  value = case
  when message is null then value end
  from wait
  where step.id = wait.id and step.id = any(array(select id from wait))
)
select nth::int, rejection
from lock_result

-- deliver_messages
with undelivered as materialized (
  select id, name, key, tenant
  from {messages}
  where delivered_at is null and id > $after::bigint
  order by id
  limit 1000
  for no key update skip locked
),
recipient as materialized (
  select undelivered.id as message_id, wait.job_id
  from undelivered
  cross join lateral (
    select job_id
    from {steps} as step
    where message is not null
    and ended_at is null
    and message = undelivered.name
    and key = undelivered.key
    and (step.tenant = undelivered.tenant) is not false
    and not (
      (
        coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
      ) is true
    ) offset 0
  ) as wait
),
locked_job as materialized (
  select id
  from {jobs}
  where id = any(array(select job_id from recipient)) and finished_at is null
  for no key update skip locked
),
woken as (
  update {jobs} as job
  set available_at = greatest(clock_timestamp(), started_at + interval '1 microsecond'),
  waits_for = null,
  unshifted_at = null
  where id = any(array(select id from locked_job))
  returning queue, name
),
skipped as materialized (
  select message_id
  from recipient
  where (
    job_id not in (select id from locked_job)
    and (select id from {jobs} where id = job_id and finished_at is null limit 1) is not null
  )
),
delivered as (
  update {messages}
  set delivered_at = statement_timestamp()
  where id = any(array(select id from undelivered)) and id not in (select message_id from skipped)
)
select (select max(id)::text from (select id from undelivered offset 999) as last) as last,
exists (select from skipped) as has_skipped,
counted.*
from (
  select (select count(*) from woken)::int as woken,
  (
    select count(pg_notify('{channel}', worker.id))
    from (
      select distinct chosen.id
      from (select queue, name, count(*) as jobs from woken group by queue, name) job_group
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
  ) as notified
) as counted

-- end_waits
with item as materialized (
  select *
  from unnest(
    $job_id::text::bigint[],
    $version::text::int[],
    $claimed_us::text::float8[],
    $first_position::text::int[],
    $until::text::int[],
    $after::text::bigint[]
  ) with ordinality as item(job_id, version, claimed_us, first_position, until, after, nth)
  where nth <= (
    with recursive fitting as (
      select 1 as nth, 0::bigint as before
      union all
      select nth + 1,
      before + (
        select coalesce(sum(coalesce((step.children ->> 'count')::int, 1)), 0)
        from {steps} as step
        where job_id = (select $job_id::text::bigint[])[nth]
        and kind in ('sleep', 'message', 'jobs', 'retry')
        and ended_at is null
      )
      from fitting
      where before < 500 and nth < (select cardinality($job_id::text::bigint[]))
    )
    select max(nth)
    from fitting
    where before < 500
  )
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
wait_result as materialized (
  select nth, ends.*
  from locked_job
  cross join lateral (
    with open as materialized (
      select *
      from {steps}
      where job_id = locked_job.job_id and kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is null
    ),
    matched_message as materialized (
      select wait.id, wait.kind, wait.name, message.id as message_id, message.value, message.sent_at as at
      from (
        select id,
        job_id,
        kind,
        name,
        message,
        key,
        row_number() over same_key as nth,
        first_value(tenant) over same_key as tenant
        from open
        where message is not null window same_key as (partition by message, key order by id)
      ) as wait
      cross join lateral (
        select id, value, sent_at
        from {messages} as message
        where message.name = wait.message
        and message.key = wait.key
        and message.sent_at >= (
          select greatest(
            (select created_at from {jobs} where id = wait.job_id),
            (select started_at from {steps} where job_id = wait.job_id and kind = 'start')
          )
        )
        and (wait.tenant = message.tenant) is not false
        and message.id > coalesce(
          (
            (
              select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
              from {steps} as start
              where start.job_id = wait.job_id and start.kind = 'start'
            ) ->> 'upTo'
          )::bigint,
          0
        )
        and message.id not in (
          select message_id
          from {steps}
          where job_id = wait.job_id and kind = 'message' and message_id is not null
          union all
          select jsonb_array_elements_text(
            (
              select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
              from {steps} as start
              where start.job_id = wait.job_id and start.kind = 'start'
            ) -> 'ids'
          )::bigint
        )
        order by message.id offset wait.nth - 1
        limit 1
      ) as message
    ),
    ready as materialized (
      select id, kind, name, children, value, (open.children ->> 'count')::int > 100 as is_large
      from open
      where children is not null
      and (
        select id
        from {jobs} as child
        where child.parent_id = open.id and finished_at is null
        order by child.id desc
        limit 1
      ) is null
    ),
    large as materialized ( select min(id) as id, count(*) > 1 as has_more from ready where is_large and id > locked_job.after ),
    child_outcomes as materialized (
      select wait.id, wait.kind, wait.name, ends.value, ends.has_failed, ends.at
      from (select * from ready where not is_large or id = (select id from large)) as wait
      cross join lateral (
        select to_jsonb(
          concat(
            '[',
            string_agg(
              case
              when status <> 'done' then concat(
                '{"id":',
                id,
                ',"status":"',
                status,
                '","error":',
                coalesce(to_json(error), 'null'),
                ',"thrown":' || thrown::text,
                '}'
              )
              when is_result_gone then concat('{"id":', id, ',"status":"done","isResultGone":true}')
              when is_too_large then concat('{"id":', id, ',"status":"done","isTooLarge":true}')
              else concat('{"id":', id, ',"status":"done","result":', coalesce(result, 'null'), '}') end,
              ','
              order by ordinal
            ),
            ']'
          )
        ) as value,
        bool_or(status <> 'done') is true as has_failed,
        max(at) as at
        from (
          select id as ordinal,
          id,
          finished_at as at,
          last_error as error,
          outcome as status,
          result,
          false as is_result_gone,
          false as is_too_large,
          case
          when status = 'failed'
          and error_history is not null then (
            with recursive chain as (
              select error_history -> -1 as error, 0 as depth
              union all
              select error -> 'cause', depth + 1
              from chain
              where error -> 'cause' is not null and depth < 5
            )
            select json_strip_nulls(
              json_agg(
                json_build_object(
                  'name',
                  coalesce(left(error ->> 'name', 100), 'Error'),
                  'message',
                  left(error ->> 'message', (select case when (wait.children ->> 'count')::int > 100 then 200 else 2000 end)),
                  'code',
                  left(error ->> 'code', 100),
                  'step',
                  left(error ->> 'step', 1024)
                )
                order by depth
              )
            )
            from chain
            where error ->> 'message' is not null
          ) end as thrown
          from {jobs}
          where id between (select (wait.children #>> '{range,0}')::bigint)
          and (select (wait.children #>> '{range,1}')::bigint)
          and parent_id = wait.id
          and coalesce(pg_column_size(result), 0) <= 512
          and pg_column_compression(result) is null
        ) as child
        having count(status) = (wait.children ->> 'count')::int
        union all
        select to_jsonb(
          concat(
            '[',
            string_agg(
              case
              when status <> 'done' then concat(
                '{"id":',
                id,
                ',"status":"',
                status,
                '","error":',
                coalesce(to_json(error), 'null'),
                ',"thrown":' || thrown::text,
                '}'
              )
              when is_result_gone then concat('{"id":', id, ',"status":"done","isResultGone":true}')
              when is_too_large then concat('{"id":', id, ',"status":"done","isTooLarge":true}')
              else concat('{"id":', id, ',"status":"done","result":', coalesce(result, 'null'), '}') end,
              ','
              order by ordinal
            ),
            ']'
          )
        ) as value,
        bool_or(status <> 'done') is true as has_failed,
        max(at) as at
        from (
          with found as materialized (
            select listed.ordinal,
            listed.id,
            job.finished_at as at,
            job.last_error as error,
            job.thrown,
            case
            when job.id is not null then job.outcome
            when listed.earlier ->> 'status' = 'done' then 'done'
            else coalesce(deleted.status, 'deleted') end as status,
            case
            when job.id is not null then job.result
            else coalesce(deleted.result, listed.earlier -> 'result') end as result,
            job.id is null
            and deleted.has_result is not true
            and coalesce(listed.earlier -> 'result', listed.earlier -> 'isTooLarge') is null as is_result_gone,
            job.id is null
            and listed.earlier -> 'isTooLarge' is not null as was_too_large
            from rows
            from (
              unnest((wait.children ->> 'ids')::bigint[]),
              jsonb_array_elements_text(wait.children -> 'keys'),
              jsonb_array_elements((wait.value #>> '{}')::jsonb)
            ) with ordinality as listed(id, key, earlier, ordinal)
            left join lateral (
              select id,
              finished_at,
              outcome,
              result,
              last_error,
              case
              when status = 'failed'
              and error_history is not null then (
                with recursive chain as (
                  select error_history -> -1 as error, 0 as depth
                  union all
                  select error -> 'cause', depth + 1
                  from chain
                  where error -> 'cause' is not null and depth < 5
                )
                select json_strip_nulls(
                  json_agg(
                    json_build_object(
                      'name',
                      coalesce(left(error ->> 'name', 100), 'Error'),
                      'message',
                      left(error ->> 'message', (select case when (wait.children ->> 'count')::int > 100 then 200 else 2000 end)),
                      'code',
                      left(error ->> 'code', 100),
                      'step',
                      left(error ->> 'step', 1024)
                    )
                    order by depth
                  )
                )
                from chain
                where error ->> 'message' is not null
              ) end as thrown
              from {jobs}
              where id = listed.id
              and (
                parent_id = wait.id
                or (
                  name = (select wait.children ->> 'name')
                  and listed.key is not null
                  and coalesce(idempotency_key = listed.key, length(input_hash) > 0)
                )
              ) is true
              limit 1
            ) as job on true
            left join lateral (
              select name,
              coalesce(deleted_as, 'done') as status,
              case
              when deleted_as is null then result end as result,
              deleted_as is null as has_result,
              null::timestamptz as created_at
              from (
                select name, result, deleted_as, count(*) over () as match_count
                from (
                  select name,
                  idempotency_key,
                  result,
                  coalesce(
                    case deleted_job_id
                    when job_id then deleted_outcome end,
                    case
                    when pg_column_size(result) > 99 then null
                    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
                  ) as deleted_as
                  from {processedKeys}
                  where job_id = case when job.id is null then listed.id end offset 0
                ) as by_id
                where name = (select wait.children ->> 'name')
                and (idempotency_key = listed.key or pg_catalog.starts_with(idempotency_key, (listed.key) || ' freed '))
              ) as processed
              where match_count = 1
              limit 1
            ) as deleted on true
          )
          select *,
          was_too_large
          or exists (
            select
            from (select sum(octet_length(result::text)) over (rows unbounded preceding) as bytes from found) as running_total
            where bytes > 33554432
          ) as is_too_large
          from found
        ) as child
        having count(status) = (wait.children ->> 'count')::int
        limit 1
      ) as ends
    ),
    over as materialized (
      select id, kind, name, message_id, value, false as has_failed, at
      from matched_message
      union all
      select id, kind, name, null, value, has_failed, at
      from child_outcomes
      union all
      select id, kind, name, null, case when kind = 'retry' then value end, kind = 'message', due_at
      from open
      where due_at <= statement_timestamp()
      and id not in (select id from matched_message)
      and not (select has_more from large)
    ),
    earlier as materialized (
      select kind, name, position, value
      from {steps}
      where job_id = locked_job.job_id
      and kind in ('sleep', 'message', 'jobs', 'retry')
      and ended_at is not null
      and position >= locked_job.first_position
      and position < locked_job.until
    )
    select case when has_more then large.id end as next, finished.*
    from large
    left join (
      select id,
      kind,
      name,
      message_id,
      value,
      has_failed,
      locked_job.first_position + (select count(*) from earlier) + row_number() over (order by at, id) - 1 as position
      from over
      union all
      select null, kind, name, null, value, null, position
      from earlier
    ) as finished on true
  ) as ends
),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(
    array(
      select job_id
      from locked_job
      where has_failures and (nth in (select nth from wait_result where id is not null)) is true
    )
  )
),
ended as (
  update {steps} as step
  set ended_at = statement_timestamp(),
  position = wait_result.position,
  value = wait_result.value,
  message_id = wait_result.message_id,
  has_failed = wait_result.has_failed
  from wait_result
  where step.id = wait_result.id and step.id = any(array(select id from wait_result))
)
select nth::int,
null as rejection,
next::text,
kind,
name,
position::int,
case
when kind = 'jobs' then value #>> '{}'
else value::text end as value
from wait_result
union all
select nth::int, rejection, null, null, null, null, null
from lock_result
where rejection is not null

-- end_waits_by_journal
with item as materialized (
  select *
  from unnest(
    $job_id::text::bigint[],
    $version::text::int[],
    $claimed_us::text::float8[],
    $first_position::text::int[],
    $until::text::int[],
    $after::text::bigint[]
  ) with ordinality as item(job_id, version, claimed_us, first_position, until, after, nth)
  where nth <= (
    with recursive fitting as (
      select 1 as nth, 0::bigint as before
      union all
      select nth + 1,
      before + (
        select coalesce(sum(coalesce((step.children ->> 'count')::int, 1)), 0)
        from {steps} as step
        where job_id = (select $job_id::text::bigint[])[nth]
        and kind in ('sleep', 'message', 'jobs', 'retry')
        and ended_at is null
      )
      from fitting
      where before < 500 and nth < (select cardinality($job_id::text::bigint[]))
    )
    select max(nth)
    from fitting
    where before < 500
  )
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
wait_result as materialized (
  select nth, ends.*
  from locked_job
  cross join lateral (
    with open as materialized (
      select *
      from {steps}
      where job_id = locked_job.job_id and kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is null
    ),
    matched_message as materialized (
      select wait.id, wait.kind, wait.name, message.id as message_id, message.value, message.sent_at as at
      from (
        select id,
        job_id,
        kind,
        name,
        message,
        key,
        row_number() over same_key as nth,
        first_value(tenant) over same_key as tenant
        from open
        where message is not null window same_key as (partition by message, key order by id)
      ) as wait
      cross join lateral (
        select id, value, sent_at
        from {messages} as message
        where message.name = wait.message
        and message.key = wait.key
        and message.sent_at >= (
          select greatest(
            (select created_at from {jobs} where id = wait.job_id),
            (select started_at from {steps} where job_id = wait.job_id and kind = 'start')
          )
        )
        and (wait.tenant = message.tenant) is not false
        and message.id > coalesce(
          (
            (
              select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
              from {steps} as start
              where start.job_id = wait.job_id and start.kind = 'start'
            ) ->> 'upTo'
          )::bigint,
          0
        )
        and message.id not in (
          select message_id
          from {steps}
          where job_id = wait.job_id and kind = 'message' and message_id is not null
          union all
          select jsonb_array_elements_text(
            (
              select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
              from {steps} as start
              where start.job_id = wait.job_id and start.kind = 'start'
            ) -> 'ids'
          )::bigint
        )
        order by message.id offset wait.nth - 1
        limit 1
      ) as message
    ),
    ready as materialized (
      select id, kind, name, children, value, (open.children ->> 'count')::int > 100 as is_large
      from open
      where children is not null
      and (
        select id
        from {jobs} as child
        where child.parent_id = open.id and finished_at is null
        order by child.id desc
        limit 1
      ) is null
    ),
    large as materialized ( select min(id) as id, count(*) > 1 as has_more from ready where is_large and id > locked_job.after ),
    child_outcomes as materialized (
      select wait.id, wait.kind, wait.name, ends.value, ends.has_failed, ends.at
      from (select * from ready where not is_large or id = (select id from large)) as wait
      cross join lateral (
        select to_jsonb(
          concat(
            '[',
            string_agg(
              case
              when status <> 'done' then concat(
                '{"id":',
                id,
                ',"status":"',
                status,
                '","error":',
                coalesce(to_json(error), 'null'),
                ',"thrown":' || thrown::text,
                '}'
              )
              when is_result_gone then concat('{"id":', id, ',"status":"done","isResultGone":true}')
              when is_too_large then concat('{"id":', id, ',"status":"done","isTooLarge":true}')
              else concat('{"id":', id, ',"status":"done","result":', coalesce(result, 'null'), '}') end,
              ','
              order by ordinal
            ),
            ']'
          )
        ) as value,
        bool_or(status <> 'done') is true as has_failed,
        max(at) as at
        from (
          select id as ordinal,
          id,
          finished_at as at,
          last_error as error,
          outcome as status,
          result,
          false as is_result_gone,
          false as is_too_large,
          case
          when status = 'failed'
          and error_history is not null then (
            with recursive chain as (
              select error_history -> -1 as error, 0 as depth
              union all
              select error -> 'cause', depth + 1
              from chain
              where error -> 'cause' is not null and depth < 5
            )
            select json_strip_nulls(
              json_agg(
                json_build_object(
                  'name',
                  coalesce(left(error ->> 'name', 100), 'Error'),
                  'message',
                  left(error ->> 'message', (select case when (wait.children ->> 'count')::int > 100 then 200 else 2000 end)),
                  'code',
                  left(error ->> 'code', 100),
                  'step',
                  left(error ->> 'step', 1024)
                )
                order by depth
              )
            )
            from chain
            where error ->> 'message' is not null
          ) end as thrown
          from {jobs}
          where id between (select (wait.children #>> '{range,0}')::bigint)
          and (select (wait.children #>> '{range,1}')::bigint)
          and parent_id = wait.id
          and coalesce(pg_column_size(result), 0) <= 512
          and pg_column_compression(result) is null
        ) as child
        having count(status) = (wait.children ->> 'count')::int
        union all
        select to_jsonb(
          concat(
            '[',
            string_agg(
              case
              when status <> 'done' then concat(
                '{"id":',
                id,
                ',"status":"',
                status,
                '","error":',
                coalesce(to_json(error), 'null'),
                ',"thrown":' || thrown::text,
                '}'
              )
              when is_result_gone then concat('{"id":', id, ',"status":"done","isResultGone":true}')
              when is_too_large then concat('{"id":', id, ',"status":"done","isTooLarge":true}')
              else concat('{"id":', id, ',"status":"done","result":', coalesce(result, 'null'), '}') end,
              ','
              order by ordinal
            ),
            ']'
          )
        ) as value,
        bool_or(status <> 'done') is true as has_failed,
        max(at) as at
        from (
          with found as materialized (
            select listed.ordinal,
            listed.id,
            job.finished_at as at,
            job.last_error as error,
            job.thrown,
            case
            when job.id is not null then job.outcome
            when listed.earlier ->> 'status' = 'done' then 'done'
            else coalesce(deleted.status, 'deleted') end as status,
            case
            when job.id is not null then job.result
            else coalesce(deleted.result, listed.earlier -> 'result') end as result,
            job.id is null
            and deleted.has_result is not true
            and coalesce(listed.earlier -> 'result', listed.earlier -> 'isTooLarge') is null as is_result_gone,
            job.id is null
            and listed.earlier -> 'isTooLarge' is not null as was_too_large
            from rows
            from (
              unnest((wait.children ->> 'ids')::bigint[]),
              jsonb_array_elements_text(wait.children -> 'keys'),
              jsonb_array_elements((wait.value #>> '{}')::jsonb)
            ) with ordinality as listed(id, key, earlier, ordinal)
            left join lateral (
              select id,
              finished_at,
              outcome,
              result,
              last_error,
              case
              when status = 'failed'
              and error_history is not null then (
                with recursive chain as (
                  select error_history -> -1 as error, 0 as depth
                  union all
                  select error -> 'cause', depth + 1
                  from chain
                  where error -> 'cause' is not null and depth < 5
                )
                select json_strip_nulls(
                  json_agg(
                    json_build_object(
                      'name',
                      coalesce(left(error ->> 'name', 100), 'Error'),
                      'message',
                      left(error ->> 'message', (select case when (wait.children ->> 'count')::int > 100 then 200 else 2000 end)),
                      'code',
                      left(error ->> 'code', 100),
                      'step',
                      left(error ->> 'step', 1024)
                    )
                    order by depth
                  )
                )
                from chain
                where error ->> 'message' is not null
              ) end as thrown
              from {jobs}
              where id = listed.id
              and (
                parent_id = wait.id
                or (
                  name = (select wait.children ->> 'name')
                  and listed.key is not null
                  and coalesce(idempotency_key = listed.key, length(input_hash) > 0)
                )
              ) is true
              limit 1
            ) as job on true
            left join lateral (
              select name,
              coalesce(deleted_as, 'done') as status,
              case
              when deleted_as is null then result end as result,
              deleted_as is null as has_result,
              null::timestamptz as created_at
              from (
                select name, result, deleted_as, count(*) over () as match_count
                from (
                  select name,
                  idempotency_key,
                  result,
                  coalesce(
                    case deleted_job_id
                    when job_id then deleted_outcome end,
                    case
                    when pg_column_size(result) > 99 then null
                    when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
                  ) as deleted_as
                  from {processedKeys}
                  where job_id = case when job.id is null then listed.id end offset 0
                ) as by_id
                where name = (select wait.children ->> 'name')
                and (idempotency_key = listed.key or pg_catalog.starts_with(idempotency_key, (listed.key) || ' freed '))
              ) as processed
              where match_count = 1
              union all
              select name, outcome, null, false, created_at
              from {journal}
              where id = case
              when job.id is null then listed.id end
              and name = (select wait.children ->> 'name')
              and idempotency_key is not distinct from listed.key
              limit 1
            ) as deleted on true
          )
          select *,
          was_too_large
          or exists (
            select
            from (select sum(octet_length(result::text)) over (rows unbounded preceding) as bytes from found) as running_total
            where bytes > 33554432
          ) as is_too_large
          from found
        ) as child
        having count(status) = (wait.children ->> 'count')::int
        limit 1
      ) as ends
    ),
    over as materialized (
      select id, kind, name, message_id, value, false as has_failed, at
      from matched_message
      union all
      select id, kind, name, null, value, has_failed, at
      from child_outcomes
      union all
      select id, kind, name, null, case when kind = 'retry' then value end, kind = 'message', due_at
      from open
      where due_at <= statement_timestamp()
      and id not in (select id from matched_message)
      and not (select has_more from large)
    ),
    earlier as materialized (
      select kind, name, position, value
      from {steps}
      where job_id = locked_job.job_id
      and kind in ('sleep', 'message', 'jobs', 'retry')
      and ended_at is not null
      and position >= locked_job.first_position
      and position < locked_job.until
    )
    select case when has_more then large.id end as next, finished.*
    from large
    left join (
      select id,
      kind,
      name,
      message_id,
      value,
      has_failed,
      locked_job.first_position + (select count(*) from earlier) + row_number() over (order by at, id) - 1 as position
      from over
      union all
      select null, kind, name, null, value, null, position
      from earlier
    ) as finished on true
  ) as ends
),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(
    array(
      select job_id
      from locked_job
      where has_failures and (nth in (select nth from wait_result where id is not null)) is true
    )
  )
),
ended as (
  update {steps} as step
  set ended_at = statement_timestamp(),
  position = wait_result.position,
  value = wait_result.value,
  message_id = wait_result.message_id,
  has_failed = wait_result.has_failed
  from wait_result
  where step.id = wait_result.id and step.id = any(array(select id from wait_result))
)
select nth::int,
null as rejection,
next::text,
kind,
name,
position::int,
case
when kind = 'jobs' then value #>> '{}'
else value::text end as value
from wait_result
union all
select nth::int, rejection, null, null, null, null, null
from lock_result
where rejection is not null

-- enqueue_children
with item as materialized (
  select *
  from unnest(
    $job_id::text::bigint[],
    $version::text::int[],
    $claimed_us::text::float8[],
    $name::text::text[],
    $after_position::text::int[],
    $jobs::text::json[]
  ) with ordinality as item(job_id, version, claimed_us, name, after_position, jobs, nth)
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(array(select job_id from locked_job where has_failures and not is_cancelled))
),
allocated as materialized (
  select *,
  case
  when not is_cancelled then array(
    select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass))
    from json_array_elements(jobs)
  ) end as ids
  from lock_result
),
stored as (
  insert into {steps} as step (job_id, job_created_at, kind, name, after_position, started_at, children)
  select job_id,
  created_at,
  'jobs',
  name,
  after_position,
  statement_timestamp(),
  jsonb_build_object(
    'name',
    jobs -> 0 ->> 'name',
    'count',
    cardinality(ids),
    'ids',
    ids::text,
    'range',
    array[ids[1],
    ids[cardinality(ids)]]
  )
  from allocated
  where ids is not null
  on conflict (job_id, kind, name) do update
  set name = excluded.name
  returning id as step_id, job_id, (step.children ->> 'ids')::bigint[] as stored_ids
),
item_step as materialized (
  select allocated.*, step_id, stored_ids
  from allocated full
  join stored on stored.job_id = case when ids is not null then allocated.job_id end
),
new_step as (select * from item_step where stored_ids operator(pg_catalog.=) ids),
written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at, id, parent_id) overriding system value
  select child."queue"::text,
  child."name"::text,
  child."payload"::jsonb,
  child."priority"::smallint,
  child."maxAttempts"::integer,
  coalesce("runAt"::timestamptz, statement_timestamp() + "delayMs" * interval '1 millisecond'),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  ids[child.ordinality],
  step_id
  from new_step, rows
  from (
    json_to_recordset(jobs) as (
      "queue" text,
      "name" text,
      "payload" text,
      "priority" smallint,
      "maxAttempts" integer,
      "runAt" text,
      "delayMs" float8
    )
  ) with ordinality as child
  returning queue, name, available_at as due_at
),
detached as (
  update {jobs}
  set parent_id = case
  when parent_id is not null
  and (
    length(limit_key) > 0
    or (
      available_at >= '2110-01-01 00:00+00'
      and available_at < '2640-01-01 00:00+00'
      and available_at is distinct from unshifted_at
    )
  ) then 0 end
  where id = any(
    array(
      select id
      from {jobs}
      where parent_id = any(array(select step_id from new_step)) and finished_at is null
      for no key update skip locked
    )
  )
)
select nth::int,
rejection,
step_id::text as id,
array_to_string(stored_ids, ',') as children,
(
  select count(pg_notify('{channel}', worker.id))
  from (
    select distinct chosen.id
    from (
      select queue, name, count(*) as jobs, min(due_at) as due
      from written
      where due_at <= (
        select statement_timestamp() + max(poll_interval_ms)::float8 * interval '1200 microseconds'
        from {workers}
        where waiting and seen_at > statement_timestamp() - interval '30 seconds'
      )
      group by queue, name
    ) job_group
    cross join lateral (
      select id
      from {workers}
      where waiting
      and seen_at > statement_timestamp() - interval '30 seconds'
      and job_group.queue = any(queues)
      and job_group.name = any(names)
      and job_group.due <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'
      order by random()
      limit job_group.jobs + 1
    ) chosen
  ) worker
) as notified
from item_step

-- enqueue_children_perKey_limited_far_expiring_context_traced
with item as materialized (
  select *
  from unnest(
    $job_id::text::bigint[],
    $version::text::int[],
    $claimed_us::text::float8[],
    $name::text::text[],
    $after_position::text::int[],
    $jobs::text::json[]
  ) with ordinality as item(job_id, version, claimed_us, name, after_position, jobs, nth)
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(array(select job_id from locked_job where has_failures and not is_cancelled))
),
allocated as materialized (
  select *,
  case
  when not is_cancelled then array(
    select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass))
    from json_array_elements(jobs)
  ) end as ids
  from lock_result
),
stored as (
  insert into {steps} as step (job_id, job_created_at, kind, name, after_position, started_at, children)
  select job_id,
  created_at,
  'jobs',
  name,
  after_position,
  statement_timestamp(),
  jsonb_build_object(
    'name',
    jobs -> 0 ->> 'name',
    'count',
    cardinality(ids),
    'ids',
    ids::text,
    'range',
    array[ids[1],
    ids[cardinality(ids)]]
  )
  from allocated
  where ids is not null
  on conflict (job_id, kind, name) do update
  set name = excluded.name
  returning id as step_id, job_id, (step.children ->> 'ids')::bigint[] as stored_ids
),
item_step as materialized (
  select allocated.*, step_id, stored_ids
  from allocated full
  join stored on stored.job_id = case when ids is not null then allocated.job_id end
),
new_step as (select * from item_step where stored_ids operator(pg_catalog.=) ids),
written as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    fair_key,
    context,
    trace_context,
    available_at,
    created_at,
    unshifted_at,
    line_checked_at,
    start_by,
    id,
    parent_id
  ) overriding system value
  select child."queue"::text,
  child."name"::text,
  child."payload"::jsonb,
  child."priority"::smallint,
  child."maxAttempts"::integer,
  child."limitKey"::text,
  child."context"::jsonb,
  child."traceContext"::jsonb,
  coalesce("runAt"::timestamptz, statement_timestamp() + "delayMs" * interval '1 millisecond'),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when coalesce("runAt"::timestamptz, statement_timestamp() + "delayMs" * interval '1 millisecond') >= '2110-01-01 00:00+00'
  and coalesce("runAt"::timestamptz, statement_timestamp() + "delayMs" * interval '1 millisecond') < '2640-01-01 00:00+00' then coalesce("runAt"::timestamptz, statement_timestamp() + "delayMs" * interval '1 millisecond') end,
  case
  when child."isPerKey"::boolean then statement_timestamp() end,
  coalesce("runAt"::timestamptz, statement_timestamp() + "delayMs" * interval '1 millisecond') + child."startWithinMs"::float8 * interval '1 millisecond',
  ids[child.ordinality],
  step_id
  from new_step, rows
  from (
    json_to_recordset(jobs) as (
      "queue" text,
      "name" text,
      "payload" text,
      "priority" smallint,
      "maxAttempts" integer,
      "isPerKey" boolean,
      "limitKey" text,
      "startWithinMs" float8,
      "context" text,
      "traceContext" text,
      "runAt" text,
      "delayMs" float8
    )
  ) with ordinality as child
  returning queue, name, available_at as due_at
),
detached as (
  update {jobs}
  set parent_id = case
  when parent_id is not null
  and (
    length(limit_key) > 0
    or (
      available_at >= '2110-01-01 00:00+00'
      and available_at < '2640-01-01 00:00+00'
      and available_at is distinct from unshifted_at
    )
  ) then 0 end
  where id = any(
    array(
      select id
      from {jobs}
      where parent_id = any(array(select step_id from new_step)) and finished_at is null
      for no key update skip locked
    )
  )
)
select nth::int,
rejection,
step_id::text as id,
array_to_string(stored_ids, ',') as children,
(
  select count(pg_notify('{channel}', worker.id))
  from (
    select distinct chosen.id
    from (
      select queue, name, count(*) as jobs, min(due_at) as due
      from written
      where due_at <= (
        select statement_timestamp() + max(poll_interval_ms)::float8 * interval '1200 microseconds'
        from {workers}
        where waiting and seen_at > statement_timestamp() - interval '30 seconds'
      )
      group by queue, name
    ) job_group
    cross join lateral (
      select id
      from {workers}
      where waiting
      and seen_at > statement_timestamp() - interval '30 seconds'
      and job_group.queue = any(queues)
      and job_group.name = any(names)
      and job_group.due <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'
      order by random()
      limit job_group.jobs + 1
    ) chosen
  ) worker
) as notified
from item_step

-- find_deadlock
select null::text as name
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive awaited (name, id) as (
    select ''::text, unnest($children::text::bigint[])
    union
    select awaited.name, next.id
    from awaited
    cross join lateral (
      select id, queue, ordering_key, blockers
      from {jobs}
      where id = awaited.id and finished_at is null and cancel_requested_at is null
      limit 1
    ) as job
    cross join lateral (
      select id
      from (
        select name, unnest((step.children ->> 'ids')::bigint[]) as id
        from {steps} as step
        where job_id = job.id
        and kind = 'jobs'
        and ended_at is null
        and not (
          (
            coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
          ) is true
        )
      ) as child
      union all
      select id
      from (
        select id
        from {jobs}
        where finished_at is null
        and blockers = 0
        and ordering_key is not null
        and (queue, ordering_key) >= (job.queue, job.ordering_key)
        and (queue, ordering_key) <= (job.queue, job.ordering_key)
        order by queue, ordering_key
        limit 1
      ) as head
      where not job.blockers = 0
    ) as next
    where awaited.id <> $id::bigint
  )
  select name
  from awaited
  where id = $id::bigint
) as uncompiled
limit 1000000

-- find_deadlocked_steps
with item as materialized (
  select *
  from unnest($job_id::text::bigint[], $version::text::int[], $claimed_us::text::float8[]) with ordinality as item(job_id, version, claimed_us, nth)
  where nth <= (
    with recursive fitting as (
      select 1 as nth, 0::bigint as before
      union all
      select nth + 1,
      before + (
        select coalesce(sum(coalesce((step.children ->> 'count')::int, 1)), 0)
        from {steps} as step
        where job_id = (select $job_id::text::bigint[])[nth]
        and kind in ('sleep', 'message', 'jobs', 'retry')
        and ended_at is null
      )
      from fitting
      where before < 500 and nth < (select cardinality($job_id::text::bigint[]))
    )
    select max(nth)
    from fitting
    where before < 500
  )
)
select nth::int, wait_cycle.name
from item
left join lateral (
  with recursive awaited (name, id) as (
    select name, unnest((step.children ->> 'ids')::bigint[]) as id
    from {steps} as step
    where job_id = item.job_id
    and kind = 'jobs'
    and ended_at is null
    and not (
      (
        coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
      ) is true
    )
    union
    select awaited.name, next.id
    from awaited
    cross join lateral (
      select id, queue, ordering_key, blockers
      from {jobs}
      where id = awaited.id and finished_at is null and cancel_requested_at is null
      limit 1
    ) as job
    cross join lateral (
      select id
      from (
        select name, unnest((step.children ->> 'ids')::bigint[]) as id
        from {steps} as step
        where job_id = job.id
        and kind = 'jobs'
        and ended_at is null
        and not (
          (
            coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
          ) is true
        )
      ) as child
      union all
      select id
      from (
        select id
        from {jobs}
        where finished_at is null
        and blockers = 0
        and ordering_key is not null
        and (queue, ordering_key) >= (job.queue, job.ordering_key)
        and (queue, ordering_key) <= (job.queue, job.ordering_key)
        order by queue, ordering_key
        limit 1
      ) as head
      where not job.blockers = 0
    ) as next
    where awaited.id <> item.job_id
  )
  select name
  from awaited
  where id = item.job_id
) as wait_cycle on true

-- get_step_details
select null::text as details
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select json_build_object(
    'kind',
    case
    when kind in ('error', 'retry') then 'step'
    else kind end,
    'name',
    case
    when kind = 'error' then substr(name, strpos(name, ' ') + 1)
    else name end,
    'wrappedValue',
    case
    when kind in ('step', 'message')
    and pg_column_size(value) <= $value_bytes::int then jsonb_build_array(value) end,
    'tries',
    case
    when kind in ('error', 'retry') then value -> 'tries' end,
    'lastTryEndedMs',
    date_part('epoch', case kind when 'retry' then started_at else ended_at end) * 1000::float8,
    'children',
    case
    when children is not null then (
      with found as materialized (
        select listed.id,
        ordinal,
        created_at,
        started_at,
        finished_at,
        was_stopped,
        coalesce(child.status, ended ->> 'status', 'deleted') as status,
        coalesce(last_error, ended ->> 'error') as last_error
        from rows
        from (
          unnest((step.children ->> 'ids')::bigint[]),
          jsonb_array_elements_text(step.children -> 'keys'),
          jsonb_array_elements((step.value #>> '{}')::jsonb)
        ) with ordinality as listed(id, key, ended, ordinal)
        left join lateral (
          select status,
          created_at,
          started_at,
          finished_at,
          last_error,
          (outcome = 'cancelled' and cancel_requested_at < finished_at) as was_stopped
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
          limit 1
        ) as child on true
      )
      select json_build_object(
        'counts',
        (
          select json_object_agg(status, jobs)
          from (select status, count(*) as jobs from found group by status) as counted
        ),
        'first',
        (
          select json_agg(
            json_build_object(
              'id',
              id,
              'status',
              status,
              'createdAt',
              date_part('epoch', created_at) * 1000::float8,
              'startedAt',
              date_part(
                'epoch',
                least(
                  started_at,
                  (
                    select min(own.started_at)
                    from {steps} as own
                    where own.job_id = child.id and own.started_at >= child.created_at
                  )
                )
              ) * 1000::float8,
              'finishedAt',
              date_part('epoch', finished_at) * 1000::float8,
              'wasStopped',
              was_stopped is true,
              'lastError',
              left(last_error, 300)
            )
            order by array_position(array['failed', 'cancelled', 'deleted', 'running', 'queued', 'done'], status), ordinal
          )
          from (
            select *
            from found
            order by array_position(array['failed', 'cancelled', 'deleted', 'running', 'queued', 'done'], status), ordinal
            limit 20
          ) as child
        )
      )
    ) end
  )::text as details
  from {steps} as step
  where job_id = $job_id::bigint
  and kind <> 'start'
  and not (
    (
      coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = $job_id::bigint limit 1)
    ) is true
  )
  and case
  when kind = 'error' then substr(name, strpos(name, ' ') + 1)
  else name end = any($names::text::text[])
  and (kind <> 'error' or value ? 'tries')
) as uncompiled
limit 1000000

-- list_message_waits
select null::text as waits
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select json_build_object('name', job.name, 'message', message, 'ids', array_agg(distinct job_id order by job_id))::text as waits
  from {steps} as step
  cross join lateral (
    select name, queue
    from {jobs}
    where id = step.job_id
    and finished_at is null
    and case
    when not (
      available_at >= '2110-01-01 00:00+00'
      and available_at < '2640-01-01 00:00+00'
      and available_at is distinct from unshifted_at
    ) then available_at
    when available_at - interval '1753152 hours' = unshifted_at then unshifted_at
    when lease_version > 0
    and available_at - case
    when available_at < '2310-01-01 00:00+00' then case
    when lease_version > 0
    or parent_id is not null
    or unshifted_at is not null then interval '876576 hours'
    else '0' end
    when available_at < '2440-01-01 00:00+00'
    and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '2629728 hours'
    when available_at >= '2510-01-01 00:00+00'
    and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '4382880 hours'
    when parent_id is not null then interval '876576 hours'
    else '0' end > statement_timestamp() + interval '50 years' then 'infinity'
    else available_at - case
    when available_at < '2310-01-01 00:00+00' then case
    when lease_version > 0
    or parent_id is not null
    or unshifted_at is not null then interval '876576 hours'
    else '0' end
    when available_at < '2440-01-01 00:00+00'
    and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '2629728 hours'
    when available_at >= '2510-01-01 00:00+00'
    and (limit_key is not null or line_checked_at is not null or unshifted_at is not null) then interval '4382880 hours'
    when parent_id is not null then interval '876576 hours'
    else '0' end end = 'infinity'::timestamptz
    limit 1
  ) as job
  where message is not null
  and ended_at is null
  and not (
    (
      coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
    ) is true
  )
  and ($queues::text is null or job.queue = any($queues::text::text[]))
  group by job.name, message
  order by job.name, message
) as uncompiled
limit 1000000

-- list_open_children
select null::text as ids
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with recursive descendant (id) as (
    select unnest($ids::text::bigint[])
    union
    select child.id
    from descendant
    cross join lateral (
      select open.id
      from {steps} as step
      cross join lateral ( select id from {jobs} as child where child.parent_id = step.id and finished_at is null) as open
      where step.job_id = descendant.id
      and step.children is not null
      and not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
        ) is true
      )
    ) as child
  )
  select string_agg(id::text, ',' order by id) as ids
  from (select id from descendant except select unnest($ids::text::bigint[])) as child
) as uncompiled
limit 1000000

-- list_steps
select null::text as found
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select json_build_object(
    'steps',
    (
      select coalesce(
        json_agg(
          json_build_object(
            'kind',
            case kind
            when 'error' then 'step'
            when 'retry' then 'sleep'
            else kind end,
            'name',
            case
            when kind = 'error' then substr(name, strpos(name, ' ') + 1)
            else name end,
            'message',
            message,
            'key',
            key,
            'hasFailed',
            has_failed
            or kind = 'error',
            'extras',
            json_strip_nulls(
              case
              when kind in ('error', 'retry') then json_build_object(
                'attempts',
                value -> 'attempts',
                'error',
                json_build_object(
                  'name',
                  value #> '{error,name}',
                  'message',
                  left(value #>> '{error,message}', 500),
                  'code',
                  value #> '{error,code}'
                ),
                'hasLost',
                nullif((kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is not null and position is null), false)
              )
              when (kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is not null and position is null)
              and races_lost is null then json_build_object('isUnreached', true)
              when (kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is not null and position is null) then json_build_object('hasLost', true)
              when tenant is not null
              and ended_at is null then json_build_object('tenant', tenant) end
            ),
            'startedAt',
            date_part('epoch', started_at) * 1000::float8,
            'dueAt',
            date_part('epoch', due_at) * 1000::float8,
            'endedAt',
            date_part('epoch', ended_at) * 1000::float8,
            'valueBytes',
            case
            when kind in ('step', 'message')
            and value is not null then pg_column_size(value)
            else 0 end,
            'wrappedValue',
            case
            when kind in ('step', 'message')
            and pg_column_size(value) <= $value_bytes::int then jsonb_build_array(value) end,
            'children',
            case
            when children is not null then jsonb_build_object(
              'name',
              children ->> 'name',
              'count',
              (step.children ->> 'count')::int,
              'open',
              case
              when ended_at is null
              or (kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is not null and position is null) then (
                select count(*)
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
              )
              else 0 end,
              'first',
              coalesce(
                case
                when (step.children ->> 'count')::int <= 20 then (
                  select jsonb_agg(jsonb_build_object('id', id, 'status', status) order by status = 'done', ordinal)
                  from (
                    select listed.id,
                    ordinal,
                    coalesce(
                      child.status,
                      (
                        select ended ->> 'status'
                        from jsonb_array_elements((value #>> '{}')::jsonb) as ended
                        where ended -> 'id' = to_jsonb(listed.id)
                      ),
                      'deleted'
                    ) as status
                    from rows
                    from (unnest((step.children ->> 'ids')::bigint[]), jsonb_array_elements_text(step.children -> 'keys')) with ordinality as listed(id, key, ordinal)
                    left join lateral (
                      select status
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
                      limit 1
                    ) as child on true
                  ) as child
                )
                when ended_at is not null
                and not (kind in ('sleep', 'message', 'jobs', 'retry') and ended_at is not null and position is null) then (
                  select jsonb_agg(jsonb_build_object('id', id, 'status', status) order by status = 'done', ordinal)
                  from (
                    select (entry ->> 'id')::bigint as id, entry ->> 'status' as status, ordinal
                    from jsonb_array_elements((value #>> '{}')::jsonb) with ordinality as listed(entry, ordinal)
                    order by entry ->> 'status' = 'done', ordinal
                    limit 20
                  ) as child
                )
                else (
                  select jsonb_agg(jsonb_build_object('id', id, 'status', status) order by status = 'done', ordinal)
                  from (
                    select id, status, id as ordinal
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
                      order by id
                      limit 20
                    ) as open
                  ) as child
                ) end,
                '[]'
              )
            ) end
          )
          order by rank, position, kind <> 'error', id
        ),
        '[]'
      )
      from (
        select *,
        coalesce(position, case when ended_at is not null then max(position) over (order by ended_at) end) as rank
        from {steps} as step
        where job_id = $job_id::bigint
        and not (
          (
            coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
          ) is true
        )
        and (ended_at is null or not $only_open::boolean)
        and case kind
        when 'start' then false
        when 'retry' then position is null
        when 'error' then ended_at is not null
        else true end
      ) as step
    ),
    'parent',
    (
      select json_build_object('id', parent.id, 'name', parent.name, 'status', parent.status, 'isWaiting', step.ended_at is null)
      from {jobs} as job
      join {steps} as step on step.id = job.parent_id
      join {jobs} as parent on parent.id = step.job_id
      where job.id = $job_id::bigint
      and not (
        (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
        ) is true
      )
      and (job.id = any((step.children ->> 'ids')::bigint[])) is not false
    )
  )::text as found offset 0
) as uncompiled
limit 1000000

-- load_steps
with item as materialized (
  select *
  from unnest($job_id::text::bigint[], $version::text::int[], $claimed_us::text::float8[]) with ordinality as item(job_id, version, claimed_us, nth)
  where nth <= (
    with recursive fitting as (
      select 1 as nth, 0::bigint as before
      union all
      select nth + 1,
      before + (
        select coalesce(sum(100 + octet_length(name) + coalesce(octet_length(value::text), 0)), 0)
        from {steps} as step
        where job_id = (select $job_id::text::bigint[])[nth] and true
      )
      from fitting
      where before < 1000000 and nth < (select cardinality($job_id::text::bigint[]))
    )
    select max(nth)
    from fitting
    where before < 1000000
  )
),
stale_deleted as (
  delete from {steps}
  where id = any(
    array(
      select step.id
      from item
      cross join lateral (
        select id
        from {steps} as step
        where job_id = item.job_id
        and (
          coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = item.job_id limit 1)
        ) is true offset 0
      ) as step
    )
  )
)
select nth::int, case when job.id is null then 'lost' end as rejection, step.*
from item
left join lateral (
  select id
  from {jobs}
  where id = item.job_id
  and lease_version = item.version
  and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
  limit 1
) as job on true
left join lateral (
  select id::text,
  kind,
  name,
  position,
  races_lost,
  ended_at is null as open,
  case
  when position is not null then case
  when kind = 'jobs' then value #>> '{}'
  else value::text end end as value,
  date_part('epoch', due_at - statement_timestamp()) * 1000::float8 as due,
  case
  when kind = 'step' then date_part('epoch', ended_at - started_at) * 1000::float8 end as took,
  date_part('epoch', statement_timestamp() - case kind when 'start' then ended_at else started_at end) * 1000::float8 as age
  from {steps} as step
  where job_id = job.id
  and not (
    (
      coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = job.id limit 1)
    ) is true
  ) offset 0
) as step on true

-- prune_messages
delete from {messages}
where id = any(
  array(
    select id
    from (select id, sent_at from {messages} order by id limit 1000) as oldest
    where sent_at < statement_timestamp() - $days::float8 * interval '1 day'
  )
)
returning id

-- prune_steps
with scanned as materialized (
  select id, job_id, job_created_at, started_at, ended_at
  from {steps}
  where id > $after::bigint
  order by id
  limit 10000
),
deleted as (
  delete from {steps}
  where id = any(
    array(
      select step.id
      from scanned as step
      left join lateral (select id from {jobs} where id = step.job_id limit 1) as job on true
      where job.id is null
      or (
        coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
      ) is true
    )
  )
  returning id
)
select (select max(id)::text from (select id from scanned offset 9999) as last) as last,
(select count(*) from deleted)::int as deleted,
(select id::text from {steps} as step order by step.id desc limit 1) as max

-- read_cancelled_steps
select null::text as steps
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with stored as materialized (
    select own.*
    from unnest($ids::text::bigint[]) as job (id)
    cross join lateral (select * from {steps} where job_id = job.id and kind in ('step', 'jobs') offset 0) as own
    where not (
      (
        coalesce(own.job_created_at, own.ended_at, own.started_at) < (select created_at from {jobs} where id = own.job_id limit 1)
      ) is true
    )
  ),
  step as materialized (
    select id, job_id, kind, name, position, children, value, not has_failed as is_done
    from stored
    where position is not null
    union all
    select wait.id, job_id, kind, name, position, children, ended.value, ended.has_failed is false
    from (select * from stored where position is null and kind = 'jobs' offset 0) as wait
    left join lateral (
      select to_jsonb(
        concat(
          '[',
          string_agg(
            case
            when status <> 'done' then concat(
              '{"id":',
              id,
              ',"status":"',
              status,
              '","error":',
              coalesce(to_json(error), 'null'),
              ',"thrown":' || thrown::text,
              '}'
            )
            when is_result_gone then concat('{"id":', id, ',"status":"done","isResultGone":true}')
            when is_too_large then concat('{"id":', id, ',"status":"done","isTooLarge":true}')
            else concat('{"id":', id, ',"status":"done","result":', coalesce(result, 'null'), '}') end,
            ','
            order by ordinal
          ),
          ']'
        )
      ) as value,
      bool_or(status <> 'done') is true as has_failed,
      max(at) as at
      from (
        select id as ordinal,
        id,
        finished_at as at,
        last_error as error,
        outcome as status,
        result,
        false as is_result_gone,
        false as is_too_large,
        case
        when status = 'failed'
        and error_history is not null then (
          with recursive chain as (
            select error_history -> -1 as error, 0 as depth
            union all
            select error -> 'cause', depth + 1
            from chain
            where error -> 'cause' is not null and depth < 5
          )
          select json_strip_nulls(
            json_agg(
              json_build_object(
                'name',
                coalesce(left(error ->> 'name', 100), 'Error'),
                'message',
                left(error ->> 'message', (select case when (wait.children ->> 'count')::int > 100 then 200 else 2000 end)),
                'code',
                left(error ->> 'code', 100),
                'step',
                left(error ->> 'step', 1024)
              )
              order by depth
            )
          )
          from chain
          where error ->> 'message' is not null
        ) end as thrown
        from {jobs}
        where id between (select (wait.children #>> '{range,0}')::bigint)
        and (select (wait.children #>> '{range,1}')::bigint)
        and parent_id = wait.id
        and coalesce(pg_column_size(result), 0) <= 512
        and pg_column_compression(result) is null
      ) as child
      having count(status) = (wait.children ->> 'count')::int
      union all
      select to_jsonb(
        concat(
          '[',
          string_agg(
            case
            when status <> 'done' then concat(
              '{"id":',
              id,
              ',"status":"',
              status,
              '","error":',
              coalesce(to_json(error), 'null'),
              ',"thrown":' || thrown::text,
              '}'
            )
            when is_result_gone then concat('{"id":', id, ',"status":"done","isResultGone":true}')
            when is_too_large then concat('{"id":', id, ',"status":"done","isTooLarge":true}')
            else concat('{"id":', id, ',"status":"done","result":', coalesce(result, 'null'), '}') end,
            ','
            order by ordinal
          ),
          ']'
        )
      ) as value,
      bool_or(status <> 'done') is true as has_failed,
      max(at) as at
      from (
        with found as materialized (
          select listed.ordinal,
          listed.id,
          job.finished_at as at,
          job.last_error as error,
          job.thrown,
          case
          when job.id is not null then job.outcome
          when listed.earlier ->> 'status' = 'done' then 'done'
          else coalesce(deleted.status, 'deleted') end as status,
          case
          when job.id is not null then job.result
          else coalesce(deleted.result, listed.earlier -> 'result') end as result,
          job.id is null
          and deleted.has_result is not true
          and coalesce(listed.earlier -> 'result', listed.earlier -> 'isTooLarge') is null as is_result_gone,
          job.id is null
          and listed.earlier -> 'isTooLarge' is not null as was_too_large
          from rows
          from (
            unnest((wait.children ->> 'ids')::bigint[]),
            jsonb_array_elements_text(wait.children -> 'keys'),
            jsonb_array_elements((wait.value #>> '{}')::jsonb)
          ) with ordinality as listed(id, key, earlier, ordinal)
          left join lateral (
            select id,
            finished_at,
            outcome,
            result,
            last_error,
            case
            when status = 'failed'
            and error_history is not null then (
              with recursive chain as (
                select error_history -> -1 as error, 0 as depth
                union all
                select error -> 'cause', depth + 1
                from chain
                where error -> 'cause' is not null and depth < 5
              )
              select json_strip_nulls(
                json_agg(
                  json_build_object(
                    'name',
                    coalesce(left(error ->> 'name', 100), 'Error'),
                    'message',
                    left(error ->> 'message', (select case when (wait.children ->> 'count')::int > 100 then 200 else 2000 end)),
                    'code',
                    left(error ->> 'code', 100),
                    'step',
                    left(error ->> 'step', 1024)
                  )
                  order by depth
                )
              )
              from chain
              where error ->> 'message' is not null
            ) end as thrown
            from {jobs}
            where id = listed.id
            and (
              parent_id = wait.id
              or (
                name = (select wait.children ->> 'name')
                and listed.key is not null
                and coalesce(idempotency_key = listed.key, length(input_hash) > 0)
              )
            ) is true
            limit 1
          ) as job on true
          left join lateral (
            select name,
            coalesce(deleted_as, 'done') as status,
            case
            when deleted_as is null then result end as result,
            deleted_as is null as has_result,
            null::timestamptz as created_at
            from (
              select name, result, deleted_as, count(*) over () as match_count
              from (
                select name,
                idempotency_key,
                result,
                coalesce(
                  case deleted_job_id
                  when job_id then deleted_outcome end,
                  case
                  when pg_column_size(result) > 99 then null
                  when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
                ) as deleted_as
                from {processedKeys}
                where job_id = case when job.id is null then listed.id end offset 0
              ) as by_id
              where name = (select wait.children ->> 'name')
              and (idempotency_key = listed.key or pg_catalog.starts_with(idempotency_key, (listed.key) || ' freed '))
            ) as processed
            where match_count = 1
            limit 1
          ) as deleted on true
        )
        select *,
        was_too_large
        or exists (
          select
          from (select sum(octet_length(result::text)) over (rows unbounded preceding) as bytes from found) as running_total
          where bytes > 33554432
        ) as is_too_large
        from found
      ) as child
      having count(status) = (wait.children ->> 'count')::int
      limit 1
    ) as ended on true
  ),
  serialized as materialized (
    select id,
    job_id,
    case
    when sum(pg_column_size(value)) over (partition by job_id order by pg_column_size(value), id) <= 1048576 then case
    when kind = 'jobs' then value #>> '{}'
    else value::text end end as text
    from step
    where is_done
  ),
  kept as materialized (
    select id,
    case
    when sum(octet_length(text)) over (partition by job_id order by octet_length(text), id) <= 1048576 then text end as text
    from serialized
  )
  select coalesce(
    json_agg(
      json_build_object(
        'jobId',
        job_id,
        'kind',
        kind,
        'name',
        name,
        'isDone',
        is_done,
        'text',
        text,
        'hasValue',
        value is not null,
        'children',
        case
        when not is_done then (step.children ->> 'ids')::bigint[] end
      )
      order by position, id
    ),
    '[]'
  )::text as steps
  from step
  left join kept using (id)
) as uncompiled
limit 1000000

-- steps_in_use
select (select id from {steps} order by id limit 1) is not null as used

-- steps_in_use_or_messages
select (select id from {steps} order by id limit 1) is not null
or (select id from {messages} order by id limit 1) is not null as used

-- wake_forgotten
with scanned as materialized (
  select id, job_id, job_created_at, started_at, ended_at, children
  from {steps}
  where children is not null and ended_at is null and id > $after::bigint
  order by id
  limit 10000
),
locked_job as materialized (
  select id
  from {jobs}
  where id = any(
    array(
      select job_id
      from scanned as step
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
    )
  )
  and finished_at is null
  for no key update skip locked
),
woken as (
  update {jobs} as job
  set available_at = greatest(clock_timestamp(), started_at + interval '1 microsecond'),
  waits_for = null,
  unshifted_at = null
  where id = any(array(select id from locked_job))
  returning queue, name
)
select (select max(id)::text from (select id from scanned offset 9999) as last) as last, counted.*
from (
  select (select count(*) from woken)::int as woken,
  (
    select count(pg_notify('{channel}', worker.id))
    from (
      select distinct chosen.id
      from (select queue, name, count(*) as jobs from woken group by queue, name) job_group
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
  ) as notified
) as counted

-- wake_parents
with ready_step as materialized (
  select id, job_id
  from {steps} as step
  where id = any($ids::text::bigint[])
  and ended_at is null
  and (
    select id
    from {jobs} as child
    where child.parent_id = step.id and finished_at is null
    order by child.id desc
    limit 1
  ) is null
  and not (
    (
      coalesce(step.job_created_at, step.ended_at, step.started_at) < (select created_at from {jobs} where id = step.job_id limit 1)
    ) is true
  )
),
locked_job as materialized (
  select id
  from {jobs}
  where id = any(array(select job_id from ready_step)) and finished_at is null
  for no key update skip locked
),
woken as (
  update {jobs} as job
  set available_at = greatest(clock_timestamp(), started_at + interval '1 microsecond'),
  waits_for = null,
  unshifted_at = null
  where id = any(array(select id from locked_job))
  returning queue, name
)
select counted.*,
(
  select string_agg(id::text, ',')
  from ready_step
  where (
    job_id not in (select id from locked_job)
    and (select id from {jobs} where id = job_id and finished_at is null limit 1) is not null
  )
) as skipped
from (
  select (select count(*) from woken)::int as woken,
  (
    select count(pg_notify('{channel}', worker.id))
    from (
      select distinct chosen.id
      from (select queue, name, count(*) as jobs from woken group by queue, name) job_group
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
  ) as notified
) as counted

-- wake_watched
with scanned as materialized (
  select id, job_id, job_created_at, started_at, ended_at, children
  from {steps}
  where children is not null and ended_at is null and id = any($ids::text::bigint[])
),
locked_job as materialized (
  select id
  from {jobs}
  where id = any(
    array(
      select job_id
      from scanned as step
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
    )
  )
  and finished_at is null
  for no key update skip locked
),
woken as (
  update {jobs} as job
  set available_at = greatest(clock_timestamp(), started_at + interval '1 microsecond'),
  waits_for = null,
  unshifted_at = null
  where id = any(array(select id from locked_job))
  returning queue, name
)
select (select string_agg(id::text, ',') from scanned) as open, counted.*
from (
  select (select count(*) from woken)::int as woken,
  (
    select count(pg_notify('{channel}', worker.id))
    from (
      select distinct chosen.id
      from (select queue, name, count(*) as jobs from woken group by queue, name) job_group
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
  ) as notified
) as counted

-- write_next_step
with locked_job as materialized (
  select id as job_id, created_at, cancel_requested_at is not null as is_cancelled
  from {jobs}
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  for no key update
),
written as (
  insert into {steps} (job_id, job_created_at, kind, name, position, after_position, value, started_at, ended_at)
  select job_id,
  created_at,
  $kind::text,
  $name::text,
  $position::int,
  $after_position::int,
  $value::text::jsonb,
  statement_timestamp() - $took_ms::float8 * interval '1 millisecond',
  statement_timestamp()
  from locked_job
  returning id::text as id, value::text as value
)
select written.*
from (select) as one
left join written on true
where (
  coalesce(
    (select case when is_cancelled then 'drizzle_queue: cancelled' else 't' end from locked_job),
    'drizzle_queue: lease lost'
  )
)::boolean

-- write_step
with locked_job as materialized (
  select id as job_id,
  created_at,
  cancel_requested_at is not null as is_cancelled,
  attempts > 1
  or expired_leases > 0 as has_failures
  from {jobs}
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  for no key update
),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(array(select job_id from locked_job where has_failures and true))
),
written as (
  insert into {steps} as step (
    job_id,
    job_created_at,
    kind,
    name,
    position,
    after_position,
    value,
    started_at,
    ended_at,
    due_at,
    message,
    key
  )
  select job_id,
  created_at,
  $kind::text,
  $name::text,
  $position::int,
  $after_position::int,
  $value::text::jsonb,
  statement_timestamp() - $took_ms::float8 * interval '1 millisecond',
  case
  when $position::int is not null then statement_timestamp() end,
  coalesce($due_at::text::timestamptz, statement_timestamp() + $due_in_ms::float8 * interval '1 millisecond'),
  $message::text,
  $key::text
  from locked_job
  returning step.id::text as id,
  step.value::text as value,
  (date_part('epoch', step.due_at - statement_timestamp()) * 1000::float8)::text as due
)
select written.*
from (select) as one
left join written on true
where (
  coalesce(
    (select case when is_cancelled then 'drizzle_queue: cancelled' else 't' end from locked_job),
    'drizzle_queue: lease lost'
  )
)::boolean

-- write_step_beside_waits
with locked_job as materialized (
  select id as job_id,
  created_at,
  cancel_requested_at is not null as is_cancelled,
  attempts > 1
  or expired_leases > 0 as has_failures
  from {jobs}
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  for no key update
),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(array(select job_id from locked_job where has_failures and true))
),
written as (
  insert into {steps} as step (
    job_id,
    job_created_at,
    kind,
    name,
    position,
    after_position,
    value,
    started_at,
    ended_at,
    due_at,
    message,
    key
  )
  select job_id,
  created_at,
  $kind::text,
  $name::text,
  $position::int,
  $after_position::int,
  $value::text::jsonb,
  statement_timestamp() - $took_ms::float8 * interval '1 millisecond',
  case
  when $position::int is not null then statement_timestamp() end,
  coalesce($due_at::text::timestamptz, statement_timestamp() + $due_in_ms::float8 * interval '1 millisecond'),
  $message::text,
  $key::text
  from locked_job
  returning step.id::text as id,
  step.value::text as value,
  (date_part('epoch', step.due_at - statement_timestamp()) * 1000::float8)::text as due,
  (
    select id
    from {steps} as wait
    where job_id = $id::bigint
    and kind in ('sleep', 'message', 'jobs', 'retry')
    and ended_at is null
    and case
    when message is not null then (
      select id
      from (
        select id, value, sent_at
        from {messages} as message
        where message.name = wait.message
        and message.key = wait.key
        and message.sent_at >= (
          select greatest(
            (select created_at from {jobs} where id = wait.job_id),
            (select started_at from {steps} where job_id = wait.job_id and kind = 'start')
          )
        )
        and (wait.tenant = message.tenant) is not false
        and message.id > coalesce(
          (
            (
              select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
              from {steps} as start
              where start.job_id = wait.job_id and start.kind = 'start'
            ) ->> 'upTo'
          )::bigint,
          0
        )
        and message.id not in (
          select message_id
          from {steps}
          where job_id = wait.job_id and kind = 'message' and message_id is not null
          union all
          select jsonb_array_elements_text(
            (
              select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
              from {steps} as start
              where start.job_id = wait.job_id and start.kind = 'start'
            ) -> 'ids'
          )::bigint
        )
      ) as message
      limit 1
    ) is not null
    when children is not null then (
      select id
      from {jobs} as child
      where child.parent_id = wait.id and finished_at is null
      order by child.id desc
      limit 1
    ) is null end
    limit 1
  ) is not null as ready
)
select written.*
from (select) as one
left join written on true
where (
  coalesce(
    (select case when is_cancelled then 'drizzle_queue: cancelled' else 't' end from locked_job),
    'drizzle_queue: lease lost'
  )
)::boolean

-- write_steps
with item as materialized (
  select *
  from unnest(
    $job_id::text::bigint[],
    $version::text::int[],
    $claimed_us::text::float8[],
    $kind::text::text[],
    $name::text::text[],
    $position::text::int[],
    $after_position::text::int[],
    $value::text::text[],
    $took_ms::text::float8[],
    $due_in_ms::text::float8[],
    $due_at::text::text[],
    $message::text::text[],
    $key::text::text[]
  ) with ordinality as item(
    job_id,
    version,
    claimed_us,
    kind,
    name,
    position,
    after_position,
    value,
    took_ms,
    due_in_ms,
    due_at,
    message,
    key,
    nth
  )
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(array(select job_id from locked_job where has_failures and true))
),
written as (
  insert into {steps} as step (
    job_id,
    job_created_at,
    kind,
    name,
    position,
    after_position,
    value,
    started_at,
    ended_at,
    due_at,
    message,
    key
  )
  select job_id,
  created_at,
  kind,
  name,
  position,
  after_position,
  value::jsonb,
  statement_timestamp() - took_ms * interval '1 millisecond',
  case
  when position is not null then statement_timestamp() end,
  coalesce(due_at::timestamptz, statement_timestamp() + due_in_ms * interval '1 millisecond'),
  message,
  key
  from locked_job
  on conflict (job_id, kind, name) do update
  set value = case
  when step.kind = 'retry' then excluded.value
  else step.value end,
  position = case
  when step.kind = 'retry' then excluded.position
  else step.position end,
  started_at = case
  when step.kind = 'retry' then excluded.started_at
  else step.started_at end,
  ended_at = case
  when step.kind = 'retry' then excluded.ended_at
  else step.ended_at end,
  due_at = case
  when step.kind = 'retry' then excluded.due_at
  else step.due_at end
  returning step.id::text as id,
  step.value::text as value,
  (date_part('epoch', step.due_at - statement_timestamp()) * 1000::float8)::text as due,
  job_id
)
select nth::int, rejection, written.id, written.value, due, is_cancelled as cancelled
from lock_result full
join written on written.job_id = case when rejection is null then lock_result.job_id end

-- write_steps_beside_waits
with item as materialized (
  select *
  from unnest(
    $job_id::text::bigint[],
    $version::text::int[],
    $claimed_us::text::float8[],
    $kind::text::text[],
    $name::text::text[],
    $position::text::int[],
    $after_position::text::int[],
    $value::text::text[],
    $took_ms::text::float8[],
    $due_in_ms::text::float8[],
    $due_at::text::text[],
    $message::text::text[],
    $key::text::text[],
    $has_open_waits::text::boolean[]
  ) with ordinality as item(
    job_id,
    version,
    claimed_us,
    kind,
    name,
    position,
    after_position,
    value,
    took_ms,
    due_in_ms,
    due_at,
    message,
    key,
    has_open_waits,
    nth
  )
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(array(select job_id from locked_job where has_failures and true))
),
written as (
  insert into {steps} as step (
    job_id,
    job_created_at,
    kind,
    name,
    position,
    after_position,
    value,
    started_at,
    ended_at,
    due_at,
    message,
    key
  )
  select job_id,
  created_at,
  kind,
  name,
  position,
  after_position,
  value::jsonb,
  statement_timestamp() - took_ms * interval '1 millisecond',
  case
  when position is not null then statement_timestamp() end,
  coalesce(due_at::timestamptz, statement_timestamp() + due_in_ms * interval '1 millisecond'),
  message,
  key
  from locked_job
  on conflict (job_id, kind, name) do update
  set value = case
  when step.kind = 'retry' then excluded.value
  else step.value end,
  position = case
  when step.kind = 'retry' then excluded.position
  else step.position end,
  started_at = case
  when step.kind = 'retry' then excluded.started_at
  else step.started_at end,
  ended_at = case
  when step.kind = 'retry' then excluded.ended_at
  else step.ended_at end,
  due_at = case
  when step.kind = 'retry' then excluded.due_at
  else step.due_at end
  returning step.id::text as id,
  step.value::text as value,
  (date_part('epoch', step.due_at - statement_timestamp()) * 1000::float8)::text as due,
  job_id
)
select nth::int,
rejection,
written.id,
written.value,
due,
is_cancelled as cancelled ,
case
when has_open_waits then (
  select id
  from {steps} as wait
  where job_id = written.job_id
  and kind in ('sleep', 'message', 'jobs', 'retry')
  and ended_at is null
  and case
  when message is not null then (
    select id
    from (
      select id, value, sent_at
      from {messages} as message
      where message.name = wait.message
      and message.key = wait.key
      and message.sent_at >= (
        select greatest(
          (select created_at from {jobs} where id = wait.job_id),
          (select started_at from {steps} where job_id = wait.job_id and kind = 'start')
        )
      )
      and (wait.tenant = message.tenant) is not false
      and message.id > coalesce(
        (
          (
            select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
            from {steps} as start
            where start.job_id = wait.job_id and start.kind = 'start'
          ) ->> 'upTo'
        )::bigint,
        0
      )
      and message.id not in (
        select message_id
        from {steps}
        where job_id = wait.job_id and kind = 'message' and message_id is not null
        union all
        select jsonb_array_elements_text(
          (
            select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
            from {steps} as start
            where start.job_id = wait.job_id and start.kind = 'start'
          ) -> 'ids'
        )::bigint
      )
    ) as message
    limit 1
  ) is not null
  when children is not null then (
    select id
    from {jobs} as child
    where child.parent_id = wait.id and finished_at is null
    order by child.id desc
    limit 1
  ) is null end
  limit 1
) is not null end as ready
from lock_result full
join written on written.job_id = case when rejection is null then lock_result.job_id end

-- write_steps_beside_waits_of_tenants
with item as materialized (
  select *
  from unnest(
    $job_id::text::bigint[],
    $version::text::int[],
    $claimed_us::text::float8[],
    $kind::text::text[],
    $name::text::text[],
    $position::text::int[],
    $after_position::text::int[],
    $value::text::text[],
    $took_ms::text::float8[],
    $due_in_ms::text::float8[],
    $due_at::text::text[],
    $message::text::text[],
    $key::text::text[],
    $has_open_waits::text::boolean[],
    $tenant::text::text[]
  ) with ordinality as item(
    job_id,
    version,
    claimed_us,
    kind,
    name,
    position,
    after_position,
    value,
    took_ms,
    due_in_ms,
    due_at,
    message,
    key,
    has_open_waits,
    tenant,
    nth
  )
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(array(select job_id from locked_job where has_failures and true))
),
written as (
  insert into {steps} as step (
    job_id,
    job_created_at,
    kind,
    name,
    position,
    after_position,
    value,
    started_at,
    ended_at,
    due_at,
    message,
    key,
    tenant
  )
  select job_id,
  created_at,
  kind,
  name,
  position,
  after_position,
  value::jsonb,
  statement_timestamp() - took_ms * interval '1 millisecond',
  case
  when position is not null then statement_timestamp() end,
  coalesce(due_at::timestamptz, statement_timestamp() + due_in_ms * interval '1 millisecond'),
  message,
  key,
  tenant
  from locked_job
  on conflict (job_id, kind, name) do update
  set value = case
  when step.kind = 'retry' then excluded.value
  else step.value end,
  position = case
  when step.kind = 'retry' then excluded.position
  else step.position end,
  started_at = case
  when step.kind = 'retry' then excluded.started_at
  else step.started_at end,
  ended_at = case
  when step.kind = 'retry' then excluded.ended_at
  else step.ended_at end,
  due_at = case
  when step.kind = 'retry' then excluded.due_at
  else step.due_at end
  returning step.id::text as id,
  step.value::text as value,
  (date_part('epoch', step.due_at - statement_timestamp()) * 1000::float8)::text as due,
  job_id
)
select nth::int,
rejection,
written.id,
written.value,
due,
is_cancelled as cancelled ,
case
when has_open_waits then (
  select id
  from {steps} as wait
  where job_id = written.job_id
  and kind in ('sleep', 'message', 'jobs', 'retry')
  and ended_at is null
  and case
  when message is not null then (
    select id
    from (
      select id, value, sent_at
      from {messages} as message
      where message.name = wait.message
      and message.key = wait.key
      and message.sent_at >= (
        select greatest(
          (select created_at from {jobs} where id = wait.job_id),
          (select started_at from {steps} where job_id = wait.job_id and kind = 'start')
        )
      )
      and (wait.tenant = message.tenant) is not false
      and message.id > coalesce(
        (
          (
            select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
            from {steps} as start
            where start.job_id = wait.job_id and start.kind = 'start'
          ) ->> 'upTo'
        )::bigint,
        0
      )
      and message.id not in (
        select message_id
        from {steps}
        where job_id = wait.job_id and kind = 'message' and message_id is not null
        union all
        select jsonb_array_elements_text(
          (
            select start.value -> 'taken' -> jsonb_build_array(wait.message, wait.key)::text
            from {steps} as start
            where start.job_id = wait.job_id and start.kind = 'start'
          ) -> 'ids'
        )::bigint
      )
    ) as message
    limit 1
  ) is not null
  when children is not null then (
    select id
    from {jobs} as child
    where child.parent_id = wait.id and finished_at is null
    order by child.id desc
    limit 1
  ) is null end
  limit 1
) is not null end as ready
from lock_result full
join written on written.job_id = case when rejection is null then lock_result.job_id end

-- write_steps_of_tenants
with item as materialized (
  select *
  from unnest(
    $job_id::text::bigint[],
    $version::text::int[],
    $claimed_us::text::float8[],
    $kind::text::text[],
    $name::text::text[],
    $position::text::int[],
    $after_position::text::int[],
    $value::text::text[],
    $took_ms::text::float8[],
    $due_in_ms::text::float8[],
    $due_at::text::text[],
    $message::text::text[],
    $key::text::text[],
    $tenant::text::text[]
  ) with ordinality as item(
    job_id,
    version,
    claimed_us,
    kind,
    name,
    position,
    after_position,
    value,
    took_ms,
    due_in_ms,
    due_at,
    message,
    key,
    tenant,
    nth
  )
),
lock_result as materialized (
  select item.*,
  job.*,
  case
  when job.created_at is null then coalesce(
    (
      select 'locked'
      from {jobs}
      where id = item.job_id
      and lease_version = item.version
      and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
      and status = 'running'
      and lease_until > statement_timestamp()
      limit 1
    ),
    'lost'
  ) end as rejection
  from item
  left join lateral (
    select created_at,
    cancel_requested_at is not null as is_cancelled,
    attempts > 1
    or expired_leases > 0 as has_failures
    from {jobs}
    where id = item.job_id
    and lease_version = item.version
    and started_at = 'epoch'::timestamptz + item.claimed_us * interval '1 microsecond'
    and status = 'running'
    and lease_until > statement_timestamp()
    for no key update skip locked
  ) as job on true
),
locked_job as not materialized (select * from lock_result where rejection is null),
attempts_reset as (
  update {jobs} as job
  set attempts = 1, expired_leases = 0
  where id = any(array(select job_id from locked_job where has_failures and true))
),
written as (
  insert into {steps} as step (
    job_id,
    job_created_at,
    kind,
    name,
    position,
    after_position,
    value,
    started_at,
    ended_at,
    due_at,
    message,
    key,
    tenant
  )
  select job_id,
  created_at,
  kind,
  name,
  position,
  after_position,
  value::jsonb,
  statement_timestamp() - took_ms * interval '1 millisecond',
  case
  when position is not null then statement_timestamp() end,
  coalesce(due_at::timestamptz, statement_timestamp() + due_in_ms * interval '1 millisecond'),
  message,
  key,
  tenant
  from locked_job
  on conflict (job_id, kind, name) do update
  set value = case
  when step.kind = 'retry' then excluded.value
  else step.value end,
  position = case
  when step.kind = 'retry' then excluded.position
  else step.position end,
  started_at = case
  when step.kind = 'retry' then excluded.started_at
  else step.started_at end,
  ended_at = case
  when step.kind = 'retry' then excluded.ended_at
  else step.ended_at end,
  due_at = case
  when step.kind = 'retry' then excluded.due_at
  else step.due_at end
  returning step.id::text as id,
  step.value::text as value,
  (date_part('epoch', step.due_at - statement_timestamp()) * 1000::float8)::text as due,
  job_id
)
select nth::int, rejection, written.id, written.value, due, is_cancelled as cancelled
from lock_result full
join written on written.job_id = case when rejection is null then lock_result.job_id end

with written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at)
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
  ) given
  order by place
  returning id, queue, name, available_at as due_at
)
select (select string_agg(id::text, ',' order by id) from written) as ids,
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
) as woken,
pg_catalog.pg_backend_pid()::text as backend

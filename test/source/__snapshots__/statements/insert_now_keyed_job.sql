with known as (
  select pg_catalog.sha256(pg_catalog.convert_to((coalesce($input::text, $payload::text)::jsonb)::text, 'UTF8')) as hash,
  coalesce(
    (
      select array[id::text, status, input_hash::text]
      from {jobs}
      where name = $name::text and idempotency_key = $idempotencyKey::text
    ),
    (
      select array[job_id::text, 'processed', input_hash::text]
      from {processedKeys}
      where name = $name::text
      and idempotency_key = $idempotencyKey::text
      and coalesce(expires_at > statement_timestamp(), true)
    )
  ) as first
),
inserted as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, idempotency_key, available_at, created_at, input_hash)
  select $queue::text,
  $name::text,
  $payload::text::jsonb,
  $priority::smallint,
  $maxAttempts::integer,
  $idempotencyKey::text,
  statement_timestamp(),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  hash
  from known
  where first is null
  and (
    $callMark::text is null
    or split_part($callMark::text, ' ', 1) = extract(epoch from transaction_timestamp())::text
    and split_part($callMark::text, ' ', 2)::int <= concat('0', current_setting('drizzle_queue.calls', true))::int
  )
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning concat_ws(
    ' ',
    job.id,
    case
    when cardinality(
      array(
        select pg_notify('{channel}', id || ' ' || job.id::text || ' ' || job.queue)::text
        from {workers}
        where waiting
        and seen_at > statement_timestamp() - interval '30 seconds'
        and $queue::text = any(queues)
        and $name::text = any(names)
        order by random()
        limit 2
      )
    ) > 0 then null
    when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then null
    else 'no_worker' end
  ) as id
)
select case
when first is null then (select id from inserted)
else concat_ws(
  ' ',
  first[1],
  first[2],
  case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end,
  first[3] <> hash::text
  and (
    $input::text is null
    or first[3] <> pg_catalog.sha256(pg_catalog.convert_to(($payload::text::jsonb)::text, 'UTF8'))::text
  )
) end as id,
case
when (
  $callMark::text is null
  or split_part($callMark::text, ' ', 1) = extract(epoch from transaction_timestamp())::text
  and split_part($callMark::text, ' ', 2)::int <= concat('0', current_setting('drizzle_queue.calls', true))::int
) then concat(extract(epoch from transaction_timestamp())::text, ' 0') end as mark,
pg_catalog.pg_backend_pid()::text as backend
from known

-- send_keyed_message
with message as materialized (
  select hash,
  true as may_write,
  (
    select input_hash is not distinct from hash
    from {messages}
    where name = $message::text and idempotency_key = $messageIdempotencyKey::text
  ) as is_same
  from (select pg_catalog.sha256(pg_catalog.convert_to(($messageInput::text::jsonb)::text, 'UTF8')) as hash) as input
),
sent as (
  insert into {messages} (name, key, value, sent_at, idempotency_key, input_hash)
  select $message::text,
  $messageKey::text,
  $messageValue::text::jsonb,
  statement_timestamp(),
  $messageIdempotencyKey::text,
  hash
  from message
  where may_write and is_same is null and pg_current_xact_id() is not null
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning id::text as id,
  (
    select count(pg_notify('{channel}', 'message'))
    from (select from {workers} where waiting and seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
  ) as notified,
  set_config(
    'drizzle_queue.first_sent_at',
    to_json(
      coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
    ) #>> '{}',
    true
  ) as recorded
)
select (
  select case
  when is_same then case
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then 'same' end
  when not is_same then 'other'
  when may_write
  and not exists (select from sent) then 'unseen' end
  from message
) as earlier

-- send_keyed_message_of_tenant
with message as materialized (
  select hash,
  true as may_write,
  (
    select input_hash is not distinct from hash
    from {messages}
    where name = $message::text and idempotency_key = $messageIdempotencyKey::text
  ) as is_same
  from (select pg_catalog.sha256(pg_catalog.convert_to(($messageInput::text::jsonb)::text, 'UTF8')) as hash) as input
),
sent as (
  insert into {messages} (name, key, value, sent_at, tenant, idempotency_key, input_hash)
  select $message::text,
  $messageKey::text,
  $messageValue::text::jsonb,
  statement_timestamp(),
  $messageTenant::text,
  $messageIdempotencyKey::text,
  hash
  from message
  where may_write and is_same is null and pg_current_xact_id() is not null
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning id::text as id,
  (
    select count(pg_notify('{channel}', 'message'))
    from (select from {workers} where waiting and seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
  ) as notified,
  set_config(
    'drizzle_queue.first_sent_at',
    to_json(
      coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
    ) #>> '{}',
    true
  ) as recorded
)
select (
  select case
  when is_same then case
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then 'same' end
  when not is_same then 'other'
  when may_write
  and not exists (select from sent) then 'unseen' end
  from message
) as earlier

-- send_message
insert into {messages} (name, key, value, sent_at)
select $message::text, $messageKey::text, $messageValue::text::jsonb, statement_timestamp()
where pg_current_xact_id() is not null
returning id::text as id,
(
  select count(pg_notify('{channel}', 'message'))
  from (select from {workers} where waiting and seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified,
set_config(
  'drizzle_queue.first_sent_at',
  to_json(
    coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
  ) #>> '{}',
  true
) as recorded

-- send_message_of_tenant
insert into {messages} (name, key, value, sent_at, tenant)
select $message::text,
$messageKey::text,
$messageValue::text::jsonb,
statement_timestamp(),
$messageTenant::text
where pg_current_xact_id() is not null
returning id::text as id,
(
  select count(pg_notify('{channel}', 'message'))
  from (select from {workers} where waiting and seen_at > statement_timestamp() - interval '30 seconds' limit 1) as worker
) as notified,
set_config(
  'drizzle_queue.first_sent_at',
  to_json(
    coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
  ) #>> '{}',
  true
) as recorded

-- withdraw_message
delete from {messages}
where id = $id::text::bigint

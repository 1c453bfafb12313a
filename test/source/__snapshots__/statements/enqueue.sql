-- (SQL function)
create
or replace function "public"."queue_enqueue"(
  name text,
  payload jsonb,
  queue text default 'default',
  priority integer default 5,
  max_attempts integer default 10,
  run_at timestamptz default null,
  idempotency_key text default null,
  ordering_key text default null,
  limit_key text default null,
  hold_key_when_failed boolean default false,
  sequence_number bigint default null
) returns bigint language plpgsql
set plan_cache_mode = force_custom_plan
set extra_float_digits = 1 as $body$ #variable_conflict use_column declare new_due_at timestamptz := coalesce("queue_enqueue".run_at, statement_timestamp());
new_hash bytea;
found_hash bytea;
new_context jsonb := nullif(current_setting('drizzle_queue.context', true), '')::jsonb;
new_blockers smallint := 0;
is_per_key boolean := false;
found_id bigint;
begin if ("queue_enqueue".idempotency_key is null or octet_length("queue_enqueue".idempotency_key) between 1 and 512) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, idempotency_key must be null or have 1 to 512 bytes';
end if;
if (
  "queue_enqueue".ordering_key is not null
  or ("queue_enqueue".hold_key_when_failed is not true and "queue_enqueue".sequence_number is null)
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, hold_key_when_failed and sequence_number need an ordering_key';
end if;
if (coalesce("queue_enqueue".sequence_number, 0) between -9007199254740991 and 9007199254740991) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, sequence_number must be null or a safe integer';
end if;
if (new_due_at >= '0001-01-01 00:00+00' and new_due_at < '10000-01-01 00:00+00') is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, run_at must be null or in the years 1 to 9999';
end if;
if (octet_length("queue_enqueue".name) between 1 and 128) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, name must have 1 to 128 bytes';
end if;
if (octet_length("queue_enqueue".queue) between 1 and 128) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, queue must have 1 to 128 bytes';
end if;
if ("queue_enqueue".ordering_key is null or octet_length("queue_enqueue".ordering_key) between 1 and 512) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, ordering_key must be null or have 1 to 512 bytes';
end if;
if ("queue_enqueue".limit_key is null or octet_length("queue_enqueue".limit_key) between 1 and 512) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, limit_key must be null or have 1 to 512 bytes';
end if;
if ("queue_enqueue".priority between 0 and 9) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, priority must be from 0 to 9';
end if;
if ("queue_enqueue".max_attempts >= 1) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, max_attempts must be 1 or more';
end if;
if (octet_length("queue_enqueue".payload::text) <= 65536) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, payload must be JSON of at most 65536 bytes';
end if;
if (coalesce(octet_length(new_context::text), 0) <= 8192) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, drizzle_queue.context must be JSON of at most 8192 bytes';
end if;
if "queue_enqueue".payload::text ~ '[0-9]{16}' then if (
  not exists (
    select
    from jsonb_path_query("queue_enqueue".payload, 'strict $.** ? (@.type() == "number")') as found (number)
    where case
    when abs(number::numeric) <= 9007199254740991 then false
    when abs(number::numeric) > 1e308 then true
    else number::numeric not in (number::float8::text::numeric, number::float8::numeric) end
  )
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, payload has a number above 2^53, which JavaScript would round. Pass it as text, such as id::text';
end if;
end if;
begin is_per_key := exists (select from "public"."queue_limits" where queue = "queue_enqueue".queue and max_per_key is not null);
exception when insufficient_privilege then if "queue_enqueue".limit_key is not null then raise;
end if;
end;
if (is_per_key or "queue_enqueue".limit_key is null) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, limit_key needs a queue with a limit for each key. Set limits.perKey in the app, and start a worker once';
end if;
for round in 1..100 loop if "queue_enqueue".idempotency_key is not null then new_hash := pg_catalog.sha256(pg_catalog.convert_to(("queue_enqueue".payload)::text, 'UTF8'));
if "queue_enqueue".payload::text ~ '[0-9][.][0-9]' then new_hash := pg_catalog.sha256(
  pg_catalog.convert_to(
    (
      (
        select string_agg(
          case
          when token[2] is null then token[1]
          when token[2]::numeric between 1e-307
          and 9007199254740991 then token[2]::float8::text
          else trim_scale(token[2]::numeric)::text end,
          ''
          order by place
        )
        from regexp_matches("queue_enqueue".payload::text, E'("(?:[^"\\\\]|\\\\.)*"|([0-9]+[.][0-9]+)|[0-9]+|[^"0-9]+)', 'g') with ordinality as tokens (token, place)
      )::jsonb
    )::text,
    'UTF8'
  )
);
end if;
select id, input_hash into found_id, found_hash
from (
  select id, input_hash
  from "public"."queue_jobs"
  where name = "queue_enqueue".name and idempotency_key = "queue_enqueue".idempotency_key
  union all
  select job_id, input_hash
  from "public"."queue_processed_keys"
  where name = "queue_enqueue".name
  and idempotency_key = "queue_enqueue".idempotency_key
  and coalesce(expires_at > statement_timestamp(), true)
) as known
limit 1;
if found_hash not in (new_hash, pg_catalog.sha256(pg_catalog.convert_to(("queue_enqueue".payload)::text, 'UTF8'))) then raise unique_violation using message = format(
  'drizzle-queue: IDEMPOTENCY_CONFLICT, the idempotency key belongs to another input, that of job %s. Use another key',
  found_id
);
end if;
if found_id is not null then perform case
when current_setting('synchronous_standby_names') <> ''
and has_function_privilege(
  coalesce(
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
  )::oid,
  'execute'
) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
else true end;
return found_id;
end if;
end if;
if "queue_enqueue".ordering_key is not null then new_blockers := case
when (
  select id
  from "public"."queue_jobs"
  where finished_at is null
  and blockers = 1
  and queue = "queue_enqueue".queue
  and ordering_key >= "queue_enqueue".ordering_key
  and ordering_key <= "queue_enqueue".ordering_key
  order by ordering_key desc, id desc
  limit 1
) is not null then 1
when (
  select id
  from "public"."queue_jobs"
  where finished_at is null
  and blockers = 0
  and queue = "queue_enqueue".queue
  and ordering_key >= "queue_enqueue".ordering_key
  and ordering_key <= "queue_enqueue".ordering_key
  order by ordering_key desc
  limit 1
) is not null then 1
when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
when pg_catalog.pg_try_advisory_xact_lock(
  pg_catalog.hashtext('drizzle_queue_d80036cf9206c450'),
  pg_catalog.hashtext("queue_enqueue".queue || ' ' || "queue_enqueue".ordering_key)
)
and set_config(
  'drizzle_queue.heads',
  (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
  true
) is not null then 0
else 1 end;
end if;
insert into "public"."queue_jobs" as job (
  queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  holds_key,
  sequence_number,
  fair_key,
  context,
  available_at,
  created_at,
  unshifted_at,
  line_checked_at,
  blockers,
  input_hash,
  payload_version
)
values (
  "queue_enqueue".queue,
  "queue_enqueue".name,
  "queue_enqueue".payload,
  "queue_enqueue".priority,
  "queue_enqueue".max_attempts,
  "queue_enqueue".ordering_key,
  "queue_enqueue".idempotency_key,
  nullif("queue_enqueue".hold_key_when_failed, false),
  "queue_enqueue".sequence_number,
  "queue_enqueue".limit_key,
  new_context,
  new_due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when new_due_at >= '2110-01-01 00:00+00'
  and new_due_at < '2640-01-01 00:00+00' then new_due_at end,
  case
  when is_per_key then statement_timestamp() end,
  new_blockers,
  new_hash,
  0
)
on conflict do nothing
returning id into found_id;
continue when found_id is null;
perform array(
  select pg_notify('drizzle_queue_d80036cf9206c450', id || ' ' || job.id::text || ' ' || job.queue)::text
  from "public"."queue_workers"
  where waiting
  and seen_at > statement_timestamp() - interval '30 seconds'
  and "queue_enqueue".queue::text = any(queues)
  and "queue_enqueue".name::text = any(names)
  and new_due_at <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'
  order by random()
  limit 2
)
from (select found_id as id, "queue_enqueue".queue as queue) as job;
return found_id;
end loop;
raise serialization_failure using message = 'drizzle-queue: KEY_CONTENDED, a key was taken and freed 100 times, or the sequence of the jobs table is behind. Try again';
end $body$;
create
or replace function "public"."queue_enqueue_unique"(
  name text,
  payload jsonb,
  queue text default 'default',
  priority integer default 5,
  max_attempts integer default 10,
  run_at timestamptz default null,
  idempotency_key text default null,
  ordering_key text default null,
  limit_key text default null,
  hold_key_when_failed boolean default false,
  sequence_number bigint default null,
  keep_key interval default '0'
) returns bigint language plpgsql
set plan_cache_mode = force_custom_plan
set extra_float_digits = 1 as $body$ #variable_conflict use_column declare new_due_at timestamptz := coalesce("queue_enqueue_unique".run_at, statement_timestamp());
new_hash bytea;
found_hash bytea;
new_keep_ms bigint;
freed text;
new_context jsonb := nullif(current_setting('drizzle_queue.context', true), '')::jsonb;
new_blockers smallint := 0;
is_per_key boolean := false;
found_id bigint;
begin if (
  "queue_enqueue_unique".idempotency_key is null
  or octet_length("queue_enqueue_unique".idempotency_key) between 1
  and 512
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, idempotency_key must be null or have 1 to 512 bytes';
end if;
if (
  "queue_enqueue_unique".ordering_key is not null
  or ("queue_enqueue_unique".hold_key_when_failed is not true and "queue_enqueue_unique".sequence_number is null)
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, hold_key_when_failed and sequence_number need an ordering_key';
end if;
if (coalesce("queue_enqueue_unique".sequence_number, 0) between -9007199254740991 and 9007199254740991) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, sequence_number must be null or a safe integer';
end if;
if (new_due_at >= '0001-01-01 00:00+00' and new_due_at < '10000-01-01 00:00+00') is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, run_at must be null or in the years 1 to 9999';
end if;
if ("queue_enqueue_unique".keep_key between '0' and '10 years') is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, keep_key must be from 0 to ten years';
end if;
if (
  "queue_enqueue_unique".idempotency_key is not null and "queue_enqueue_unique".hold_key_when_failed is not true
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, keep_key needs an idempotency_key and no hold_key_when_failed';
end if;
if (octet_length("queue_enqueue_unique".name) between 1 and 128) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, name must have 1 to 128 bytes';
end if;
if (octet_length("queue_enqueue_unique".queue) between 1 and 128) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, queue must have 1 to 128 bytes';
end if;
if (
  "queue_enqueue_unique".ordering_key is null
  or octet_length("queue_enqueue_unique".ordering_key) between 1
  and 512
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, ordering_key must be null or have 1 to 512 bytes';
end if;
if ("queue_enqueue_unique".limit_key is null or octet_length("queue_enqueue_unique".limit_key) between 1 and 512) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, limit_key must be null or have 1 to 512 bytes';
end if;
if ("queue_enqueue_unique".priority between 0 and 9) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, priority must be from 0 to 9';
end if;
if ("queue_enqueue_unique".max_attempts >= 1) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, max_attempts must be 1 or more';
end if;
if (octet_length("queue_enqueue_unique".payload::text) <= 65536) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, payload must be JSON of at most 65536 bytes';
end if;
if (coalesce(octet_length(new_context::text), 0) <= 8192) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, drizzle_queue.context must be JSON of at most 8192 bytes';
end if;
if "queue_enqueue_unique".payload::text ~ '[0-9]{16}' then if (
  not exists (
    select
    from jsonb_path_query("queue_enqueue_unique".payload, 'strict $.** ? (@.type() == "number")') as found (number)
    where case
    when abs(number::numeric) <= 9007199254740991 then false
    when abs(number::numeric) > 1e308 then true
    else number::numeric not in (number::float8::text::numeric, number::float8::numeric) end
  )
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, payload has a number above 2^53, which JavaScript would round. Pass it as text, such as id::text';
end if;
end if;
begin is_per_key := exists (select from "public"."queue_limits" where queue = "queue_enqueue_unique".queue and max_per_key is not null);
exception when insufficient_privilege then if "queue_enqueue_unique".limit_key is not null then raise;
end if;
end;
if (is_per_key or "queue_enqueue_unique".limit_key is null) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, limit_key needs a queue with a limit for each key. Set limits.perKey in the app, and start a worker once';
end if;
for round in 1..100 loop new_keep_ms := ceil(date_part('epoch', "queue_enqueue_unique".keep_key) * 1000::float8);
with added as (
  select given.*,
  keep_key_ms is not null
  and coalesce(
    (
      select (
        finished_at + least(keep_key_ms, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()
      ) is true
      from "public"."queue_jobs"
      where name = given.name and idempotency_key = given.idempotency_key
    ),
    (
      select (processed_at + least(null, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()) is true
      from "public"."queue_processed_keys"
      where name = given.name
      and idempotency_key = given.idempotency_key
      and coalesce(expires_at > statement_timestamp(), true)
    ),
    false
  ) as frees_key
  from (
    select "queue_enqueue_unique".name as name,
    "queue_enqueue_unique".idempotency_key as idempotency_key,
    new_keep_ms as keep_key_ms
  ) given
),
freed_jobs as (
  update "public"."queue_jobs"
  set freed_key = idempotency_key, idempotency_key = null
  where id = any(
    array(
      select losing.id
      from (select * from added where frees_key order by name collate "C", idempotency_key collate "C") given
      cross join lateral (
        select id
        from "public"."queue_jobs"
        where name = given.name
        and idempotency_key = given.idempotency_key
        and (
          finished_at + least(keep_key_ms, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()
        ) is true
        for no key update
      ) losing
    )
  )
  returning id
),
freed_keys as (
  update "public"."queue_processed_keys"
  set idempotency_key = idempotency_key || ' freed ' || pg_catalog.gen_random_uuid(),
  expires_at = statement_timestamp() + interval '24 hours'
  where id = any(
    array(
      select losing.id
      from (select * from added where frees_key order by name collate "C", idempotency_key collate "C") given
      cross join lateral (
        select id
        from "public"."queue_processed_keys"
        where name = given.name
        and idempotency_key = given.idempotency_key
        and coalesce(expires_at > statement_timestamp(), true)
        for no key update
      ) losing
    )
  )
  returning id
)
select concat((select count(*) from freed_jobs), (select count(*) from freed_keys)) into freed;
if "queue_enqueue_unique".idempotency_key is not null then new_hash := pg_catalog.sha256(pg_catalog.convert_to(("queue_enqueue_unique".payload)::text, 'UTF8'));
if "queue_enqueue_unique".payload::text ~ '[0-9][.][0-9]' then new_hash := pg_catalog.sha256(
  pg_catalog.convert_to(
    (
      (
        select string_agg(
          case
          when token[2] is null then token[1]
          when token[2]::numeric between 1e-307
          and 9007199254740991 then token[2]::float8::text
          else trim_scale(token[2]::numeric)::text end,
          ''
          order by place
        )
        from regexp_matches("queue_enqueue_unique".payload::text, E'("(?:[^"\\\\]|\\\\.)*"|([0-9]+[.][0-9]+)|[0-9]+|[^"0-9]+)', 'g') with ordinality as tokens (token, place)
      )::jsonb
    )::text,
    'UTF8'
  )
);
end if;
select id, input_hash into found_id, found_hash
from (
  select id, input_hash
  from "public"."queue_jobs"
  where name = "queue_enqueue_unique".name and idempotency_key = "queue_enqueue_unique".idempotency_key
  union all
  select job_id, input_hash
  from "public"."queue_processed_keys"
  where name = "queue_enqueue_unique".name
  and idempotency_key = "queue_enqueue_unique".idempotency_key
  and coalesce(expires_at > statement_timestamp(), true)
) as known
limit 1;
if found_id is not null
and new_keep_ms = 0
and has_column_privilege(pg_typeof(null::"public"."queue_jobs")::text, 'cancel_requested_at', 'select') then if (
  select finished_at is null and cancel_requested_at is not null
  from "public"."queue_jobs"
  where id = found_id
) then raise unique_violation using message = 'drizzle-queue: IDEMPOTENCY_CONFLICT, the job with this idempotency key is being cancelled, but is still running. Enqueue again once it has ended. To restart a running job, replace keepKey with debounce: { key, cancelsRunning: true }';
end if;
end if;
if found_id is not null then perform case
when current_setting('synchronous_standby_names') <> ''
and has_function_privilege(
  coalesce(
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
  )::oid,
  'execute'
) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
else true end;
return found_id;
end if;
end if;
if "queue_enqueue_unique".ordering_key is not null then new_blockers := case
when (
  select id
  from "public"."queue_jobs"
  where finished_at is null
  and blockers = 1
  and queue = "queue_enqueue_unique".queue
  and ordering_key >= "queue_enqueue_unique".ordering_key
  and ordering_key <= "queue_enqueue_unique".ordering_key
  order by ordering_key desc, id desc
  limit 1
) is not null then 1
when (
  select id
  from "public"."queue_jobs"
  where finished_at is null
  and blockers = 0
  and queue = "queue_enqueue_unique".queue
  and ordering_key >= "queue_enqueue_unique".ordering_key
  and ordering_key <= "queue_enqueue_unique".ordering_key
  order by ordering_key desc
  limit 1
) is not null then 1
when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
when pg_catalog.pg_try_advisory_xact_lock(
  pg_catalog.hashtext('drizzle_queue_d80036cf9206c450'),
  pg_catalog.hashtext("queue_enqueue_unique".queue || ' ' || "queue_enqueue_unique".ordering_key)
)
and set_config(
  'drizzle_queue.heads',
  (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
  true
) is not null then 0
else 1 end;
end if;
insert into "public"."queue_jobs" as job (
  queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  keep_key_ms,
  holds_key,
  sequence_number,
  fair_key,
  context,
  available_at,
  created_at,
  unshifted_at,
  line_checked_at,
  blockers,
  input_hash,
  payload_version
)
values (
  "queue_enqueue_unique".queue,
  "queue_enqueue_unique".name,
  "queue_enqueue_unique".payload,
  "queue_enqueue_unique".priority,
  "queue_enqueue_unique".max_attempts,
  "queue_enqueue_unique".ordering_key,
  "queue_enqueue_unique".idempotency_key,
  new_keep_ms,
  nullif("queue_enqueue_unique".hold_key_when_failed, false),
  "queue_enqueue_unique".sequence_number,
  "queue_enqueue_unique".limit_key,
  new_context,
  new_due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when new_due_at >= '2110-01-01 00:00+00'
  and new_due_at < '2640-01-01 00:00+00' then new_due_at end,
  case
  when is_per_key then statement_timestamp() end,
  new_blockers,
  new_hash,
  0
)
on conflict do nothing
returning id into found_id;
continue when found_id is null;
perform array(
  select pg_notify('drizzle_queue_d80036cf9206c450', id || ' ' || job.id::text || ' ' || job.queue)::text
  from "public"."queue_workers"
  where waiting
  and seen_at > statement_timestamp() - interval '30 seconds'
  and "queue_enqueue_unique".queue::text = any(queues)
  and "queue_enqueue_unique".name::text = any(names)
  and new_due_at <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'
  order by random()
  limit 2
)
from (select found_id as id, "queue_enqueue_unique".queue as queue) as job;
return found_id;
end loop;
raise serialization_failure using message = 'drizzle-queue: KEY_CONTENDED, a key was taken and freed 100 times, or the sequence of the jobs table is behind. Try again';
end $body$;
create
or replace function "public"."queue_debounce"(
  name text,
  payload jsonb,
  ordering_key text,
  delay interval,
  max_delay interval,
  queue text default 'default',
  priority integer default 5,
  max_attempts integer default 10,
  limit_key text default null,
  cancels_running boolean default false
) returns bigint language plpgsql
set plan_cache_mode = force_custom_plan
set extra_float_digits = 1 as $body$ #variable_conflict use_column declare new_due_at timestamptz;
new_context jsonb := nullif(current_setting('drizzle_queue.context', true), '')::jsonb;
new_blockers smallint := 0;
is_per_key boolean := false;
found_id bigint;
begin if ("queue_debounce".ordering_key is not null) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, ordering_key must not be null';
end if;
if ("queue_debounce".delay between '0' and '10 years') is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, delay must be from 0 to ten years';
end if;
if ("queue_debounce".max_delay between "queue_debounce".delay and '10 years') is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, max_delay must be from delay to ten years';
end if;
if (octet_length("queue_debounce".name) between 1 and 128) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, name must have 1 to 128 bytes';
end if;
if (octet_length("queue_debounce".queue) between 1 and 128) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, queue must have 1 to 128 bytes';
end if;
if ("queue_debounce".ordering_key is null or octet_length("queue_debounce".ordering_key) between 1 and 512) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, ordering_key must be null or have 1 to 512 bytes';
end if;
if ("queue_debounce".limit_key is null or octet_length("queue_debounce".limit_key) between 1 and 512) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, limit_key must be null or have 1 to 512 bytes';
end if;
if ("queue_debounce".priority between 0 and 9) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, priority must be from 0 to 9';
end if;
if ("queue_debounce".max_attempts >= 1) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, max_attempts must be 1 or more';
end if;
if (octet_length("queue_debounce".payload::text) <= 65536) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, payload must be JSON of at most 65536 bytes';
end if;
if (coalesce(octet_length(new_context::text), 0) <= 8192) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, drizzle_queue.context must be JSON of at most 8192 bytes';
end if;
if "queue_debounce".payload::text ~ '[0-9]{16}' then if (
  not exists (
    select
    from jsonb_path_query("queue_debounce".payload, 'strict $.** ? (@.type() == "number")') as found (number)
    where case
    when abs(number::numeric) <= 9007199254740991 then false
    when abs(number::numeric) > 1e308 then true
    else number::numeric not in (number::float8::text::numeric, number::float8::numeric) end
  )
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_PAYLOAD, payload has a number above 2^53, which JavaScript would round. Pass it as text, such as id::text';
end if;
end if;
begin is_per_key := exists (select from "public"."queue_limits" where queue = "queue_debounce".queue and max_per_key is not null);
exception when insufficient_privilege then if "queue_debounce".limit_key is not null then raise;
end if;
end;
if (is_per_key or "queue_debounce".limit_key is null) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, limit_key needs a queue with a limit for each key. Set limits.perKey in the app, and start a worker once';
end if;
for round in 1..100 loop new_due_at := statement_timestamp() + "queue_debounce".delay;
if is_per_key then with listed as (
  select 1 as place,
  "queue_debounce".queue as queue,
  "queue_debounce".name as name,
  "queue_debounce".payload as payload,
  "queue_debounce".priority as priority,
  "queue_debounce".max_attempts as max_attempts,
  "queue_debounce".ordering_key as ordering_key,
  is_per_key,
  "queue_debounce".limit_key as fair_key,
  new_due_at as due_at,
  "queue_debounce".max_delay as max_delay
),
waiting as materialized (
  select given.*, job.id as job_id
  from (select *, row_number() over (partition by queue, ordering_key order by place) as nth from listed) as given
  cross join lateral (
    select id
    from "public"."queue_jobs"
    where id = coalesce(
      (
        select id
        from "public"."queue_jobs"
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
        from "public"."queue_jobs"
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
replaced as (
  update "public"."queue_jobs" as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = null,
  fair_key = waiting.fair_key,
  line_checked_at = case
  when waiting.is_per_key then statement_timestamp() end,
  payload_version = 0,
  context = new_context,
  available_at = case
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end
  from waiting
  where job.id = job_id and job.id = any(array(select job_id from waiting))
  returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
)
select id into found_id
from replaced;
else with listed as (
  select 1 as place,
  "queue_debounce".queue as queue,
  "queue_debounce".name as name,
  "queue_debounce".payload as payload,
  "queue_debounce".priority as priority,
  "queue_debounce".max_attempts as max_attempts,
  "queue_debounce".ordering_key as ordering_key,
  is_per_key,
  "queue_debounce".limit_key as fair_key,
  new_due_at as due_at,
  "queue_debounce".max_delay as max_delay
),
waiting as materialized (
  select given.*, job.id as job_id
  from (select *, row_number() over (partition by queue, ordering_key order by place) as nth from listed) as given
  cross join lateral (
    select id
    from "public"."queue_jobs"
    where id = coalesce(
      (
        select id
        from "public"."queue_jobs"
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
        from "public"."queue_jobs"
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
replaced as (
  update "public"."queue_jobs" as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = null,
  payload_version = 0,
  context = new_context,
  available_at = case
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end
  from waiting
  where job.id = job_id and job.id = any(array(select job_id from waiting))
  returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
)
select id into found_id
from replaced;
end if;
if found_id is null then if "queue_debounce".cancels_running then perform status
from "public"."queue_jobs"
where id = any(
  array[(
    select id
    from "public"."queue_jobs"
    where finished_at is null
    and blockers = 0
    and queue = "queue_debounce".queue
    and ordering_key >= "queue_debounce".ordering_key
    and ordering_key <= "queue_debounce".ordering_key
    order by ordering_key desc
    limit 1
  ),
  (
    select id
    from "public"."queue_jobs"
    where finished_at is null
    and blockers = 1
    and queue = "queue_debounce".queue
    and ordering_key >= "queue_debounce".ordering_key
    and ordering_key <= "queue_debounce".ordering_key
    and name = "queue_debounce".name
    order by ordering_key desc, id desc
    limit 1
  )]
)
for key share;
perform (
  select pg_notify('drizzle_queue_d80036cf9206c450', 'outdated')::text
  from (
    select
    from "public"."queue_workers"
    where seen_at > statement_timestamp() - interval '30 seconds' and found
    limit 1
  ) as worker
);
end if;
new_blockers := case
when (
  select id
  from "public"."queue_jobs"
  where finished_at is null
  and blockers = 1
  and queue = "queue_debounce".queue
  and ordering_key >= "queue_debounce".ordering_key
  and ordering_key <= "queue_debounce".ordering_key
  order by ordering_key desc, id desc
  limit 1
) is not null then 1
when (
  select id
  from "public"."queue_jobs"
  where finished_at is null
  and blockers = 0
  and queue = "queue_debounce".queue
  and ordering_key >= "queue_debounce".ordering_key
  and ordering_key <= "queue_debounce".ordering_key
  order by ordering_key desc
  limit 1
) is not null then 1
when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
when pg_catalog.pg_try_advisory_xact_lock(
  pg_catalog.hashtext('drizzle_queue_d80036cf9206c450'),
  pg_catalog.hashtext("queue_debounce".queue || ' ' || "queue_debounce".ordering_key)
)
and set_config(
  'drizzle_queue.heads',
  (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
  true
) is not null then 0
else 1 end;
insert into "public"."queue_jobs" as job (
  queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  fair_key,
  context,
  available_at,
  created_at,
  line_checked_at,
  blockers,
  payload_version,
  input_hash
)
values (
  "queue_debounce".queue,
  "queue_debounce".name,
  "queue_debounce".payload,
  "queue_debounce".priority,
  "queue_debounce".max_attempts,
  "queue_debounce".ordering_key,
  "queue_debounce".limit_key,
  new_context,
  new_due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when is_per_key then statement_timestamp() end,
  new_blockers,
  0,
  ''::bytea
)
on conflict (queue, ordering_key)
where ordering_key is not null and finished_at is null and blockers = 0 do nothing
returning id into found_id;
perform set_config(
  'drizzle_queue.debounced_ids',
  concat_ws(',', nullif(coalesce(current_setting('drizzle_queue.debounced_ids', true), ''), ''), found_id),
  true
)
from "public"."queue_jobs"
where id = (
  select id
  from "public"."queue_jobs"
  where finished_at is null
  and blockers = 0
  and queue = "queue_debounce".queue
  and ordering_key >= "queue_debounce".ordering_key
  and ordering_key <= "queue_debounce".ordering_key
  order by ordering_key desc
  limit 1
)
and status = 'running';
end if;
continue when found_id is null;
perform array(
  select pg_notify('drizzle_queue_d80036cf9206c450', id || ' ' || job.id::text || ' ' || job.queue)::text
  from "public"."queue_workers"
  where waiting
  and seen_at > statement_timestamp() - interval '30 seconds'
  and "queue_debounce".queue::text = any(queues)
  and "queue_debounce".name::text = any(names)
  and new_due_at <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'
  order by random()
  limit 2
)
from (select found_id as id, "queue_debounce".queue as queue) as job;
return found_id;
end loop;
raise serialization_failure using message = 'drizzle-queue: KEY_CONTENDED, a key was taken and freed 100 times, or the sequence of the jobs table is behind. Try again';
end $body$;
create or replace function "public"."queue_tag"( job_id bigint, tags jsonb ) returns bigint language plpgsql
set plan_cache_mode = force_custom_plan
set extra_float_digits = 1 as $body$ #variable_conflict use_column declare new_tags jsonb;
begin if (jsonb_typeof("queue_tag".tags) = 'object') is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, tags must be a JSON object';
end if;
new_tags := jsonb_build_object('tenant', (select tags -> 'tenant' from "public"."queue_jobs" where id = "queue_tag".job_id)) || "queue_tag".tags;
select coalesce(jsonb_object_agg(key, value), '{}') into new_tags
from jsonb_each_text(new_tags)
where value <> '';
if (
  select count(*) <= 16
  and bool_and(octet_length(key) between 1 and 128 and strpos(key, '=') = 0 and octet_length(value) <= 512) is not false
  from jsonb_each_text(new_tags)
) is not true then raise invalid_parameter_value using message = 'drizzle-queue: INVALID_OPTION, tags must be at most 16, each with a name of 1 to 128 bytes without "=", and a value of up to 512 bytes';
end if;
update "public"."queue_jobs"
set tags = new_tags,
tag_hashes = (
  select array_agg(
    ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
  )
  from jsonb_each_text((new_tags)::jsonb)
)
where id = "queue_tag".job_id and tags is distinct from new_tags;
return "queue_tag".job_id;
end $body$;

-- insert_child_jobs
with written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, parent_id, available_at, created_at)
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  parent_id,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    $parentId::bigint as parent_id,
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
) as woken

-- insert_debounced_cancelling_ordered_jobs
with listed as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as found_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'orderingKey')::text as ordering_key,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input,
    (override->>'maxDelayMs')::float8 * interval '1 millisecond' as max_delay,
    override ? 'cancelsRunning' as cancels_running
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
  and not exists (select from listed where is_conflict)
  and not current_setting('transaction_isolation') in ('repeatable read', 'serializable')
),
added as (
  select added.*,
  case
  when ordering_key is null then 0
  when nth > 1 then 1
  else case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(added.queue || ' ' || added.ordering_key))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end end as blockers
  from (
    select *, row_number() over (partition by queue, ordering_key order by id) as nth
    from (
      select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
      from (
        select *
        from listed
        where found_id is null
        and place not in (select place from waiting)
        and not exists (select from listed where is_conflict)
        order by place
      ) ordered
    ) with_ids
  ) added
),
older as materialized (
  select given.id, job.status
  from added as given
  cross join lateral (
    select status
    from {jobs}
    where id = any(
      array[(
        select id
        from {jobs}
        where finished_at is null
        and blockers = 0
        and queue = given.queue
        and ordering_key >= given.ordering_key
        and ordering_key <= given.ordering_key
        order by ordering_key desc
        limit 1
      ),
      (
        select id
        from {jobs}
        where finished_at is null
        and blockers = 1
        and queue = given.queue
        and ordering_key >= given.ordering_key
        and ordering_key <= given.ordering_key
        and name = given.name
        order by ordering_key desc, id desc
        limit 1
      )]
    )
    for key share
  ) as job
  where cancels_running
),
inserted as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    idempotency_key,
    available_at,
    created_at,
    blockers,
    input_hash,
    id
  ) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  blockers,
  case
  when max_delay is null then hash
  else ''::bytea end,
  id
  from added
  where concat(
    (select count(*) from older),
    (
      select pg_notify('{channel}', 'outdated')::text
      from (
        select
        from {workers}
        where seen_at > statement_timestamp() - interval '30 seconds' and exists (select from older)
        limit 1
      ) as worker
    ),
    (
      select set_config(
        'drizzle_queue.debounced_ids',
        concat_ws(
          ',', nullif(coalesce(current_setting('drizzle_queue.debounced_ids', true), ''), ''), string_agg(id::text, ',')
        ),
        true
      ) = ''
      from older
      where status = 'running'
    )
  ) <> ''
  order by name collate "C", idempotency_key collate "C"
  on conflict do nothing
  returning id, queue, name, ordering_key, available_at as due_at
),
replaced as (
  update {jobs} as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = 'null',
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
written as (select * from inserted union all select id, queue, name, ordering_key, due_at from replaced)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
) as woken

-- insert_debounced_ordered_job_of_driver_batch
with listed as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as found_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'orderingKey')::text as ordering_key,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input,
    (override->>'maxDelayMs')::float8 * interval '1 millisecond' as max_delay
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
  and not exists (select from listed where is_conflict)
  and not current_setting('transaction_isolation') in ('repeatable read', 'serializable')
),
added as (
  select added.*,
  case
  when ordering_key is null then 0
  when nth > 1 then 1
  else case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(added.queue || ' ' || added.ordering_key))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end end as blockers
  from (
    select *, row_number() over (partition by queue, ordering_key order by id) as nth
    from (
      select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
      from (
        select *
        from listed
        where found_id is null
        and place not in (select place from waiting)
        and not exists (select from listed where is_conflict)
        order by place
      ) ordered
    ) with_ids
  ) added
),
inserted as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    idempotency_key,
    available_at,
    created_at,
    blockers,
    input_hash,
    id
  ) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  blockers,
  case
  when max_delay is null then hash
  else ''::bytea end,
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  on conflict do nothing
  returning id, queue, name, ordering_key, available_at as due_at
),
replaced as (
  update {jobs} as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = 'null',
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
written as (select * from inserted union all select id, queue, name, ordering_key, due_at from replaced)
select case
when is_conflict then (
  'drizzle-queue: IDEMPOTENCY_CONFLICT, the job with this idempotency key is being cancelled, but is still running. Enqueue again once it has ended. To restart a running job, replace keepKey with debounce: { key, cancelsRunning: true }' || left(place::text, 0)
)::integer::text
else coalesce(
  known_id::text,
  (select id::text from written),
  (
    'drizzle-queue: KEY_CONTENDED, another transaction has just taken the key: send the batch again' || left(place::text, 0)
  )::integer::text
) end as id,
known_id is null as created
from item
where (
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
) >= 0
and case
when known_status is null then true
else case
when current_setting('synchronous_standby_names') <> ''
and has_function_privilege(
  coalesce(
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
  )::oid,
  'execute'
) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
else true end end

-- insert_debounced_ordered_jobs
with listed as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as found_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'orderingKey')::text as ordering_key,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input,
    (override->>'maxDelayMs')::float8 * interval '1 millisecond' as max_delay
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
  and not exists (select from listed where is_conflict)
  and not current_setting('transaction_isolation') in ('repeatable read', 'serializable')
),
added as (
  select added.*,
  case
  when ordering_key is null then 0
  when nth > 1 then 1
  else case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(added.queue || ' ' || added.ordering_key))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end end as blockers
  from (
    select *, row_number() over (partition by queue, ordering_key order by id) as nth
    from (
      select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
      from (
        select *
        from listed
        where found_id is null
        and place not in (select place from waiting)
        and not exists (select from listed where is_conflict)
        order by place
      ) ordered
    ) with_ids
  ) added
),
inserted as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    idempotency_key,
    available_at,
    created_at,
    blockers,
    input_hash,
    id
  ) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  blockers,
  case
  when max_delay is null then hash
  else ''::bytea end,
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  on conflict do nothing
  returning id, queue, name, ordering_key, available_at as due_at
),
replaced as (
  update {jobs} as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = 'null',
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
written as (select * from inserted union all select id, queue, name, ordering_key, due_at from replaced)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
) as woken

-- insert_debounced_ordered_keyed_jobs
with listed as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as found_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'orderingKey')::text as ordering_key,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input,
    (override->>'maxDelayMs')::float8 * interval '1 millisecond' as max_delay
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
  and not exists (select from listed where is_conflict)
  and not current_setting('transaction_isolation') in ('repeatable read', 'serializable')
),
added as (
  select added.*,
  case
  when ordering_key is null then 0
  when nth > 1 then 1
  else case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(added.queue || ' ' || added.ordering_key))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end end as blockers
  from (
    select *, row_number() over (partition by queue, ordering_key order by id) as nth
    from (
      select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
      from (
        select *
        from listed
        where found_id is null
        and place not in (select place from waiting)
        and not exists (select from listed where is_conflict)
        order by place
      ) ordered
    ) with_ids
  ) added
),
inserted as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    idempotency_key,
    available_at,
    created_at,
    blockers,
    input_hash,
    id
  ) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  blockers,
  case
  when max_delay is null then hash
  else ''::bytea end,
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  on conflict do nothing
  returning id, queue, name, ordering_key, available_at as due_at
),
replaced as (
  update {jobs} as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = 'null',
  available_at = case
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end
  from waiting
  where job.id = job_id
  and job.id = any(array(select job_id from waiting))
  and (select count(*) from inserted) = (select count(*) from added)
  returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
),
item as ( select listed.*, coalesce(found_id, replaced.id) as known_id from listed left join replaced using (place) ),
written as (select * from inserted union all select id, queue, name, ordering_key, due_at from replaced)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from item
  left join added using (place)
  where known_id is null
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
) as woken

-- insert_debounced_ordered_perKey_limited_far_tagged_traced_jobs
with listed as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as found_id,
  known.status as known_status,
  case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end as is_conflict
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'orderingKey')::text as ordering_key,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce((override->>'isPerKey')::boolean, $isPerKey::boolean) as is_per_key,
    (override->>'limitKey')::text as fair_key,
    (override->>'tags')::text as tags,
    $traceContext::text::jsonb as trace_context,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input,
    (override->>'maxDelayMs')::float8 * interval '1 millisecond' as max_delay
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
  and not exists (select from listed where is_conflict)
  and not current_setting('transaction_isolation') in ('repeatable read', 'serializable')
),
added as (
  select added.*,
  case
  when ordering_key is null then 0
  when nth > 1 then 1
  else case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(added.queue || ' ' || added.ordering_key))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end end as blockers
  from (
    select *, row_number() over (partition by queue, ordering_key order by id) as nth
    from (
      select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
      from (
        select *
        from listed
        where found_id is null
        and place not in (select place from waiting)
        and not exists (select from listed where is_conflict)
        order by place
      ) ordered
    ) with_ids
  ) added
),
inserted as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    idempotency_key,
    fair_key,
    tags,
    trace_context,
    available_at,
    created_at,
    unshifted_at,
    line_checked_at,
    tag_hashes,
    blockers,
    input_hash,
    id
  ) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  idempotency_key,
  fair_key,
  (tags)::jsonb,
  trace_context,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when due_at >= '2110-01-01 00:00+00'
  and due_at < '2640-01-01 00:00+00' then due_at end,
  case
  when is_per_key then statement_timestamp() end,
  (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text((tags)::jsonb)
  ),
  blockers,
  case
  when max_delay is null then hash
  else ''::bytea end,
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  on conflict do nothing
  returning id, queue, name, ordering_key, available_at as due_at
),
replaced as (
  update {jobs} as job
  set payload = waiting.payload,
  priority = waiting.priority,
  max_attempts = waiting.max_attempts,
  trace_context = coalesce(waiting.trace_context, 'null'),
  fair_key = waiting.fair_key,
  line_checked_at = case
  when waiting.is_per_key then statement_timestamp() end,
  tags = (waiting.tags)::jsonb,
  tag_hashes = (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text((waiting.tags)::jsonb)
  ),
  available_at = case
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end,
  unshifted_at = case
  when case
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end >= '2110-01-01 00:00+00'
  and case
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end < '2640-01-01 00:00+00' then case
  when job.blockers = 0
  and available_at <= statement_timestamp()
  and job.priority = waiting.priority then available_at
  else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp())) end end
  from waiting
  where job.id = job_id and job.id = any(array(select job_id from waiting))
  returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
),
item as ( select listed.*, coalesce(found_id, replaced.id) as known_id from listed left join replaced using (place) ),
written as (select * from inserted union all select id, queue, name, ordering_key, due_at from replaced)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
) as woken

-- insert_expiring_jobs
with written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at, start_by)
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  due_at + start_within_ms * interval '1 millisecond'
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'startWithinMs')::float8 as start_within_ms,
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
) as woken

-- insert_jobs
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
) as woken

-- insert_jobs_within_bytes
with item as (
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
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
backlog_limit as materialized (
  select ordinal,
  spec ->> 'queue' as queue,
  (spec ->> 'rejects')::boolean as rejects,
  (spec ->> 'maxJobs')::bigint as max_jobs,
  (spec ->> 'maxBytes')::bigint as max_bytes,
  (spec -> 'cached' ->> 'jobs')::bigint as jobs,
  (spec -> 'cached' ->> 'bytes')::bigint as bytes,
  coalesce(pg_catalog.pg_sequence_last_value(pg_get_serial_sequence($jobsTable::text, 'id')::regclass), 0) as last_id
  from jsonb_array_elements($checks::text::jsonb) with ordinality as checks (spec, ordinal)
  limit $checkCount::int
),
backlog as materialized (
  select backlog_limit.ordinal,
  rejects,
  last_id,
  found.jobs,
  found.bytes,
  (incoming.jobs > 0 and (found.jobs + incoming.jobs > max_jobs or found.bytes + incoming.bytes > max_bytes)) is true as is_full
  from backlog_limit
  cross join lateral (
    select coalesce(backlog_limit.jobs, count(*)) as jobs, coalesce(backlog_limit.bytes, sum(size), 0) as bytes
    from (
      (
        select pg_catalog.pg_column_size(payload) as size
        from {jobs}
        where queue >= backlog_limit.queue
        and queue <= backlog_limit.queue
        and finished_at is null
        and blockers = 0
        and status = 'queued'
        order by queue
        limit case when backlog_limit.jobs is null then backlog_limit.max_jobs else 0 end
      )
      union all (
        select pg_catalog.pg_column_size(payload) as size
        from {jobs}
        where queue >= backlog_limit.queue
        and queue <= backlog_limit.queue
        and finished_at is null
        and blockers = 1
        and status = 'queued'
        order by queue
        limit case when backlog_limit.jobs is null then backlog_limit.max_jobs else 0 end
      )
      limit case when backlog_limit.jobs is null then backlog_limit.max_jobs else 0 end
    ) as queued
  ) as found
  cross join lateral (
    select count(*) as jobs, sum(pg_catalog.pg_column_size(payload)) as bytes
    from item
    where known_id is null and queue = backlog_limit.queue
  ) as incoming
),
added as (
  select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
  from (
    select *
    from item
    where known_id is null
    and not exists (select from item where is_conflict)
    and not exists (select from backlog where is_full and rejects)
    order by place
  ) ordered
),
written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at, id) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  returning id, queue, name, available_at as due_at
)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
(
  select json_agg(json_build_object('jobs', jobs, 'bytes', bytes, 'isFull', is_full, 'lastId', last_id) order by ordinal)
  from backlog
)::text as backlogs

-- insert_jobs_within_count
with item as (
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
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
backlog_limit as materialized (
  select ordinal,
  spec ->> 'queue' as queue,
  (spec ->> 'rejects')::boolean as rejects,
  (spec ->> 'maxJobs')::bigint as max_jobs,
  (spec ->> 'maxBytes')::bigint as max_bytes,
  (spec -> 'cached' ->> 'jobs')::bigint as jobs,
  (spec -> 'cached' ->> 'bytes')::bigint as bytes,
  coalesce(pg_catalog.pg_sequence_last_value(pg_get_serial_sequence($jobsTable::text, 'id')::regclass), 0) as last_id
  from jsonb_array_elements($checks::text::jsonb) with ordinality as checks (spec, ordinal)
  limit $checkCount::int
),
backlog as materialized (
  select backlog_limit.ordinal,
  rejects,
  last_id,
  found.jobs,
  found.bytes,
  (incoming.jobs > 0 and (found.jobs + incoming.jobs > max_jobs or found.bytes + incoming.bytes > max_bytes)) is true as is_full
  from backlog_limit
  cross join lateral (
    select coalesce(backlog_limit.jobs, count(*)) as jobs, coalesce(backlog_limit.bytes, sum(size), 0) as bytes
    from (
      (
        select 0 as size
        from {jobs}
        where queue >= backlog_limit.queue
        and queue <= backlog_limit.queue
        and finished_at is null
        and blockers = 0
        and status = 'queued'
        order by queue
        limit case when backlog_limit.jobs is null then backlog_limit.max_jobs else 0 end
      )
      union all (
        select 0 as size
        from {jobs}
        where queue >= backlog_limit.queue
        and queue <= backlog_limit.queue
        and finished_at is null
        and blockers = 1
        and status = 'queued'
        order by queue
        limit case when backlog_limit.jobs is null then backlog_limit.max_jobs else 0 end
      )
      limit case when backlog_limit.jobs is null then backlog_limit.max_jobs else 0 end
    ) as queued
  ) as found
  cross join lateral (
    select count(*) as jobs, sum(pg_catalog.pg_column_size(payload)) as bytes
    from item
    where known_id is null and queue = backlog_limit.queue
  ) as incoming
),
added as (
  select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
  from (
    select *
    from item
    where known_id is null
    and not exists (select from item where is_conflict)
    and not exists (select from backlog where is_full and rejects)
    order by place
  ) ordered
),
written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at, id) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  returning id, queue, name, available_at as due_at
)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
(
  select json_agg(json_build_object('jobs', jobs, 'bytes', bytes, 'isFull', is_full, 'lastId', last_id) order by ordinal)
  from backlog
)::text as backlogs

-- insert_keyed_freeing_checking_job_of_driver_batch
with item as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as known_id,
  known.status as known_status,
  case
  when keep_key_ms is null then case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end
  when keep_key_ms = 0
  and known.status = 'running' then (select finished_at is null and cancel_requested_at is not null from {jobs} where id = known.id) end as is_conflict
  from (
    select given.*,
    keep_key_ms is not null
    and coalesce(
      (
        select (
          finished_at + least(keep_key_ms, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()
        ) is true
        from {jobs}
        where name = given.name and idempotency_key = given.idempotency_key
      ),
      (
        select (processed_at + least(null, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()) is true
        from {processedKeys}
        where name = given.name
        and idempotency_key = given.idempotency_key
        and coalesce(expires_at > statement_timestamp(), true)
      ),
      false
    ) as frees_key
    from (
      select place,
      coalesce((override->>'queue')::text, $queue::text) as queue,
      coalesce((override->>'name')::text, $name::text) as name,
      payload as payload,
      coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
      coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
      (override->>'idempotencyKey')::text as idempotency_key,
      (override->>'keepKeyMs')::bigint as keep_key_ms,
      coalesce(
        (override->>'runAt')::timestamptz,
        statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
      ) as due_at,
      (override->>'input')::jsonb as input
      from rows
      from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
    ) given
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
  ) known on not frees_key
),
added as (
  select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
  from (select * from item where known_id is null and not exists (select from item where is_conflict) order by place) ordered
),
freed_jobs as (
  update {jobs}
  set freed_key = idempotency_key, idempotency_key = null
  where id = any(
    array(
      select losing.id
      from (select * from added where frees_key order by name collate "C", idempotency_key collate "C") given
      cross join lateral (
        select id
        from {jobs}
        where name = given.name
        and idempotency_key = given.idempotency_key
        and (
          finished_at + least(keep_key_ms, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()
        ) is true
        for no key update
      ) losing
    )
  )
  returning id
),
freed_keys as (
  update {processedKeys}
  set idempotency_key = idempotency_key || ' freed ' || pg_catalog.gen_random_uuid(),
  expires_at = statement_timestamp() + interval '24 hours'
  where id = any(
    array(
      select losing.id
      from (select * from added where frees_key order by name collate "C", idempotency_key collate "C") given
      cross join lateral (
        select id
        from {processedKeys}
        where name = given.name
        and idempotency_key = given.idempotency_key
        and coalesce(expires_at > statement_timestamp(), true)
        for no key update
      ) losing
    )
  )
  returning id
),
written as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    idempotency_key,
    keep_key_ms,
    available_at,
    created_at,
    input_hash,
    id
  ) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  idempotency_key,
  keep_key_ms,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  hash,
  id
  from added
  where concat((select count(*) from freed_jobs), (select count(*) from freed_keys)) <> ''
  order by name collate "C", idempotency_key collate "C"
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning id, queue, name, available_at as due_at
)
select case
when is_conflict then (
  'drizzle-queue: IDEMPOTENCY_CONFLICT, the job with this idempotency key is being cancelled, but is still running. Enqueue again once it has ended. To restart a running job, replace keepKey with debounce: { key, cancelsRunning: true }' || left(place::text, 0)
)::integer::text
else coalesce(
  known_id::text,
  (select id::text from written),
  (
    'drizzle-queue: KEY_CONTENDED, another transaction has just taken the key: send the batch again' || left(place::text, 0)
  )::integer::text
) end as id,
known_id is null as created
from item
where (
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
) >= 0
and case
when known_status is null then true
else case
when current_setting('synchronous_standby_names') <> ''
and has_function_privilege(
  coalesce(
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
  )::oid,
  'execute'
) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
else true end end

-- insert_keyed_freeing_jobs
with item as (
  select given.*,
  case
  when idempotency_key is not null then pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')) end as hash,
  known.id as known_id,
  known.status as known_status,
  case
  when keep_key_ms is null then case
  when known.input_hash is not null then known.input_hash not in (
    pg_catalog.sha256(pg_catalog.convert_to((coalesce(input, payload))::text, 'UTF8')),
    pg_catalog.sha256(pg_catalog.convert_to((payload)::text, 'UTF8'))
  ) end
  when keep_key_ms = 0
  and known.status = 'running' then false end as is_conflict
  from (
    select given.*,
    keep_key_ms is not null
    and coalesce(
      (
        select (
          finished_at + least(keep_key_ms, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()
        ) is true
        from {jobs}
        where name = given.name and idempotency_key = given.idempotency_key
      ),
      (
        select (processed_at + least(null, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()) is true
        from {processedKeys}
        where name = given.name
        and idempotency_key = given.idempotency_key
        and coalesce(expires_at > statement_timestamp(), true)
      ),
      false
    ) as frees_key
    from (
      select place,
      coalesce((override->>'queue')::text, $queue::text) as queue,
      coalesce((override->>'name')::text, $name::text) as name,
      payload as payload,
      coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
      coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
      (override->>'idempotencyKey')::text as idempotency_key,
      (override->>'keepKeyMs')::bigint as keep_key_ms,
      coalesce(
        (override->>'runAt')::timestamptz,
        statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
      ) as due_at,
      (override->>'input')::jsonb as input
      from rows
      from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
    ) given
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
  ) known on not frees_key
),
added as (
  select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
  from (select * from item where known_id is null and not exists (select from item where is_conflict) order by place) ordered
),
freed_jobs as (
  update {jobs}
  set freed_key = idempotency_key, idempotency_key = null
  where id = any(
    array(
      select losing.id
      from (select * from added where frees_key order by name collate "C", idempotency_key collate "C") given
      cross join lateral (
        select id
        from {jobs}
        where name = given.name
        and idempotency_key = given.idempotency_key
        and (
          finished_at + least(keep_key_ms, given.keep_key_ms)::float8 * interval '1 millisecond' <= statement_timestamp()
        ) is true
        for no key update
      ) losing
    )
  )
  returning id
),
freed_keys as (
  update {processedKeys}
  set idempotency_key = idempotency_key || ' freed ' || pg_catalog.gen_random_uuid(),
  expires_at = statement_timestamp() + interval '24 hours'
  where id = any(
    array(
      select losing.id
      from (select * from added where frees_key order by name collate "C", idempotency_key collate "C") given
      cross join lateral (
        select id
        from {processedKeys}
        where name = given.name
        and idempotency_key = given.idempotency_key
        and coalesce(expires_at > statement_timestamp(), true)
        for no key update
      ) losing
    )
  )
  returning id
),
written as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    idempotency_key,
    keep_key_ms,
    available_at,
    created_at,
    input_hash,
    id
  ) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  idempotency_key,
  keep_key_ms,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  hash,
  id
  from added
  where concat((select count(*) from freed_jobs), (select count(*) from freed_keys)) <> ''
  order by name collate "C", idempotency_key collate "C"
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning id, queue, name, available_at as due_at
)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
has_column_privilege(pg_typeof(null::{jobs})::text, 'cancel_requested_at', 'select') as readable,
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
) as woken

-- insert_keyed_jobs
with item as (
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
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
added as (
  select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
  from (select * from item where known_id is null and not exists (select from item where is_conflict) order by place) ordered
),
written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, idempotency_key, available_at, created_at, input_hash, id) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  idempotency_key,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  hash,
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  on conflict (name, idempotency_key)
  where idempotency_key is not null do nothing
  returning id, queue, name, available_at as due_at
)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
) as woken

-- insert_later_perKey_limited_far_tagged_traced_job
insert into {jobs} as job (
  queue,
  name,
  payload,
  priority,
  max_attempts,
  fair_key,
  tags,
  trace_context,
  available_at,
  created_at,
  unshifted_at,
  line_checked_at,
  tag_hashes
)
values (
  $queue::text,
  $name::text,
  $payload::text::jsonb,
  $priority::smallint,
  $maxAttempts::integer,
  $limitKey::text,
  ($tags::text)::jsonb,
  $traceContext::text::jsonb,
  coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond'),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') >= '2110-01-01 00:00+00'
  and coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') < '2640-01-01 00:00+00' then coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') end,
  case
  when $isPerKey::boolean then statement_timestamp() end,
  (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text(($tags::text)::jsonb)
  )
)
returning job.id::text as id,
array(
  select pg_notify('{channel}', id || ' ' || job.id::text || ' ' || job.queue)::text
  from {workers}
  where waiting
  and seen_at > statement_timestamp() - interval '30 seconds'
  and $queue::text = any(queues)
  and $name::text = any(names)
  and coalesce($runAt::text::timestamptz, statement_timestamp() + $delayMs::float8 * interval '1 millisecond') <= statement_timestamp() + poll_interval_ms::float8 * interval '1200 microseconds'
  order by random()
  limit 2
) as woken,
pg_catalog.pg_backend_pid()::text as backend

-- insert_now_expiring_job
insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at, start_by)
values (
  $queue::text,
  $name::text,
  $payload::text::jsonb,
  $priority::smallint,
  $maxAttempts::integer,
  statement_timestamp(),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  statement_timestamp() + $startWithinMs::float8 * interval '1 millisecond'
)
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
) as id,
pg_catalog.pg_backend_pid()::text as backend

-- insert_now_job
insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at)
values (
  $queue::text,
  $name::text,
  $payload::text::jsonb,
  $priority::smallint,
  $maxAttempts::integer,
  statement_timestamp(),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
)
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
) as id,
pg_catalog.pg_backend_pid()::text as backend

-- insert_now_job_of_driver_batch
with inserted as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at)
  values (
    $queue::text,
    $name::text,
    $payload::text::jsonb,
    $priority::smallint,
    $maxAttempts::integer,
    statement_timestamp(),
    coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
  )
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
select coalesce(
  (select split_part(id, ' ', 1) from inserted),
  (
    'drizzle-queue: KEY_CONTENDED, another transaction has just taken the key: send the batch again' || left(clock::text, 0)
  )::integer::text
) as id,
true as created
from (select statement_timestamp() as clock) as now

-- insert_now_keyed_job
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
pg_catalog.pg_backend_pid()::text as backend
from known

-- insert_now_keyed_job_of_driver_batch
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
when first is null then coalesce(
  (select split_part(id, ' ', 1) from inserted),
  (
    'drizzle-queue: KEY_CONTENDED, another transaction has just taken the key: send the batch again' || left(hash::text, 0)
  )::integer::text
)
when first[3] <> hash::text
and (
  $input::text is null
  or first[3] <> pg_catalog.sha256(pg_catalog.convert_to(($payload::text::jsonb)::text, 'UTF8'))::text
) then (
  'drizzle-queue: IDEMPOTENCY_CONFLICT, the idempotency key was used with different input' || left(hash::text, 0)
)::integer::text
when case
when current_setting('synchronous_standby_names') <> ''
and has_function_privilege(
  coalesce(
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
    to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
  )::oid,
  'execute'
) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
else true end then first[1] end as id,
first is null as created
from known

-- insert_now_ordered_job
insert into {jobs} as job (queue, name, payload, priority, max_attempts, ordering_key, available_at, created_at, blockers)
values (
  $queue::text,
  $name::text,
  $payload::text::jsonb,
  $priority::smallint,
  $maxAttempts::integer,
  $orderingKey::text,
  statement_timestamp(),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = $queue::text
    and ordering_key >= $orderingKey::text
    and ordering_key <= $orderingKey::text
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = $queue::text
    and ordering_key >= $orderingKey::text
    and ordering_key <= $orderingKey::text
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext($queue::text || ' ' || $orderingKey::text))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end
)
on conflict (queue, ordering_key)
where ordering_key is not null and finished_at is null and blockers = 0 do nothing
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
) as id,
pg_catalog.pg_backend_pid()::text as backend

-- insert_now_ordered_ruled_job
insert into {jobs} as job (
  queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  holds_key,
  sequence_number,
  available_at,
  created_at,
  blockers
)
values (
  $queue::text,
  $name::text,
  $payload::text::jsonb,
  $priority::smallint,
  $maxAttempts::integer,
  $orderingKey::text,
  $holdsKey::boolean,
  $sequenceNumber::bigint,
  statement_timestamp(),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = $queue::text
    and ordering_key >= $orderingKey::text
    and ordering_key <= $orderingKey::text
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = $queue::text
    and ordering_key >= $orderingKey::text
    and ordering_key <= $orderingKey::text
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext($queue::text || ' ' || $orderingKey::text))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end
)
on conflict (queue, ordering_key)
where ordering_key is not null and finished_at is null and blockers = 0 do nothing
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
) as id,
pg_catalog.pg_backend_pid()::text as backend

-- insert_ordered_jobs
with item as (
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
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'orderingKey')::text as ordering_key,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
added as (
  select added.*,
  case
  when ordering_key is null then 0
  when nth > 1 then 1
  else case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(added.queue || ' ' || added.ordering_key))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end end as blockers
  from (
    select *, row_number() over (partition by queue, ordering_key order by id) as nth
    from (
      select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
      from (select * from item where known_id is null and not exists (select from item where is_conflict) order by place) ordered
    ) with_ids
  ) added
),
written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, ordering_key, available_at, created_at, blockers, id) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  blockers,
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  on conflict (queue, ordering_key)
  where ordering_key is not null and finished_at is null and blockers = 0 do nothing
  returning id, queue, name, ordering_key, available_at as due_at
)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
) as woken

-- insert_ordered_ruled_jobs
with item as (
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
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'orderingKey')::text as ordering_key,
    (override->>'idempotencyKey')::text as idempotency_key,
    (override->>'holdsKey')::boolean as holds_key,
    (override->>'sequenceNumber')::bigint as sequence_number,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
added as (
  select added.*,
  case
  when ordering_key is null then 0
  when nth > 1 then 1
  else case
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 1
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc, id desc
    limit 1
  ) is not null then 1
  when (
    select id
    from {jobs}
    where finished_at is null
    and blockers = 0
    and queue = added.queue
    and ordering_key >= added.ordering_key
    and ordering_key <= added.ordering_key
    order by ordering_key desc
    limit 1
  ) is not null then 1
  when current_setting('transaction_isolation') in ('repeatable read', 'serializable') then 1
  when coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int >= 100 then 1
  when pg_catalog.pg_try_advisory_xact_lock( pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(added.queue || ' ' || added.ordering_key))
  and set_config(
    'drizzle_queue.heads',
    (coalesce(nullif(current_setting('drizzle_queue.heads', true), ''), '0')::int + 1)::text,
    true
  ) is not null then 0
  else 1 end end as blockers
  from (
    select *, row_number() over (partition by queue, ordering_key order by id) as nth
    from (
      select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
      from (select * from item where known_id is null and not exists (select from item where is_conflict) order by place) ordered
    ) with_ids
  ) added
),
written as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    ordering_key,
    holds_key,
    sequence_number,
    available_at,
    created_at,
    blockers,
    id
  ) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  ordering_key,
  holds_key,
  sequence_number,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  blockers,
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  on conflict (queue, ordering_key)
  where ordering_key is not null and finished_at is null and blockers = 0 do nothing
  returning id, queue, name, ordering_key, available_at as due_at
)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
) as woken

-- insert_perKey_limited_far_tagged_traced_jobs
with written as (
  insert into {jobs} as job (
    queue,
    name,
    payload,
    priority,
    max_attempts,
    fair_key,
    tags,
    trace_context,
    available_at,
    created_at,
    unshifted_at,
    line_checked_at,
    tag_hashes
  )
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  fair_key,
  (tags)::jsonb,
  trace_context,
  due_at,
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp()),
  case
  when due_at >= '2110-01-01 00:00+00'
  and due_at < '2640-01-01 00:00+00' then due_at end,
  case
  when is_per_key then statement_timestamp() end,
  (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text((tags)::jsonb)
  )
  from (
    select place,
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    coalesce((override->>'isPerKey')::boolean, $isPerKey::boolean) as is_per_key,
    (override->>'limitKey')::text as fair_key,
    (override->>'tags')::text as tags,
    $traceContext::text::jsonb as trace_context,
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
) as woken

-- insert_quiet_job
insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at)
values (
  $queue::text,
  $name::text,
  $payload::text::jsonb,
  $priority::smallint,
  $maxAttempts::integer,
  statement_timestamp(),
  coalesce(nullif(current_setting('drizzle_queue.first_sent_at', true), '')::timestamptz, statement_timestamp())
)
returning job.id::text as id, pg_catalog.pg_backend_pid()::text as backend

-- insert_subscriber_jobs_send_keyed_message
with item as (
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
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
message as materialized (
  select hash,
  true
  and not exists (select from item where is_conflict) as may_write,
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
),
added as (
  select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
  from (
    select *
    from item
    where known_id is null and not exists (select from item where is_conflict) and exists (select from sent)
    order by place
  ) ordered
),
written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at, id) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  due_at,
  statement_timestamp() + interval '1 microsecond',
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  returning id, queue, name, available_at as due_at
)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
(select id from sent) as sent,
(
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

-- insert_subscriber_jobs_send_message
with item as (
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
    coalesce((override->>'queue')::text, $queue::text) as queue,
    coalesce((override->>'name')::text, $name::text) as name,
    payload as payload,
    coalesce((override->>'priority')::smallint, $priority::smallint) as priority,
    coalesce((override->>'maxAttempts')::integer, $maxAttempts::integer) as max_attempts,
    (override->>'idempotencyKey')::text as idempotency_key,
    coalesce(
      (override->>'runAt')::timestamptz,
      statement_timestamp() + coalesce((override->>'delayMs')::float8, $delayMs::float8) * interval '1 millisecond'
    ) as due_at,
    (override->>'input')::jsonb as input
    from rows
    from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($overrides::text::jsonb)) with ordinality as given (payload, override, place)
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
sent as (
  insert into {messages} (name, key, value, sent_at)
  select $message::text, $messageKey::text, $messageValue::text::jsonb, statement_timestamp()
  where pg_current_xact_id() is not null and true and not exists (select from item where is_conflict)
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
),
added as (
  select nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass)) as id, ordered.*
  from (
    select *
    from item
    where known_id is null and not exists (select from item where is_conflict) and exists (select from sent)
    order by place
  ) ordered
),
written as (
  insert into {jobs} as job (queue, name, payload, priority, max_attempts, available_at, created_at, id) overriding system value
  select queue,
  name,
  payload,
  priority,
  max_attempts,
  due_at,
  statement_timestamp() + interval '1 microsecond',
  id
  from added
  order by name collate "C", idempotency_key collate "C"
  returning id, queue, name, available_at as due_at
)
select (
  select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place)
  from added
) as ids,
(
  select case
  when count(*) = 0 then null
  when case
  when current_setting('synchronous_standby_names') <> ''
  and has_function_privilege(
    coalesce(
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
      to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)')
    )::oid,
    'execute'
  ) then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end then json_agg(json_build_array(place - 1, known_id, known_status, is_conflict)) end
  from item
  where known_id is not null
)::text as existing,
extract(epoch from transaction_timestamp())::text as began,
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
(select id from sent) as sent

-- read_deleted_outcomes_both
select json_object_agg(
  place,
  coalesce(
    (
      select coalesce(
        coalesce(
          case deleted_job_id
          when job_id then deleted_outcome end,
          case
          when pg_column_size(result) > 99 then null
          when result -> 'tombstone' = '9007199254740993' then result ->> 'outcome' end
        ),
        'done'
      )
      from {processedKeys}
      where name = given.name and idempotency_key = given.key
    ),
    'done'
  )
)::text as outcomes
from json_to_recordset($keys::text::json) as given (place integer, name text, key text)

-- read_outcome_access
select case
when exists (
  select
  from pg_catalog.pg_attribute
  where attrelid = pg_typeof(null::{processedKeys})::text::regclass::oid
  and attname = 'deleted_outcome'
  and has_column_privilege(attrelid, attnum, 'select')
)
and exists (
  select
  from pg_catalog.pg_attribute
  where attrelid = pg_typeof(null::{processedKeys})::text::regclass::oid
  and attname = 'deleted_job_id'
  and has_column_privilege(attrelid, attnum, 'select')
) then case
when exists (
  select
  from pg_catalog.pg_attribute
  where attrelid = pg_typeof(null::{processedKeys})::text::regclass::oid
  and attname = 'result'
  and has_column_privilege(attrelid, attnum, 'select')
) then 'both'
else 'columns' end
when exists (
  select
  from pg_catalog.pg_attribute
  where attrelid = pg_typeof(null::{processedKeys})::text::regclass::oid
  and attname = 'result'
  and has_column_privilege(attrelid, attnum, 'select')
) then 'tombstone'
else 'none' end as access

-- wake_for_job
select array(
  select pg_notify('{channel}', id || ' ' || job.id::text || ' ' || job.queue)::text
  from {workers}
  where waiting
  and seen_at > statement_timestamp() - interval '30 seconds'
  and $queue::text = any(queues)
  and $name::text = any(names)
  order by random()
  limit 2
) as woken
from (select $id::bigint as id, $queue::text as queue) job

-- withdraw_jobs
with undone as (
  delete from {jobs}
  where id = any($ids::text::bigint[]) and extract(epoch from transaction_timestamp())::text = $began::text
)
select extract(epoch from transaction_timestamp())::text = $began::text as open

-- (begin through a pooler)
begin isolation level read committed read write;
set local enable_seqscan = off;
set local enable_indexscan = on;
set local enable_tidscan = on;
set local enable_nestloop = on;
set local jit = off;
set local search_path = '';
set local lock_timeout = '500ms';
set local idle_in_transaction_session_timeout = '10s';
set local array_nulls = on;
set local extra_float_digits = 1;
set local statement_timeout = 9000;

-- (session)
set enable_seqscan = off;
set enable_indexscan = on;
set enable_tidscan = on;
set enable_nestloop = on;
set jit = off;
set search_path = '';
set lock_timeout = '500ms';
set idle_in_transaction_session_timeout = '10s';
set array_nulls = on;
set extra_float_digits = 1;
set default_transaction_isolation = 'read committed';
set plan_cache_mode = force_generic_plan;
set idle_session_timeout = 0;
set application_name = 'drizzle-queue main';
set statement_timeout = 9000;select set_config(name, '0', false)
from pg_settings
where name = 'transaction_timeout'

-- backend_state
select case
when state = 'active'
and wait_event = 'ClientRead'
and query not ilike 'copy%' then 'receiving'
when state = 'idle' then 'idle'
else 'working' end as doing,
date_part('epoch', clock_timestamp() - state_change) * 1000 as for_ms
from pg_catalog.pg_stat_get_activity(case pg_catalog.set_config('role', 'none', true) when 'none' then $pid::int end)

-- begin
select current_setting('statement_timeout') as statement,
current_setting('idle_in_transaction_session_timeout') as pause,
pg_backend_pid() as backend,
case current_setting('transaction_read_only')
when 'off' then pg_current_xact_id()::text end as transaction,
set_config('drizzle_queue.other_role', current_setting('role'), true) as role

-- end_on_standby
select pg_terminate_backend(pg_backend_pid())
where pg_is_in_recovery()

-- find_hidden_rows
select name,
quote_ident(current_user) as role,
bool_or(
  letter <> 'd'
  and not exists (
    select
    from pg_policy
    where polrelid = to_regclass(name)
    and polcmd::text in ('*', letter)
    and exists (
      select
      from unnest(polroles) as holder
      where holder = 0
      or pg_has_role((select oid from pg_roles where rolname = current_user), nullif(holder, 0), 'usage')
    )
    and polpermissive
  )
) as closed,
bool_or(
  letter = 'r'
  and not exists (select from pg_policy where polrelid = t … 277 characters as in find_hidden_rows)
) as unreadable
from unnest($tables::text::text[]) with ordinality as wanted (name, place),
(values ('r', 'select'), ('w', 'update'), ('d', 'delete')) as command (letter, privilege)
where row_security_active(to_regclass(name))
and not (
  exists (
    select
    from pg_policy
    where polrelid = to_regclass(name)
    and polcmd::text in ('*', letter)
    and exists (select from unnest(polroles) as holder w … 155 characters as in find_hidden_rows)
    and polpermissive
    and pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
  )
  and not exists (
    select
    from pg_policy
    where polrelid = to_regclass(name)
    and polcmd::text in ('*', letter)
    and exists (select from unnest(polroles) as holder w … 155 characters as in find_hidden_rows)
    and not polpermissive
    and not pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'
  )
)
and case letter
when 'd' then has_table_privilege(to_regclass(name), privilege)
else has_any_column_privilege(to_regclass(name), privilege) end
group by name, place
order by place

-- limit_transaction
select set_config(
  'statement_timeout',
  ceil(least( nullif(extract(epoch from current_setting('statement_timeout')::interval) * 1000, 0), $ms::float8 ))::bigint::text,
  true
),
set_config(
  'idle_in_transaction_session_timeout',
  ceil(
    least(
      nullif(extract(epoch from current_setting('idle_in_transaction_session_timeout')::interval) * 1000, 0),
      $ms::float8
    )
  )::bigint::text,
  true
)

-- read_only_reason
select case
when pg_is_in_recovery() then 'standby'
when coalesce(
  (
    select split_part(setting_text, '=', 2)::boolean
    from pg_db_role_setting
    cross join unnest(setconfig) as setting_text
    where split_part(setting_text, '=', 1) = 'default_transaction_read_only'
    and setdatabase in (0, (select oid from pg_database where datname = current_database()))
    and setrole in (0, (select oid from pg_roles where rolname = session_user))
    order by setrole = 0, setdatabase = 0
    limit 1
  ),
  (
    select case
    when $counts_own::boolean then setting
    else reset_val end = 'on'
    and source not in ('database', 'user', 'database user', 'global')
    from pg_settings
    where name = 'default_transaction_read_only'
  )
) then 'setting' end as reason

-- server_session
select pg_catalog.pg_backend_pid() as pid, pg_catalog.current_setting('application_name') as application_name

-- set_read_write
set transaction read write

-- swap_roles
select set_config('role', other, $is_local::int = 1) as role,
set_config('drizzle_queue.other_role', present, true) as other
from (
  select current_setting('role') as present, current_setting('drizzle_queue.other_role', true) as other offset 0
) as roles
where other not in (present, '')

-- terminate_backend
select pg_catalog.pg_terminate_backend(case pg_catalog.set_config('role', 'none', true) when 'none' then pid end)
from pg_catalog.pg_stat_activity
where pid = $pid::int and usename = session_user and application_name like 'drizzle-queue %'

-- find_missing
with role as (select coalesce($role::text::name, current_user) as name),
namespace as (select oid from pg_namespace where nspname = $schema::text::name),
found as materialized (
  select oid, relname
  from pg_class
  where relnamespace = (select oid from namespace) and relname = any($names::text::name[])
)
select json_build_object(
  'role',
  quote_ident(role.name),
  'hasCitus',
  to_regclass('pg_catalog.pg_dist_node') is not null,
  'hasSchemaUsage',
  has_schema_privilege(role.name, (select oid from namespace), 'usage'),
  'tables',
  array(
    select json_build_object(
      'name',
      relname,
      'columns',
      array(select attname from pg_attribute where attrelid = found.oid and attnum > 0),
      'indexes',
      array(select (select relname from pg_class where oid = indexrelid) from pg_index where indrelid = found.oid)
    )
    from found
  ),
  'denied',
  array(
    select nth
    from json_to_recordset($required::text::json) as required (nth int, relname name, privilege text, attname name)
    join found using (relname)
    where not case
    when attname is null then has_table_privilege(role.name, oid, privilege)
    else has_column_privilege(
      role.name,
      oid,
      (select attnum from pg_attribute where attrelid = found.oid and attname = required.attname),
      privilege
    ) end
  )
)::text as installed
from role

-- may_read
select has_table_privilege($table::text, 'select') as can_read

-- may_set_storage
select pg_has_role(relowner, 'usage') and not pg_is_in_recovery() as may_be_set
from pg_class
where oid = $jobs::text::regclass::oid and reloptions is null and relkind = 'r'

-- set_storage
alter table {jobs}
set (fillfactor = 45, autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_cost_delay = 0)

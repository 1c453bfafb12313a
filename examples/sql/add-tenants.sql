-- Assigns existing rows to tenants. Follow the steps in docs/reference/add-tenants.md.
begin;
-- Return null for no tenant, and for jobs with sharedKeys. A deleted job has no payload.
create function pg_temp.tenant_of(name text, key text, payload jsonb) returns text
  return coalesce(payload ->> 'tenant', substring(key from '^([^/]+)/'));
-- Must match your context schema.
create function pg_temp.context_of(tenant text, stored jsonb) returns jsonb
  return coalesce(nullif(stored, 'null'), '{}') || jsonb_build_object('tenant', tenant);
create function pg_temp.prefixed(tenant text, key text) returns text
  return coalesce('tenant:' || to_json(tenant)::text || ':' || key, key);

create temp table owners on commit drop as
  select id as job, pg_temp.tenant_of(name, coalesce(idempotency_key, ordering_key), payload) as owner
  from queue_jobs;
insert into owners
  select distinct on (job_id) job_id, pg_temp.tenant_of(name, idempotency_key, null)
  from (select job_id, name, idempotency_key from queue_processed_keys
    union all select id, name, idempotency_key from queue_journal) as deleted
  where job_id > 0 and not exists (select from queue_jobs where id = job_id);
delete from owners where owner is null;
create index on owners (job);

update queue_jobs set context = pg_temp.context_of(owner, context),
  idempotency_key = pg_temp.prefixed(owner, idempotency_key),
  ordering_key = pg_temp.prefixed(owner, ordering_key), freed_key = pg_temp.prefixed(owner, freed_key)
  from owners where job = id;
update queue_processed_keys set idempotency_key = pg_temp.prefixed(owner, idempotency_key)
  from owners where job = job_id;
update queue_journal set idempotency_key = pg_temp.prefixed(owner, idempotency_key),
  ordering_key = pg_temp.prefixed(owner, ordering_key) from owners where job = id;
update queue_steps set tenant = owner from owners where job = job_id and message is not null;
update queue_steps set children = jsonb_set(children, '{keys}', (
  select jsonb_agg(pg_temp.prefixed(owner, children -> 'keys' ->> (n::int - 1)) order by n)
  from unnest((children ->> 'ids')::bigint[]) with ordinality as child (job, n) left join owners using (job)
)) where children ? 'keys';
update queue_messages set tenant = pg_temp.tenant_of(name, key, value),
  idempotency_key = pg_temp.prefixed(pg_temp.tenant_of(name, key, value), idempotency_key);
update queue_user_schedules set key = pg_temp.prefixed(pg_temp.tenant_of(name, key, payload), key),
  settings = jsonb_set(settings, '{context}', pg_temp.context_of(pg_temp.tenant_of(name, key, payload), settings -> 'context'))
  where pg_temp.tenant_of(name, key, payload) is not null;
commit;

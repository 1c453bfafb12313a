-- read_context_sources
with recursive chain (id, source_id) as (
  select id, id
  from unnest($ids::text::bigint[]) as requested(id)
  union
  select chain.id, parent.id
  from chain
  cross join lateral (select parent_id, context from {jobs} where id = source_id and context <> 'null' limit 1) as child
  cross join lateral (select job_id from {steps} where id = child.parent_id and ended_at is null limit 1) as step
  cross join lateral ( select id from {jobs} where id = step.job_id and context = child.context and finished_at is null limit 1 ) as parent
)
select chain.id::text as id, follows, case when source_id <> chain.id then evidence end as ancestor
from chain
cross join lateral (
  select json_build_object(
    'name',
    name,
    'keys',
    array[idempotency_key,
    freed_key,
    ordering_key],
    'tag',
    tags ->> 'tenant',
    'context',
    context
  )::text as evidence,
  case
  when name = any($follow_ups::text::text[])
  and context <> 'null'
  and finished_at is null then payload ->> 'name' end as follows
  from {jobs}
  where id = source_id
  limit 1
) as source
where source_id <> chain.id or follows is not null

-- read_owners
select id::text as id,
json_build_object(
  'name',
  name,
  'keys',
  array[idempotency_key,
  freed_key,
  ordering_key],
  'tag',
  tags ->> 'tenant',
  'context',
  context
)::text as evidence,
case
when $in_transaction::boolean then pg_current_xact_id()::text end as transaction
from {jobs}
where id = any($ids::text::bigint[])

-- read_pruned_owners
select requested.id::text as id,
json_build_array(
  (
    select json_build_object('recorded', tenant)
    from {steps}
    where job_id = requested.id and tenant is not null
    limit 1
  ),
  (
    select json_build_object('name', name, 'keys', array[idempotency_key])
    from (select * from {processedKeys} where job_id = requested.id offset 0) as processed
    order by id desc
    limit 1
  ),
  (
    select json_build_object('name', name, 'keys', array[idempotency_key, ordering_key], 'tag', tags ->> 'tenant')
    from {journal}
    where id = requested.id
    limit 1
  )
)::text as evidence
from unnest($ids::text::bigint[]) as requested(id)

-- read_pruned_owners_and_output
select requested.id::text as id,
json_build_array(
  (
    select json_build_object('recorded', tenant)
    from {steps}
    where job_id = requested.id and tenant is not null
    limit 1
  ),
  (
    select json_build_object('recorded', notes::json -> 'tenant')
    from {output}
    where job_id = requested.id and pg_catalog.starts_with(notes, '{"tenant":')
    limit 1
  ),
  (
    select json_build_object('name', name, 'keys', array[idempotency_key])
    from (select * from {processedKeys} where job_id = requested.id offset 0) as processed
    order by id desc
    limit 1
  ),
  (
    select json_build_object('name', name, 'keys', array[idempotency_key, ordering_key], 'tag', tags ->> 'tenant')
    from {journal}
    where id = requested.id
    limit 1
  )
)::text as evidence
from unnest($ids::text::bigint[]) as requested(id)

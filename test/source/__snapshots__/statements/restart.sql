with settlement_fields as materialized (select $settlements::text::jsonb as by_id),
restart_item as materialized (
  select ctid
  from only {jobs}
  where id = any($restart_ids::text::bigint[])
  and lease_version = (select $restart_versions::text::int[])[width_bucket(id, (select $restart_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $restart_claimed_us::text::float8[])[width_bucket(id, (select $restart_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for no key update skip locked
),restart_job as (
  update only {jobs} as job
  set status = case
  when cancel_requested_at is null then 'queued'
  else 'cancelled' end,
  outcome = nullif(nullif(case when cancel_requested_at is null then 'queued' else 'cancelled' end, 'queued'), 'running'),
  finished_at = case
  when case
  when cancel_requested_at is null then 'queued'
  else 'cancelled' end not in ('queued', 'running') then statement_timestamp() end,
  lease_until = null,
  locked_by = null,
  available_at = statement_timestamp(),
  waits_for = null,
  unshifted_at = null,
  payload = case
  when cancel_requested_at is null then ((select by_id from settlement_fields) -> job.id::text -> 'payload')
  else payload end,
  payload_version = case
  when cancel_requested_at is null then 1
  else payload_version end,
  tags = case
  when cancel_requested_at is null then (coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'tags')::jsonb, tags))::jsonb
  else tags end,
  tag_hashes = case
  when cancel_requested_at is null then (
    select array_agg(
      ('x' || encode(pg_catalog.sha256(pg_catalog.convert_to((key || '=' || value)::text, 'UTF8')), 'hex'))::bit(20)::int
    )
    from jsonb_each_text((coalesce(((select by_id from settlement_fields) -> job.id::text ->> 'tags')::jsonb, tags))::jsonb)
  )
  else tag_hashes end,
  attempts = case
  when cancel_requested_at is null then 0
  else attempts end,
  expired_leases = case
  when cancel_requested_at is null then 0
  else expired_leases end
  where ctid = any(array(select ctid from restart_item))
  returning id,
  status,
  created_at,
  started_at,
  ((select by_id from settlement_fields) -> job.id::text -> 'received') as received
),
restart_previous as materialized (
  select job.id as job_id,
  job.created_at,
  job.received,
  start.started_at,
  start.value,
  (select max(started_at) from {steps} where job_id = job.id and started_at < job.started_at) as continued_at,
  (select max(tenant) from {steps} where job_id = job.id) as tenant,
  case
  when (start.value #>> '{mark,xid}')::xid8 < pg_snapshot_xmin(pg_current_snapshot()) then (start.value #>> '{mark,lastId}')::bigint end as final_id
  from restart_job as job
  left join lateral ( select started_at, value from {steps} where job_id = job.id and kind = 'start' limit 1 ) as start on true
  where job.status = 'queued'
),
restart_consumed as materialized (
  select job.job_id,
  job.final_id,
  job.tenant,
  listed.*,
  coalesce((job.value -> 'taken' -> listed.name ->> 'upTo')::bigint, 0) as up_to
  from restart_previous as job
  cross join lateral (
    select name, array_agg(id order by id) as ids, max(id) as last_id
    from (
      select key as name, jsonb_array_elements_text(value -> 'ids')::bigint as id
      from jsonb_each(job.value -> 'taken')
      union
      select jsonb_build_array(step.message, step.key)::text, message_id
      from {steps} as step
      where step.job_id = job.job_id
      and message_id is not null
      and coalesce((job.received -> step.name)::boolean, step.ended_at < job.continued_at)
    ) as taken
    group by name
  ) as listed
),
restart_compacted as materialized (
  select job_id,
  name,
  ids,
  case
  when final_id is null then up_to
  else greatest(
    up_to,
    least(
      final_id,
      last_id,
      (
        select min(id) - 1
        from (
          select id
          from {messages} as message
          where message.name = listed.name::jsonb ->> 0
          and message.key = listed.name::jsonb ->> 1
          and id > up_to
          and id < last_id
          and sent_at >= greatest(
            (select created_at from {jobs} where id = listed.job_id),
            (select started_at from {steps} where job_id = listed.job_id and kind = 'start')
          )
          and coalesce(listed.tenant = message.tenant, true) except
          select unnest(ids)
        ) as unread
      )
    )
  ) end as up_to
  from restart_consumed as listed
),
restart_deleted as (
  delete from {steps}
  where id = any(
    array(
      select step.id
      from restart_previous as job
      cross join lateral (select id from {steps} where job_id = job.job_id offset 0) as step
    )
  )
),
restart_started as (
  insert into {steps} (job_id, job_created_at, kind, name, started_at, ended_at, value)
  select job_id,
  created_at,
  'start',
  statement_timestamp()::text,
  coalesce(started_at, 'epoch'),
  statement_timestamp(),
  jsonb_build_object(
    'taken',
    coalesce(
      (
        select jsonb_object_agg(key, value)
        from jsonb_each(
          coalesce(job.value -> 'taken', '{}') || (
            select coalesce(
              jsonb_object_agg(name, jsonb_build_object( 'upTo', up_to, 'ids', array(select id from unnest(ids) as id where id > up_to) )),
              '{}'
            )
            from restart_compacted
            where job_id = job.job_id
          )
        )
        where coalesce((value #>> '{ids,-1}')::bigint, coalesce((value ->> 'upTo')::bigint, 0)) >= (select min(id) from {messages})
      ),
      '{}'
    ),
    'mark',
    case
    when job.final_id is null
    and (job.value #>> '{mark,xid}')::xid8 < pg_current_xact_id() then job.value -> 'mark'
    else jsonb_build_object('xid', pg_current_xact_id()::text, 'lastId', (select coalesce(max(id), 0) from {messages})) end
  )
  from restart_previous as job
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then case job.status
        when 'cancelled' then 'was_cancelled'
        else 'settled' end
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $restart_versions::text::int[])[width_bucket(id, (select $restart_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $restart_claimed_us::text::float8[])[width_bucket(id, (select $restart_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($restart_ids::text::bigint[]) as item(id)
    where (select count(*) from restart_job) < $restart_count::int and item.id not in (select id from restart_job)
    union all
    select id, status
    from restart_job
    where not status = 'queued'
  ) as item
)
select tagged_row
from unsettled

with remove_item as materialized (
  select ctid
  from only {jobs}
  where id = any($remove_ids::text::bigint[])
  and lease_version = (select $remove_versions::text::int[])[width_bucket(id, (select $remove_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $remove_claimed_us::text::float8[])[width_bucket(id, (select $remove_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  for update skip locked
),remove_job as (
  delete from only {jobs} as job
  where ctid = any(array(select ctid from remove_item))
  returning id,
  name,
  coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key,
  input_hash,
  keep_key_ms,
  result,
  status,
  queue,
  ordering_key,
  freed_key,
  attempts,
  created_at,
  started_at,
  finished_at,
  outcome,
  locked_by,
  tags,
  tag_hashes
),
remove_job_entry as (
  insert into {journal} (
    id,
    queue,
    name,
    idempotency_key,
    ordering_key,
    attempts,
    created_at,
    started_at,
    finished_at,
    outcome,
    worker,
    tags,
    tag_hashes
  )
  select id,
  queue,
  name,
  coalesce(idempotency_key, freed_key),
  ordering_key,
  attempts,
  created_at,
  started_at,
  coalesce(finished_at, statement_timestamp()),
  coalesce(outcome, 'done'),
  $journal_worker::text,
  tags,
  tag_hashes
  from remove_job
  on conflict (id) do update
  set id = -1 - floor(random() * 4503599627370496::float8)::bigint, reused_id = excluded.id
  returning reused_id
),
remove_job_later_entry as (
  insert into {journal} (
    id,
    queue,
    name,
    idempotency_key,
    ordering_key,
    attempts,
    created_at,
    started_at,
    finished_at,
    outcome,
    worker,
    tags,
    tag_hashes
  )
  select id,
  queue,
  name,
  coalesce(idempotency_key, freed_key),
  ordering_key,
  attempts,
  created_at,
  started_at,
  coalesce(finished_at, statement_timestamp()),
  coalesce(outcome, 'done'),
  $journal_worker::text,
  tags,
  tag_hashes
  from remove_job
  where id in (select reused_id from remove_job_entry where reused_id is not null)
),
unsettled as (
  select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row
  from (
    select item.id,
    coalesce(
      (
        select case
        when not passes_fence then 'lost'
        when not job.status = 'running' then 'settled'
        when passes_fence then 'busy'
        else 'lost' end
        from (
          select status,
          lease_version = (select $remove_versions::text::int[])[width_bucket(id, (select $remove_first_ids::text::bigint[]))]
          and started_at = 'epoch'::timestamptz + (select $remove_claimed_us::text::float8[])[width_bucket(id, (select $remove_first_ids::text::bigint[]))] * interval '1 microsecond' as passes_fence
          from {jobs}
          where id = item.id
        ) as job
      ),
      'gone'
    ) as reason
    from unnest($remove_ids::text::bigint[]) as item(id)
    where (select count(*) from remove_job) < $remove_count::int and item.id not in (select id from remove_job)
  ) as item
)
select tagged_row
from unsettled

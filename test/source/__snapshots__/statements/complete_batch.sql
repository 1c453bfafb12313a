with completed as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null
  where id = any((select $batch_ids::text::bigint[])::bigint[])
  and lease_version = (select $batch_versions::text::int[])[width_bucket(id, (select $batch_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $batch_claimed_us::text::float8[])[width_bucket(id, (select $batch_first_ids::text::bigint[]))] * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id
)
select
where (
  case pg_xact_status($xid::text::xid8)
  when 'aborted' then 'drizzle_queue: rolled back'
  else (select case count(*) when $count::int then 't' else 'drizzle_queue: lease lost' end from completed) end
)::boolean

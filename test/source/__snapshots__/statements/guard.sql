with done as (
  update {jobs} as job
  set status = 'done',
  outcome = 'done',
  finished_at = statement_timestamp(),
  lease_until = null,
  locked_by = null
  where id = $id::bigint
  and lease_version = $version::int
  and started_at = 'epoch'::timestamptz + $claimed_us::float8 * interval '1 microsecond'
  and status = 'running'
  and lease_until > statement_timestamp()
  returning id
)
select
where (
  case pg_xact_status($xid::text::xid8)
  when 'aborted' then 'drizzle_queue: rolled back'
  else coalesce((select 't' from done), 'drizzle_queue: lease lost') end
)::boolean

with locked_row as materialized (
  select id
  from {jobs}
  where id = any($ids::text::bigint[])
  and finished_at is null
  and lease_version = ($versions::text::int[])[array_position($ids::text::bigint[], id)]
  for no key update skip locked
) update {jobs} as job
set cut_off_at = case
when id <> all($progressed::text::bigint[]) then least(
  (
    select min(noted_at)
    from (values (case when cut_off_at >= available_at then cut_off_at end), (unshifted_at)) as note (noted_at)
    where (select id from {steps} where job_id = job.id and kind = 'step' and ended_at > noted_at limit 1) is null
  ),
  started_at
) end,
released_at = case
when id <> all($progressed::text::bigint[])
and (
  select min(noted_at)
  from (values (case when cut_off_at >= available_at then cut_off_at end), (unshifted_at)) as note (noted_at)
  where (select id from {steps} where job_id = job.id and kind = 'step' and ended_at > noted_at limit 1) is null
) < started_at then started_at
else released_at end,
first_due_at = case
when id <> all($progressed::text::bigint[])
and (
  select min(noted_at)
  from (values (case when cut_off_at >= available_at then cut_off_at end), (unshifted_at)) as note (noted_at)
  where (select id from {steps} where job_id = job.id and kind = 'step' and ended_at > noted_at limit 1) is null
) < started_at then coalesce(
  case
  when released_at between available_at
  and greatest(available_at, statement_timestamp()) then first_due_at end,
  greatest(available_at, created_at)
)
else first_due_at end,
unshifted_at = case
when not (id <> all($progressed::text::bigint[])) then null
else unshifted_at end
where id = any(array(select id from locked_row))
returning id::text as id, cut_off_at < started_at as repeated

-- count_children
select null::text as id, null::text as total, null::text as open
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  select parent.id::text as id, counted.total::text as total, counted.open::text as open
  from unnest($ids::text::bigint[]) as parent(id)
  cross join lateral (
    select sum((step.children ->> 'count')::int) as total,
    sum(
      case
      when ended_at is not null then 0
      when children -> 'range' is not null then (
        select count(*)
        from ( select id from {jobs} as child where child.parent_id = step.id and finished_at is null) as open
      )
      else (
        select count(*)
        from (
          select unfinished_job.id, unfinished_job.status
          from rows
          from (unnest((step.children ->> 'ids')::bigint[]), jsonb_array_elements_text(step.children -> 'keys')) with ordinality as listed(id, key, ordinal)
          cross join lateral (
            select id, status
            from {jobs}
            where id = listed.id
            and (
              parent_id = step.id
              or (
                name = (select step.children ->> 'name')
                and listed.key is not null
                and coalesce(idempotency_key = listed.key, length(input_hash) > 0)
              )
            ) is true
            and finished_at is null
            limit 1
          ) as unfinished_job
        ) as open
      ) end
    ) as open
    from {steps} as step
    where job_id = parent.id
    and children is not null
    and started_at >= (select created_at from {jobs} where id = parent.id limit 1)
    having bool_or(ended_at is null)
  ) as counted
) as uncompiled
limit 1000000

-- may_count_children
select has_column_privilege($steps::text, 'id', 'select')
and has_column_privilege($steps::text, 'job_id', 'select')
and has_column_privilege($steps::text, 'children', 'select')
and has_column_privilege($steps::text, 'started_at', 'select')
and has_column_privilege($steps::text, 'ended_at', 'select')
and has_column_privilege($jobs::text, 'created_at', 'select')
and has_column_privilege($jobs::text, 'finished_at', 'select')
and has_column_privilege($jobs::text, 'parent_id', 'select')
and has_column_privilege($jobs::text, 'input_hash', 'select') as may_count

-- write_progress
with reported as materialized (select $reports::text::jsonb as by_id),
locked as materialized (
  select id
  from {jobs}
  where id = any($report_ids::text::bigint[])
  and finished_at is null
  and lease_version = (select $report_versions::text::int[])[width_bucket(id, (select $report_first_ids::text::bigint[]))]
  and started_at = 'epoch'::timestamptz + (select $report_claimed_us::text::float8[])[width_bucket(id, (select $report_first_ids::text::bigint[]))] * interval '1 microsecond'
  for no key update skip locked
),
written as (
  update {jobs} as job
  set progress = (
    select coalesce(case when not report ? 'run' then job.progress end, '{}') || report || case
    when report ? 'steps' then jsonb_build_object('stepsAtMs', date_part('epoch', statement_timestamp()) * 1000::float8)
    else '{}' end
    from (select (select by_id from reported) -> job.id::text as report) as own
  )
  where id = any(array(select id from locked))
)
select string_agg(id::text, ',') as skipped
from {jobs}
where id = any($report_ids::text::bigint[])
and finished_at is null
and lease_version = (select $report_versions::text::int[])[width_bucket(id, (select $report_first_ids::text::bigint[]))]
and started_at = 'epoch'::timestamptz + (select $report_claimed_us::text::float8[])[width_bucket(id, (select $report_first_ids::text::bigint[]))] * interval '1 microsecond'
and id not in (select id from locked)

-- find_unserved_jobs
with recursive pair as (
  (
    select queue, priority
    from {jobs}
    where finished_at is null and blockers = 0
    order by queue, priority
    limit 1
  )
  union all
  select next.queue, next.priority
  from pair
  cross join lateral (
    select queue, priority
    from {jobs}
    where finished_at is null and blockers = 0 and (queue, priority) > (pair.queue, pair.priority)
    order by queue, priority
    limit 1
  ) as next
)
select pair.queue, job.name
from pair
cross join lateral (
  select name, lease_until
  from {jobs}
  where queue = pair.queue and priority = pair.priority and finished_at is null and blockers = 0
  order by available_at, id
  limit 100
) as job
where pair.queue <> all($queues::text::text[]) and job.name = any($names::text::text[])
group by pair.queue, job.name
having bool_or(job.lease_until > statement_timestamp()) is not true
and not exists (
  select
  from {workers}
  where seen_at > statement_timestamp() - interval '30 seconds'
  and pair.queue = any(queues)
  and job.name = any(names)
)
and not exists (select from {controls} where queue = pair.queue and paused_at is not null)

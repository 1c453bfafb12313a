-- Read-only queries that show what the queue is doing.

-- Queue length and age.
-- This query counts the due jobs of each queue, and gives the age of the oldest. Unlike
-- admin.countJobs, it reads all of them.
select queue, count(*) as due, extract(epoch from now() - min(greatest(available_at, created_at))) as oldest_seconds
from queue_jobs
where finished_at is null and blockers = 0 and lease_until is null and available_at <= now() and isfinite(available_at)
group by queue order by queue;

-- Delayed and waiting jobs.
select id, name, fair_key, waits_for, available_at
from queue_jobs where status = 'queued' and available_at > now();

-- Blocked ordering keys.
-- This query lists the ordering keys with the most blocked jobs, each with the job that blocks it.
select head.queue, head.ordering_key, head.id, head.name, head.status, head.attempts, head.last_error, count(*) as waiting,
  head.available_at as due_at
from queue_jobs as head join queue_jobs as job using (queue, ordering_key)
where head.finished_at is null and head.blockers = 0 and job.finished_at is null and job.blockers = 1
group by head.id order by waiting desc limit 20;

-- Jobs that crash their workers.
select id, name, attempts, expired_leases, last_error from queue_jobs
where finished_at is null and expired_leases >= 2;

-- The sessions whose current or latest statement is one of the queue's.
select pid, state, wait_event, substring(query from 'drizzle-queue:(\w+)') as statement
from pg_stat_activity where query like '/* drizzle-queue:%';

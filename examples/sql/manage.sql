-- Statements that manage jobs from psql. Do not run the whole file: copy one statement, and change
-- its id or name.

-- Cancel a queued job.
update queue_jobs set status = 'cancelled', outcome = 'cancelled', finished_at = now() where id = 1 and status = 'queued';

-- Request cancellation of a running job.
update queue_jobs set cancel_requested_at = now() where id = 1 and status = 'running';

-- Requeue a job.
-- Use the command line instead if the job has steps, a parent, an ordering key or a limit key.
-- Requeueing a debounced job with SQL may restore stale data.
update queue_jobs set status = 'queued', outcome = null, finished_at = null, attempts = 0, expired_leases = 0, cancel_requested_at = null,
  started_at = null, locked_by = null, available_at = now(), waits_for = null, start_by = null
where id = 1 and status in ('failed', 'cancelled');

-- Pause a queue. Workers notice a pause or a resume within ten seconds.
insert into queue_controls (queue, paused_at) values ('mails', now())
on conflict (queue) do update set paused_at = excluded.paused_at where queue_controls.paused_at is null;

-- Resume a queue.
delete from queue_controls where queue = 'mails';

-- Pause a schedule.
update queue_schedules set paused_at = now() where name = 'nightly' and paused_at is null;

-- Resume a schedule.
update queue_schedules set paused_at = null, last_due_at = greatest(last_due_at, date_trunc('milliseconds', now()))
where name = 'nightly' and paused_at is not null;

-- Delete a schedule. First remove it from your code.
delete from queue_schedules where name = 'nightly';

-- Reset a rate limit.
-- This statement forgets the recent starts of a queue, so that its window begins again.
update queue_limits set starts = '[]' where queue = 'payments';

-- Expire old idempotency keys.
-- This statement expires up to a thousand keys that are older than 90 days. Workers then delete
-- them. Repeat it until it updates no rows.
update queue_processed_keys set expires_at = processed_at + interval '90 days'
where id = any(array(select id from queue_processed_keys where expires_at is null and processed_at < now() - interval '90 days' limit 1000));

-- abort_enqueue
select open,
case
when open then (
  'drizzle-queue: IDEMPOTENCY_CONFLICT, the job with this idempotency key is being cancelled, but is still running. Enqueue again once it has ended. To restart a running job, replace keepKey with debounce: { key, cancelsRunning: true }' || left(open::text, 0)
)::integer::text end as error
from (select extract(epoch from transaction_timestamp())::text = $began::text as open) as fence

-- read_cancellations
select id::text as id
from {jobs}
where id = any($ids::text::bigint[]) and (cancel_requested_at is not null or status = 'cancelled')

-- forget
delete from {workers}
where id = any(
  array( select id from {workers} where seen_at < statement_timestamp() - interval '1 hour' for update skip locked )
)

-- register
insert into {workers} as worker (id, queues, names, cancel_names, poll_interval_ms, waiting, started_at, seen_at)
values (
  $worker,
  $queues::text::text[],
  $names::text::text[],
  $cancel_names::text::text[],
  $poll_interval_ms::int,
  $waiting::boolean,
  statement_timestamp(),
  statement_timestamp()
)
on conflict (id) do update
set queues = excluded.queues, waiting = excluded.waiting, seen_at = excluded.seen_at
returning exists (select from pg_listening_channels() as channel where channel = $channel) as is_listening,
(
  select json_agg(queue)::text
  from {controls}
  where paused_at is not null and queue = any($served::text::text[])
) as paused

-- unregister
delete from {workers}
where id = $worker

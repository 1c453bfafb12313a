-- read_journal_0
select round(extract(epoch from finished_at) * 1000000) || '_' || id as place,
json_build_object(
  'id',
  job_id,
  'name',
  name,
  'queue',
  queue,
  'idempotencyKey',
  idempotency_key,
  'orderingKey',
  ordering_key,
  'outcome',
  outcome,
  'attempts',
  attempts,
  'createdAt',
  extract(epoch from created_at) * 1000,
  'startedAt',
  extract(epoch from started_at) * 1000,
  'finishedAt',
  extract(epoch from finished_at) * 1000,
  'worker',
  worker
)::text as entry
from (
  (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    coalesce(reused_id, id) as job_id,
    worker
    from {journal}
    where finished_at is not null
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null and outcome = 'done'
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null and outcome = 'failed'
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null and outcome = 'cancelled'
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
) as ended
order by finished_at desc, id desc
limit $limit::int + 1

-- read_journal_1_id_key_beforeMs_after
select round(extract(epoch from finished_at) * 1000000) || '_' || id as place,
json_build_object('id', job_id, 'name', name, 'queue', que … 324 characters as in read_journal_0)::text as entry
from (
  (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    coalesce(reused_id, id) as job_id,
    worker
    from {journal}
    where finished_at is not null
    and name = $name0::text
    and (id = $id::bigint or (id < 0 and reused_id = $id::bigint))
    and idempotency_key = $key::text
    and finished_at < to_timestamp($beforeMs::float8 / 1000)
    and (finished_at, id) < (
      'epoch'::timestamptz + split_part($after::text, '_', 1)::bigint * interval '1 microsecond',
      split_part($after::text, '_', 2)::bigint
    )
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null
    and outcome = 'done'
    and name = $name0::text
    and id = $id::bigint
    and idempotency_key = $key::text
    and finished_at < to_timestamp($beforeMs::float8 / 1000)
    and (finished_at, id) < ('epoch'::timestamptz + split_part($after … 132 characters as in read_journal_1_id_key_beforeMs_after)
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null
    and outcome = 'failed'
    and name = $name0::text
    and id = $id::bigint
    and idempotency_key = $key::text
    and finished_at < to_timestamp($beforeMs::float8 / 1000)
    and (finished_at, id) < ('epoch'::timestamptz + split_part($after … 132 characters as in read_journal_1_id_key_beforeMs_after)
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
  union all (
    select id,
    name,
    queue,
    idempotency_key,
    ordering_key,
    outcome,
    attempts,
    created_at,
    started_at,
    finished_at,
    id,
    locked_by
    from {jobs}
    where finished_at is not null
    and outcome = 'cancelled'
    and name = $name0::text
    and id = $id::bigint
    and idempotency_key = $key::text
    and finished_at < to_timestamp($beforeMs::float8 / 1000)
    and (finished_at, id) < ('epoch'::timestamptz + split_part($after … 132 characters as in read_journal_1_id_key_beforeMs_after)
    order by finished_at desc, id desc
    limit $limit::int + 1
  )
) as ended
order by finished_at desc, id desc
limit $limit::int + 1

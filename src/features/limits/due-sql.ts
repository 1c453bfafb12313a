/** Tells drains and resting workers when limits and holds let a job start. */
import { HELD } from "../../engine/claim/request.js";
import type { DuePiece } from "../../engine/next-due.js";
import { NEVER } from "../../row/states.js";
import { instantOf, keyLimit, limitOfQueue, useOfKey } from "./key-sql.js";
import { type ClaimLimit, limitValues, runningOf, startsOf } from "./sql.js";

/** When each queue may start another job. A worker that knows no limit for the limit keys of a queue goes by the stored one. */
const queueLimit = `
  queue_limit as materialized (
    select served.queue, code.overridden, limited.running, limited.pending_key_starts,
      coalesce(code.per_key, limited.max_per_key) as per_key,
      case when code.per_key is null then limited.max_key_starts else code.key_starts end as key_starts,
      case when code.per_key is null then limited.key_per_ms else code.key_per_ms end as key_per_ms,
      greatest(
        (select max(held_until) from (${HELD}) as hold where hold.queue = served.queue),
        (select min(lease_until) ${runningOf("limited")} having count(*) >= given.max_running),
        (select ${instantOf("counts_from + given.per_ms * 1000")}
          from (${startsOf("limited")}) as start
          -- A start in the future is from before somebody put the server's clock back.
          where given.max_starts is not null and ${instantOf("at")} <= statement_timestamp()
          order by counts_from desc offset given.max_starts - 1 limit 1)
      ) as opens_at
    from served
    left join json_to_recordset($limits::text::json) as code (
      limited text, overridden text, max_running int, max_starts int, per_ms bigint, per_key int, key_starts int, key_per_ms bigint
    ) on code.limited = served.queue
    left join {limits} as limited on limited.queue = served.queue
    cross join lateral (${limitOfQueue("code.overridden", ["code.max_running", "code.max_starts", "code.per_ms"])}) as given
  )`;

const KEY_LIMIT = keyLimit({
  queue: "queue_limit.queue",
  overridden: "queue_limit.overridden",
  inCode: ["queue_limit.per_key", "queue_limit.key_starts", "queue_limit.key_per_ms"],
  pending: "queue_limit.pending_key_starts",
});

/** When each limit key that has no room may start another job, as one object: jobs look their limit key up in it. */
const fullKeys = `
  full_keys as materialized (
    select jsonb_object_agg(name, opens_at) filter (where opens_at is not null) as opens_at from (
      select array[queue_limit.queue, known.key]::text as name,
        greatest(${instantOf("use.opens_us")}, case when known.running >= use.max_running then known.lease_until end) as opens_at
      from queue_limit cross join lateral (${KEY_LIMIT}) as key_limit
      cross join lateral (
        select key, count(lease_until) as running, min(lease_until) as lease_until from (
          select fair_key as key, lease_until ${runningOf("queue_limit")} and fair_key is not null
          union all select limit_key, null from {limits} where limit_key > '' and of_queue = queue_limit.queue
          union all select jsonb_object_keys(key_limit.pending), null
        ) as used group by key
      ) as known
      cross join lateral (${useOfKey("key_limit", "known.key")}) as use
      where queue_limit.per_key is not null
      offset 0
    ) as key
  )`;

/** When the limits and holds of queues and of limit keys let jobs start. If no limit for its limit key is known, a job never starts. */
export const limitsDue = (limits: readonly ClaimLimit[]): DuePiece => ({
  ctes: `${queueLimit}, ${fullKeys}`,
  queueOpensAt: "(select opens_at from queue_limit where queue = served.queue)",
  jobOpensAt: `case
    when fair_key is null then null
    when queue in (select queue from queue_limit where per_key is null) then ${NEVER}
    else ((select opens_at from full_keys) ->> array[queue, fair_key]::text)::timestamptz
  end`,
  values: { limits: JSON.stringify(limits.map(limitValues)) },
});

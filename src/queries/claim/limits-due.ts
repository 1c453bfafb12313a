import { hasLiveLease, NEVER } from "../../row/states.js";
import { integerList, textList } from "../list-literals.js";
import type { DuePiece } from "../next-due.js";
import type { ClaimLimit } from "./claim-within-limit.js";
import { startsOf } from "./pending-starts.js";

const runningOf = (row: string): string => `
  from {jobs}
  where id = any(array(select jsonb_array_elements_text(${row}.running)::bigint)) and ${hasLiveLease()}`;

/** When each queue may start another job. A worker that knows no limit for the keys of a queue goes by the stored one. */
const queueLimit = `
  queue_limit as materialized (
    select queue, coalesce(given.per_key, limited.max_per_key) as per_key, limited.running, greatest(
      (select min(lease_until) ${runningOf("limited")} having count(*) >= given.running),
      (select 'epoch'::timestamptz + (counts_from + given.per_ms * 1000) * interval '1 microsecond'
        from (${startsOf("limited")}) as start
        -- A start in the future is from before somebody put the server's clock back.
        where given.starts is not null and 'epoch'::timestamptz + at * interval '1 microsecond' <= statement_timestamp()
        order by counts_from desc offset given.starts - 1 limit 1)
    ) as opens_at
    from served
    left join unnest(
      $limited::text::text[], $most_running::text::int[], $most_starts::text::int[], $per_ms::text::bigint[], $per_key::text::int[]
    ) as given (queue, running, starts, per_ms, per_key) using (queue)
    left join {limits} as limited using (queue)
  )`;

/** When each limit key that has no room may start another job, as one object: jobs look their key up in it. */
const fullKeys = `
  full_keys as materialized (
    select jsonb_object_agg(queue_limit.queue || ' ' || key.fair_key, key.opens_at) as opens_at
    from queue_limit cross join lateral (
      select fair_key, min(lease_until) as opens_at ${runningOf("queue_limit")} and fair_key is not null
      group by fair_key having count(*) >= queue_limit.per_key
    ) as key
  )`;

/** When the limits of queues and of limit keys let jobs start. If no limit for its key is known, a job never starts. */
export const limitsDue = (limits: readonly ClaimLimit[]): DuePiece => ({
  ctes: `${queueLimit}, ${fullKeys}`,
  queueOpensAt: "(select opens_at from queue_limit where queue = served.queue)",
  jobOpensAt: `case
    when fair_key is null then null
    when queue in (select queue from queue_limit where per_key is null) then ${NEVER}
    else ((select opens_at from full_keys) ->> (queue || ' ' || fair_key))::timestamptz
  end`,
  values: {
    limited: textList(limits.map(({ queue }) => queue)),
    most_running: integerList(limits.map(({ running }) => running)),
    most_starts: integerList(limits.map(({ starts }) => starts)),
    per_ms: integerList(limits.map(({ perMs }) => perMs)),
    per_key: integerList(limits.map(({ perKey = null }) => perKey)),
  },
});

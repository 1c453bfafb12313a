/**
 * Adds limits and throttles to the query that finds when the next job can start. `drain()` and
 * workers with `letDatabaseSleep` use that query.
 */
import { pgTextArray } from "../../db/statements/statement.js";
import { THROTTLED_QUEUES_SQL } from "../../engine/claim/request.js";
import type { NextDueFragment } from "../../engine/next-due.js";
import { NEVER_DUE } from "../../row/states.js";
import { type ClaimLimit, limitValues } from "./claim-limit.js";
import {
  defaultKeyLimitSql,
  keyUsageSql,
  queueLimitSql,
  toTimestampSql,
} from "./effective-limit-sql.js";
import { fromRunningJobs, jobStartTimesSql } from "./queue-row-sql.js";

/**
 * Computes when the limits allow each of the worker's queues to start another job. If the worker
 * has no `perKey` limit for a queue, it uses the one that other workers stored in the database.
 */
const QUEUE_LIMIT_CTE = `
  queue_limit as materialized (
    select served.queue, code.overridden, limited.running, limited.pending_key_starts,
      coalesce(code.per_key, limited.max_per_key) as per_key,
      case when code.per_key is null then limited.max_key_starts else code.key_starts end as key_starts,
      case when code.per_key is null then limited.key_per_ms else code.key_per_ms end as key_per_ms,
      greatest(
        (select max(held_until) from (${THROTTLED_QUEUES_SQL}) as throttle where throttle.queue = served.queue),
        (select min(lease_until) ${fromRunningJobs("limited")} having count(*) >= effective.max_running),
        (select ${toTimestampSql("counts_from + effective.per_ms * 1000")}
          from (${jobStartTimesSql("limited")}) as start
          -- Ignore starts in the future, which remain after the clock is set back.
          where effective.max_starts is not null and ${toTimestampSql("at")} <= statement_timestamp()
          order by counts_from desc offset effective.max_starts - 1 limit 1)
      ) as opens_at
    from served
    left join json_to_recordset($limits::text::json) as code (
      limited text, overridden text, max_running int, max_starts int, per_ms bigint, per_key int, key_starts int, key_per_ms bigint
    ) on code.limited = served.queue
    left join {limits} as limited on limited.queue = served.queue
    cross join lateral (${queueLimitSql("code.overridden", ["code.max_running", "code.max_starts", "code.per_ms"])}) as effective
  )`;

const DEFAULT_KEY_LIMIT_SQL = defaultKeyLimitSql({
  queue: "queue_limit.queue",
  overridden: "queue_limit.overridden",
  declared: ["queue_limit.per_key", "queue_limit.key_starts", "queue_limit.key_per_ms"],
  pending: "queue_limit.pending_key_starts",
});

/** One jsonb map from each (queue, key) without capacity to when it may start another job. */
const SATURATED_KEYS_CTE = `
  saturated_keys as materialized (
    select jsonb_object_agg(name, opens_at) filter (where opens_at is not null) as opens_at from (
      select array[queue_limit.queue, active_key.key]::text as name,
        greatest(${toTimestampSql("key_usage.available_us")}, case when active_key.running >= key_usage.max_running then active_key.lease_until end) as opens_at
      from queue_limit cross join lateral (${DEFAULT_KEY_LIMIT_SQL}) as key_defaults
      cross join lateral (
        select key, count(lease_until) as running, min(lease_until) as lease_until from (
          select fair_key as key, lease_until ${fromRunningJobs("queue_limit")} and fair_key is not null
          union all select limit_key, null from {limits} where limit_key > '' and of_queue = queue_limit.queue
          union all select jsonb_object_keys(key_defaults.pending), null
        ) as used group by key
      ) as active_key
      cross join lateral (${keyUsageSql("key_defaults", "active_key.key")}) as key_usage
      where queue_limit.per_key is not null
      offset 0
    ) as key
  )`;

const HAS_LIMIT_KEY = "fair_key is not null";

/** Adds the delays caused by limits to the query that finds when the next job can start. */
export const limitsDueFragment = (limits: readonly ClaimLimit[]): NextDueFragment => ({
  probe: {
    name: "queue_limits",
    onTables: `(select count(*) > 0 from (${THROTTLED_QUEUES_SQL}) as throttle)`,
    // The fragment for limit keys reads this one's CTE.
    onJob: `${HAS_LIMIT_KEY}${limits.length > 0 ? " or queue in (select unnest($limited::text::text[]))" : ""}`,
  },
  ctes: QUEUE_LIMIT_CTE,
  queueAvailableAt: "(select opens_at from queue_limit where queue = level.queue)",
  values: {
    limits: JSON.stringify(limits.map(limitValues)),
    limited: pgTextArray(limits.map(({ queue }) => queue)),
  },
});

/** A job with a limit key can never start if no `perKey` limit is known for its queue. */
export const KEY_LIMITS_DUE_FRAGMENT: NextDueFragment = {
  probe: { name: "key_limits", onJob: HAS_LIMIT_KEY },
  ctes: SATURATED_KEYS_CTE,
  jobAvailableAt: `case
    when fair_key is null then null
    when queue in (select queue from queue_limit where per_key is null) then ${NEVER_DUE}
    else ((select opens_at from saturated_keys) ->> array[queue, fair_key]::text)::timestamptz
  end`,
};

/**
 * Stores the start times of rate-limited keys, and prunes expired starts and throttles (ADR 0053).
 *
 * A claim records its starts as pending in the queue's row (see `../confirm-sql.ts`). When they are
 * confirmed or their deadline passes, they move to the key's own row, so each start writes that row
 * only once.
 *
 * Invariant: a key's starts are written only by a statement that locks and updates the queue's row.
 * A statement that locks the queue's row and finds it unchanged therefore sees all of them.
 */
import type { Executor } from "../../../db/executor.js";
import { statement } from "../../../db/statements/statement.js";
import type { TableNames } from "../../../db/table-names.js";
import { epochMicrosSql } from "../../../row/fence.js";
import { NOW_US, startsInWindowSql, toTimestampSql } from "../effective-limit-sql.js";

/**
 * A rate-limited job returns to the queue if its handler is not called this soon after the claim.
 * This also bounds how long a crashed worker's claimed jobs count as about to start.
 */
export const JOB_START_TIMEOUT_MS = 5_000;

const CLOCK_US = epochMicrosSql("clock_timestamp()");

/**
 * SQL for the time by which the handlers of the claimed jobs must be called. It counts from the
 * current time rather than the statement's start, since a claim may be slow.
 */
export const JOB_START_DEADLINE_US = `${CLOCK_US} + ${JOB_START_TIMEOUT_MS * 1_000}`;

const ROWS_OF_LIMIT_KEY_SQL =
  "{limits} where limit_key = final_key_starts.key and of_queue = $limited::text";

/**
 * Moves job start times from the queue's row to the rows of their limit keys. A start moves once
 * the worker has confirmed the handler call, or the deadline for that call has passed.
 * `$unused_by_key` counts the jobs that never ran, for each claim being confirmed.
 *
 * @param condition SQL that is true if the statement also applies {@link setPendingKeyStarts}.
 */
export const storeKeyStartsCtes = (condition: string): string => `
  earlier_key_starts as materialized (
    select *, unused is not null or counts_from = call_by as is_final from (
      -- Reading the clock under the lock keeps each key's starts sorted.
      select start.*, least(call_by, (select ${CLOCK_US} from queue_state)) as counts_from,
        (select $unused_by_key::text::jsonb) -> at::text as unused
      from queue_state cross join jsonb_to_recordset(pending_key_starts) as start (at bigint, call_by bigint, key text, number int, per_ms bigint)
    ) as start
  ),
  final_key_starts as materialized (
    select key, max(per_ms) as per_ms, array_agg(counts_from order by counts_from) as starts
    from earlier_key_starts cross join pg_catalog.generate_series(1, number - coalesce((unused ->> key)::int, 0))
    where is_final and ${condition}
    group by key
  ),
  key_rows as materialized (
    select key, per_ms,
      (select ${startsInWindowSql("max(key_starts)", `(select ${NOW_US})`, "final_key_starts.per_ms")} from ${ROWS_OF_LIMIT_KEY_SQL}) || starts as starts,
      -- If pruning has locked the key's row, insert a new one instead of waiting.
      (select ctid from ${ROWS_OF_LIMIT_KEY_SQL} and held_until is null limit 1 for no key update skip locked) as row_version
    from final_key_starts
  ),
  updated_key_rows as (
    update {limits} as stored set key_starts = key_rows.starts, per_ms = key_rows.per_ms
    from key_rows where stored.ctid = key_rows.row_version and stored.ctid = any(array(select row_version from key_rows))
  ),
  inserted_key_rows as (
    insert into {limits} (queue, of_queue, limit_key, key_starts, per_ms)
    select gen_random_uuid()::text, $limited::text, key, starts, per_ms from key_rows where row_version is null
  )`;

/**
 * The `set` clause for `pending_key_starts`, which lists the claimed jobs whose handler calls are
 * not confirmed yet. Drops confirmed and timed-out entries, and adds new ones.
 *
 * @param started A CTE with `key` and `per_ms` for each rate-limited job that the statement leases.
 */
export const setPendingKeyStarts = (started?: string): string => `
  pending_key_starts = (
    select coalesce(jsonb_agg(start), '[]') from (
      select at, call_by, key, number, per_ms from earlier_key_starts where not is_final
      ${started === undefined ? "" : `union all select (select ${NOW_US}), (select ${JOB_START_DEADLINE_US}), key, count(*), min(per_ms) from ${started} group by key`}
    ) as start
  )`;

/**
 * Expired throttles, and key rows whose last start is outside the rate window. A queue's last
 * throttle stays for a while, since it tells `listProblems` why the queue has a backlog.
 */
const EXPIRED_LIMIT_ROWS_SQL = `
  select ctid from {limits} as expired where limit_key is not null
    and coalesce(held_until, ${toTimestampSql("key_starts[cardinality(key_starts)] + per_ms::bigint * 1000")}) < statement_timestamp()
    and (limit_key <> '' or held_until < statement_timestamp() - interval '15 minutes' or exists (
      select from {limits} where limit_key = '' and held_until > expired.held_until and of_queue = expired.of_queue))`;

export const HAS_EXPIRED_ROWS_SQL = `exists (${EXPIRED_LIMIT_ROWS_SQL})`;

const PAGE_SIZE = 1_000;

const PRUNE_LIMITS = statement(
  "prune_limits",
  `
  with pruned as (
    delete from {limits} where ctid = any(array(${EXPIRED_LIMIT_ROWS_SQL} limit ${PAGE_SIZE} for update skip locked)) returning 1
  )
  select count(*) = ${PAGE_SIZE} as has_more from pruned`,
);

/** Deletes expired rows from the limits table. */
export async function pruneLimits(
  executor: Executor,
  tables: TableNames,
  isStopped: () => boolean,
): Promise<void> {
  let hasMore = true;
  while (hasMore && !isStopped())
    hasMore = (await executor.run(PRUNE_LIMITS(tables)))[0]?.["has_more"] === true;
}

/**
 * Stores the starts of the limit keys that have a rate, and prunes them with the holds that have ended (ADR 0053).
 *
 * A claim notes its starts in the queue's row, where they are *pending* like those of the queue (`sql.ts`). Once they are
 * confirmed, or their handlers may no longer be called, they move to the rows of their limit keys. So a start writes that row once.
 *
 * Invariant: only a statement that holds the queue's row and changes it writes the starts of a limit key. So whoever holds
 * that row unchanged has seen all of them.
 */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { microsecondsOf } from "../../row/fence.js";
import { instantOf, inWindow, NOW_US } from "./key-sql.js";

/** A worker gives a job back if it could not call its handler for so long after the claim. A dead worker's starts are pending for as long. */
export const CALL_WITHIN_MS = 5_000;

const CLOCK_US = microsecondsOf("clock_timestamp()");

/** SQL for the latest call of a claim's handlers. That time begins when the claim ends, since a scan may take long. */
export const CALL_BY_US = `${CLOCK_US} + ${CALL_WITHIN_MS * 1_000}`;

const ROWS_OF_KEY = "{limits} where limit_key = decided.key and of_queue = $limited::text";

/**
 * The parts that move starts from `present.pending_key_starts` to the rows of their limit keys. `$unused_of_keys` has an entry
 * for each confirmed claim.
 *
 * @param condition Whether the statement also writes {@link pendingKeyStarts} to the queue's row.
 */
export const storeKeyStartsParts = (condition: string): string => `
  pending as materialized (
    select *, unused is not null or counts_from = call_by as is_decided from (
      -- The clock is read under the lock, so the starts of a key ascend.
      select start.*, least(call_by, (select ${CLOCK_US} from present)) as counts_from,
        (select $unused_of_keys::text::jsonb) -> at::text as unused
      from present cross join jsonb_to_recordset(pending_key_starts) as start (at bigint, call_by bigint, key text, number int, per_ms bigint)
    ) as start
  ),
  decided as materialized (
    select key, max(per_ms) as per_ms, array_agg(counts_from order by counts_from) as starts
    from pending cross join pg_catalog.generate_series(1, number - coalesce((unused ->> key)::int, 0))
    where is_decided and ${condition}
    group by key
  ),
  key_row as materialized (
    select key, per_ms,
      (select ${inWindow("max(key_starts)", `(select ${NOW_US})`, "decided.per_ms")} from ${ROWS_OF_KEY}) || starts as starts,
      -- A row that is being pruned is not waited for. Its limit key gets a new one.
      (select ctid from ${ROWS_OF_KEY} and held_until is null limit 1 for no key update skip locked) as row_version
    from decided
  ),
  changed_key_row as (
    update {limits} as stored set key_starts = key_row.starts, per_ms = key_row.per_ms
    from key_row where stored.ctid = key_row.row_version and stored.ctid = any(array(select row_version from key_row))
  ),
  new_key_row as (
    insert into {limits} (queue, of_queue, limit_key, key_starts, per_ms)
    select gen_random_uuid()::text, $limited::text, key, starts, per_ms from key_row where row_version is null
  )`;

/**
 * The assignment to `pending_key_starts` after those parts.
 *
 * @param started A table with `key` and `per_ms` of each job that the statement starts within a rate.
 */
export const pendingKeyStarts = (started?: string): string => `
  pending_key_starts = (
    select coalesce(jsonb_agg(start), '[]') from (
      select at, call_by, key, number, per_ms from pending where not is_decided
      ${started === undefined ? "" : `union all select (select ${NOW_US}), (select ${CALL_BY_US}), key, count(*), min(per_ms) from ${started} group by key`}
    ) as start
  )`;

/** The holds that have ended, and the rows whose last start has left its window. */
const OLD_ROWS = `
  select ctid from {limits} where limit_key is not null
    and coalesce(held_until, ${instantOf("key_starts[cardinality(key_starts)] + per_ms::bigint * 1000")}) < statement_timestamp()`;

const FIND_OLD_LIMITS = statement("find_old_limits", `select exists (${OLD_ROWS}) as is_found`);

const PAGE_SIZE = 1_000;

const PRUNE_LIMITS = statement(
  "prune_limits",
  `
  with pruned as (
    delete from {limits} where ctid = any(array(${OLD_ROWS} limit ${PAGE_SIZE} for update skip locked)) returning 1
  )
  select count(*) = ${PAGE_SIZE} as has_more from pruned`,
);

/** Deletes the rows of the limits table that no longer count. It looks first, so a role without such rows needs no grant to delete. */
export async function pruneLimits(
  executor: Executor,
  tables: TableNames,
  isStopped: () => boolean,
): Promise<void> {
  let hasMore = (await executor.run(FIND_OLD_LIMITS(tables)))[0]?.["is_found"] === true;
  while (hasMore && !isStopped())
    hasMore = (await executor.run(PRUNE_LIMITS(tables)))[0]?.["has_more"] === true;
}

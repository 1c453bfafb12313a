/**
 * SQL for batch handlers: the statements with which `commit` locks and completes jobs, and the
 * filter that lets a worker claim extra jobs to fill its batches.
 */
import type { Executor } from "../../db/executor.js";
import { ASSERT_PASS_SQL, assertFailSql } from "../../db/statements/sql-assert.js";
import { readIntegers, statement, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import {
  type ClaimExtension,
  DEFAULT_PREFETCH_RULE,
  type PrefetchRule,
} from "../../engine/claim/request.js";
import { BATCH_RETRY_SQL } from "../../engine/claim/result.js";
import {
  ALREADY_PROCESSED,
  assertGuardSql,
  type CommittingAttempt,
  getGuardReason,
  IDEMPOTENCY_COLUMNS,
  insertProcessedKeysSql,
  LEASE_LOST,
} from "../../engine/commit/commit-sql.js";
import { type Attempt, batchFenceSql, batchFenceValues } from "../../row/fence.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import { setDone } from "../../row/transitions.js";

/**
 * Matches the running jobs of a batch whose lease is still valid. The subquery hides the ids from
 * the planner, which would otherwise estimate the selectivity of each.
 */
const IS_LEASED_SQL = `id = any((select $batch_ids::text::bigint[])::bigint[]) and ${batchFenceSql("batch")}
  and ${hasStatus("running")} and ${hasLiveLease()}`;

const LOCK_BATCH = statement(
  "lock_batch",
  `
  with batch as materialized (
    select id from {jobs} where ${IS_LEASED_SQL}
    -- No "skip locked": a lease renewal locks rows briefly, and their jobs must not be omitted.
    order by id for no key update
  )
  select string_agg(id::text, ',') as ids from batch`,
);

/**
 * Locks the jobs that are still leased to this worker, in the app's transaction.
 *
 * @returns The locked ids. No other worker can claim these jobs until the transaction ends, even if
 * their leases expire.
 */
export async function lockBatch(
  executor: Executor,
  tables: TableNames,
  items: readonly Attempt[],
): Promise<ReadonlySet<number>> {
  const [row] = await executor.run(LOCK_BATCH(tables, batchFenceValues("batch", items)));
  return new Set(readIntegers(row?.["ids"]));
}

/**
 * SQL for an error message that lists the completed jobs whose idempotency keys had already been
 * processed. Null if there are none.
 */
const DUPLICATE_KEYS_ERROR_SQL = `
  (select ${assertFailSql(`${ALREADY_PROCESSED} `)} || string_agg(id::text, ',') from completed
    where idempotency_key is not null and id not in (select job_id from recorded))`;

const ASSERT_ALL_DONE_SQL = `(select case count(*) when $count::int then ${ASSERT_PASS_SQL} else ${assertFailSql(LEASE_LOST)} end from completed)`;

const SET_RESULT_AND_PROGRESS_SQL = `,
  result = coalesce((select $results::text::jsonb) -> id::text, result),
  progress = coalesce((select $progress::text::jsonb) -> id::text, progress)`;

/**
 * Marks all jobs of a batch done, or raises an error. If `isFull` is true, it also stores their
 * idempotency keys, results and progress.
 */
const COMPLETE_BATCH = statementByShape(
  (isFull: boolean) => (isFull ? "complete_batch_fully" : "complete_batch"),
  (isFull) => `
  with completed as (
    update {jobs} as job
    set ${setDone()} ${isFull ? SET_RESULT_AND_PROGRESS_SQL : ""}
    where ${IS_LEASED_SQL}
    returning id${isFull ? `, ${IDEMPOTENCY_COLUMNS}, result` : ""}
  )
  ${isFull ? `, recorded as (${insertProcessedKeysSql("completed")})` : ""}
  select where ${assertGuardSql(isFull ? `coalesce(${DUPLICATE_KEYS_ERROR_SQL}, ${ASSERT_ALL_DONE_SQL})` : ASSERT_ALL_DONE_SQL)}`,
  "complete_batch",
);

/**
 * Either every job was completed, or the statement raised an error and the transaction cannot
 * commit.
 */
export interface CompleteBatchResult {
  readonly isComplete: boolean;
  /** Ids of the jobs whose idempotency keys were already processed. */
  readonly alreadyProcessedIds: readonly number[];
}

/**
 * Completes the jobs that {@link lockBatch} locked in the same transaction, and records their
 * idempotency keys.
 */
export async function completeBatch(
  executor: Executor,
  tables: TableNames,
  items: readonly CommittingAttempt[],
  processedKeysMs: number | null,
): Promise<CompleteBatchResult> {
  const progressEntries = items.flatMap(({ id, progress }) => (progress ? [[id, progress]] : []));
  const results = items.flatMap(({ id, result }) => (result === null ? [] : `"${id}":${result}`));
  const isFull =
    progressEntries.length + results.length > 0 ||
    items.some(({ hasIdempotencyKey }) => hasIdempotencyKey);
  const values = {
    ...batchFenceValues("batch", items),
    count: items.length,
    results: `{${results.join(",")}}`,
    progress: JSON.stringify(Object.fromEntries(progressEntries)),
    processed_keys_ms: processedKeysMs,
    xid: executor.transactionId ?? null,
  };
  try {
    await executor.run(COMPLETE_BATCH(tables, isFull, values));
    return { isComplete: true, alreadyProcessedIds: [] };
  } catch (error) {
    const [, ids] = getGuardReason(error).split(`${ALREADY_PROCESSED} `);
    return { isComplete: false, alreadyProcessedIds: readIntegers(ids) };
  }
}

/**
 * Lets a claim that prefetches any new job take the rejected jobs of a batch too, or they would
 * come back only a few at a time. It reads the errors of every retry, so other workers omit it.
 */
export const PREFETCH_REJECTED: ClaimExtension = {
  name: "rejoining",
  prefetch: {
    ...DEFAULT_PREFETCH_RULE,
    rowFilter: `(attempts = 0 or expired_leases = 0 and ${BATCH_RETRY_SQL} is not null)
    and attempts < max_attempts - 1`,
  },
};

/** SQL for the maximum batch size of the current row's handler. Null for a single-job handler. */
const BATCH_SIZE_SQL = "((select $batch_sizes::text::jsonb) ->> name)::int";

/**
 * Lets a worker claim more jobs than it has free handler slots, since a whole batch runs in one
 * slot. Only jobs that can run in a batch are claimed this way.
 *
 * Each job name is capped at one batch per free slot. The query's `limit` alone is not enough,
 * since it allows for the largest batch size. Jobs with a smaller batch size would pile up in this
 * worker while other workers are idle.
 */
export const BATCH_PREFETCH_RULE: PrefetchRule = {
  columns: ", name",
  rowFilter: `(attempts = 0 and last_error is null or ${BATCH_RETRY_SQL} is not null)
    and attempts < max_attempts - 1 and expired_leases = 0 and ${BATCH_SIZE_SQL} is not null`,
  crossRowFilter: (found, { free }) => ` and id not in (
    select id from (
      select id, name, row_number() over (partition by name order by nth) as nth_of_name from (
        select id, name, row_number() over () as nth
        from ${found} as candidate where may_wait
      ) as candidate
    ) as candidate
    where nth_of_name > greatest(${free}, 1) * ${BATCH_SIZE_SQL}
  )`,
};

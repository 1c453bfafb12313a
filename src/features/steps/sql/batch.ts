/**
 * Building blocks for step statements that batch the requests of many jobs. Each request (an
 * "item") is fenced separately and gets its own result.
 *
 * Invariant: only the attempt that has the job's lease can write a step. The job row stays locked
 * until the step is committed, so no other worker can claim the job in between.
 */

import type { Executor, Row } from "../../../db/executor.js";
import {
  BATCH_FULL,
  type BatchResults,
  MAX_BATCH_ITEMS,
  ROW_LOCKED,
} from "../../../db/statements/batcher.js";
import { pgIntArray, type Values } from "../../../db/statements/statement.js";
import type { TableNames } from "../../../db/table-names.js";
import { type Attempt, fenceSql } from "../../../row/fence.js";
import { hasLiveLease, hasStatus } from "../../../row/states.js";
import { childCountSql, IS_PENDING_WAIT } from "../../../row/steps.js";

/** One attempt's request in a batched statement. */
export interface StepRequest {
  readonly attempt: Attempt;
}

/** Sends a batched statement. An item's result is undefined if its attempt has lost the lease. */
export type BatchQuery<Item, Result> = (
  executor: Executor,
  tables: TableNames,
  items: readonly Item[],
) => Promise<BatchResults<Result | undefined>>;

/**
 * Builds the `item` CTE: one row per request, with its ordinal `nth` and `job_id`.
 * {@link attemptParams} supplies the parameters.
 *
 * @param columns Extra columns, as name and SQL type. Each is bound as an array parameter of the
 * same name.
 * @param limit SQL for the maximum number of items to process. The others get no result row.
 */
export function batchItemCte(columns: Readonly<Record<string, string>>, limit?: string): string {
  const all = { job_id: "bigint", version: "int", claimed_us: "float8", ...columns };
  const lists = Object.entries(all).map(([name, type]) => `$${name}::text::${type}[]`);
  return `
  item as materialized (
    select * from unnest(${lists.join(", ")}) with ordinality as item(${Object.keys(all).join(", ")}, nth)
    ${limit === undefined ? "" : `where nth <= (${limit})`}
  )`;
}

export const attemptParams = (requests: readonly StepRequest[]): Values => ({
  job_id: pgIntArray(requests.map(({ attempt }) => attempt.id)),
  version: pgIntArray(requests.map(({ attempt }) => attempt.leaseVersion)),
  claimed_us: pgIntArray(requests.map(({ attempt }) => attempt.claimedUs)),
});

/**
 * SQL for how many of a batch's requests one statement should process. It adds up the size of each
 * job's rows in `table`, in request order, and stops once the total reaches `limit`.
 *
 * @param size SQL for the size of a row.
 * @param filter SQL condition for the rows to include.
 */
export const batchLimitSql = (
  limit: number,
  size: string,
  filter = "true",
  table = "{steps} as step",
): string => `
  with recursive fitting as (
    select 1 as nth, 0::bigint as before
    union all
    select nth + 1, before + (
      select coalesce(sum(${size}), 0) from ${table}
      where job_id = (select $job_id::text::bigint[])[nth] and ${filter}
    )
    from fitting where before < ${limit} and nth < (select cardinality($job_id::text::bigint[]))
  )
  select max(nth) from fitting where before < ${limit}`;

/**
 * SQL for how many jobs of a batch one statement should check for finished waits. Jobs are included
 * until they together wait for `MAX_BATCH_ITEMS` child jobs, messages and sleeps.
 */
export const JOBS_PER_WAIT_CHECK_SQL = batchLimitSql(
  MAX_BATCH_ITEMS,
  `coalesce(${childCountSql("step")}, 1)`,
  IS_PENDING_WAIT,
);

/**
 * SQL condition: the job has not been claimed again since the attempt that made this request.
 * `item` is the request's row in the batch.
 */
export const IS_CLAIM_CURRENT = `id = item.job_id and ${fenceSql("item.version", "item.claimed_us")}`;

const IS_STILL_LEASED = `${IS_CLAIM_CURRENT} and ${hasStatus("running")} and ${hasLiveLease()}`;

/**
 * CTEs that lock the job row of each `item`:
 *
 * - `lock_result`: every item. `rejection` is null on success, `locked` if another transaction
 *   has the row lock, and `lost` if the lease is lost.
 * - `locked_job`: the items that may write, with their job's `created_at` and `is_cancelled`.
 *
 * Locked rows are skipped, so that one job cannot block the whole batch.
 */
export const LOCK_JOBS_CTES = `
  lock_result as materialized (
    select item.*, job.*,
      -- A scalar subquery with a limit: "exists" may be planned as a hash of the whole table.
      case when job.created_at is null then coalesce((select 'locked' from {jobs} where ${IS_STILL_LEASED} limit 1), 'lost') end as rejection
    from item left join lateral (
      select created_at, cancel_requested_at is not null as is_cancelled, attempts > 1 or expired_leases > 0 as has_failures
      from {jobs} where ${IS_STILL_LEASED}
      for no key update skip locked
    ) as job on true
  ),
  locked_job as not materialized (select * from lock_result where rejection is null)`;

/**
 * CTE that resets the attempt counters of the locked jobs. For a job with steps, only failures
 * since the last finished step count toward `maxAttempts`.
 */
export const resetAttemptsCte = (hasProgress = "true"): string => `
  attempts_reset as (
    update {jobs} as job
    set attempts = 1, expired_leases = 0
    where id = any(array(select job_id from locked_job where has_failures and ${hasProgress}))
  )`;

/**
 * Splits the rows of a batched statement into one result per item. A result is undefined if the
 * attempt has lost its lease.
 *
 * @param read Converts the rows of one item.
 */
export function readBatchResults<Result>(
  count: number,
  rows: readonly Row[],
  read: (rows: readonly [Row, ...Row[]]) => Result,
): BatchResults<Result | undefined> {
  const byItem = Array.from({ length: count }, (): Row[] => []);
  for (const row of rows) byItem[Number(row["nth"]) - 1]?.push(row);
  return byItem.map((itemRows) => {
    if (itemRows[0] === undefined) return BATCH_FULL;
    if (itemRows[0]["rejection"] === "locked") return ROW_LOCKED;
    return itemRows[0]["rejection"] === "lost" ? undefined : read(itemRows as [Row, ...Row[]]);
  });
}

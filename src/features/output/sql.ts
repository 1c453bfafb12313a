/**
 * The statements with which workers write, load and prune the output table.
 *
 * Invariant: a run inserts output only while it has locked the job's row and the job has not been
 * claimed again. A job's output rows therefore become visible in (lease version, row number) order,
 * and a later run sees all rows of earlier runs.
 */

import type { Executor } from "../../db/executor.js";
import {
  BATCH_FULL,
  type BatchResults,
  MAX_BATCH_CHARS,
  ROW_LOCKED,
} from "../../db/statements/batcher.js";
import {
  pgTextArray,
  readIntegers,
  readJson,
  statement,
  statementByShape,
} from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { OrphanSweepPage } from "../../engine/prune/orphans.js";
import { type Attempt, fenceSql, fenceValues } from "../../row/fence.js";
import { belongsToCurrentJob } from "../../row/steps.js";
import {
  attemptParams,
  batchItemCte,
  batchLimitSql,
  IS_CLAIM_CURRENT,
  type StepRequest,
} from "../steps/sql/batch.js";

/**
 * A row of the output table. Its `chunks` replace the job's output from index `from` on. If `from`
 * is null, the row has only log lines or metadata. All strings are JSON.
 */
export interface OutputRow {
  readonly from: number | null;
  readonly count: number;
  readonly isCut: boolean;
  readonly chunks: string | null;
  readonly log: string | null;
  readonly notes: string | null;
}

/** The pending output rows of one run, written atomically. */
export interface OutputBatch {
  readonly attempt: Attempt;
  readonly rows: readonly (OutputRow & { readonly number: number })[];
  /**
   * True if these rows replace the output rows of the job's earlier runs, which are then deleted.
   */
  readonly isCompaction: boolean;
}

/**
 * `cancelled`: the rows were stored, and the job has a cancel request. `lost`: the lease is lost,
 * and nothing was stored.
 */
export type FlushResult = "stored" | "cancelled" | "lost";

/**
 * Matches the job's row only if no later attempt has claimed it. Does not check the status, because
 * a handler may log after its commit.
 */
const IS_CURRENT_ATTEMPT_SQL = `id = item.id and ${fenceSql("item.version", "item.claimed_us")}`;

/** A run's first row names the tenant, because output and logs outlive the job's row. */
const NOTES_WITH_TENANT_SQL = `
      case when number = 0 and tag is not null and (notes is null or notes = '{"tenant":null}')
        then '{"tenant":' || to_json(tag)::text || '}' else notes end`;

/**
 * Stores the buffered output of several jobs.
 *
 * 1. `flushing`: lock each job's row, unless the job has been claimed again.
 * 2. `written`: insert the output rows of the locked jobs.
 * 3. `replaced`: if a job's output was compacted, delete the rows of its previous runs.
 * 4. Report each job that is cancelled, is locked by another transaction, or has lost its lease.
 */
const WRITE_OUTPUT = statementByShape<boolean>(
  (isInTransaction) => (isInTransaction ? "write_output_in_transaction" : "write_output"),
  (isInTransaction) => `
  with flushing as materialized (
    select item.*, job.*
    from jsonb_to_recordset($items::text::jsonb) as item(nth int, id bigint, version int, claimed_us float8, flushed jsonb, replaces boolean)
    left join lateral (
      select created_at, tags ->> 'tenant' as tag, cancel_requested_at is not null as is_cancelled
      from {jobs} where ${IS_CURRENT_ATTEMPT_SQL}
      -- The app's transaction can wait for the lock, because that delays no other job.
      for no key update ${isInTransaction ? "" : "skip locked"}
    ) as job on true
  ),
  written as (
    insert into {output} (job_id, job_created_at, written_at, lease_version, number, chunks_from, chunk_count, is_cut, chunks, log, notes)
    select id, created_at, statement_timestamp(), version, number, "from", count, "isCut", chunks, log, ${NOTES_WITH_TENANT_SQL}
    from flushing, jsonb_to_recordset(flushed) as entry(number int, "from" int, count int, "isCut" boolean, chunks text, log text, notes text)
    where created_at is not null
    -- A conflict means that the row is being resent after a lost response.
    on conflict (job_id, job_created_at, lease_version, number) do nothing
  ),
  replaced as (
    delete from {output} where id = any(array(
      select old.id from flushing cross join lateral (
        select id from {output} where job_id = flushing.id and job_created_at = flushing.created_at and lease_version < version offset 0
      ) as old
      where replaces
    ))
  )
  select nth, case when is_cancelled then 'cancelled'
    -- A scalar subquery with a limit: "exists" may be planned as a hash of the whole table.
    else coalesce((select 'locked' from {jobs} where ${IS_CURRENT_ATTEMPT_SQL} limit 1), 'lost') end as result
  from flushing as item where is_cancelled is not false`,
  "write_output",
);

/** Writes the output rows of many runs in one statement. Idempotent. */
export async function writeOutput(
  executor: Executor,
  tables: TableNames,
  flushes: readonly OutputBatch[],
  isInTransaction = false,
): Promise<BatchResults<FlushResult>> {
  const items = flushes.map(({ attempt, rows, isCompaction }, nth) => ({
    ...fenceValues(attempt),
    nth,
    flushed: rows,
    replaces: isCompaction,
  }));
  const values = { items: JSON.stringify(items) };
  const rows = await executor.run(WRITE_OUTPUT(tables, isInTransaction, values));
  const results = new Map(rows.map(({ nth, result }) => [Number(nth), result]));
  return flushes.map((_, nth) => {
    const result = results.get(nth) ?? "stored";
    return result === "locked" ? ROW_LOCKED : (result as FlushResult);
  });
}

/** An output row written by an earlier run of the job. */
export interface StoredOutputRow extends Pick<OutputRow, "from" | "chunks" | "log" | "notes"> {
  /** True if the row predates the last restart or requeue that reset the job's steps. */
  readonly isBeforeStart: boolean;
}

/** The output rows and steps stored by a job's earlier runs. */
export interface OutputHistory {
  readonly rows: readonly StoredOutputRow[];
  /** Names of the job's recorded steps. Null if the job has neither steps nor waits. */
  readonly steps: readonly string[] | null;
}

/** SQL for the approximate size of an output row in the response. */
const ROW_BYTES_SQL =
  "100 + coalesce(octet_length(chunks), 0) + coalesce(octet_length(log), 0) + coalesce(octet_length(notes), 0)";

const LOAD_OUTPUT = statement(
  "load_output",
  `
  with ${batchItemCte({}, batchLimitSql(MAX_BATCH_CHARS, ROW_BYTES_SQL, "true", "{output}"))}
  select stored.steps, (
    select json_agg(json_build_object(
      'from', chunks_from, 'chunks', chunks, 'log', log, 'notes', notes,
      'isBeforeStart', (written_at < stored.restarted_at) is true
    ) order by lease_version, number)::text
    from {output} where job_id = item.job_id and job_created_at = (select created_at from {jobs} where ${IS_CLAIM_CURRENT} limit 1)
  ) as earlier
  from item cross join lateral (
    select max(ended_at) filter (where kind = 'start') as restarted_at,
      case when bool_or(kind <> 'start') then coalesce(json_agg(name) filter (where kind = 'step'), '[]')::text end as steps
    from {steps} as step where job_id = item.job_id and ${belongsToCurrentJob("step", "item.job_id")}
  ) as stored
  order by nth`,
);

/**
 * Loads the output rows and recorded step names of several jobs' earlier runs. Once the response
 * reaches its size limit, the remaining jobs are left for the next batch.
 */
export async function loadOutput(
  executor: Executor,
  tables: TableNames,
  loads: readonly StepRequest[],
): Promise<BatchResults<OutputHistory>> {
  const rows = await executor.run(LOAD_OUTPUT(tables, attemptParams(loads)));
  return loads.map((_, nth) => {
    const row = rows[nth];
    return row
      ? { rows: readJson(row["earlier"]) ?? [], steps: readJson(row["steps"]) }
      : BATCH_FULL;
  });
}

/**
 * Looks up the table by oid in the catalog, so a missing table or grant cannot abort a transaction.
 */
const MAY_USE_OUTPUT = statement(
  "may_use_output",
  `
  select bool_and(has_table_privilege(to_regclass($table::text)::oid, privilege)) as allowed
  from unnest($privileges::text::text[]) as privilege`,
);

/**
 * Returns true if the output table exists and the current role has all the given privileges on it.
 */
export async function hasOutputPrivileges(
  executor: Executor,
  tables: TableNames,
  ...privileges: readonly ("select" | "delete")[]
): Promise<boolean> {
  const values = { table: tables.output, privileges: pgTextArray(privileges) };
  const [row] = await executor.run(MAY_USE_OUTPUT(tables, values));
  return row?.["allowed"] === true;
}

/** Limits on the jobs examined and the rows deleted by one prune statement. */
export const JOBS_PER_PRUNE = 2_000;
const MAX_PRUNED_ROWS = 10_000;

/** A deleted job's output is kept until its last row is this old, so that readers can finish. */
export const PRUNE_GRACE_MS = 600_000;

const nextJobWithOutputSql = (condition: string): string =>
  `select job_id, job_created_at from {output} where ${condition} order by job_id, job_created_at limit 1`;

const BELONGS_TO_JOB_SQL = "job_id = writer.job_id and job_created_at = writer.job_created_at";

const PRUNE_OUTPUT = statement(
  "prune_output",
  `
  -- A loose index scan over job ids, since one job may have thousands of rows.
  with recursive writer as (
    select 1 as nth, * from (${nextJobWithOutputSql("job_id > $after::bigint")}) as first
    union all
    select nth + 1, later.* from writer
    cross join lateral (${nextJobWithOutputSql("(job_id, job_created_at) > (writer.job_id, writer.job_created_at)")}) as later
    where nth < ${JOBS_PER_PRUNE}
  ),
  deleted as (
    delete from {output} where id = any(array(
      select old.id from writer cross join lateral (select id from {output} where ${BELONGS_TO_JOB_SQL} offset 0) as old
      where (select created_at from {jobs} where id = writer.job_id limit 1) is distinct from writer.job_created_at
        and (
          select written_at from {output} where ${BELONGS_TO_JOB_SQL} order by lease_version desc, number desc limit 1
        ) < statement_timestamp() - interval '${PRUNE_GRACE_MS} milliseconds'
      limit ${MAX_PRUNED_ROWS}
    ))
    returning id
  )
  select (select job_id::text from writer where nth = ${JOBS_PER_PRUNE}) as last, (select count(*) from deleted)::int as deleted,
    (select job_id from {output} order by job_id desc limit 1)::text as max`,
);

/** Deletes the output of deleted jobs, examining one page of job ids greater than `after`. */
export async function pruneOutput(
  executor: Executor,
  tables: TableNames,
  after: number,
): Promise<OrphanSweepPage> {
  const [row] = await executor.run(PRUNE_OUTPUT(tables, { after }));
  const deleted = Number(row?.["deleted"]);
  const next = deleted === MAX_PRUNED_ROWS ? after : (readIntegers(row?.["last"])[0] ?? null);
  return { next, max: Number(row?.["max"]), deleted };
}

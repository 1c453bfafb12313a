/**
 * SQL for the guard (the last statement of a `commit` transaction, which completes the job or
 * aborts the transaction) and for recording processed idempotency keys.
 */
import type { Executor } from "../../db/executor.js";
import {
  ASSERT_PASS_SQL,
  assertFailSql,
  assertionReason,
  assertSql,
} from "../../db/statements/sql-assert.js";
import { statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { FailJob } from "../../errors.js";
import { keyOutcomeSql } from "../../row/deleted-key.js";
import { type Attempt, FENCE, fenceValues } from "../../row/fence.js";
import { RELEASED_KEY_RETENTION, RELEASED_KEY_SQL } from "../../row/outcome-sql.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import { setDone } from "../../row/transitions.js";
import type { StoredProgress } from "../../row/types.js";

/**
 * The job columns that {@link insertProcessedKeysSql} needs in addition to `id` and `result`. A job
 * that a restart has taken the key from can still succeed, and a caller may wait for its result.
 */
export const IDEMPOTENCY_COLUMNS =
  "name, coalesce(idempotency_key, case when keep_key_ms = 0 then freed_key end) as idempotency_key, input_hash, keep_key_ms";

/**
 * The conflict clause of an insert into the processed keys table, aliased `processed`. It overwrites
 * a key that has expired, or whose work was never done.
 */
export const OVERWRITE_EXPIRED_KEY_SQL = `
  on conflict (name, idempotency_key) do update
  set job_id = excluded.job_id, input_hash = excluded.input_hash, result = excluded.result,
    processed_at = excluded.processed_at, expires_at = excluded.expires_at,
    deleted_outcome = excluded.deleted_outcome, deleted_job_id = excluded.deleted_job_id
  where processed.expires_at <= statement_timestamp() or ${keyOutcomeSql("processed.")} <> 'done'`;

/**
 * Builds the insert that records the idempotency keys of completed jobs.
 *
 * `source` is a table expression with the id, {@link IDEMPOTENCY_COLUMNS} and result of the jobs
 * that the same statement completed after checking their leases. A `keepKey` record expires
 * `RELEASED_KEY_RETENTION` after its key becomes reusable. Other records expire after
 * `$processed_keys_ms`, or never if that is null.
 *
 * An expired record is overwritten. A live record is left unchanged and returns no row. The insert
 * can block only on a concurrent insert of the same key, which no two unfinished jobs share.
 */
export const insertProcessedKeysSql = (source: string): string => `
  insert into {processedKeys} as processed (name, idempotency_key, job_id, input_hash, result, processed_at, expires_at)
  select name, case when keep_key_ms = 0 then ${RELEASED_KEY_SQL} else idempotency_key end, id, input_hash, result, statement_timestamp(),
    statement_timestamp() + coalesce(
      keep_key_ms::float8 * interval '1 millisecond' + ${RELEASED_KEY_RETENTION}, $processed_keys_ms::float8 * interval '1 millisecond'
    )
  from ${source} where idempotency_key is not null
  ${OVERWRITE_EXPIRED_KEY_SQL}
  returning job_id`;

/** The attempt that a commit completes. */
export interface CommittingAttempt extends Attempt {
  /** Whether the job may have an idempotency key to record. */
  readonly hasIdempotencyKey: boolean;
  /** The result as JSON text, or null. */
  readonly result: string | null;
  /** The progress that the handler last reported. */
  readonly progress?: StoredProgress | undefined;
}

/**
 * The result of the check that precedes COMMIT:
 *
 * - `leased`: the lease was valid, so the job was marked done.
 * - `lost`: the lease has expired, or the job no longer belongs to this attempt.
 * - `already_processed`: the job's idempotency key was already recorded as processed.
 */
export type LeaseCheckResult = "leased" | "lost" | "already_processed";

/**
 * The last statement before COMMIT in the app's transaction. If the lease is still valid, it
 * completes the job and records its idempotency key.
 */
export interface CommitGuard {
  /**
   * Checks the lease and completes the job. Any result other than `leased` means that the check
   * failed and aborted the transaction.
   */
  run(executor: Executor, attempt: CommittingAttempt): Promise<LeaseCheckResult>;
}

/** The reasons for which the check just before COMMIT can abort a handler's transaction. */
export const LEASE_LOST = "lease lost";
export const ALREADY_PROCESSED = "already processed";
const ROLLED_BACK = "rolled back";

/**
 * The condition of a guard, which raises an error unless `verdict` passes and the transaction `$xid`
 * has not been rolled back. After a raw ROLLBACK the guard would autocommit, without the app's writes.
 * A raw COMMIT passes, since a retry would repeat them.
 */
export const assertGuardSql = (verdict: string): string =>
  assertSql(
    `case pg_xact_status($xid::text::xid8) when 'aborted' then ${assertFailSql(ROLLED_BACK)} else ${verdict} end`,
  );

/**
 * Returns the reason for which a guard has raised this error.
 *
 * @throws the error itself if the guard did not raise it.
 * @throws {FailJob} after a raw ROLLBACK. Later writes may have autocommitted, and must not repeat.
 */
export function getGuardReason(error: unknown): string {
  const reason = assertionReason(error);
  if (reason === undefined) throw error;
  if (reason !== ROLLED_BACK) return reason;
  throw new FailJob(
    "A commit's callback sent ROLLBACK, which undid its writes, so the commit failed. Throw to roll back the whole commit, or use tx.transaction() to undo only a part.",
  );
}

/**
 * Selects the optional writes of the statement that checks the lease before COMMIT. They are left
 * out when possible, because each adds planning and execution time.
 */
interface CommitGuardVariant {
  readonly recordsKey: boolean;
  /** Whether the statement stores a result or a progress report. */
  readonly hasResultOrProgress: boolean;
}

const SET_RESULT_AND_PROGRESS =
  ", result = coalesce($result::text::jsonb, result), progress = coalesce($progress::text::jsonb, progress)";

const ASSERT_KEY_RECORDED = `case when idempotency_key is null or exists (select from recorded) then ${ASSERT_PASS_SQL} else ${assertFailSql(ALREADY_PROCESSED)} end`;

const GUARD = statementByShape(
  ({ recordsKey, hasResultOrProgress }: CommitGuardVariant) =>
    `guard${recordsKey ? "_with_key" : ""}${hasResultOrProgress ? "_storing" : ""}`,
  ({ recordsKey, hasResultOrProgress }) => `
  with done as (
    update {jobs} as job
    set ${setDone()}${hasResultOrProgress ? SET_RESULT_AND_PROGRESS : ""}
    where id = $id::bigint and ${FENCE} and ${hasStatus("running")} and ${hasLiveLease()}
    returning id${recordsKey ? `, ${IDEMPOTENCY_COLUMNS}, result` : ""}
  )
  -- Record the key after the job. Otherwise an attempt frozen in between would block other writers
  -- of the key.
  ${recordsKey ? `, recorded as (${insertProcessedKeysSql("done")})` : ""}
  select where ${assertGuardSql(`coalesce((select ${recordsKey ? ASSERT_KEY_RECORDED : ASSERT_PASS_SQL} from done), ${assertFailSql(LEASE_LOST)})`)}`,
  "guard",
);

/** @param keyTtlMs How long processed idempotency keys are kept. Null means forever. */
export function createCommitGuard(tables: TableNames, keyTtlMs: number | null = null): CommitGuard {
  return {
    async run(executor, attempt) {
      const { hasIdempotencyKey: recordsKey, result } = attempt;
      const progress = attempt.progress === undefined ? null : JSON.stringify(attempt.progress);
      const shape = { recordsKey, hasResultOrProgress: result !== null || progress !== null };
      const values = {
        ...fenceValues(attempt),
        result,
        progress,
        processed_keys_ms: keyTtlMs,
        xid: executor.transactionId ?? null,
      };
      try {
        await executor.run(GUARD(tables, shape, values));
        return "leased";
      } catch (error) {
        return getGuardReason(error) === LEASE_LOST ? "lost" : "already_processed";
      }
    },
  };
}

/** Finds out whether the running jobs that an enqueue has found are being cancelled (ADR 0054). */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { IS_STILL_OPEN_SQL, raiseErrorSql, runUndo } from "../../db/undo.js";
import type { InsertResults } from "../../enqueue/processed-status.js";
import { isQueueError } from "../../errors.js";
import type { NewJob } from "../../row/insert.js";
import { hasStatus } from "../../row/states.js";
import { BEING_CANCELLED_MESSAGE } from "./sql.js";

/** Includes jobs that have ended since the insert, since returning one would drop the new work. */
const READ_CANCELLATIONS = statement(
  "read_cancellations",
  `select id::text as id from {jobs}
  where id = any($ids::text::bigint[]) and (cancel_requested_at is not null or ${hasStatus("cancelled")})`,
);

const ABORT_ENQUEUE = statement(
  "abort_enqueue",
  `select open, case when open then ${raiseErrorSql(`IDEMPOTENCY_CONFLICT, ${BEING_CANCELLED_MESSAGE}`, "open")} end as error
  from (select ${IS_STILL_OPEN_SQL} as open) as fence`,
);

/** Not an `IDEMPOTENCY_CONFLICT`, because apps catch that and expect their COMMIT to succeed. */
function explainAbort(cause: unknown): never {
  if (isQueueError(cause)) throw cause;
  const reason = "The transaction was aborted to restore a replaced debounced job";
  throw new Error(`enqueueMany(): ${BEING_CANCELLED_MESSAGE}. ${reason}.`, { cause });
}

/**
 * Marks each `"while open"` job whose key's job is being cancelled as a conflict. The caller must
 * then delete the inserted jobs. That cannot restore a job that debouncing has replaced, so in that
 * case this aborts the transaction.
 */
export async function markCancellations(
  executor: Executor,
  tables: TableNames,
  jobs: readonly NewJob[],
  { results, began }: { readonly results: InsertResults; readonly began: string },
): Promise<InsertResults> {
  const ids = results.flatMap((result, at) =>
    result?.status === "running" && jobs[at]?.keepKeyMs === 0 ? [result.id] : [],
  );
  if (ids.length === 0) return results;
  const rows = await executor.run(READ_CANCELLATIONS(tables, { ids: pgIntArray(ids) }));
  if (rows.length === 0) return results;
  if (jobs.some((job, at) => job.maxDelayMs !== null && results[at]?.created === false))
    await runUndo(executor, ABORT_ENQUEUE(tables, { began })).catch(explainAbort);
  const cancelled = new Set(rows.map((row) => Number(row["id"])));
  return results.map((job) => (job && cancelled.has(job.id) ? { ...job, conflict: true } : job));
}

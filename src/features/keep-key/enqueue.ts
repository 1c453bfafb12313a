/** Finds out whether the running jobs that an enqueue has found are being cancelled (ADR 0054). */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import { JOBS_TABLE_NAME_SQL, type TableNames } from "../../db/table-names.js";
import type { InsertGuard } from "../../enqueue/insert-rows.js";
import type { InsertResults } from "../../enqueue/processed-status.js";
import type { NewJob } from "../../row/insert.js";
import { hasStatus } from "../../row/states.js";
import { MAY_READ_CANCELLATION_SQL } from "./sql.js";

/** Includes jobs that have ended since the insert, since returning one would drop the new work. */
const READ_CANCELLATIONS = statement(
  "read_cancellations",
  `select id::text as id from {jobs}
  where id = any($ids::text::bigint[]) and (cancel_requested_at is not null or ${hasStatus("cancelled")})`,
);

/**
 * Postpones a batch that meets a running `"while open"` job, if its writes could not be undone: it
 * would replace a debounced job, or the role may not delete. The result row then has `postponed`,
 * and the caller repeats the insert with `readsCancellation`.
 */
export function getPostponingGuards(jobs: readonly NewJob[]): readonly InsertGuard[] {
  if (jobs.length === 1 || !jobs.some((job) => job.keepKeyMs === 0)) return [];
  const isDebounced = jobs.some((job) => job.maxDelayMs !== null);
  const guard: InsertGuard = {
    name: "undoable",
    ctes: (newJobs) => `postponed as (
      select from ${isDebounced ? "listed" : "item"}
      where keep_key_ms = 0 and ${hasStatus("running", "known_")} and ${MAY_READ_CANCELLATION_SQL}
        and (${isDebounced ? "exists (select from waiting) or " : ""}exists (
          select from ${newJobs} and not has_table_privilege(${JOBS_TABLE_NAME_SQL}, 'delete')))
    )`,
    passesSql: "not exists (select from postponed)",
    resultColumns: "exists (select from postponed) as postponed",
    values: {},
  };
  return [guard];
}

/**
 * Marks each `"while open"` job whose key's job is being cancelled as a conflict. The caller must
 * then delete the inserted jobs.
 */
export async function markCancellations(
  executor: Executor,
  tables: TableNames,
  jobs: readonly NewJob[],
  results: InsertResults,
): Promise<InsertResults> {
  const ids = results.flatMap((result, at) =>
    result?.status === "running" && jobs[at]?.keepKeyMs === 0 ? [result.id] : [],
  );
  if (ids.length === 0) return results;
  const rows = await executor.run(READ_CANCELLATIONS(tables, { ids: pgIntArray(ids) }));
  const cancelled = new Set(rows.map((row) => Number(row["id"])));
  return results.map((job) => (job && cancelled.has(job.id) ? { ...job, conflict: true } : job));
}

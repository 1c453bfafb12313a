/**
 * Reads the status of jobs of which only a processed key remains. This is a statement of its own,
 * because as part of the insert, planning it would make every keyed enqueue a third slower.
 */
import type { Executor } from "../db/executor.js";
import { pgTextArray, statement } from "../db/statement.js";
import type { TableNames } from "../db/table-names.js";
import { grantedDeletedOutcomesSql } from "../row/deleted-key.js";
import type { InsertedJob, NewJob } from "../row/insert.js";
import type { JobState } from "../row/types.js";

const READ_DELETED_OUTCOMES = statement(
  "read_deleted_outcomes",
  `select ${grantedDeletedOutcomesSql("$names::text::text[]", "$keys::text::text[]")}::text as outcomes`,
);

/** An insert returns the status `processed` for a processed key. */
const isProcessed = (result: InsertedJob | undefined): result is InsertedJob =>
  (result?.status as string) === "processed";

/** Replaces the status `processed` with the job's outcome. Sends no SQL if no result has it. */
export async function resolveProcessedStatus(
  executor: Executor,
  tables: TableNames,
  jobs: readonly NewJob[],
  results: readonly (InsertedJob | undefined)[],
): Promise<readonly (InsertedJob | undefined)[]> {
  const found = jobs.filter((_, index) => isProcessed(results[index]));
  if (found.length === 0) return results;
  const names = pgTextArray(found.map(({ name }) => name));
  const keys = pgTextArray(found.map(({ idempotencyKey }) => idempotencyKey));
  const [row] = await executor.run(READ_DELETED_OUTCOMES(tables, { names, keys }));
  const outcomes: Record<number, JobState> | null = JSON.parse(String(row?.["outcomes"]));
  let place = 0;
  return results.map((result) =>
    isProcessed(result) ? { ...result, status: outcomes?.[++place] ?? "done" } : result,
  );
}

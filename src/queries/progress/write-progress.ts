import type { Executor } from "../../drizzle/executor.js";
import { isOpen } from "../../row/states.js";
import type { StoredProgress } from "../../tables/progress.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Attempt, fenceOfList, listValues } from "../fence.js";
import { readIntegers } from "../list-literals.js";
import { template } from "../template.js";

/** What a handler has reported of its job. */
export interface ReportedProgress extends Attempt {
  readonly progress: StoredProgress;
}

const isReported = `id = any($report_ids::text::bigint[]) and ${isOpen()} and ${fenceOfList("report")}`;

const text = `
  with reported as materialized (select $reports::text::jsonb as by_id),
  free as materialized (
    -- The worker's claims and outcomes must not wait behind a row that somebody has locked.
    select id from {jobs} where ${isReported} for no key update skip locked
  ),
  written as (
    update {jobs} as job set progress = (select by_id from reported) -> id::text
    where id = any(array(select id from free))
  )
  select string_agg(id::text, ',') as busy from {jobs}
  where ${isReported} and id not in (select id from free)`;

/**
 * Writes the progress of jobs. The column is in no index, so these updates are HOT.
 *
 * Invariant: a late worker writes nothing, since it does not pass the fence. A job that
 * waits, for a retry or in a step, still stands at the claim of its last attempt.
 *
 * @returns A function that answers the jobs whose rows were locked: they have to be written again.
 */
export function writeProgress(
  tables: TableNames,
): (executor: Executor, reports: readonly ReportedProgress[]) => Promise<readonly number[]> {
  const prepared = template("write_progress", text, tables);
  return async (executor, reports) => {
    // Of two attempts with one id, the later one has replaced the other.
    const latest = [...new Map(reports.map((report) => [report.id, report])).values()];
    const byId = Object.fromEntries(latest.map(({ id, progress }) => [id, progress]));
    const [row] = await executor.run(
      prepared.bind({ ...listValues("report", latest), reports: JSON.stringify(byId) }),
    );
    return readIntegers(row?.["busy"]);
  };
}

/** Reads a job together with the explanation of its state. Takes no locks. */

import { readJobDiagnostics } from "../../admin/explain/diagnostics-sql.js";
import { type Explanation, explainDone } from "../../admin/explain/explain-job.js";
import { explain } from "../../admin/explain/job-reasons.js";
import { type ByIdempotencyKey, toExecutor } from "../../feature-admin/arguments.js";
import type { AdminScope } from "../scope.js";
import { type JobRun, readJobRun } from "./job-run.js";

export interface JobReport extends JobRun {
  readonly reasons: readonly Explanation[];
}

/** Reads what the job's page and the `job` command show. Undefined if there is no such job. */
export async function readJobReport(
  { admin, db, tables }: AdminScope,
  selector: number | ByIdempotencyKey,
  maxValueBytes?: number,
): Promise<JobReport | undefined> {
  const id = typeof selector === "number" ? selector : (await admin.findJob(db, selector))?.id;
  const run = id === undefined ? undefined : await readJobRun({ db, tables }, id, maxValueBytes);
  if (run === undefined) return undefined;
  const { job, ...waits } = run;
  if (job.status === "done" && job.finishedAt !== null)
    return { job, ...waits, reasons: [explainDone(job.finishedAt)] };
  const executor = toExecutor("explainJob", db);
  const [found] = await readJobDiagnostics(executor, tables, [job.id], true);
  // The job may have changed meanwhile, so explain the state that is shown.
  const reasons = found ? await explain(executor, tables, { ...found, job, waits }) : [];
  return { job, ...waits, reasons };
}

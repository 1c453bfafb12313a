/** Reads a job together with the explanation of its state. Takes no locks. */
import { type ByIdempotencyKey, toExecutor } from "../../admin-shared/arguments.js";
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { listSteps, NO_STEPS } from "../../features/steps/admin.js";
import { getRequeueWarnings } from "../requeue/requeue.js";
import type { AdminScope } from "../scope.js";
import { readJobDiagnostics } from "../sql/job-diagnostics.js";
import { isOutdatedJob } from "../sql/outdated-job.js";
import {
  type Explanation,
  explainDone,
  explainJob,
  type JobEvidence,
  type JobReason,
  toJobReason,
} from "./explain-job.js";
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

/** Implements `admin.explainJob`, which reads no payload and no step's value. */
export async function readJobReasons(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<readonly JobReason[] | undefined> {
  const [found] = await readJobDiagnostics(executor, tables, [id], true);
  if (found === undefined) return undefined;
  const openSteps = { onlyOpen: true, maxValueBytes: 0 };
  const waits = found.hasSteps ? await listSteps(executor, tables, id, openSteps) : NO_STEPS;
  const reasons = await explain(executor, tables, { ...found, waits });
  return reasons.map((reason) => toJobReason(reason, found.now));
}

const OUTDATED_REASON: JobReason = {
  reason: "replaced",
  text: "A later job with the same debounce key has newer data, so this one cannot be requeued.",
};

async function explain(
  executor: Executor,
  tables: TableNames,
  evidence: JobEvidence,
): Promise<readonly Explanation[]> {
  if (await isOutdatedJob(executor, tables, evidence.job))
    return explainJob(evidence, [OUTDATED_REASON]);
  return explainJob(evidence, await getRequeueWarnings(executor, tables, evidence));
}

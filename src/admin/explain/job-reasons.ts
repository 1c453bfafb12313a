/** Reads what explains the state of a job. Takes no locks. */
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { listSteps, NO_STEPS } from "../../features/steps/admin.js";
import { getRequeueWarnings } from "../requeue/requeue.js";
import { readJobDiagnostics } from "./diagnostics-sql.js";
import {
  type Explanation,
  explainJob,
  type JobEvidence,
  type JobReason,
  toJobReason,
} from "./explain-job.js";
import { isOutdatedJob } from "./outdated-job-sql.js";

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

export async function explain(
  executor: Executor,
  tables: TableNames,
  evidence: JobEvidence,
): Promise<readonly Explanation[]> {
  if (await isOutdatedJob(executor, tables, evidence.job))
    return explainJob(evidence, [OUTDATED_REASON]);
  return explainJob(evidence, await getRequeueWarnings(executor, tables, evidence));
}

import type { Executor } from "../../drizzle/executor.js";
import type { JobCircumstances } from "../../queries/operate/job-circumstances.js";
import { readFamilies } from "../../queries/steps/read-families.js";
import type { TableNames } from "../../tables/table-names.js";
import type { JobReason } from "../explain-job.js";
import { objectionText } from "./objection-text.js";
import { modeOf } from "./requeue.js";
import { decideRequeue } from "./requeue-rule.js";

const REPLACED: JobReason = {
  reason: "replaced",
  text: "Its parent began anew, and has replaced it. It is never requeued.",
};

const ADVICE = {
  handled: "A requeue by a filter skips it. By its id it runs, which may be a second effect.",
  gave_up: "A requeue by a filter skips it. If it has undone earlier steps, requeue it anew.",
} as const;

/** Tells what speaks against the requeue of a failed or cancelled job. Locks nothing. */
export function requeueReasons(
  tables: TableNames,
): (executor: Executor, circumstances: JobCircumstances) => Promise<readonly JobReason[]> {
  const read = readFamilies(tables);
  return async (executor, { job: { id, status } }) => {
    if (status !== "failed" && status !== "cancelled") return [];
    const { families } = await read(executor, { ids: [id], anew: false, isInTransaction: false });
    const job = families.get(id);
    if (job === undefined) return [];
    const decision = decideRequeue(families, job, modeOf("requeueMany"));
    if (decision.answer === "replaced") return [REPLACED];
    if (decision.answer !== "refused" || decision.objection.answer === "keys_taken") return [];
    const { objection } = decision;
    const text = `${objectionText(job, objection)} ${ADVICE[objection.answer]}`;
    return [{ reason: objection.answer, text }];
  };
}

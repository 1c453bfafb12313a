/** Warns once of a handler's mistakes, such as work that an abort repeats or fails. */
import type { Emit } from "../../base/events.js";
import { attemptEventFields, type LeasedJob, mustNotRerun } from "../lease/leased-job.js";

type Warning = "handler.returned_after_abort" | "handler.repeated" | "handler.context_lost";

/** Kept for the process, since a drain starts a new worker for each call. */
const warned = new Set<string>();

export function warnOnce(emit: Emit, type: Warning, leased: LeasedJob, advice: string): void {
  const key = `${type} ${leased.job.name}`;
  if (emit === undefined || warned.has(key)) return;
  warned.add(key);
  emit({ type, ...attemptEventFields(leased), advice });
}

/** Call when a return does not complete the job. Warns if `doneOnReturn` could change that. */
export function warnOfReturnAfterAbort(emit: Emit, leased: LeasedJob): void {
  const code = leased.abortReason?.code;
  if (code !== "WORKER_STOPPING" && code !== "LEASE_LOST") return;
  if (leased.definition.doneOnReturn !== undefined || leased.phase !== "running") return;
  const result = mustNotRerun(leased) ? "fails" : "is not done, and its work can repeat";
  const advice = `The handler returned after its signal aborted (${code}). It may have stopped early, so the job ${result}. If it returns only when it has finished, rejected or handed over all its work, set doneOnReturn: true in defineJob(), or end with commit. If it can return with work left, as a loop that breaks does, either would lose that work: set doneOnReturn: false to silence this warning.`;
  warnOnce(emit, "handler.returned_after_abort", leased, advice);
}

const REPEATED_ADVICE =
  "A shutdown or a drain's deadline interrupted this handler, so it will start again despite maxAttempts: 1. Give its calls to other services an idempotency key, and allow it enough time with the worker's grace period or the drain's maxDuration.";

/** Call when a job has been released. Warns if its only attempt had already begun. */
export function warnOfRepeatedHandler(emit: Emit, leased: LeasedJob): void {
  if (leased.abortReason?.code === "WORKER_STOPPING" && mustNotRerun(leased))
    warnOnce(emit, "handler.repeated", leased, REPEATED_ADVICE);
}

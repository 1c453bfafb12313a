/** Warns once of a handler's mistakes, such as work that an abort repeats or fails. */
import type { Emit } from "../../base/events.js";
import { attemptEventFields, type LeasedJob, mustNotRerun } from "../lease/leased-job.js";

type Warning = "handler.repeated";

/** Kept for the process, since a drain starts a new worker for each call. */
const warned = new Set<string>();

export function warnOnce(emit: Emit, type: Warning, leased: LeasedJob, advice: string): void {
  const key = `${type} ${leased.job.name}`;
  if (emit === undefined || warned.has(key)) return;
  warned.add(key);
  emit({ type, ...attemptEventFields(leased), advice });
}

const REPEATED_ADVICE =
  "A shutdown or a drain's deadline interrupted this handler, so it will start again despite maxAttempts: 1. Give its calls to other services an idempotency key, and allow it enough time with the worker's grace period or the drain's maxDuration.";

/** Call when a job has been released. Warns if its only attempt had already begun. */
export function warnOfRepeatedHandler(emit: Emit, leased: LeasedJob): void {
  if (leased.abortReason?.code === "WORKER_STOPPING" && mustNotRerun(leased))
    warnOnce(emit, "handler.repeated", leased, REPEATED_ADVICE);
}

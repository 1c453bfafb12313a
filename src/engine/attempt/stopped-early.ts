/**
 * Invariant: a handler that has read its signal does not complete its job after an abort, by
 * returning or by `commit`, unless the definition allows it. It may have swallowed the abort and
 * skipped a part of its work (ADR 0013).
 */
import type { Emit } from "../../base/events.js";
import {
  attemptError,
  attemptEventFields,
  type LeasedJob,
  mustNotRerun,
} from "../lease/leased-job.js";

const REMEDY =
  "If it ends only when it has finished, rejected or handed over all its work, set doneOnReturn: true in defineJob().";

/** A read inside a step does not count: if the abort interrupted that step, the run has ended. */
export const hasReadSignal = (leased: LeasedJob): boolean =>
  leased.usageTrackedSignal?.wasReadOutsideSteps === true;

/** @throws the abort reason, if the handler has read a signal and then returned after the abort. */
export function assertReturnCompletes(emit: Emit, leased: LeasedJob, wasRead: boolean): void {
  if (!wasRead || leased.abortReason === undefined || leased.definition.doneOnReturn) return;
  warnOnce(emit, leased);
  throw leased.abortReason;
}

/**
 * Call this before a commit's callback and after it, since the callback can swallow an abort too.
 *
 * @param jobs The jobs that the commit would complete.
 * @param batch All jobs of the handler's call. A loop that stops at one never reaches the others.
 * @throws {AttemptError} with the abort's code, if the handler may have stopped early.
 */
export function assertCommitCompletes(
  emit: Emit,
  jobs: readonly LeasedJob[],
  batch: readonly LeasedJob[] = jobs,
): void {
  // One job's cancel or deadline does not abort a batch's signal, and must not repeat the others' work.
  const wanted = jobs.filter(
    ({ abortReason: why }) =>
      why?.code !== "JOB_CANCELLED" && why?.code !== "FINISH_DEADLINE_MISSED",
  );
  const aborted = (wanted.length > 0 ? wanted : jobs).find((job) => job.abortReason);
  if (aborted?.abortReason === undefined) return;
  // A job that cannot run again would only lose the record of the work that it has done.
  if (aborted.definition.doneOnReturn ?? mustNotRerun(aborted)) return;
  // In a durable function, a read inside the callback is recorded like that of a step.
  if (!batch.some((each) => each.usageTrackedSignal?.wasReadByStep("commit"))) return;
  warnOnce(emit, aborted);
  const message = `its signal has aborted, and the handler may have stopped early; this commit wrote nothing. ${REMEDY}`;
  throw attemptError(aborted, aborted.abortReason.code, message, aborted.abortReason);
}

/** Kept for the process, since a drain starts a new worker for each call. */
const warnedNames = new Set<string>();

/** A released job stores no error, so nothing else tells the app why its work repeats. */
function warnOnce(emit: Emit, leased: LeasedJob): void {
  const code = leased.abortReason?.code;
  if (code !== "WORKER_STOPPING" && code !== "LEASE_LOST") return;
  if (leased.definition.doneOnReturn !== undefined || leased.phase !== "running") return;
  if (emit === undefined || warnedNames.has(leased.job.name)) return;
  warnedNames.add(leased.job.name);
  const result = mustNotRerun(leased) ? "fails" : "is not done, and its work can repeat";
  const advice = `The handler returned or committed after its signal aborted (${code}). It may have stopped early, so the job ${result}. ${REMEDY} If it can end with work left, as a loop that breaks does, that would lose that work: set doneOnReturn: false to silence this warning.`;
  emit({ type: "handler.returned_after_abort", ...attemptEventFields(leased), advice });
}

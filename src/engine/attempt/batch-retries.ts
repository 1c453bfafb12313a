/** Adjusts the outcomes of a batch handler, so that its jobs are retried together (ADR 0034). */
import type { LeasedJob } from "../lease/leased-job.js";
import type { Outcome } from "./outcome.js";

/** Lets a job join any batch in its next attempt, or once it is requeued, unless it was aborted. */
export const rejoinBatches = (leased: LeasedJob, outcome: Outcome): Outcome =>
  (outcome.kind === "retry" || outcome.kind === "fail") && leased.abortReason === undefined
    ? { ...outcome, batch: { throws: 0 } }
    : outcome;

/**
 * Makes the similar retry delays of one call equal, since jitter would make its jobs due one by
 * one. No delay gets shorter, or more than twice as long.
 */
export function alignRetries(outcomes: Map<LeasedJob, Outcome>): Map<LeasedJob, Outcome> {
  const retries = [...outcomes].flatMap(([leased, retry]) =>
    retry.kind === "retry" && retry.batch ? { leased, retry } : [],
  );
  let delayMs = Infinity;
  for (const { leased, retry } of retries.sort((a, b) => b.retry.delayMs - a.retry.delayMs)) {
    if (retry.delayMs < delayMs / 2) delayMs = retry.delayMs;
    outcomes.set(leased, { ...retry, delayMs });
  }
  return outcomes;
}

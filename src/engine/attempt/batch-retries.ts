/** Decides which jobs of a batch handler are retried together (ADR 0034). */
import { retryDelayMs } from "../../define/backoff.js";
import type { BatchRetry } from "../../row/types.js";
import type { LeasedJob } from "../lease/leased-job.js";
import type { Outcome } from "./outcome.js";

/** A batch that throws again is split into this many parts. */
const SPLIT_FACTOR = 4;

/**
 * Retries a job whose batch has thrown, without using an attempt. An outage and a bad job look
 * alike, so the batch is first retried whole, and then in ever smaller parts.
 *
 * @param mayPass False if the same batch would only fail again. Each job then runs alone at once.
 */
export function retryBatch(error: unknown, leased: LeasedJob, mayPass: boolean): Outcome {
  const { definition, job, suspectCount } = leased;
  const throws = (job.batchRetry?.throws ?? 0) + 1;
  // An app's backoff function may be a list with one delay for each retry.
  const attempt = Math.min(job.attempts + throws, job.maxAttempts) - 1;
  const delayMs = retryDelayMs(definition.backoff, Math.max(attempt, 1), error);
  const max = throws === 1 ? suspectCount : Math.ceil(suspectCount / SPLIT_FACTOR);
  const batch: BatchRetry | undefined = mayPass && max > 1 ? { throws, max } : undefined;
  return { kind: "retry", error, delayMs, isUncounted: true, batch };
}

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

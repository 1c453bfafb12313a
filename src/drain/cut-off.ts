/** Recognizes and reports jobs that are too long for any call of a drain. */
import type { Emit, EventAttempt } from "../base/events.js";

/** An attempt that was aborted because the drain ran out of time. */
export interface AbortedAttempt {
  readonly attempt: EventAttempt;
  readonly ranMs: number;
  /** Whether it completed a step, or its batch a job, which the next call need not repeat. */
  readonly hasProgressed: boolean;
  /** The number of jobs in its batch. Undefined for a single-job handler. */
  readonly batchSize: number | undefined;
  /**
   * True if the handler ignored the abort signal. The job stays running until its lease expires.
   */
  readonly ignoredAbort: boolean;
}

/**
 * The minimum fraction of a drain's time for which an aborted job must have run before it is
 * reported as too long for `maxDuration`.
 */
const LONG_JOB_DRAIN_RATIO = 0.8;

/**
 * Whether a job has been aborted before, ran for nearly the whole drain, and made no progress. A
 * released job is due immediately, so the next drain starts it first. If it still does not finish,
 * it never will.
 *
 * @param longestMs The longest that a job could have run in this drain.
 */
export const isTooLong = (job: AbortedAttempt, longestMs: number): boolean =>
  wasAbortedBefore(job) && !job.hasProgressed && job.ranMs >= longestMs * LONG_JOB_DRAIN_RATIO;

/**
 * Infers whether a previous drain also aborted this job. Each claim increments both `leaseVersion`
 * and `attempt`. Releasing an aborted job undoes only the latter, so the two then differ.
 */
const wasAbortedBefore = ({ attempt, ignoredAbort }: AbortedAttempt): boolean =>
  attempt.leaseVersion > (ignoredAbort ? 1 : attempt.attempt);

/** Emits `job.cut_off`, and returns its advice. */
export function reportTooLong(job: AbortedAttempt, emit: Emit): string {
  const { jobId, jobName, queue, attempt, leaseVersion } = job.attempt;
  const problem = `Job ${jobId} ("${jobName}") was cut off again, after ${Math.round(job.ranMs / 1_000)} s.`;
  const ignored = "Its handler ignores its signal, so this attempt counts: pass the signal on.";
  const advice = [problem, chooseRemedy(job), ...(job.ignoredAbort ? [ignored] : [])].join(" ");
  const attemptFields = { jobId, jobName, queue, attempt, leaseVersion };
  emit?.({ type: "job.cut_off", ...attemptFields, ranMs: job.ranMs, advice });
  return advice;
}

function chooseRemedy({ batchSize }: AbortedAttempt): string {
  if (batchSize === undefined)
    return "Raise maxDuration, split the job into steps, or run it in a worker.";
  return batchSize === 1
    ? "It was alone in its batch. Raise maxDuration, or run it in a worker."
    : `The ${batchSize} jobs of its batch will be retried singly. Lower batch.max, raise maxDuration, or run them in a worker.`;
}

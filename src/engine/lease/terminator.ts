import { monotonicMs } from "../../base/time.js";
import { classifyError, type Outcome } from "../attempt/outcome.js";
import { getPendingOutcome, hasCleanups, runRemainingCleanups } from "./deferred.js";
import { type LeasedJob, MISSED_FINISH_MESSAGE } from "./leased-job.js";

interface TerminatorDeps {
  readonly setOutcome: (leased: LeasedJob, outcome: Outcome) => void;
  /** Whether the queue limits its running jobs across all workers. */
  readonly hasConcurrencyLimit: (queue: string) => boolean;
  /** Whether the server currently appears to accept writes. */
  readonly canWriteOutcomes: () => boolean;
}

/**
 * How long to wait for a cancelled handler to return before its `whenCancelled` job is enqueued
 * anyway. Counted from the handler's start. Applies only to jobs without a timeout.
 */
const MAX_CANCEL_WAIT_MS = 900_000;

/**
 * Whether to keep waiting for a cancelled handler that ignores its abort signal. Ending the attempt
 * would enqueue the `whenCancelled` job, which must not start cleaning up while the handler runs.
 */
const mustDelayCancelJob = (leased: LeasedJob): boolean =>
  leased.definition.whenCancelled !== undefined &&
  leased.abortReason?.code === "JOB_CANCELLED" &&
  leased.phase === "running" &&
  !leased.hasLostLease &&
  monotonicMs() - leased.startedAtMs < (leased.definition.timeoutMs ?? MAX_CANCEL_WAIT_MS);

const mayBeUndone = (leased: LeasedJob): boolean =>
  leased.definition.whenCancelled !== undefined ||
  (leased.definition.whenFailed !== undefined && leased.isLate());

/** Ends attempts whose handlers are still running: timed out, late, cancelled, or ignoring an abort. */
export class AttemptTerminator {
  readonly #deps: TerminatorDeps;
  /**
   * Stuck handlers that have lost their lease. During an outage no other worker can claim their
   * jobs, so a handler that returns in the meantime can still complete its job.
   */
  readonly #stuckWithLostLease = new Set<LeasedJob>();
  /**
   * Cancelled jobs whose handlers ignore the abort. Their `whenCancelled` jobs are not enqueued
   * yet.
   */
  readonly #stuckAfterCancel = new Set<LeasedJob>();

  constructor(deps: TerminatorDeps) {
    this.#deps = deps;
  }

  timeOut(leased: LeasedJob): void {
    const { timeoutMs } = leased.definition;
    leased.abort("ATTEMPT_TIMED_OUT", `it exceeded its timeout of ${timeoutMs} ms.`);
    if (!this.#mustWaitForHandler(leased)) this.forceOutcome(leased);
  }

  missDeadline(leased: LeasedJob): void {
    if (leased.commit === "committed") return;
    leased.abort("FINISH_DEADLINE_MISSED", MISSED_FINISH_MESSAGE);
    if (!this.#mustWaitForHandler(leased)) this.forceOutcome(leased);
  }

  cancel(leased: LeasedJob): void {
    leased.abort("JOB_CANCELLED", "it was cancelled.");
    if (!this.#mustWaitForHandler(leased)) this.#deps.setOutcome(leased, { kind: "cancel" });
  }

  /**
   * Ends the attempt of a handler that has ignored its abort signal for too long. This is left to
   * `recheckStuckHandlers` if the lease was lost, or if it would start a `whenCancelled` job too
   * early.
   */
  onHandlerStuck(leased: LeasedJob): void {
    void runRemainingCleanups(leased);
    if (mustDelayCancelJob(leased)) this.#stuckAfterCancel.add(leased);
    else if (leased.hasLostLease) this.#stuckWithLostLease.add(leased);
    else this.forceOutcome(leased);
  }

  /**
   * Stops waiting for a handler at shutdown. If the handler has finished and only a `defer`
   * callback hangs, its outcome is still written. Resolves when the other `defer` callbacks have
   * finished.
   */
  abandonAtShutdown(leased: LeasedJob): Promise<void> {
    if (getPendingOutcome(leased) !== undefined) this.forceOutcome(leased);
    return runRemainingCleanups(leased);
  }

  /**
   * Ends the attempts of handlers that ignore their abort signal, where that had to be postponed:
   * after a lost lease, until the server accepts writes; after a cancellation, to give the handler
   * more time to return.
   */
  recheckStuckHandlers(): void {
    for (const leased of this.#stuckAfterCancel)
      if (!mustDelayCancelJob(leased) && this.#stuckAfterCancel.delete(leased))
        this.onHandlerStuck(leased);
    if (this.#stuckWithLostLease.size === 0 || !this.#deps.canWriteOutcomes()) return;
    for (const leased of this.#stuckWithLostLease) this.forceOutcome(leased);
    this.#stuckWithLostLease.clear();
  }

  /**
   * Whether an aborted job must not be settled until its handler returns or is abandoned:
   *
   * - A commit in flight determines the outcome itself.
   * - A running step could not be recorded after settling, and would be repeated.
   * - A `whenCancelled` follow-up must not compensate while the handler is still running. Nor must
   *   the `whenFailed` follow-up of a late job.
   * - Deferred functions must release their resources before the next run.
   * - The next job of an ordering key or a `"while open"` key must not overlap with this handler.
   * - A queue must not exceed its concurrency limit.
   */
  #mustWaitForHandler(leased: LeasedJob): boolean {
    return (
      leased.phase === "running" &&
      (leased.commit !== "none" ||
        leased.steps?.hasStepInFlight ||
        hasCleanups(leased) ||
        mayBeUndone(leased) ||
        leased.job.orderingKey !== null ||
        leased.definition.keepKeyMs === 0 ||
        this.#deps.hasConcurrencyLimit(leased.job.queue))
    );
  }

  /**
   * Ends the attempt without waiting. If this races with a commit, the server accepts only one of
   * the two. A hung deferred function does not change the outcome. However, a job is not done until
   * the `around` hook returns, since it may still have to save the handler's work.
   */
  forceOutcome(leased: LeasedJob): void {
    const pending = getPendingOutcome(leased);
    const isFinal =
      pending !== undefined && !(leased.hooks?.isInAroundHook && pending.kind === "done");
    this.#deps.setOutcome(leased, isFinal ? pending : classifyError(leased.abortReason, leased));
  }
}

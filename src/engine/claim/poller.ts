/**
 * Replaces the periodic claims of idle queues with a poll: one cheap query that checks all of them
 * for due jobs (ADR 0063).
 *
 * Invariant: claims on a group of queues are skipped only while the latest poll found nothing to
 * claim there, and every poll covers all skipped groups. The group's `ClaimStrategy` keeps its
 * timers and wake-ups, so it claims as soon as a poll finds a job.
 */
import { timing, withJitter } from "../../base/time.js";
import { type CapacityOf, type ClaimError, type ClaimRequest, hasCapacity } from "./request.js";
import type { ClaimResult } from "./result.js";
import {
  type ClaimStrategy,
  type ClaimStrategyOptions,
  createClaimStrategy,
  emptyClaimRequest,
  rapidPollDelayMs,
} from "./strategy.js";

/** Tells the claim loop which request to send next and when, and receives the result. */
export interface ClaimRequester extends Pick<ClaimStrategy, "onResult" | "onError"> {
  next(nowMs: number, capacity: CapacityOf): ClaimRequest | undefined;
  nextMs(capacity: CapacityOf): number;
}

/**
 * A busy worker stops using notifications. It then checks queues that have concurrency or rate
 * limits for jobs at this interval.
 */
export const BUSY_WORKER_POLL_MS = 100;

/**
 * Once consecutive slow polls add up to `SLOW_POLLS_BUDGET_MS`, polling is suspended for
 * `POLL_BACKOFF_FACTOR` times the last one's duration. The usual cause is many dead index entries.
 * Meanwhile the worker sends periodic claims instead, which skip those entries. An occasional slow
 * poll only means a busy server, and claims would add to its load.
 */
const SLOW_POLL_THRESHOLD_MS = 10;
const SLOW_POLLS_BUDGET_MS = 100;
const POLL_BACKOFF_FACTOR = 100;
const MAX_BACKOFF_MS = 60_000;

/** Wraps a claim strategy, skipping its claims while its queues are known to be empty. */
export class PollGatedStrategy implements ClaimRequester {
  readonly strategy: ClaimStrategy;
  readonly queues: readonly string[];
  readonly #claimsFasterThanPoll: () => boolean;
  #noClaimsUntilMs = 0;
  /** True while claims keep finding jobs in these queues, so there is no need to poll them. */
  protected claimsAreFindingJobs = false;
  #hasSlowScans = false;

  /**
   * @param isBusy Returns true while `strategy` claims so often that a separate check for due jobs
   * would not find them sooner.
   */
  constructor(strategy: ClaimStrategy, queues: readonly string[], isBusy = (): boolean => false) {
    this.strategy = strategy;
    this.queues = queues;
    this.#claimsFasterThanPoll = isBusy;
  }

  get skipsClaims(): boolean {
    return this.#noClaimsUntilMs > 0;
  }

  /**
   * Whether these queues are quiet enough to replace their next claim with a cheaper query that
   * only checks for due jobs.
   */
  get isIdle(): boolean {
    if (this.skipsClaims) return true;
    // Keep claiming while the worker reserves a slot for an overdue job. Only checking for due jobs
    // would leave that slot empty.
    const isYielding = this.strategy.starvedPriority() !== undefined;
    return !(
      this.claimsAreFindingJobs ||
      this.#hasSlowScans ||
      isYielding ||
      this.#claimsFasterThanPoll()
    );
  }

  /** Whether a poll that is sent now should include these queues. */
  joinsPoll(nowMs: number, capacity: CapacityOf): boolean {
    return this.isIdle && this.nextMs(capacity) > nowMs;
  }

  skip(): void {
    this.#noClaimsUntilMs = Infinity;
  }

  resume(atMs = 0): void {
    this.#noClaimsUntilMs = Math.min(this.#noClaimsUntilMs, atMs);
  }

  claimUntilEmpty(): void {
    this.resume();
    this.claimsAreFindingJobs = true;
  }

  nextMs(capacity: CapacityOf): number {
    if (this.#noClaimsUntilMs === Infinity) return Infinity;
    return Math.max(this.#noClaimsUntilMs, this.strategy.nextMs(capacity(this.queues[0])));
  }

  next(nowMs: number, capacity: CapacityOf): ClaimRequest | undefined {
    if (nowMs < this.#noClaimsUntilMs) return undefined;
    return this.strategy.next(nowMs, capacity(this.queues[0]));
  }

  onResult(request: ClaimRequest, result: ClaimResult, nowMs: number): void {
    this.strategy.onResult(request, result, nowMs);
    if (request.ids.length > 0 && !result.needsAnotherClaim) return;
    this.resume();
    if (result.isFull || result.needsAnotherClaim) this.claimsAreFindingJobs = true;
    else if (result.jobs.length === 0) this.claimsAreFindingJobs = false;
    if (request.scan?.lookbackMs === null) this.#hasSlowScans = result.tookMs >= timing.slowScanMs;
  }

  onError(request: ClaimRequest, error: ClaimError): void {
    this.strategy.onError(request, error);
    this.claimUntilEmpty();
  }
}

/**
 * The strategy of a queue that has its own slots and no limit. A worker may have dozens, which
 * cannot all claim rapidly while notifications are off. The poll runs rapidly instead, and a queue
 * returns to it as soon as its backlog is gone.
 */
export class PollDrivenStrategy extends PollGatedStrategy {
  readonly #needsFastPolling: () => boolean;

  constructor(options: ClaimStrategyOptions, queue: string) {
    const queues = [queue];
    super(createClaimStrategy({ ...options, queues, needsFastPolling: () => false }), queues);
    this.#needsFastPolling = options.needsFastPolling;
  }

  /** Joins even if a claim is due, since frequent wake-ups for all queues would keep one due. */
  override joinsPoll(): boolean {
    return this.isIdle;
  }

  override claimUntilEmpty(): void {
    super.claimUntilEmpty();
    this.strategy.claimAt(0);
  }

  override onResult(request: ClaimRequest, result: ClaimResult, nowMs: number): void {
    this.claimsAreFindingJobs = false;
    super.onResult(request, result, nowMs);
    // The next poll cancels this claim, unless polls are suspended for being slow.
    if (this.#needsFastPolling()) this.strategy.claimAt(nowMs + withJitter(BUSY_WORKER_POLL_MS));
  }
}

export interface Poller extends ClaimRequester {
  /** Schedules the next check for due jobs to run no later than `dueMs`. */
  schedulePoll(dueMs: number): void;
}

/**
 * Creates the poller, which checks all idle queues for due jobs in one statement. The claim loop
 * awaits each poll, so at most one is in flight.
 */
export function createPoller(
  options: ClaimStrategyOptions,
  strategies: readonly PollGatedStrategy[],
): Poller {
  const { pollIntervalMs, needsFastPolling } = options;
  let nextPollMs = options.firstPollAtMs ?? 0;
  let slowPollsMs = 0;
  let inFlight: readonly PollGatedStrategy[] = [];

  const backOff = (nowMs: number, tookMs: number): void => {
    const backoffMs = Math.min(tookMs * POLL_BACKOFF_FACTOR, MAX_BACKOFF_MS);
    nextPollMs = nowMs + Math.max(pollIntervalMs, backoffMs);
    for (const strategy of strategies) strategy.resume();
  };

  const nextMs = (capacity: CapacityOf): number =>
    strategies.some(({ isIdle, queues }) => isIdle && hasCapacity(capacity(queues[0])))
      ? nextPollMs
      : Infinity;

  const busyDelayMs = (): number =>
    strategies.some((polled) => polled instanceof PollDrivenStrategy)
      ? Math.max(rapidPollDelayMs(Infinity, 0), options.minPollDelayMs?.() ?? 0)
      : withJitter(BUSY_WORKER_POLL_MS);

  return {
    nextMs,
    next(nowMs, capacity) {
      if (nowMs < nextPollMs || nowMs < nextMs(capacity)) return undefined;
      inFlight = strategies.filter((polled) => polled.joinsPoll(nowMs, capacity));
      if (inFlight.length === 0) return undefined;
      // Suspend claims on these queues before checking them for due jobs. Doing so after an empty
      // result could cancel the effect of a notification that arrived during the check.
      for (const strategy of inFlight) strategy.skip();
      const maxDelayMs = needsFastPolling() ? busyDelayMs() : Infinity;
      nextPollMs = nowMs + Math.min(withJitter(pollIntervalMs), maxDelayMs);
      const queues = [...new Set(inFlight.flatMap((strategy) => strategy.queues))];
      return { ...emptyClaimRequest(options), poll: { queues, lookaheadMs: 2 * pollIntervalMs } };
    },
    onResult(_, { nextJobs = [], nowUs, tookMs }, nowMs) {
      for (const [queue, dueUs] of nextJobs) {
        const dueMs = nowMs + (dueUs - nowUs) / 1_000;
        for (const polled of inFlight.filter(({ queues }) => queues.includes(queue))) {
          polled.resume(dueMs);
          if (dueMs > nowMs) polled.strategy.claimAt(dueMs);
          else polled.claimUntilEmpty();
        }
      }
      slowPollsMs = tookMs >= SLOW_POLL_THRESHOLD_MS ? slowPollsMs + tookMs : 0;
      if (slowPollsMs >= SLOW_POLLS_BUDGET_MS) backOff(nowMs, tookMs);
    },
    onError(request, error) {
      for (const strategy of inFlight) strategy.onError(request, error);
      backOff(error.nowMs, error.tookMs);
    },
    schedulePoll(dueMs) {
      nextPollMs = Math.min(nextPollMs, dueMs);
    },
  };
}

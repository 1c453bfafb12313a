/**
 * Decides when to claim from a queue with `perKey`. Also plans the search for jobs that are missing
 * from the per-key index, because their producer did not know about `perKey`.
 */
import { withJitter } from "../../../base/time.js";
import type { ClaimCapacity, QueuePriority, RecoveryScan } from "../../../engine/claim/request.js";
import { PRIORITIES } from "../../../engine/claim/scan-cursors.js";
import { pauseAfterScanMs } from "../../../engine/claim/scan-scheduler.js";
import {
  type ClaimStrategyOptions,
  dueInMs,
  emptyClaimRequest,
  type QueueStrategy,
} from "../../../engine/claim/strategy.js";
import type { LimitedClaimResult, LimitedRequest, LimitResult } from "../sql.js";
import { INDEXING_BATCH_SIZE, START_OF_QUEUE, type UnindexedJobSearch } from "./admit-sql.js";
import type { JobPosition } from "./backlog-sql.js";
import { type CursorScanner, createCursorScanner } from "./cursor-scan.js";
import { createParkingSchedule, type ParkingSchedule, SWEEP_COOLDOWN_FACTOR } from "./parking.js";
import { getRoundPrefix } from "./rounds-sql.js";

/**
 * Under load, wait three times the last claim's duration before the next. Each claim reads all of
 * the queue's running jobs, so a few large claims are cheaper than many small ones.
 */
const CLAIM_COOLDOWN_FACTOR = 3;
const MAX_CLAIM_COOLDOWN_MS = 25;

const NEVER = Infinity;

/** Minimum wait for a rate-limited or throttled limit key, to avoid sending one claim per job. */
const MIN_KEY_WAIT_MS = 10;

/** Carries the queue's state to the `afterClaim` hook, which schedules the background tasks. */
export interface PerKeyRequest extends LimitedRequest {
  readonly cursorScanner?: CursorScanner;
  readonly parking?: ParkingSchedule;
}

/**
 * Decides when to claim from a `perKey` queue. Wrap it in `createLimitedStrategy`, which applies
 * the queue-wide limits.
 *
 * @param sweep Finds jobs that the per-key index lacks. Omit if another strategy claims those.
 */
export function createPerKeyStrategy(
  options: ClaimStrategyOptions,
  queue: string,
  sweep?: UnindexedJobSweep,
): QueueStrategy {
  const queueCursors = PRIORITIES.map(
    (priority): QueuePriority => ({ queue, priority, cursor: null }),
  );
  const roundPrefix = getRoundPrefix(options.jobs ?? {}, options.names, queue);
  const cursorScanner = createCursorScanner(queue);
  const parking = createParkingSchedule(options.pollIntervalMs);
  let isWoken = true;
  let nextPollMs = 0;
  let scheduledClaimMs = NEVER;
  /** True if more jobs could start than the last claim took. */
  let hasBacklog = false;
  /** True if some key is at its concurrency limit. */
  let hasSaturatedKeys = false;
  /**
   * True if a job finished after the last claim was sent. That claim may still have counted the job
   * against the concurrency limit.
   */
  let hasJobFinished = false;
  let cooldownEndMs = 0;
  /** True if the last claim skipped a due job only because no slot was free. */
  let needsAnotherClaim = false;
  let passedOverPriority: number | undefined;

  const nextMs = ({ free, prefetch }: ClaimCapacity): number => {
    if (free + prefetch === 0) return NEVER;
    if (isWoken || (free > 0 && (needsAnotherClaim || passedOverPriority !== undefined))) return 0;
    // More jobs are ready. Skip the pause between claims if at least half of the slots are idle.
    if (hasBacklog) return free * 2 >= options.concurrency.of(queue) ? 0 : cooldownEndMs;
    return Math.min(nextPollMs, scheduledClaimMs, sweep?.dueMs() ?? NEVER);
  };

  return {
    queue,
    next(nowMs, capacity): PerKeyRequest | undefined {
      if (nowMs < nextMs(capacity)) return undefined;
      isWoken = false;
      hasJobFinished = false;
      scheduledClaimMs = NEVER;
      return {
        ...emptyClaimRequest(options),
        free: capacity.free,
        prefetch: capacity.prefetch,
        batchSizes: capacity.batchSizes,
        queueCursors,
        scan: toRecoveryScan(capacity),
        leasedIds: options.leasedIds,
        hasBacklog,
        unindexedSearch: sweep?.next(nowMs),
        roundPrefix,
        backlogCursors: cursorScanner.cursors(),
        cursorScanner,
        checksParkedJobs: parking.shouldCheckParked(nowMs),
        parking,
      };
    },
    nextClaimById: () => undefined,
    nextMs,
    onResult(_, result: LimitedClaimResult, nowMs) {
      const { isFull, jobs, ended, tookMs } = result;
      const limit: Partial<LimitResult> = result.limit ?? {};
      sweep?.onResult(result, nowMs);
      cursorScanner.onClaim(tookMs);
      hasSaturatedKeys = limit.hasSaturatedKeys === true;
      needsAnotherClaim = result.needsAnotherClaim;
      passedOverPriority = result.passedOver?.priority;
      const gotAllRequested = isFull && jobs.length + ended.length > 0;
      hasBacklog =
        limit.hasMore === true || (hasJobFinished && hasSaturatedKeys) || gotAllRequested;
      cooldownEndMs = nowMs + Math.min(tookMs * CLAIM_COOLDOWN_FACTOR, MAX_CLAIM_COOLDOWN_MS);
      const keyWaitMs = (limit.keyWaitUs ?? NEVER) / 1_000 + 1;
      const keyAvailableInMs = Math.max(keyWaitMs, MIN_KEY_WAIT_MS, tookMs * CLAIM_COOLDOWN_FACTOR);
      nextPollMs =
        nowMs + Math.min(withJitter(options.pollIntervalMs), dueInMs(result), keyAvailableInMs);
    },
    onError() {
      isWoken = true;
    },
    wake() {
      isWoken = true;
    },
    claimNow() {
      cursorScanner.resetCursors();
      parking.sweepSoon();
      sweep?.sweepSoon();
      isWoken = true;
    },
    requestFullScan() {
      sweep?.sweepSoon();
      hasBacklog = true;
    },
    pairs: () => [],
    claimAt(dueMs) {
      scheduledClaimMs = Math.min(scheduledClaimMs, dueMs);
    },
    starvedPriority: () => passedOverPriority,
    onCapacityFreed() {
      hasJobFinished = true;
      hasBacklog ||= hasSaturatedKeys;
    },
  };
}

/** Builds the options for reclaiming jobs with expired leases, which every per-key claim does. */
function toRecoveryScan(capacity: ClaimCapacity): RecoveryScan {
  const { free, prefetch, skipsPoisonJobs, hasRunningSuspect } = capacity;
  const maxPoisonSuspects = !skipsPoisonJobs && free + prefetch > 0 ? 1 : 0;
  return { lookbackMs: null, exclusive: false, maxPoisonSuspects, hasRunningSuspect };
}

type UnindexedJobSweep = ReturnType<typeof createUnindexedJobSweep>;

/**
 * Consecutive searches for jobs missing from the per-key index cover time ranges that overlap by
 * this much, to catch enqueues that commit late.
 */
const LATE_COMMIT_WINDOW_MS = 2_000;

/**
 * Decides where claims search for jobs that are missing from the per-key index. Such jobs come from
 * a producer that does not know about the queue's `perKey` limit (`admit-sql.ts`).
 *
 * Every claim checks the newest due jobs, which finds most of them. A sweep reads all due jobs, one
 * page per claim. The pause between sweeps grows with their duration, from a fraction of a second
 * in a short queue to about a minute with a million jobs.
 */
export function createUnindexedJobSweep() {
  /** When the most recent claim was sent. */
  let sentMs = 0;
  let didSweepPage = false;
  /** When a claim last searched the newest jobs for any missing from the per-key index. */
  let lastCheckMs: number | undefined;
  /**
   * Where the search for jobs missing from the per-key index resumes. Undefined between searches.
   */
  let page: JobPosition | undefined = START_OF_QUEUE;
  /** When the latest search of all due jobs for unindexed ones ended. */
  let endedMs = 0;
  /**
   * Time that the latest search for unindexed jobs spent on pages where it found few. The pause
   * before the next search is a multiple of this.
   */
  let wastedMs = 0;
  let isUrgent = false;

  const nextSweepMs = (): number =>
    endedMs + (isUrgent ? pauseAfterScanMs(wastedMs) : wastedMs * SWEEP_COOLDOWN_FACTOR);

  return {
    next(nowMs: number): UnindexedJobSearch {
      if (page === undefined && nowMs >= nextSweepMs()) {
        page = START_OF_QUEUE;
        wastedMs = 0;
        isUrgent = false;
      }
      sentMs = nowMs;
      didSweepPage = page !== undefined;
      return { lookbackMs: nowMs - (lastCheckMs ?? nowMs) + LATE_COMMIT_WINDOW_MS, page };
    },
    /**
     * When the search for jobs missing from the per-key index should next advance. The search is
     * part of the claim statement, so the worker must send a claim at that time.
     */
    dueMs(): number {
      if (page !== undefined) return 0;
      // A claim that searched only the newest jobs may have missed an older unindexed one, so
      // schedule another search of all due jobs.
      return didSweepPage && !isUrgent ? NEVER : nextSweepMs();
    },
    onResult({ limit, tookMs }: LimitedClaimResult, nowMs: number): void {
      const { found, nextPage } = limit?.unchecked ?? { found: 0, nextPage: null };
      lastCheckMs = sentMs;
      // If this many jobs were missing from the per-key index, older ones probably are too.
      if (found >= INDEXING_BATCH_SIZE) isUrgent = true;
      if (!didSweepPage) return;
      if (found < INDEXING_BATCH_SIZE) wastedMs += tookMs;
      page = nextPage ?? undefined;
      endedMs = nowMs;
    },
    /** Requests an early search of all due jobs for any that are missing from the per-key index. */
    sweepSoon(): void {
      isUrgent = true;
    },
  };
}

import type { ClaimPair, Scan } from "../../queries/claim/claim-request.js";
import type { LimitedAnswer, LimitedRequest } from "../../queries/claim/claim-within-limit.js";
import { jittered } from "../../time/clock.js";
import { type ClaimPlanOptions, claimOf, dueInMs } from "./claim-plan.js";
import type { QueuePlan } from "./claim-plans.js";
import type { ClaimRoom } from "./claim-room.js";
import { PRIORITIES } from "./scan-positions.js";
import type { UncheckedJobs } from "./unchecked-jobs.js";

/**
 * Under a backlog the next claim waits for so many durations of the last one, up to `MOST_RESTED_MS`. Each claim reads all
 * running jobs of the queue, however few jobs it starts.
 */
const PAUSE_FACTOR = 3;
const MOST_RESTED_MS = 25;

const NEVER = Number.POSITIVE_INFINITY;

/**
 * Creates the plan for the claims in turns of one queue. Each such claim sees all lines, so there are no scan positions and no
 * scans. `createLimitedPlan` has to hold the plan back by the queue's limit.
 *
 * @param unchecked Left out if other claims of the worker run the queue's unchecked jobs.
 */
export function createTurnsPlan(
  options: ClaimPlanOptions,
  queue: string,
  unchecked?: UncheckedJobs,
): QueuePlan {
  const pairs: readonly ClaimPair[] = PRIORITIES.map((priority) => ({
    queue,
    priority,
    position: null,
  }));
  let isWoken = true;
  let nextPollMs = 0;
  let expectedMs = NEVER;
  /** Whether the last claim has left due jobs that may start. */
  let hasBacklog = false;
  /** Whether due jobs may be waiting for the end of other jobs of their limit key. */
  let hasFullKeys = false;
  /** Whether a job has left the worker since the last claim was sent. That claim may have counted the job as running. */
  let hasFreed = false;
  let restedMs = 0;
  /** Whether a due job waits for nothing but a free slot, and the priority of a job that has waited for long. */
  let leavesDue = false;
  let passedPriority: number | undefined;

  const nextMs = ({ free, prefetch }: ClaimRoom): number => {
    if (free + prefetch === 0) return NEVER;
    if (isWoken || (free > 0 && (leavesDue || passedPriority !== undefined))) return 0;
    // With short handlers many slots are free at once, and a rest would leave them idle.
    if (hasBacklog) return free * 2 >= options.concurrency ? 0 : restedMs;
    return Math.min(nextPollMs, expectedMs, unchecked?.dueMs() ?? NEVER);
  };

  return {
    queue,
    next(nowMs, room): LimitedRequest | undefined {
      if (nowMs < nextMs(room)) return undefined;
      isWoken = false;
      hasFreed = false;
      expectedMs = NEVER;
      return {
        ...claimOf(options),
        free: room.free,
        prefetch: room.prefetch,
        batchSizes: room.batchSizes,
        pairs,
        scan: scanOf(room),
        held: options.held,
        peeks: false,
        hasBacklog,
        ids: [],
        unchecked: unchecked?.next(nowMs),
      };
    },
    nextById: () => undefined,
    nextMs,
    learn(_, answer: LimitedAnswer, nowMs) {
      const { limit, isFull, jobs, ended } = answer;
      unchecked?.learn(answer, nowMs);
      hasFullKeys = limit?.hasFullKeys === true;
      leavesDue = answer.leavesDue;
      passedPriority = answer.passedOver?.priority;
      hasBacklog =
        limit?.hasMore === true ||
        (hasFreed && hasFullKeys) ||
        (isFull && jobs.length + ended.length > 0);
      restedMs = nowMs + Math.min(answer.tookMs * PAUSE_FACTOR, MOST_RESTED_MS);
      nextPollMs = nowMs + Math.min(jittered(options.pollIntervalMs), dueInMs(answer));
    },
    forget() {
      isWoken = true;
    },
    wake() {
      isWoken = true;
    },
    poll() {
      unchecked?.hurry();
      isWoken = true;
    },
    scanFully() {
      unchecked?.hurry();
      hasBacklog = true;
    },
    pairs: () => [],
    expect(dueMs) {
      expectedMs = Math.min(expectedMs, dueMs);
    },
    yieldsTo: () => passedPriority,
    freed() {
      hasFreed = true;
      hasBacklog ||= hasFullKeys;
    },
  };
}

/** Each claim in turns also finds the jobs that other workers have lost. */
const scanOf = ({ free, prefetch, holdsSuspectedCrasher }: ClaimRoom): Scan => ({
  reachMs: null,
  exclusive: false,
  suspectedCrashers: !holdsSuspectedCrasher && free + prefetch > 0 ? 1 : 0,
});

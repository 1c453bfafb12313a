import type { ClaimPair, ClaimRequest, Scan } from "../../queries/claim/claim-request.js";
import type { ClaimAnswer } from "../../queries/claim/claimed-row.js";
import { jittered } from "../../time/clock.js";
import { type ClaimPlan, type ClaimPlanOptions, claimOf, dueInMs } from "./claim-plan.js";
import type { ClaimRoom } from "./claim-room.js";
import { PRIORITIES } from "./scan-positions.js";

/** The plan for the jobs of a queue that have a limit key. */
export interface TurnsPlan extends ClaimPlan {
  /** A job of the queue has left this worker's hands: its key may have others. */
  freed(): void;
}

export interface TurnsPlanOptions extends Omit<ClaimPlanOptions, "queues"> {
  readonly queue: string;
  /** How many slots the worker has. */
  readonly concurrency: number;
}

/**
 * While there is more to do than places, the next claim waits for so many durations of the last one, and no longer than
 * that: each claim reads what runs, however few jobs it starts.
 */
const PAUSE_FACTOR = 3;
const MOST_RESTED_MS = 25;

const NEVER = Number.POSITIVE_INFINITY;

/**
 * Creates a plan whose claims see all jobs of the queue that have a limit key: there are no scan positions, and no scans. It
 * is to be held back by what its claims tell of the queue's limit.
 */
export function createTurnsPlan(options: TurnsPlanOptions): TurnsPlan {
  const pairs: readonly ClaimPair[] = PRIORITIES.map((priority) => ({
    queue: options.queue,
    priority,
    position: null,
  }));
  let isWoken = true;
  let nextPollMs = 0;
  let expectedMs = NEVER;
  /** Whether the last claim has left due jobs, or jobs that wait for the end of others of their key. */
  let hasBacklog = false;
  let hasFullKeys = false;
  /** A job has left since the last claim did, which may not have seen it. */
  let hasFreed = false;
  let restedMs = 0;
  /** Whether a due job waits for nothing but a free slot, and the priority of one that has done so for long. */
  let leavesDue = false;
  let passedPriority: number | undefined;

  const nextMs = ({ free, prefetch }: ClaimRoom): number => {
    if (free + prefetch === 0) return NEVER;
    if (isWoken || (free > 0 && (leavesDue || passedPriority !== undefined))) return 0;
    // Where handlers are short, many slots are free at once.
    if (hasBacklog) return free * 2 >= options.concurrency ? 0 : restedMs;
    return Math.min(nextPollMs, expectedMs);
  };

  return {
    next(nowMs, room) {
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
      };
    },
    nextById: () => undefined,
    nextMs,
    learn(_: ClaimRequest, answer: ClaimAnswer, nowMs: number) {
      const { limit, isFull, jobs, ended } = answer;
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
      isWoken = true;
    },
    scanFully() {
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

/** Each such claim also finds what others have lost. */
const scanOf = ({ free, prefetch, holdsSuspectedCrasher }: ClaimRoom): Scan => ({
  reachMs: null,
  exclusive: false,
  suspectedCrashers: !holdsSuspectedCrasher && free + prefetch > 0 ? 1 : 0,
});

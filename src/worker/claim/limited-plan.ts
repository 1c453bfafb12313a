import {
  type ClaimLimit,
  type LimitAnswer,
  type LimitedAnswer,
  withinLimit,
} from "../../queries/claim/claim-within-limit.js";
import { jittered } from "../../time/clock.js";
import type { ClaimPlan } from "./claim-plan.js";
import type { QueuePlan } from "./claim-plans.js";
import { createLimitedRoom } from "./limited-room.js";

/** If another worker's claim holds the queue's row, the next claim leaves 10 to 25 ms later. */
const BUSY_MS = 10;
/**
 * When the window of starts is full, the next claim waits for this share of the window at least, up to `MOST_GATHERED_MS`.
 * Otherwise each worker would send a claim for each single start.
 */
const SHARE_OF_WINDOW = 0.05;
const MOST_GATHERED_MS = 50;
/** No plan waits longer for a start, since an operator may have cleared the window. */
const MOST_HELD_MS = 60_000;
/** Where polls replace notifications, they are this far apart. Each worker sends them for each limited queue. */
const CLOSE_POLL_MS = 100;

export interface LimitedPlanOptions {
  readonly limit: ClaimLimit;
  readonly pollIntervalMs: number;
  /** Whether polls are to follow each other closely for now. */
  readonly pollsClosely: () => boolean;
}

/** Creates the plan of a limited queue: it holds `plan` back while no job may start. `plan` is for this queue alone, and does not poll closely. */
export function createLimitedPlan(
  plan: ClaimPlan & { readonly freed?: () => void },
  options: LimitedPlanOptions,
): QueuePlan {
  const { limit, pollIntervalMs } = options;
  /** Until when no job may start, or another claim holds the queue's row. */
  let heldUntilMs = 0;
  /** Until when the queue counts as full, unless a job of this worker ends or a job is enqueued. Nobody tells of the ends in other workers. */
  let fullUntilMs = 0;
  /** Whether the last claim has set one of these two times. A free slot is of no use to the queue then. */
  let isHeld = false;
  /** Whether a job has left the worker since the last claim was sent. That claim may have counted the job as running. */
  let hasFreed = false;

  const limitedRoom = createLimitedRoom(limit);
  const gatheredMs = Math.min(MOST_GATHERED_MS, (limit.perMs ?? 0) * SHARE_OF_WINDOW);

  const heldMs = ({ isBusy, waitUs }: LimitAnswer): number => {
    if (isBusy) return jittered(BUSY_MS, 1.5);
    if (waitUs === null) return 0;
    // Pending starts count from their confirmation. A claim before the end of that delay would start nothing.
    const waitMs = waitUs / 1_000 + 1.5 * confirmsAfterMs(limit);
    return Math.min(Math.max(waitMs, jittered(gatheredMs)), MOST_HELD_MS);
  };

  const openAtMs = (): number => Math.max(heldUntilMs, fullUntilMs);

  const learnOfJobs: ClaimPlan["learn"] = (request, answer, nowMs) => {
    plan.learn(request, answer, nowMs);
    limitedRoom.learn(answer);
    // The claim has left jobs that fit no handler batch. The next claim may prefetch them.
    if (request.batchSizes !== undefined && answer.leavesDue) plan.expect(nowMs);
  };

  return {
    ...plan,
    queue: limit.queue,
    next(nowMs, room) {
      if (nowMs < openAtMs()) return undefined;
      const request = plan.next(nowMs, limitedRoom.of(room));
      if (request === undefined) return undefined;
      hasFreed = false;
      return withinLimit(request, limit);
    },
    nextMs: (room) => Math.max(openAtMs(), plan.nextMs(limitedRoom.of(room))),
    learn(request, answer: LimitedAnswer, nowMs) {
      const told = answer.limit;
      if (told?.room !== 0) learnOfJobs(request, answer, nowMs);
      else {
        // The claim has not looked for jobs. The next claim does so as soon as the limit allows.
        plan.expect(nowMs);
        if (request.scan?.reachMs === null) plan.scanFully();
      }
      if (options.pollsClosely()) plan.expect(nowMs + jittered(CLOSE_POLL_MS));
      if (told === undefined) return;
      heldUntilMs = nowMs + heldMs(told);
      fullUntilMs = told.isFull && !hasFreed ? nowMs + jittered(pollIntervalMs) : 0;
      isHeld = openAtMs() > nowMs;
    },
    wake() {
      // Jobs in other workers may have ended, and the new job should not wait for a poll.
      fullUntilMs = 0;
      plan.wake();
    },
    poll() {
      // Starts that were not used may have left the window.
      heldUntilMs = 0;
      fullUntilMs = 0;
      plan.poll();
    },
    yieldsTo: () => (isHeld ? undefined : plan.yieldsTo()),
    freed() {
      plan.freed?.();
      hasFreed = true;
      fullUntilMs = 0;
    },
  };
}

/**
 * How long a confirmation waits for further claims, so that they share its statement: a hundredth of
 * the window, 50 ms at most. The window is longer by as much.
 */
export const confirmsAfterMs = ({ perMs }: ClaimLimit): number => Math.min((perMs ?? 0) / 100, 50);

import type { ClaimPair, ClaimRequest } from "../../queries/claim/claim-request.js";
import { type ClaimAnswer, passedPriorityOf } from "../../queries/claim/claimed-row.js";
import { jittered } from "../../time/clock.js";
import type { NamedJob } from "../listen/arrivals.js";
import type { ClaimError } from "./claim-errors.js";
import type { ClaimRoom } from "./claim-room.js";
import { closePollMs } from "./close-poll.js";
import { createScanPlan } from "./scan-plan.js";
import { createScanPositions } from "./scan-positions.js";

/** When to claim, how many jobs, and from where on. */
export interface ClaimPlan {
  /** What to ask for now; undefined when there is no room or no reason. */
  next(nowMs: number, room: ClaimRoom): ClaimRequest | undefined;
  /** The claim for new jobs that a notification has named; undefined where an ordinary one is to look for them. */
  nextById(jobs: readonly NamedJob[], nowMs: number, room: ClaimRoom): ClaimRequest | undefined;
  /** When the next claim is due. */
  nextMs(room: ClaimRoom): number;
  /** Learns from what a claim found that was answered at `nowMs`. */
  learn(request: ClaimRequest, answer: ClaimAnswer, nowMs: number): void;
  /** A claim errored: whatever it was looking for must be looked for again. */
  forget(request: ClaimRequest, error: ClaimError): void;
  /** Somebody has enqueued a job of this queue that is due now or soon, or several of any. */
  wake(queue?: string): void;
  /** There may be jobs that nobody tells of. */
  poll(): void;
  /** Jobs may have come to lie anywhere before the scan positions. */
  scanFully(): void;
  /** Where claims look, and from which scan positions on. */
  pairs(): readonly ClaimPair[];
  /** A job is due at `dueMs` that no claim has seen which has left so far. */
  expect(dueMs: number): void;
  /**
   * The priority of a job that was passed over, if any: what was prefetched and is not more
   * urgent leaves slots that come free to it. A line that is always refilled would let it wait for ever.
   */
  yieldsTo(): number | undefined;
}

/** What the claims of a worker go by. */
export interface ClaimPlanOptions {
  readonly workerId: string;
  readonly queues: readonly string[];
  readonly names: readonly string[];
  /** How many slots the worker has. */
  readonly concurrency: number;
  readonly leaseMs: number;
  readonly leaseMsByName: Readonly<Record<string, number>>;
  readonly pollIntervalMs: number;
  /** Whether a claim may leave on another connection while the next ones are under way. */
  readonly hasOtherConnection: boolean;
  /** Whether polls are to follow each other closely for now. */
  readonly pollsClosely: () => boolean;
  /** The mean time between two jobs of this worker, in milliseconds. */
  readonly arrivalGapMs?: () => number;
  /** The jobs that the worker holds, for scans. */
  readonly held: () => readonly number[];
  /** Whether one of the queues is paused, as far as is known: a claim by ids would not tell that it is not any more. */
  readonly hasPausedQueues: () => boolean;
}

const none = (): readonly number[] => [];

/**
 * After an outage that was longer than a lease no worker looks for lost jobs for so long, in milliseconds: the others
 * are back within half of it, and write what has ended with them meanwhile.
 */
const OTHERS_FIRST_MS = 5_000;

const NEVER = Number.POSITIVE_INFINITY;

/** Creates a plan that begins with a full scan. */
export function createClaimPlan(options: ClaimPlanOptions): ClaimPlan {
  const positions = createScanPositions(options.queues);
  const scans = createScanPlan({
    intervalMs: options.pollIntervalMs,
    hasOtherConnection: options.hasOtherConnection,
  });
  const shortestLeaseMs = Math.min(options.leaseMs, ...Object.values(options.leaseMsByName));
  /** Since when no claim has been answered. */
  let awaySinceMs: number | undefined;
  let isWoken = true;
  let hasBacklog = false;
  let nextPollMs = 0;
  /** The earliest due time that no claim has seen which has left so far. */
  let expectedMs = NEVER;
  /** The priority of a job that was passed over, and that the next claim sees. */
  let passedPriority: number | undefined;
  /** Whether a due job waits for nothing but a free slot. */
  let leavesDue = false;

  const yieldsTo = (): number | undefined => {
    const ofScans = scans.passedPriority();
    if (passedPriority === undefined || ofScans === undefined) return passedPriority ?? ofScans;
    return Math.min(passedPriority, ofScans);
  };

  const nextMs = (room: ClaimRoom): number => {
    if (room.free + room.prefetch === 0) return NEVER;
    if (isWoken || hasBacklog || (room.free > 0 && leavesDue)) return 0;
    return Math.min(nextPollMs, expectedMs, scans.dueMs(room));
  };

  /** While a slow scan occupies the connection that listens, no notification comes in. */
  const pollMs = ({ tookMs }: ClaimAnswer): number =>
    options.pollsClosely() || scans.hasSlow()
      ? closePollMs(options.arrivalGapMs?.() ?? NEVER, tookMs)
      : jittered(options.pollIntervalMs);

  const wake = (jobs: number): void => {
    isWoken = true;
    scans.askForNear(jobs);
  };

  /** Whether nothing else is to be done, or known to be there, than what a notification has named. */
  const isIdle = (nowMs: number): boolean =>
    !isWoken &&
    !hasBacklog &&
    !leavesDue &&
    yieldsTo() === undefined &&
    nowMs < Math.min(nextPollMs, expectedMs) &&
    // Such a claim would put off polls that are to follow closely, and not see that a pause is over.
    !options.pollsClosely() &&
    !options.hasPausedQueues();

  const alike = claimOf(options);

  return {
    next(nowMs, room) {
      if (nowMs < nextMs(room)) return undefined;
      const scan = scans.next(nowMs, room, hasBacklog);
      const isSlow = scan?.isSlow === true;
      // Another claim follows at once: what brought this one is not to wait for its answer.
      if (isSlow) nextPollMs = nowMs;
      else {
        isWoken = false;
        expectedMs = NEVER;
      }
      return {
        ...alike,
        // The other half is for the claims beside it.
        free: isSlow ? Math.ceil(room.free / 2) : room.free,
        prefetch: isSlow ? 0 : room.prefetch,
        pairs: positions.nextPairs(),
        batchSizes: room.batchSizes,
        scan,
        held: scan === undefined ? none : options.held,
        peeks: scan !== undefined || yieldsTo() !== undefined,
        hasBacklog,
        ids: [],
      };
    },
    nextById(jobs, nowMs, { free }) {
      // Of more jobs than slots, their priorities say which go first.
      if (jobs.length > free || !isIdle(nowMs)) return undefined;
      return {
        ...alike,
        free: jobs.length,
        prefetch: 0,
        pairs: positions.pairs(),
        scan: undefined,
        held: none,
        peeks: false,
        hasBacklog: false,
        ids: jobs.map(({ id }) => id),
      };
    },
    nextMs,
    learn(given, answer, nowMs) {
      awaySinceMs = undefined;
      // It has not told when the next job is due, nor of those that committed late.
      if (given.ids.length > 0) return wake(given.ids.length - answer.jobs.length);
      const request = withoutPaused(given, answer);
      const isSlow = request.scan?.isSlow === true;
      positions.learn(request.pairs, answer);
      // What a slow scan finds says nothing of the claims that went on meanwhile.
      passedPriority = passedPriorityOf(answer, false) ?? (isSlow ? passedPriority : undefined);
      leavesDue = answer.leavesDue || (leavesDue && isSlow);
      if (!isSlow) {
        // One that is full of jobs it may not take must not be repeated at once.
        hasBacklog = answer.isFull && answer.jobs.length + answer.ended.length > 0;
        nextPollMs = nowMs + Math.min(pollMs(answer), dueInMs(answer));
      }
      scans.learn(request, answer, nowMs, hasBacklog);
    },
    forget({ scan }, error) {
      if (scan !== undefined) scans.forget(scan, error);
      awaySinceMs = error.isRefused ? undefined : (awaySinceMs ?? error.nowMs);
      if (error.nowMs - (awaySinceMs ?? error.nowMs) >= shortestLeaseMs)
        scans.holdOff(error.nowMs + OTHERS_FIRST_MS);
      wake(NEVER);
    },
    wake: () => wake(1),
    poll: () => wake(NEVER),
    scanFully() {
      isWoken = true;
      scans.askForFull();
    },
    expect(dueMs) {
      expectedMs = Math.min(expectedMs, dueMs);
    },
    pairs: positions.pairs,
    yieldsTo,
  };
}

/** What all claims of a worker ask for alike. */
export const claimOf = ({
  workerId,
  names,
  leaseMs,
  leaseMsByName,
}: ClaimPlanOptions): Pick<ClaimRequest, "workerId" | "names" | "leaseMs" | "leaseMsByName"> => ({
  workerId,
  names,
  leaseMs,
  leaseMsByName,
});

/** What is paused was not looked at: its position stays where it is, and all that comes meanwhile lies above. */
function withoutPaused(request: ClaimRequest, { paused }: ClaimAnswer): ClaimRequest {
  if (paused === undefined || paused.length === 0) return request;
  return { ...request, pairs: request.pairs.filter(({ queue }) => !paused.includes(queue)) };
}

/** How long until the next job is due that a claim has seen, in milliseconds. */
export const dueInMs = ({ nextDueUs, nowUs }: ClaimAnswer): number =>
  nextDueUs === null ? Number.POSITIVE_INFINITY : (nextDueUs - nowUs) / 1000;

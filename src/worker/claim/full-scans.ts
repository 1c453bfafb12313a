import type { ClaimRequest, Scan } from "../../queries/claim/claim-request.js";
import {
  type ClaimAnswer,
  isSuspectedCrasher,
  passedPriorityOf,
  takenInOrder,
} from "../../queries/claim/claimed-row.js";
import type { ClaimError } from "./claim-errors.js";
import type { ClaimRoom } from "./claim-room.js";
import { firstUnsearched, leavesLostJobs } from "./scan-answers.js";

/** Decides when a full scan is due, by the jobs that the last scans have left behind. */
export interface FullScans {
  /** When a full scan may leave, if there is room for jobs. */
  leavesMs(room: ClaimRoom): number;
  /** The same time if the scan should not wait for the next poll. Otherwise never. */
  dueMs(room: ClaimRoom): number;
  /** Whether lost jobs are known to be there, and a slot is free for them. */
  isSure(room: ClaimRoom): boolean;
  /** Whether the next full scan is expected to take long and to find nothing. Other claims then go on beside it. */
  isSlow(room: ClaimRoom): boolean;
  /** Whether a slow scan is under way. */
  hasSlow(): boolean;
  /** A full scan leaves now. */
  leave(scan: Scan): void;
  /** Learns from the answer to any claim. */
  learn(request: ClaimRequest, answer: ClaimAnswer, nowMs: number): void;
  /** A full scan has errored. */
  forget(scan: Scan, error: ClaimError): void;
  /** Asks for a full scan, which leaves as soon as it may. */
  ask(): void;
  /** No full scan leaves before this time. */
  holdOff(untilMs: number): void;
  /** The priority of a job that was passed over and that only a scan sees, if any. */
  passedPriority(): number | undefined;
}

export interface FullScansOptions {
  /** Full scans are at least this far apart, unless somebody asks for one. */
  readonly intervalMs: number;
  /** Whether there is another connection for a scan that takes long. */
  readonly hasOtherConnection: boolean;
}

/** If a full scan has kept the server busy for so many milliseconds, the next one is slow: other claims do not wait for it. */
const SLOW_MS = 25;
/**
 * The next scan of a kind is so many durations away, so that each kind takes a tenth of the time at most. Only the
 * server's work counts. With the way there and back, a slow network let full scans rest for half a minute.
 */
export const PAUSE_FACTOR = 9;

const NEVER = Number.POSITIVE_INFINITY;

/** The first full scan is due at once. */
export function createFullScans(options: FullScansOptions): FullScans {
  let isAsked = false;
  /** When the next full scan may leave if somebody asks for it, and when it leaves unasked. */
  let restedMs = 0;
  let nextMs = 0;
  /** How long the last full scan took the server, and whether the server refused it. */
  let tookMs = 0;
  let isRefused = false;
  let slow: Scan | undefined;
  /** Whether the last scan has left lost jobs behind. */
  let leavesLost = false;
  /** From which priority on the last full scan has not seen all lost jobs. */
  let unsearchedFrom = NEVER;
  /** Whether the last full scan found a suspected crasher. There may be more, since a scan takes only one. */
  let leavesCrashers = false;
  let passedPriority: number | undefined;

  /** After a refused scan nothing is sure: the next one may be refused too. */
  const isSure = ({ free }: ClaimRoom): boolean =>
    free > 0 && passedPriority !== undefined && !isRefused;

  const isWanted = (room: ClaimRoom): boolean =>
    isAsked || (leavesCrashers && !room.holdsSuspectedCrasher && room.free + room.prefetch > 0);

  const leavesMs = (room: ClaimRoom): number => {
    if (slow !== undefined) return NEVER;
    if (isSure(room)) return 0;
    return isWanted(room) ? restedMs : nextMs;
  };

  const learnOfFull = ({ pairs, scan }: ClaimRequest, answer: ClaimAnswer, nowMs: number): void => {
    isRefused = false;
    tookMs = answer.tookMs;
    restedMs = leavesLost ? nowMs : nowMs + tookMs * PAUSE_FACTOR;
    nextMs = Math.max(restedMs, nowMs + (leavesLost ? 0 : options.intervalMs));
    unsearchedFrom = firstUnsearched(pairs, answer);
    if (scan?.suspectedCrashers !== 0)
      leavesCrashers = [...answer.jobs, ...answer.ended].some(isSuspectedCrasher);
    // A slow scan does not know which jobs the claims beside it have passed over.
    if (scan !== slow) passedPriority = undefined;
  };

  return {
    leavesMs,
    dueMs: (room) =>
      isSure(room) || isWanted(room) || unsearchedFrom < NEVER ? leavesMs(room) : NEVER,
    isSure,
    isSlow: (room) =>
      options.hasOtherConnection &&
      tookMs >= SLOW_MS &&
      room.free > 0 &&
      // A scan that will find jobs gets all the room.
      !leavesLost &&
      !isSure(room),
    hasSlow: () => slow !== undefined,
    leave(scan) {
      isAsked = false;
      if (scan.isSlow === true) slow = scan;
    },
    learn(request, answer, nowMs) {
      const { scan, pairs } = request;
      if (scan !== undefined) leavesLost = leavesLostJobs(pairs, answer);
      if (scan?.reachMs === null) {
        if (answer.hasScanned) learnOfFull(request, answer, nowMs);
        else {
          // Another worker was scanning.
          isAsked = true;
          restedMs = nextMs = nowMs + answer.tookMs * PAUSE_FACTOR;
        }
        if (scan === slow) slow = undefined;
      }
      passedPriority = passedPriorityOf(answer, true) ?? passedPriority;
      // Jobs after a scan position should not overtake lost jobs of their priority. So the next full scan leaves early.
      if (
        unsearchedFrom < NEVER &&
        takenInOrder(answer).some(({ priority }) => priority >= unsearchedFrom)
      )
        nextMs = restedMs;
    },
    forget(scan, error) {
      isAsked = true;
      if (!error.isRefused) {
        // The next full scan leaves on the main connection, since the other one may have failed.
        if (scan === slow) tookMs = 0;
      } else {
        // The next scan may be refused too, for its length or for a row that it meets. Plain claims should not wait for that.
        restedMs = nextMs = restedAfterRefusalMs(error, options.intervalMs);
        tookMs = error.tookMs;
        isRefused = true;
        leavesLost = false;
        passedPriority = undefined;
      }
      if (scan === slow) slow = undefined;
    },
    ask() {
      isAsked = true;
    },
    holdOff(untilMs) {
      restedMs = nextMs = untilMs;
      // A known passed-over job would make a full scan due at once. The scan after the hold finds that job anyway.
      passedPriority = undefined;
    },
    passedPriority: () => passedPriority,
  };
}

/** The shortest rest after a scan that the server has refused, in milliseconds. */
const REFUSED_MS = 1_000;

/** When the next scan may leave after one that was refused. */
export const restedAfterRefusalMs = ({ nowMs, tookMs }: ClaimError, intervalMs: number): number =>
  nowMs + Math.max(tookMs * PAUSE_FACTOR, Math.min(intervalMs, REFUSED_MS));

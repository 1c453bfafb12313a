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

/** When a full scan is due, and what the last one has left behind. */
export interface FullScans {
  /** When one may leave, given that there is room. */
  leavesMs(room: ClaimRoom): number;
  /** The same where it does not wait for the next poll, else never. */
  dueMs(room: ClaimRoom): number;
  /** Whether lost jobs are known to be there, and a slot is free for them. */
  isSure(room: ClaimRoom): boolean;
  /** Whether the next one is expected to take long, and only looks: other claims then go on beside it. */
  isSlow(room: ClaimRoom): boolean;
  /** Whether a slow one is under way. */
  hasSlow(): boolean;
  leave(scan: Scan): void;
  /** Learns from what a claim found, a scan or not. */
  learn(request: ClaimRequest, answer: ClaimAnswer, nowMs: number): void;
  forget(scan: Scan, error: ClaimError): void;
  /** One is to leave as soon as it may. */
  ask(): void;
  holdOff(untilMs: number): void;
  /** The priority of a job that was passed over and that only a scan sees, if any. */
  passedPriority(): number | undefined;
}

export interface FullScansOptions {
  /** They are at least this far apart unless somebody asks for one. */
  readonly intervalMs: number;
  /** Whether there is another connection for a scan that takes long. */
  readonly hasOtherConnection: boolean;
}

/** After one that kept the server busy for so long, the next does not hold up other claims, in milliseconds. */
const SLOW_MS = 25;
/**
 * The next scan of a kind is so many durations away, so that each kind takes a tenth of the time at most. Only the
 * server's work counts. With the way there and back, a slow network let full scans rest for half a minute.
 */
export const PAUSE_FACTOR = 9;

const NEVER = Number.POSITIVE_INFINITY;

/** Starts with one that is due. */
export function createFullScans(options: FullScansOptions): FullScans {
  let isAsked = false;
  /** When the next one may leave if somebody asks, and when it leaves though nobody does. */
  let restedMs = 0;
  let nextMs = 0;
  /** What the last one took the server, and whether the server refused it. */
  let tookMs = 0;
  let isRefused = false;
  let slow: Scan | undefined;
  /** Whether the last scan left lost jobs behind; from which priority on the last full one has not seen all of them. */
  let leavesLost = false;
  let unsearchedFrom = NEVER;
  /** Whether it found a suspected crasher: these are taken one at a time. */
  let leavesCrashers = false;
  let passedPriority: number | undefined;

  /** Not where the next one may be refused, as the last one was. */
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
    // What others found while a slow one was under way beside them, it does not know.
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
      // Where there is something to be fetched, it is to have all the room.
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
      // A job after its scan position is not to start before one of the same priority before it, which may be a lost one.
      if (
        unsearchedFrom < NEVER &&
        takenInOrder(answer).some(({ priority }) => priority >= unsearchedFrom)
      )
        nextMs = restedMs;
    },
    forget(scan, error) {
      isAsked = true;
      if (!error.isRefused) {
        // The next one does not depend on the other connection, which may be what failed.
        if (scan === slow) tookMs = 0;
      } else {
        // It would be refused again, for its length or for a row that it meets: plain claims are not to wait for that.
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
      // The next one finds such jobs anyhow; to know of them would make it due at once.
      passedPriority = undefined;
    },
    passedPriority: () => passedPriority,
  };
}

/** How long a scan rests at least that the server refused at once, in milliseconds. */
const REFUSED_MS = 1_000;

/** When the next scan may leave after one that was refused. */
export const restedAfterRefusalMs = ({ nowMs, tookMs }: ClaimError, intervalMs: number): number =>
  nowMs + Math.max(tookMs * PAUSE_FACTOR, Math.min(intervalMs, REFUSED_MS));

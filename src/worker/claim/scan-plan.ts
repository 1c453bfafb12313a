import type { ClaimRequest, Scan } from "../../queries/claim/claim-request.js";
import type { ClaimAnswer } from "../../queries/claim/claimed-row.js";
import { jittered } from "../../time/clock.js";
import type { ClaimError } from "./claim-errors.js";
import type { ClaimRoom } from "./claim-room.js";
import {
  createFullScans,
  type FullScansOptions,
  PAUSE_FACTOR,
  restedAfterRefusalMs,
} from "./full-scans.js";
import { leavesLostJobs } from "./scan-answers.js";

/**
 * Decides which claims are scans. A scan also looks before the scan positions, for late commits and lost jobs (ADR 0010).
 *
 * A near scan reads the last ten seconds, a full scan everything.
 */
export interface ScanPlan {
  /** The scan for a claim that leaves now. Undefined for a plain claim. */
  next(nowMs: number, room: ClaimRoom, hasBacklog: boolean): Scan | undefined;
  /** When a scan is due that does not wait for the next poll, given that there is room. */
  dueMs(room: ClaimRoom): number;
  /** Whether a slow scan is under way. */
  hasSlow(): boolean;
  /** Learns from the answer to any claim, which came at `nowMs`. */
  learn(request: ClaimRequest, answer: ClaimAnswer, nowMs: number, hasBacklog: boolean): void;
  /** A scan errored. */
  forget(scan: Scan, error: ClaimError): void;
  /** No scan leaves before this time. */
  holdOff(untilMs: number): void;
  /** There may be so many jobs, and some of them may have committed late. A near scan looks for them. If one is still missing then, so does a full scan. */
  askForNear(jobs: number): void;
  /** Jobs may lie anywhere before the scan positions: a full scan looks as soon as it may. */
  askForFull(): void;
  /** The priority of a job that was passed over and that only a scan sees, if any. */
  passedPriority(): number | undefined;
}

/** How far back a near scan looks: most late commits are found there at little cost. */
const NEAR_REACH_MS = 10_000;
/** Near scans are at least this far apart. Under a backlog a late job would have to wait anyway. */
const NEAR_INTERVAL_MS = 50;
const NEAR_INTERVAL_WITH_BACKLOG_MS = 500;
/** How long a late commit waits for a near scan while its worker has nothing else to do. */
const LONGEST_REST_MS = 1_000;

/** Over many dead entries a near scan is slow. Even then it takes half of the time at most. */
const restAfterNearMs = (tookMs: number, hasBacklog: boolean): number =>
  hasBacklog
    ? tookMs * PAUSE_FACTOR
    : Math.min(tookMs * PAUSE_FACTOR, Math.max(tookMs, LONGEST_REST_MS));

/** Creates a plan that begins with a full scan. */
export function createScanPlan(options: FullScansOptions): ScanPlan {
  const full = createFullScans(options);
  let isNearAsked = false;
  /** When the next near scan may leave. */
  let nearMs = 0;
  /** How many announced jobs no claim has found yet. */
  let missing = 0;
  /** How many of the missing jobs were announced before the last claim left. */
  let sought = 0;

  const mayTakeCrasher = (room: ClaimRoom): boolean =>
    !room.holdsSuspectedCrasher &&
    // A slow scan may have found a suspected crasher already.
    !full.hasSlow() &&
    // Without a free slot the suspected crasher is passed over, and gets the next slot that comes free.
    room.free + room.prefetch > 0;

  const learnOfNear = (
    { scan, pairs }: ClaimRequest,
    answer: ClaimAnswer,
    nowMs: number,
    hasBacklog: boolean,
  ): void => {
    const goesOn = leavesLostJobs(pairs, answer);
    // A full scan's length is no measure for near ones: late commits would wait for it.
    const restMs =
      scan?.reachMs === null || goesOn ? 0 : restAfterNearMs(answer.tookMs, hasBacklog);
    const intervalMs = hasBacklog ? NEAR_INTERVAL_WITH_BACKLOG_MS : NEAR_INTERVAL_MS;
    nearMs = nowMs + Math.max(restMs, goesOn ? 0 : jittered(intervalMs));
    if (scan?.reachMs === null) return;
    // Another worker was scanning.
    if (!answer.hasScanned) isNearAsked = true;
    else if (sought > 0) full.ask();
  };

  return {
    next(nowMs, room, hasBacklog) {
      const isFullScan = nowMs >= full.leavesMs(room);
      sought = missing;
      if (!isFullScan && nowMs < nearMs) return undefined;
      const scan = {
        reachMs: isFullScan ? null : NEAR_REACH_MS,
        // A scan that is sure to find jobs does not give way to the scans of other workers.
        exclusive: hasBacklog && !(isFullScan && full.isSure(room)),
        suspectedCrashers: mayTakeCrasher(room) ? 1 : 0,
        isSlow: isFullScan && full.isSlow(room),
      };
      isNearAsked = false;
      if (isFullScan) {
        missing = 0;
        full.leave(scan);
      }
      return scan;
    },
    dueMs: (room) => Math.min(full.dueMs(room), isNearAsked ? nearMs : Number.POSITIVE_INFINITY),
    hasSlow: full.hasSlow,
    learn(request, answer, nowMs, hasBacklog) {
      if (request.scan?.isSlow !== true) {
        const found = Math.min(answer.jobs.length, sought);
        missing = Math.max(0, missing - found);
        sought -= found;
      }
      if (request.scan !== undefined) learnOfNear(request, answer, nowMs, hasBacklog);
      full.learn(request, answer, nowMs);
    },
    forget(scan, error) {
      if (scan.reachMs === null) full.forget(scan, error);
      else if (error.isRefused) nearMs = restedAfterRefusalMs(error, options.intervalMs);
    },
    holdOff(untilMs) {
      nearMs = untilMs;
      full.holdOff(untilMs);
    },
    askForNear(jobs) {
      isNearAsked = true;
      missing += jobs;
    },
    askForFull: full.ask,
    passedPriority: full.passedPriority,
  };
}

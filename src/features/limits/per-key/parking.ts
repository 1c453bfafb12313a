/**
 * Decides when to park a queue's jobs, which hides them from claims, and when to unpark them
 * (`parking-sql.ts`).
 *
 * Claims report the rate-limited or throttled keys that they skipped. The worker parks those keys'
 * jobs at once, and unparks them when they may start. It also periodically sweeps all parked jobs,
 * to find those that other workers parked and those whose limit or throttle has changed.
 *
 * Invariant: a crash leaves no job parked. Claims report whether any job is parked, and sweeps
 * repeat until none is.
 */
import { monotonicMs } from "../../../base/time.js";
import { pauseAfterScanMs } from "../../../engine/claim/scan-scheduler.js";
import type { WorkerContext } from "../../../engine/context.js";
import type { ClaimLimit } from "../claim-limit.js";
import type { LimitResult } from "../sql.js";
import type { KeyBacklogId } from "./backlog-sql.js";
import {
  MIN_BACKLOG_ID,
  MIN_WAIT_TO_PARK_MS,
  PAGE_SIZE,
  type ParkingRequest,
  type ParkingResult,
  parkAndUnpark,
} from "./parking-sql.js";

export type ParkingSchedule = ReturnType<typeof createParkingSchedule>;

/** When to next check whether a limit key's jobs should be hidden from claims or shown again. */
interface ParkingCheck {
  readonly backlog: KeyBacklogId;
  readonly atMs: number;
  /** True if the group has too many jobs to hide them from claims, so the worker stops trying. */
  readonly hasTooManyJobs: boolean;
}

const NEVER = Infinity;

/**
 * After a search for jobs that per-key claims cannot see, the next routine search waits at least
 * this many times as long as that one spent reading. This bounds the database load.
 */
export const SWEEP_COOLDOWN_FACTOR = 40;

/**
 * Claims check whether any rate-limited or throttled jobs are hidden (parked). Dead index entries
 * can make that slow, so after finding none they skip the check for this long. That is safe because
 * a job is parked only if it must wait at least as long.
 */
const PARKED_CHECK_INTERVAL_MS = MIN_WAIT_TO_PARK_MS;

/** Minimum time between statements that hide or unhide jobs, so that each handles several keys. */
const MIN_PARKING_INTERVAL_MS = 20;

export function createParkingSchedule(pollIntervalMs: number) {
  /**
   * The scheduled checks of whether to hide a group of jobs from claims or show it again. They run
   * in insertion order, so one limit key is finished before the next begins.
   */
  const visits = new Map<string, ParkingCheck>();
  let firstVisitMs = NEVER;
  let cooldownEndMs = 0;
  let nextCheckMs = 0;
  /**
   * Where the paginated recheck of jobs hidden from claims resumes. Undefined if none is running.
   */
  let page: KeyBacklogId | undefined;
  /**
   * Totals for the latest pass over all jobs hidden from claims. `found` counts their (priority,
   * limit key, job name) groups.
   */
  let sweep = { found: 0, readMs: 0, endedMs: 0 };
  let isUrgent = false;

  const nextSweepMs = (): number => {
    if (sweep.found === 0) return NEVER;
    const normalPauseMs = Math.max(pollIntervalMs, sweep.readMs * SWEEP_COOLDOWN_FACTOR);
    return sweep.endedMs + (isUrgent ? pauseAfterScanMs(sweep.readMs) : normalPauseMs);
  };

  const beginSweep = (): void => {
    page = MIN_BACKLOG_ID;
    sweep = { found: 0, readMs: 0, endedMs: 0 };
    isUrgent = false;
  };

  const scheduleVisit = (backlog: KeyBacklogId, atMs: number, hasTooManyJobs = false): void =>
    void visits.set(JSON.stringify(backlog), { backlog, atMs, hasTooManyJobs });

  return {
    shouldCheckParked: (nowMs: number): boolean => nowMs >= nextCheckMs,
    onClaim({ backlogsToPark, hasParkedJobs }: Partial<LimitResult>, nowMs: number): void {
      for (const backlog of backlogsToPark ?? []) {
        if (visits.get(JSON.stringify(backlog))?.hasTooManyJobs) continue;
        scheduleVisit(backlog, nowMs);
        firstVisitMs = 0;
      }
      if (hasParkedJobs === false) nextCheckMs = nowMs + PARKED_CHECK_INTERVAL_MS;
      if (hasParkedJobs && page === undefined && sweep.found === 0) beginSweep();
    },
    /**
     * Requests an early recheck of all limit keys whose jobs are hidden from claims. Call when a
     * limit or a throttle may have changed.
     */
    sweepSoon(): void {
      isUrgent = true;
      nextCheckMs = 0;
    },
    dueMs: (): number =>
      page ? 0 : Math.max(cooldownEndMs, Math.min(firstVisitMs, nextSweepMs())),
    hasWork: (): boolean => page !== undefined || (isUrgent && sweep.found > 0),
    next(nowMs: number): ParkingRequest {
      if (page === undefined && nowMs >= nextSweepMs()) beginSweep();
      const due = [...visits.values()].filter(({ atMs }) => atMs <= nowMs);
      return { backlogs: due.slice(0, PAGE_SIZE).map(({ backlog }) => backlog), page };
    },
    onResult(request: ParkingRequest, result: ParkingResult, nowMs: number): void {
      for (const backlog of request.backlogs) scheduleVisit(backlog, NEVER);
      for (const [backlog, inMs, isTooLong] of result.visits)
        scheduleVisit(backlog, nowMs + inMs, isTooLong);
      firstVisitMs = NEVER;
      for (const [name, { atMs }] of visits)
        if (atMs === NEVER) visits.delete(name);
        else firstVisitMs = Math.min(firstVisitMs, atMs);
      cooldownEndMs = nowMs + MIN_PARKING_INTERVAL_MS;
      if (request.page === undefined) return;
      page = result.nextPage ?? undefined;
      // Ignore a negative duration, which occurs if the server's clock was set back.
      const readMs = sweep.readMs + Math.max(0, result.readMs);
      sweep = { found: sweep.found + result.found, readMs, endedMs: nowMs };
    },
  };
}

/**
 * Registers the task that hides the jobs of rate-limited or throttled keys from claims, and later
 * restores them. Call the returned function after each per-key claim.
 */
export function addParkingTask(
  { tables, tasks, connectionFor }: WorkerContext,
  onUnparked: (queue: string) => void,
): (schedule: ParkingSchedule, limit: ClaimLimit) => void {
  const schedules = new Map<ParkingSchedule, ClaimLimit>();

  const { wake } = tasks.add({
    name: "move lines",
    async run() {
      for (const [schedule, limit] of schedules) {
        if (schedule.dueMs() > monotonicMs()) continue;
        const request = schedule.next(monotonicMs());
        const result = await parkAndUnpark(connectionFor("slow"), tables, limit, request);
        schedule.onResult(request, result, monotonicMs());
        if (result.hasUnparked) onUnparked(limit.queue);
      }
      return Math.min(...[...schedules.keys()].map((schedule) => schedule.dueMs())) - monotonicMs();
    },
    hasWork: () => [...schedules.keys()].some((schedule) => schedule.hasWork()),
  });

  return (schedule, limit) => {
    schedules.set(schedule, limit);
    if (schedule.dueMs() < NEVER) wake();
  };
}

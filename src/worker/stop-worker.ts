import { after, monotonicMs } from "../time/clock.js";
import type { ProgressReports } from "./attempt/progress-reports.js";
import type { Duties } from "./duties.js";
import type { Holdings } from "./hold/holdings.js";
import type { LeaseKeeper } from "./hold/lease-keeper.js";
import type { JobLoops } from "./job-loops.js";

/** What became of the jobs that the worker held. */
export interface StopReport {
  /** How many jobs were given back before they had started. That attempt does not count. */
  readonly released: number;
  /**
   * The ids of jobs whose handler was still running. Other workers take them over when their leases
   * run out.
   */
  readonly abandoned: readonly number[];
}

export interface StopOptions {
  readonly holdings: Holdings;
  readonly loops: JobLoops;
  /** Resolves when the loops have ended; undefined if they never began. */
  readonly loopsEnded: Promise<void> | undefined;
  readonly duties: Duties;
  readonly keeper: LeaseKeeper;
  readonly reports: ProgressReports;
  readonly close: (timeoutMs: number) => Promise<void>;
  readonly gracePeriodMs: number;
}

/** How long handlers may still run after their abort, in milliseconds. */
export const ABORT_MS = 1_000;
/**
 * How long it may then take to write the last outcomes, and after that for the duties to
 * write what they know, in milliseconds.
 */
const SETTLE_MS = 500;
/** How long the connections may take to close, in milliseconds. */
const CLOSE_MS = 400;

/**
 * Stops a worker, in this order:
 *
 * - It claims no more jobs, and gives back jobs that have not started.
 * - Handlers end, or are aborted. What they have deferred runs, also if they ignore the abort.
 * - Outcomes are written. Then the duties unblock and wake the jobs that have waited for these, and write what ran.
 * - Leases and connections are given up.
 *
 * Each step has a time limit, so that a dead connection cannot hold it up.
 */
export async function stopRun(options: StopOptions): Promise<StopReport> {
  const { holdings, loops, duties, keeper } = options;
  const untilMs = monotonicMs() + options.gracePeriodMs;
  duties.stop();
  holdings.close();
  await within(options.gracePeriodMs, holdings.idle());
  if (holdings.running().length > 0) {
    holdings.abortAll();
    await within(ABORT_MS, holdings.idle());
  }
  const stuck = holdings.running();
  const cleanedUp = stuck.map(holdings.abandon);
  // Handlers of several attempts of one job may be stuck.
  const abandoned = [
    ...new Set(stuck.filter(({ hasRunEnded }) => !hasRunEnded).map(({ job }) => job.id)),
  ];
  const reported = options.reports.finish();
  loops.finish();
  await within(
    Math.max(0, untilMs - monotonicMs()) + SETTLE_MS,
    Promise.all([options.loopsEnded, reported, ...cleanedUp]).then(() => undefined),
  );
  loops.end();
  keeper.stop();
  // After the last outcomes, so that other workers need not search for jobs that may run now.
  await within(SETTLE_MS, duties.finish());
  await within(CLOSE_MS * 1.25, options.close(CLOSE_MS));
  return { released: holdings.released(), abandoned };
}

/** Waits for `promise`, but not longer than `timeoutMs`. */
async function within(timeoutMs: number, promise: Promise<void>): Promise<void> {
  let callOff = (): void => {};
  const timeout = new Promise<void>((resolve) => {
    callOff = after(timeoutMs, resolve);
  });
  await Promise.race([promise, timeout]);
  callOff();
}

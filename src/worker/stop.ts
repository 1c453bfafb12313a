import { awaitAtMost, monotonicMs, sleep, timing } from "../base/time.js";
import type { WorkerContext } from "../engine/context.js";
import type { JobLoops } from "../engine/job-loops.js";
import type { AttemptLifecycle } from "../engine/lease/lifecycle.js";
import type { LeaseRenewer } from "../engine/lease/renewal.js";
import type { WakeUpListener } from "../engine/listen/wake-up.js";
import type { StopOptions } from "./options.js";

/** What happened to the worker's leased jobs during shutdown. */
export interface StopReport {
  /**
   * The number of jobs that were released before they started. This does not count as an attempt.
   */
  readonly released: number;
  /**
   * The ids of jobs whose handlers were still running, or whose outcomes the database had not
   * confirmed. Other workers claim them when their leases expire.
   */
  readonly abandoned: readonly number[];
}

interface ShutdownDeps {
  readonly lifecycle: AttemptLifecycle;
  readonly loops: JobLoops;
  readonly leaseKeeper: LeaseRenewer;
  readonly wakeUp: WakeUpListener | undefined;
  /** Resolves if the running jobs are released, so that their handlers need not be awaited. */
  readonly forced: Promise<void>;
}

/** Makes `worker.stop`, which compares it by identity, release jobs whose handlers still run. */
export const RELEASE_RUNNING_JOBS: StopOptions = { gracePeriod: { seconds: 1 } };

export const listAbandoned = (ids: readonly number[]): string =>
  `Abandoned until their leases expire: jobs ${ids.join(", ")}.`;

export const adviseOnAbandoned = (ids: readonly number[]): string =>
  `${ids.length} ${ids.length === 1 ? "job was" : "jobs were"} still running at shutdown, or still waiting for the database to store the outcome. ${listAbandoned(ids)} The attempt counts, so a job on its last attempt fails. Pass the handler's signal on to what it awaits, or raise gracePeriod.`;

const DISCONNECT_TIMEOUT_MS = 400;

/**
 * Shuts a worker down. Each stage has a timeout, so that a dead connection cannot block it.
 *
 * 1. Stop claiming, and release jobs that have not started.
 * 2. Wait for handlers, then abort them. Deferred functions run even if a handler ignores the
 *    abort.
 * 3. Write the outcomes. Background tasks then unblock or wake dependent jobs and flush statistics,
 *    and a prune finishes the page that it is deleting.
 * 4. Stop renewing leases, and close the connections.
 */
export async function stopWorker(
  { connections, tasks, leasedJobs }: WorkerContext,
  { lifecycle, loops, leaseKeeper, wakeUp, forced }: ShutdownDeps,
  gracePeriodMs: number,
): Promise<StopReport> {
  const graceEndsAtMs = monotonicMs() + gracePeriodMs;
  let isForced = false;
  const releaseTimeout = forced.then(() => {
    isForced = true;
    return sleep(timing.releaseMs);
  });
  connections.readOnlyMonitor.stop();
  tasks.stop();
  lifecycle.close();
  await awaitAtMost(gracePeriodMs, Promise.race([lifecycle.idle(), forced]));
  if (lifecycle.running().length > 0) {
    lifecycle.abortAll();
    await awaitAtMost(timing.afterAbortMs, Promise.race([lifecycle.idle(), forced]));
  }
  const stuck = lifecycle.running();
  const cleanedUp = stuck.map(lifecycle.abandonAtShutdown);
  const stillRunning = stuck.filter(({ hasRunEnded }) => !hasRunEnded);
  const remainingGraceMs = Math.max(0, graceEndsAtMs - monotonicMs());
  const settled = lifecycle.awaitExpectedOutcomes().then(loops.finish);
  await awaitAtMost(
    isForced ? timing.releaseMs : remainingGraceMs + timing.finalWriteMs,
    Promise.race([Promise.all([settled, ...cleanedUp]), releaseTimeout]),
  );
  leaseKeeper.stop();
  // Other jobs may be waiting for the jobs that just finished. Let the background tasks wake them
  // now, or they would wait until another worker's periodic scan.
  const flushed = tasks.finish();
  // A slow claim can still commit meanwhile. Its jobs must be released, or they lose an attempt.
  await awaitAtMost(timing.finalWriteMs, Promise.all([flushed, isForced || settled]));
  loops.end();
  const closed = connections.close(DISCONNECT_TIMEOUT_MS, wakeUp?.stop(DISCONNECT_TIMEOUT_MS));
  await awaitAtMost(DISCONNECT_TIMEOUT_MS * 1.25, closed);
  const left = isForced ? stuck.filter(({ phase }) => phase !== "finished") : stillRunning;
  const unwritten = [...leasedJobs.all()].filter(({ commit }) => commit !== "committed");
  // Deduplicate, since several attempts of the same job may be stuck.
  const abandoned = new Set([...left, ...unwritten].map(({ job }) => job.id));
  const released = lifecycle.releasedIds().filter((id) => !abandoned.has(id));
  return { released: released.length, abandoned: [...abandoned] };
}

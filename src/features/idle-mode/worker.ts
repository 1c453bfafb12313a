/**
 * Idle mode (`letDatabaseSleep`): a worker without work stops sending queries, so that the database
 * can scale to zero.
 *
 * Invariant: all loops are suspended before the final check for due work. So new work is either
 * found by that check or wakes a timer, which ends idle mode.
 */

import {
  createRetryBackoff,
  createWakeableTimer,
  monotonicMs,
  msUntilIntervalBoundary,
  type WakeableTimer,
  watchSystemResume,
} from "../../base/time.js";
import { watchDbActivity } from "../../db/destination.js";
import type { Executor } from "../../db/executor.js";
import type { WorkerContext, WorkerFeature, WorkerSetup } from "../../engine/context.js";
import type { WakeUpListener } from "../../engine/listen/wake-up.js";
import type { NextDue } from "../../engine/next-due.js";
import type { WorkMonitor } from "../../engine/workload.js";
import { announceIdleMode, readActiveXidRange } from "./sql.js";

/**
 * Created before the worker's other components, because all loops sleep on its timers. It receives
 * those components in `start`.
 */
export interface IdleModeWorker
  extends WorkerFeature,
    Pick<IdleMode, "isInIdleMode" | "createWakeableTimer" | "stop"> {
  start(context: WorkerContext, workload: WorkMonitor, wakeUp: WakeUpListener | undefined): void;
}

/** The queries that determine when an idle worker must wake up. */
export interface IdleModeQueries {
  nextDue(executor: Executor): Promise<NextDue>;
  /** Null if no schedule is due again. */
  nextScheduleInMs(executor: Executor): Promise<number | null>;
}

const IDLE_MODE_DISABLED: IdleModeWorker = {
  isInIdleMode: () => false,
  createWakeableTimer,
  start: () => undefined,
  stop: () => undefined,
};

/**
 * Makes a worker stop querying while it has no work, so that the database can sleep. Does nothing
 * unless `letDatabaseSleep` is set.
 */
export function idleModeWorker(
  { workerId, db, driver, settings, emit }: WorkerSetup,
  createQueries: (context: WorkerContext) => IdleModeQueries,
): IdleModeWorker {
  const pollMs = settings.idleModePollMs;
  // PGlite runs in this process, so there is no server that could sleep.
  if (pollMs === undefined || !driver.hasDedicatedConnections) return IDLE_MODE_DISABLED;
  const idleMode = createIdleMode(pollMs);
  let unwatch = (): void => {};
  return {
    isInIdleMode: idleMode.isInIdleMode,
    createWakeableTimer: idleMode.createWakeableTimer,
    afterClaim({ result }) {
      if (result.jobs.length > 0) idleMode.markActive();
    },
    start(context, workload, wakeUp) {
      const { main, listen, renewal, readOnlyMonitor } = context.connections;
      unwatch = watchDbActivity(db, idleMode.markActive);
      idleMode.start({
        hasWork: workload.hasWork,
        isReady: () =>
          context.pool.isAvailable() &&
          !readOnlyMonitor.isReadOnly() &&
          wakeUp?.canEnterIdleMode() !== false,
        prepare: createIdleCheck(context, workload, wakeUp, { pollMs, ...createQueries(context) }),
        onIdle(forMs) {
          // Some databases stay awake as long as a client is connected.
          if (!listen.isListening())
            for (const connection of [main, listen, renewal]) connection.disconnectIfIdle();
          emit?.({ type: "worker.resting", workerId, forMs: Math.round(forMs) });
        },
        onAwake: (by) => emit?.({ type: "worker.awake", workerId, by }),
        onError: (error, retryInMs) => context.reportError("rest", error, retryInMs),
      });
    },
    stop() {
      unwatch();
      idleMode.stop();
    },
  };
}

/**
 * Creates the check that precedes idle mode. To avoid a lost wake-up, it ensures that:
 *
 * - enqueues will keep notifying the worker, if it is listening;
 * - every transaction that might have enqueued a job without notifying it has finished;
 * - no work is due, and the worker knows when the next job or schedule will be.
 */
function createIdleCheck(
  context: WorkerContext,
  workload: WorkMonitor,
  wakeUp: WakeUpListener | undefined,
  { pollMs, nextDue, nextScheduleInMs }: IdleModeQueries & { readonly pollMs: number },
): IdleModeOptions["prepare"] {
  const { tables } = context;
  const { main, listen } = context.connections;
  const connection = (): Executor => (listen.isListening() ? listen : main);
  /**
   * Transactions with an id below `transaction` may have enqueued a job before `notifiedSinceMs`,
   * and thus without notifying this worker.
   */
  let watermark: { readonly transaction: bigint; readonly notifiedSinceMs: number } | undefined;

  const announce = (executor: Executor): Promise<boolean> =>
    announceIdleMode(executor, tables, context.workerId, pollMs);
  const nextJobInMs = async (): Promise<number> => {
    const found = await workload.checkRemaining(() => nextDue(connection()));
    if (found === undefined) return 0;
    return found.jobsMs === null ? Infinity : found.jobsMs - found.nowMs;
  };

  return async (lastActiveMs) => {
    await context.tasks.flush();
    const notifiedSinceMs = (await wakeUp?.announceIdleMode(pollMs, announce)) ?? lastActiveMs;
    if (notifiedSinceMs === Infinity) return 0;
    // Check the transactions first, so that the next-due query sees every job that they enqueued.
    const { first, next } = await readActiveXidRange(connection(), tables);
    if (watermark?.notifiedSinceMs !== notifiedSinceMs)
      watermark = { transaction: next, notifiedSinceMs };
    if (first < watermark.transaction) return 0;
    return Math.min(await nextJobInMs(), (await nextScheduleInMs(connection())) ?? Infinity);
  };
}

/**
 * Why idle mode ended: its timer expired, a notification arrived, or this process used the
 * database.
 */
type WakeReason = "time" | "notification" | "use";

/**
 * Decides when a worker enters and leaves idle mode. In idle mode none of its loops sends a query,
 * and periodic work is deferred until the worker wakes.
 */
export type IdleMode = ReturnType<typeof createIdleMode>;

export interface IdleModeOptions {
  readonly hasWork: () => boolean;
  /** Whether the server accepts writes and enqueues can notify the worker. */
  readonly isReady: () => boolean;
  /**
   * Runs just before idle mode. `lastActiveMs` is when the worker last had work.
   *
   * @returns The milliseconds until work is next due. Zero or less keeps the worker awake.
   */
  readonly prepare: (lastActiveMs: number) => Promise<number>;
  readonly onIdle: (forMs: number) => void;
  readonly onAwake: (by: WakeReason) => void;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/** Idle mode starts after a quiet period: a tenth of `letDatabaseSleep`, but at most 30 seconds. */
const MAX_QUIET_PERIOD_MS = 30_000;
const QUIET_SHARE_OF_POLL = 0.1;
/** How often to check whether the worker is idle. The check sends no query. */
const IDLE_CHECK_INTERVAL_MS = 250;

/**
 * Creates the controller that suspends a worker's loops while it has no work.
 *
 * @param pollMs How often the suspended worker wakes to check for work.
 */
export function createIdleMode(pollMs: number) {
  const quietMs = Math.min(MAX_QUIET_PERIOD_MS, pollMs * QUIET_SHARE_OF_POLL);
  const firstMs = Math.min(1_000, quietMs);
  const backoff = createRetryBackoff({ firstMs, maxMs: MAX_QUIET_PERIOD_MS });
  const checkTimer = createWakeableTimer();
  let idleTimer = createWakeableTimer();
  const loops = new Set<{ isAsleep: boolean; readonly wake: () => void }>();
  let isInIdleMode = false;
  /**
   * Called when idle mode ends. It is set only once `onIdle` has been called, so that the end of
   * idle mode is never reported without its start.
   */
  let onAwake: IdleModeOptions["onAwake"] | undefined;
  let isStopped = false;
  let unwatch = (): void => {};
  let lastActiveMs = monotonicMs();

  /** Leaves idle mode and wakes every loop. Returns false if the worker was not in idle mode. */
  const leaveIdleMode = (by: WakeReason): boolean => {
    if (!isInIdleMode || isStopped) return false;
    isInIdleMode = false;
    onAwake?.(by);
    onAwake = undefined;
    for (const { wake } of loops) wake();
    idleTimer.wake();
    return true;
  };

  const enterIdleMode = async (options: IdleModeOptions): Promise<void> => {
    // From here on no loop starts work. New work is either found by `prepare` or wakes a timer.
    isInIdleMode = true;
    const dueInMs = await options.prepare(lastActiveMs).catch((error: unknown) => {
      if (!isStopped) options.onError(error, backoff.recordError());
      return undefined;
    });
    if (dueInMs === undefined || dueInMs <= 0) {
      if (dueInMs !== undefined) backoff.recordError();
      leaveIdleMode("time");
      return;
    }
    if (!isInIdleMode || isStopped) return;
    backoff.reset();
    const nextPollMs = msUntilIntervalBoundary(pollMs);
    const idleMs = Math.min(dueInMs, nextPollMs);
    onAwake = options.onAwake;
    idleTimer = createWakeableTimer();
    options.onIdle(idleMs);
    await idleTimer.sleep(idleMs);
    // Stay awake for a while, since a scheduler may still have to enqueue the job that is due.
    if (isInIdleMode && dueInMs <= nextPollMs) lastActiveMs = monotonicMs();
    leaveIdleMode("time");
  };

  const run = async (options: IdleModeOptions): Promise<void> => {
    while (!isStopped) {
      // After a wake-up, this delay also gives the loops time to start their work.
      await checkTimer.sleep(IDLE_CHECK_INTERVAL_MS);
      if (options.hasWork()) lastActiveMs = monotonicMs();
      const hasWaited = monotonicMs() >= Math.max(lastActiveMs + quietMs, backoff.untilMs());
      const isAsleep = [...loops].every((loop) => loop.isAsleep);
      if (!isStopped && hasWaited && isAsleep && options.isReady()) await enterIdleMode(options);
    }
  };

  return {
    isInIdleMode: (): boolean => isInIdleMode,
    /**
     * Creates a loop's timer. It does not expire during idle mode, and waking it ends idle mode.
     */
    createWakeableTimer(): WakeableTimer {
      const timer = createWakeableTimer();
      const loop = { isAsleep: false, wake: timer.wake };
      loops.add(loop);
      let wasWoken = false;
      return {
        wake() {
          wasWoken = true;
          if (!leaveIdleMode("notification")) timer.wake();
        },
        async sleep(delayMs) {
          loop.isAsleep = true;
          await timer.sleep(delayMs);
          while (isInIdleMode && !wasWoken) await timer.sleep(Infinity);
          loop.isAsleep = false;
          wasWoken = false;
        },
      };
    },
    /** Wakes the worker and restarts the quiet period that precedes idle mode. */
    markActive(): void {
      lastActiveMs = monotonicMs();
      leaveIdleMode("use");
    },
    start(options: IdleModeOptions): void {
      unwatch = watchSystemResume(() => void leaveIdleMode("time"));
      void run(options);
    },
    stop(): void {
      isStopped = true;
      unwatch();
      checkTimer.wake();
      idleTimer.wake();
    },
  };
}

/**
 * The scheduler's main loop: decides when to run code-defined and user schedules, and backs off
 * after errors.
 */

import { eventError } from "../../base/event-error.js";
import type { Emit, QueueEvent } from "../../base/events.js";
import {
  createRetryBackoff,
  createWakeableTimer,
  monotonicMs,
  msUntilIntervalBoundary,
  timing,
  watchSystemResume,
  withDeadline,
} from "../../base/time.js";
import { isFatal } from "../../db/connections/dedicated-connections.js";
import { isPoolEndedError } from "../../db/connections/pool-end.js";
import {
  createReadOnlyMonitor,
  probeReadOnlyReason,
} from "../../db/connections/read-only-monitor.js";
import { COLD_START_TIMEOUT_MS } from "../../db/connections/session.js";
import { watchDbActivity } from "../../db/destination.js";
import type { Driver } from "../../db/drivers/driver.js";
import { WriteTransactionRunner } from "../../db/transactions/write-transaction.js";
import { requireInstalled } from "../../row/installed.js";
import type { ValidSchedule } from "./define.js";
import { type SchedulerContext, transactWithTimeout } from "./due.js";
import {
  createScheduleRows,
  createScheduleRunner,
  type EnqueueOccurrence,
  ERROR_BACKOFF,
  readScheduleRows,
} from "./run-code-schedules.js";
import {
  createUserScheduleRunner,
  USER_SCHEDULE_POLL_INTERVAL_MS,
  type UserScheduleQueue,
} from "./run-user-schedules.js";
import { createStallCheck } from "./stall-check.js";

interface ScheduleLoopOptions extends Pick<SchedulerContext, "db" | "tables"> {
  readonly driver: Driver;
  readonly enqueue: EnqueueOccurrence;
  readonly schedules: readonly ValidSchedule[];
  /** Undefined if the scheduler runs no user schedules. */
  readonly userScheduleQueue: UserScheduleQueue | undefined;
  /** The poll interval from `letDatabaseSleep`. Undefined if that option is not set. */
  readonly idleModePollMs: number | undefined;
  readonly emit: Emit;
  /** Called if a transaction finds that the app has ended its pool. Must stop the loop. */
  readonly onPoolEnd: () => void;
}

const ROWS_MISSING_MESSAGE =
  "Newly inserted schedule rows are missing. Check the triggers and policies on the schedules table.";

/** Runs all schedules sequentially, until stopped. */
export function createScheduleLoop(options: ScheduleLoopOptions) {
  const { db, tables, schedules, enqueue, userScheduleQueue, idleModePollMs: sleepMs } = options;
  let isStopped = false;
  let running: Promise<void> | undefined;
  // Suppress errors caused by stopping the scheduler.
  const emit = (event: QueueEvent): void => {
    if (!isStopped || event.type === "schedule.enqueued" || event.type === "schedule.skipped")
      options.emit?.(event);
  };
  const timer = createWakeableTimer();
  const hasUserSchedules = userScheduleQueue !== undefined;
  const pollTiming = createPollTiming(hasUserSchedules, sleepMs, timer.wake);
  const checkReadOnly = () => probeReadOnlyReason(options.driver);
  const readOnlyMonitor = createReadOnlyMonitor({
    check: checkReadOnly,
    checkOnNewConnection: checkReadOnly,
    onWritable: timer.wake,
    emit,
  });
  const context: SchedulerContext = {
    db,
    tables,
    emit,
    writeTransactions: new WriteTransactionRunner(db, options.driver, readOnlyMonitor.check),
    isStopped: () => isStopped,
    connectTimeoutMs: sleepMs === undefined ? undefined : COLD_START_TIMEOUT_MS,
  };
  const runners = new Map(
    schedules.map((schedule) => [schedule.name, createScheduleRunner(context, schedule, enqueue)]),
  );
  const userRunner = userScheduleQueue && createUserScheduleRunner(context, userScheduleQueue);
  const userSchedulesBackoff = createRetryBackoff(ERROR_BACKOFF);
  const readBackoff = createRetryBackoff(ERROR_BACKOFF);
  const createBackoff = createRetryBackoff(ERROR_BACKOFF);
  let isFirstRun = true;
  let firstReadMs: number | undefined;
  /** Schedules whose rows were inserted but not yet read back. */
  const created = new Set<string>();

  /** The statements whose latest execution failed. */
  const failing = new Set<string>();

  const reportStatementError = (statement: string, error: unknown, retryInMs: number): number => {
    if (isPoolEndedError(error)) options.onPoolEnd();
    failing.add(statement);
    emit({ type: "statement.errored", statement, error: eventError(error), retryInMs });
    return monotonicMs() + retryInMs;
  };

  /** Creates missing schedule rows. @returns The monotonic time at which to poll again. */
  const createMissing = async (names: readonly string[]): Promise<number> => {
    if (monotonicMs() < createBackoff.untilMs()) return createBackoff.untilMs();
    try {
      if (names.some((name) => created.has(name))) throw new Error(ROWS_MISSING_MESSAGE);
      await createScheduleRows(context, names);
      for (const name of names) created.add(name);
      createBackoff.reset();
      return 0;
    } catch (error) {
      if (isFirstRun && isFatal(error)) throw error;
      created.clear();
      return reportStatementError("begin_schedules", error, createBackoff.recordError());
    }
  };

  /** Runs the code-defined schedules. @returns The monotonic time of the next run. */
  const runCodeSchedules = async (): Promise<number> => {
    if (runners.size === 0) return Infinity;
    const { rows, clock, startedMs } = await readScheduleRows(context, schedules, firstReadMs);
    firstReadMs = startedMs;
    readBackoff.reset();
    let nextAtMs = Infinity;
    for (const name of rows.keys()) created.delete(name);
    for (const [name, run] of runners) {
      if (isStopped) return nextAtMs;
      const row = rows.get(name);
      if (row !== undefined) nextAtMs = Math.min(nextAtMs, await run(row, clock, startedMs));
    }
    const missing = [...runners.keys()].filter((name) => !rows.has(name));
    // Create rows last, since the insert may wait for a lock.
    if (missing.length > 0) nextAtMs = Math.min(nextAtMs, await createMissing(missing));
    else failing.delete("begin_schedules");
    return nextAtMs;
  };

  /**
   * Runs the user schedules. They have their own backoff, so their errors do not delay code-defined
   * schedules.
   */
  const runUserSchedules = async (): Promise<number> => {
    if (userRunner === undefined || isStopped) return Infinity;
    if (monotonicMs() < userSchedulesBackoff.untilMs()) return userSchedulesBackoff.untilMs();
    try {
      const nextAtMs = await userRunner();
      userSchedulesBackoff.reset();
      failing.delete("run_user_schedules");
      return nextAtMs;
    } catch (error) {
      if ((isFirstRun && isFatal(error)) || readOnlyMonitor.isReadOnly()) throw error;
      return reportStatementError("run_user_schedules", error, userSchedulesBackoff.recordError());
    }
  };

  const runOnce = async (): Promise<number> => {
    const nextDueAtMs = Math.min(await runCodeSchedules(), await runUserSchedules());
    failing.delete("look_at_schedules");
    return Math.min(nextDueAtMs, monotonicMs() + pollTiming.nextInMs());
  };

  const handleRunError = (error: unknown): number =>
    readOnlyMonitor.isReadOnly()
      ? // The read-only state was already reported. Sleep until the server accepts writes again.
        Infinity
      : reportStatementError("look_at_schedules", error, readBackoff.recordError());

  const checkForStalls = createStallCheck(db, options.driver, emit);

  const runLoop = async (firstAtMs: number): Promise<void> => {
    let nextAtMs = firstAtMs;
    while (!isStopped) {
      await timer.sleep(nextAtMs - monotonicMs());
      if (!isStopped) checkForStalls();
      if (!isStopped) nextAtMs = await runOnce().catch(handleRunError);
    }
  };

  /**
   * Runs the schedules at startup. If that inserts rows for new schedules, it runs them again so
   * that their `next_due_at` is set immediately.
   */
  const runAtStartup = async (): Promise<number> => {
    const uses = [
      ...(runners.size > 0 ? (["run schedules"] as const) : []),
      ...(hasUserSchedules ? (["run user schedules"] as const) : []),
    ];
    await transactWithTimeout(context, (executor) => requireInstalled(executor, tables, uses));
    const nextAtMs = await runOnce();
    return nextAtMs === 0 && !isStopped ? runOnce() : nextAtMs;
  };

  return {
    /**
     * Runs the schedules once, then continues in the background.
     *
     * @throws A non-retryable error of the first run. The loop does not start in that case.
     */
    async start(): Promise<void> {
      const first = runAtStartup()
        .catch((error: unknown) => {
          if (isFatal(error) || (isPoolEndedError(error) && !isStopped)) throw error;
          return handleRunError(error);
        })
        .finally(() => {
          isFirstRun = false;
        });
      running = first.then(runLoop);
      // Avoid an unhandled rejection. The caller gets the same error from `await first`.
      running.catch(() => undefined);
      await first;
    },
    isFailing: (): boolean => failing.size > 0,
    /** Starts no more transactions, and waits for the one in flight. */
    async stop(maxWaitMs: number = Infinity): Promise<void> {
      isStopped = true;
      pollTiming.stop();
      readOnlyMonitor.stop();
      timer.wake();
      if (running === undefined) return;
      const waitMs = Math.min(maxWaitMs, timing.responseTimeoutMs);
      await withDeadline(waitMs, "stop", running).catch(() => undefined);
    },
  };
}

/** Poll even when nothing is due, because clocks drift and operators resume schedules. */
const POLL_INTERVAL_MS = 30_000;
/**
 * `letDatabaseSleep` makes the scheduler poll rarely. After this process uses the queue, it polls
 * at the normal rate for this long, in case the app is about to commit a new schedule.
 */
const POLL_AFTER_ACTIVITY_MS = 30_000;

/**
 * Decides when the scheduler polls while nothing is due. Calls `wake` to trigger an immediate poll.
 */
function createPollTiming(
  hasUserSchedules: boolean,
  sleepMs: number | undefined,
  wake: () => void,
): { nextInMs(): number; stop(): void } {
  const intervalMs = hasUserSchedules ? USER_SCHEDULE_POLL_INTERVAL_MS : POLL_INTERVAL_MS;
  if (sleepMs === undefined) return { nextInMs: () => intervalMs, stop: () => undefined };
  let awakeUntilMs = 0;
  const isAwake = (): boolean => monotonicMs() < awakeUntilMs;
  const onUse = (): void => {
    if (!isAwake()) wake();
    awakeUntilMs = monotonicMs() + POLL_AFTER_ACTIVITY_MS;
  };
  const unwatchSuspensions = watchSystemResume(wake);
  // Wake when this process uses the queue. `undefined` matches every database, since the app may
  // store schedules through a different connection string.
  const unwatchUse = hasUserSchedules ? watchDbActivity(undefined, onUse) : undefined;
  return {
    nextInMs: () => Math.min(msUntilIntervalBoundary(sleepMs), isAwake() ? intervalMs : Infinity),
    stop() {
      unwatchSuspensions();
      unwatchUse?.();
    },
  };
}

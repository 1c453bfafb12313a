import {
  awaitAtMost,
  createRetryBackoff,
  monotonicMs,
  startTimer,
  timing,
} from "../../base/time.js";
import type { Executor } from "../../db/executor.js";
import { IDLE_WORKER_CACHE_TTL_MS } from "../../enqueue/wake.js";
import type { WorkerContext, WorkerFeature } from "../context.js";
import type { JobLoops } from "../job-loops.js";
import type { AttemptLifecycle } from "../lease/lifecycle.js";
import type { NotifiedJob } from "./arrivals.js";
import { QUEUE_CHANGED_PAYLOAD, workerRegistry } from "./sql.js";

/** Wakes an idle worker through LISTEN/NOTIFY when jobs are enqueued. Polling is the fallback. */
export interface WakeUpListener {
  /** Stops listening and deletes the worker's row. */
  stop(timeoutMs: number): Promise<void>;
  /** Whether the worker is listening and has registered in the workers table. */
  isListening(): boolean;
  /**
   * Whether the worker may stop its regular queries so that the database can sleep. True once it is
   * sure to be notified of new jobs. Also true if notifications can never work, as behind a pooler,
   * since there is then nothing to wait for.
   */
  canEnterIdleMode(): boolean;
  /**
   * Ensures that this worker is still notified of new jobs for the next `forMs`, even though it
   * sends no heartbeats in idle mode.
   *
   * @param announce Updates the worker's row, and returns whether enqueues will notify the worker.
   * @returns The time since which enqueues have been notifying it, `Infinity` if they are not, or
   * undefined if notifications are unavailable.
   */
  announceIdleMode(
    forMs: number,
    announce: (listen: Executor) => Promise<boolean>,
  ): Promise<number | undefined>;
}

interface WakeUpDeps {
  readonly lifecycle: Pick<AttemptLifecycle, "hasFreeSlot">;
  readonly loops: Pick<JobLoops, "wake" | "updatePauses">;
}

/**
 * Limits how often a worker updates its row to turn notifications on or off. Each update leaves a
 * dead tuple that every enqueue must skip.
 */
const WORKER_ROW_UPDATE_MS = 1_000;
/**
 * How long a worker polls rapidly after it has asked for notifications. An enqueue that missed the
 * request may still commit in this time, and sends no notification.
 */
const LATE_COMMIT_WINDOW_MS = 1_000 + 2 * IDLE_WORKER_CACHE_TTL_MS;
/** A worker whose heartbeat is this old will soon be considered dead, and no longer be notified. */
const STALE_HEARTBEAT_MS = 20_000;
const RECONNECT_BACKOFF = { firstMs: 500, maxMs: 2_000 };

/**
 * Registers the background task that keeps the worker's session listening and its row up to date.
 *
 * @returns Undefined behind a pooler, where LISTEN does not work.
 */
export function createWakeUpListener(
  context: WorkerContext,
  features: readonly WorkerFeature[],
  { lifecycle, loops }: WakeUpDeps,
  registry = workerRegistry(context.tables),
): WakeUpListener | undefined {
  const { workerId, tables, names, settings, pauses, arrivals, reportError } = context;
  if (settings.throughPooler === true) return undefined;
  const connection = context.connections.listen;
  const registration = {
    workerId,
    queues: settings.queues,
    names,
    cancelNames: features.flatMap(({ cancelNames = [] }) => cancelNames),
    // An enqueue notifies the worker only if the job is due within this interval.
    pollIntervalMs: settings.idleModePollMs ?? settings.pollIntervalMs,
  };
  let isStopped = false;
  let isListening = false;
  let isWaiting = false;
  /** True if a queue may have been paused or resumed since this worker last wrote its row. */
  let isOutdated = false;
  let waitingSinceMs = -Infinity;
  /**
   * Cancels the extra poll that is scheduled when this worker asks to be notified of new jobs. That
   * poll finds jobs whose enqueue ran too early to see the request.
   */
  let cancelFinalPoll = (): void => {};
  let lastPingMs = -Infinity;
  /**
   * The heartbeat time (`seen_at`) in this worker's row, on the monotonic clock. Idle mode sets it
   * in the future, so that the worker counts as alive without sending heartbeats.
   */
  let seenUntilMs = -Infinity;
  /** True if a connection pooler prevents notifications from arriving. */
  let isListenUnsupported = false;
  const backoff = createRetryBackoff(RECONNECT_BACKOFF);
  /** The payload prefix of job notifications for this worker. The job's id and queue follow. */
  const payloadPrefix = `${workerId} `;

  const wakeFeatures = (): void => {
    for (const feature of features) feature.onWake?.();
  };

  const poll = (): void => {
    context.loops.poll();
    wakeFeatures();
  };

  // PGlite delivers a notification in the async context of its sender.
  const wake = (job?: NotifiedJob): void =>
    context.inContext(() => {
      loops.wake(job);
      wakeFeatures();
    });

  const onNotification = (payload: string): void => {
    if (payload === workerId) wake();
    else if (payload.startsWith(payloadPrefix)) {
      const end = payload.indexOf(" ", payloadPrefix.length);
      const queue = payload.slice(end + 1);
      // No claim returns paused jobs, but a stream of them must turn notifications off too. The
      // payload has no name, so any job may be one of a paused name.
      if (pauses.isPaused(queue) || pauses.hasPausedNames()) arrivals.observe(1);
      if (!pauses.isPaused(queue))
        wake({ id: Number(payload.slice(payloadPrefix.length, end)), queue });
    } else if (payload === QUEUE_CHANGED_PAYLOAD) {
      isOutdated = true;
      poll();
    } else for (const feature of features) feature.onNotification?.(payload);
  };

  const stopWaiting = (): void => {
    isWaiting = false;
    arrivals.mayMissNotifyUntil(-Infinity);
  };

  /**
   * Upserts the worker's row. Returns true if this turned notifications on. The caller must then
   * poll for the jobs that were enqueued while they were off.
   */
  const writeRow = async (shouldWait: boolean): Promise<boolean> => {
    // Do not recreate the row that the shutdown is deleting.
    if (isStopped) return false;
    const sentAtMs = monotonicMs();
    isOutdated = false;
    const result = await registry.register(connection, { ...registration, isWaiting: shouldWait });
    loops.updatePauses(result, sentAtMs);
    if (!result.isListening) {
      isListening = false;
      throw new Error("The session is no longer listening.");
    }
    const nowMs = monotonicMs();
    const wasStale = nowMs - seenUntilMs >= STALE_HEARTBEAT_MS;
    const isNewlyWaiting = !isStopped && shouldWait && (!isWaiting || wasStale);
    if (isNewlyWaiting) {
      waitingSinceMs = nowMs;
      arrivals.mayMissNotifyUntil(nowMs + LATE_COMMIT_WINDOW_MS);
      cancelFinalPoll();
      cancelFinalPoll = startTimer(LATE_COMMIT_WINDOW_MS, poll);
    }
    lastPingMs = nowMs;
    seenUntilMs = nowMs;
    if (shouldWait) isWaiting = true;
    else stopWaiting();
    return isNewlyWaiting;
  };

  const needsRowUpdate = (shouldWait: boolean): boolean => isOutdated || shouldWait !== isWaiting;

  /** Reconnects, reissues LISTEN and refreshes the worker's row, as needed. */
  const update = async (): Promise<void> => {
    // Claims share this connection, and may have reconnected it without LISTEN.
    const isNewSession = !isListening || !connection.isListening();
    if (isNewSession) {
      // While this worker was disconnected, others may have deleted its row in the workers table.
      stopWaiting();
      isListening = await connection.listen(tables.channel, onNotification);
      isListenUnsupported = !isListening;
    }
    // If LISTEN does not work, as behind a pooler, do not ask enqueues to notify this worker.
    if (!isListening) return;
    // Notifications help only if jobs arrive rarely and a slot is free.
    const shouldWait = !arrivals.isFrequent() && settings.queues.some(lifecycle.hasFreeSlot);
    const hasChanged = isNewSession || needsRowUpdate(shouldWait);
    const isDue = hasChanged || monotonicMs() - lastPingMs >= timing.checkEveryMs;
    const isNewlyWaiting = isDue && (await writeRow(shouldWait));
    // Poll for jobs that arrived while the worker was not listening or not marked as waiting. A
    // worker that has just turned notifications off must also start polling faster.
    if (hasChanged || isNewlyWaiting) poll();
    backoff.reset();
  };

  context.tasks.add({
    name: "listen",
    async run() {
      try {
        await update();
        return WORKER_ROW_UPDATE_MS;
      } catch (error) {
        isListening = false;
        stopWaiting();
        // Back off longer than other background tasks, since each retry may open a connection.
        const retryInMs = backoff.recordError();
        reportError("listen", error, retryInMs);
        return Math.max(WORKER_ROW_UPDATE_MS, retryInMs);
      }
    },
  });

  return {
    async stop(timeoutMs) {
      isStopped = true;
      cancelFinalPoll();
      // If this fails, another worker deletes the stale row later.
      if (connection.isConnected())
        await awaitAtMost(timeoutMs, registry.unregister(connection, workerId)).catch(() => {});
      await connection.close(timeoutMs);
    },
    isListening: () => connection.isListening() && Number.isFinite(lastPingMs),
    canEnterIdleMode: () =>
      isListenUnsupported ||
      (isWaiting && connection.isListening() && !arrivals.needsFastPolling()),
    async announceIdleMode(forMs, announce) {
      if (isListenUnsupported) return undefined;
      const isNotified = await announce(connection);
      if (isNotified) seenUntilMs = monotonicMs() + forMs;
      // The worker's row may have been deleted. Its next update, within a second, recreates it.
      else stopWaiting();
      return isNotified ? waitingSinceMs : Infinity;
    },
  };
}

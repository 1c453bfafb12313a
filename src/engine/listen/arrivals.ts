/** Tracks the rate at which jobs arrive, and which of a worker's queues are paused. */
import type { Emit } from "../../base/events.js";
import { monotonicMs } from "../../base/time.js";

/** The job identified by a NOTIFY payload. */
export interface NotifiedJob {
  readonly id: number;
  readonly queue: string;
}

/** A moving average of the job arrival rate, used to choose between LISTEN/NOTIFY and polling. */
export type ArrivalRate = ReturnType<typeof createArrivalRate>;

/** Above this many jobs per second, the worker switches from notifications to polling. */
const POLL_ABOVE_JOBS_PER_SEC = 20;
/** Below this rate, the worker switches back to notifications. The gap provides hysteresis. */
const LISTEN_BELOW_JOBS_PER_SEC = 10;
const MAX_LATE_COMMIT_POLL_MS = 250;
const SECOND_MS = 1_000;
/** After this many seconds without a job, the moving average has effectively decayed to zero. */
const RATE_DECAY_SECONDS = 10;

export function createArrivalRate(now: () => number = monotonicMs) {
  let secondEndsMs = now() + SECOND_MS;
  let count = 0;
  let perSecond = 0;
  let isFrequent = false;
  let unnotifiedUntilMs = -Infinity;
  let notifiedSinceMs = -Infinity;

  /** Folds each elapsed second into the moving average. */
  const updateAverage = (): void => {
    const elapsedSeconds = Math.ceil((now() - secondEndsMs) / SECOND_MS);
    for (let second = 0; second < Math.min(elapsedSeconds, RATE_DECAY_SECONDS); second += 1) {
      perSecond = (perSecond + count) / 2;
      count = 0;
      if (perSecond > POLL_ABOVE_JOBS_PER_SEC) isFrequent = true;
      if (perSecond < LISTEN_BELOW_JOBS_PER_SEC) isFrequent = false;
    }
    if (elapsedSeconds > 0) secondEndsMs += elapsedSeconds * SECOND_MS;
  };

  return {
    /** Records the number of jobs that a claim returned, or that arrived in a paused queue. */
    observe(jobs: number): void {
      updateAverage();
      count += jobs;
    },
    /**
     * True if jobs arrive so often that polling for them is cheaper than a notification per
     * enqueue.
     */
    isFrequent(): boolean {
      updateAverage();
      return isFrequent;
    },
    /**
     * Until `untilMs`, jobs may arrive without a notification, because their enqueue ran before
     * this worker registered as waiting.
     */
    mayMissNotifyUntil(untilMs: number): void {
      unnotifiedUntilMs = untilMs;
      notifiedSinceMs = now();
    },
    /**
     * The least delay between polls that only look for such jobs. It doubles with each poll, since
     * most transactions commit soon after their enqueue.
     */
    minPollDelayMs: (): number =>
      isFrequent || now() >= unnotifiedUntilMs
        ? 0
        : Math.min(now() - notifiedSinceMs, MAX_LATE_COMMIT_POLL_MS),
    /** Whether to use a short poll interval, because jobs may arrive without a notification. */
    needsFastPolling(): boolean {
      updateAverage();
      return isFrequent || now() < unnotifiedUntilMs;
    },
    /** The recent mean time between two jobs. */
    meanIntervalMs(): number {
      updateAverage();
      return SECOND_MS / Math.max(perSecond, count);
    },
  };
}

/** A worker's cached view of which of its queues are paused. */
export type PausedQueues = ReturnType<typeof createPausedQueues>;

export interface PauseChanges {
  /** The newly paused queues, whose prefetched jobs must not start. */
  readonly paused: ReadonlySet<string>;
  readonly hasResumed: boolean;
}

export interface PausedQueuesOptions {
  readonly workerId: string;
  readonly queues: readonly string[];
  readonly emit: Emit;
}

/** Tracks which of the worker's queues are paused. Assumes none until the first claim returns. */
export function createPausedQueues({ workerId, queues, emit }: PausedQueuesOptions) {
  let paused: ReadonlySet<string> = new Set();
  let updatedAtMs = -Infinity;
  return {
    /** Records which of `checkedQueues` are paused, according to a statement sent at `sentAtMs`. */
    update(
      reportedPaused: readonly string[],
      sentAtMs: number,
      checkedQueues: readonly string[] = queues,
    ): PauseChanges {
      // Claims, scans and heartbeats run concurrently, so ignore a result that is older than the
      // latest one.
      if (sentAtMs < updatedAtMs) return { paused: new Set(), hasResumed: false };
      updatedAtMs = sentAtMs;
      const before = paused;
      const unchecked = [...before].filter((queue) => !checkedQueues.includes(queue));
      paused = new Set([...reportedPaused, ...unchecked]);
      const newlyPaused = new Set(reportedPaused.filter((queue) => !before.has(queue)));
      const resumed = [...before].filter((queue) => !paused.has(queue));
      for (const queue of newlyPaused) emit?.({ type: "queue.paused", workerId, queue });
      for (const queue of resumed) emit?.({ type: "queue.resumed", workerId, queue });
      return { paused: newlyPaused, hasResumed: resumed.length > 0 };
    },
    isPaused: (queue: string): boolean => paused.has(queue),
    unpaused: (): readonly string[] => queues.filter((queue) => !paused.has(queue)),
  };
}

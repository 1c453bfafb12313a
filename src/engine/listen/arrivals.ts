/** Tracks the rate at which jobs arrive, and which of a worker's queues and names are paused. */
import type { Emit } from "../../base/events.js";
import { monotonicMs } from "../../base/time.js";
import type { ClaimResult } from "../claim/result.js";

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

/** A worker's cached view of which of its queues and job names are paused. */
export type PausedQueues = ReturnType<typeof createPausedQueues>;

export interface PauseChanges {
  /** Whether a queue or job name is newly paused, so that its prefetched jobs must not start. */
  readonly hasPaused: boolean;
  readonly hasResumed: boolean;
}

export interface PausedQueuesOptions {
  readonly workerId: string;
  readonly queues: readonly string[];
  readonly emit: Emit;
}

/** Tracks the worker's pauses. Assumes none until the first claim returns. */
export function createPausedQueues({ workerId, queues, emit }: PausedQueuesOptions) {
  let paused: ReadonlySet<string> = new Set();
  let names: readonly string[] = [];
  let updatedAtMs = -Infinity;
  const emitAll = (type: "queue.paused" | "queue.resumed", changed: readonly string[]): void => {
    for (const queue of changed) emit?.({ type, workerId, queue });
  };
  return {
    /** Records which names and `checkedQueues` are paused, by a statement sent at `sentAtMs`. */
    update(
      report: Pick<ClaimResult, "paused" | "pausedNames">,
      sentAtMs: number,
      checkedQueues: readonly string[] = queues,
    ): PauseChanges {
      const { paused: reportedPaused, pausedNames = names } = report;
      // Claims, scans and heartbeats run concurrently, so ignore a result that is older than the
      // latest one.
      if (reportedPaused === undefined || sentAtMs < updatedAtMs)
        return { hasPaused: false, hasResumed: false };
      updatedAtMs = sentAtMs;
      const [before, namesBefore] = [paused, names];
      names = pausedNames ?? [];
      const unchecked = [...before].filter((queue) => !checkedQueues.includes(queue));
      paused = new Set([...reportedPaused, ...unchecked]);
      const newlyPaused = reportedPaused.filter((queue) => !before.has(queue));
      const resumed = [...before].filter((queue) => !paused.has(queue));
      emitAll("queue.paused", newlyPaused);
      emitAll("queue.resumed", resumed);
      return {
        hasPaused: newlyPaused.length > 0 || names.some((name) => !namesBefore.includes(name)),
        hasResumed: resumed.length > 0 || namesBefore.some((name) => !names.includes(name)),
      };
    },
    isPaused: (queue: string, name = ""): boolean => paused.has(queue) || names.includes(name),
    hasPausedNames: (): boolean => names.length > 0,
    unpaused: (): readonly string[] => queues.filter((queue) => !paused.has(queue)),
  };
}

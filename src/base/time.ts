/** Timers, deadlines and clocks. */

/** The maximum delay of a Node timer. A timer with a longer delay fires immediately. */
const MAX_TIMER_MS = 2_147_483_647;

export const monotonicMs = (): number => performance.now();

/** Formats a time in UTC. A subclass of `Date`, such as `TZDate`, may write an offset itself. */
export const toUtcString = (time: Date): string => new Date(time.getTime()).toISOString();

/**
 * Calls `action` once after `delayMs`. Splits a delay that is too long for one of Node's timers.
 *
 * @returns A function that cancels the call.
 */
export function startTimer(delayMs: number, action: () => void): () => void {
  let timer: NodeJS.Timeout;
  const arm = (leftMs: number): void => {
    timer =
      leftMs > MAX_TIMER_MS
        ? setTimeout(() => arm(leftMs - MAX_TIMER_MS), MAX_TIMER_MS)
        : setTimeout(action, leftMs);
  };
  // Round up: Cloudflare truncates a fractional delay and advances its clock only by the truncated
  // amount, so a loop that sleeps for its last 0.25 ms would never finish.
  arm(Math.max(0, Math.ceil(delayMs)));
  return () => clearTimeout(timer);
}

/**
 * Lets the process exit while the timer is pending. A no-op where timers are plain numbers, as on
 * Cloudflare with a compatibility date before 2026-02-10.
 */
export function unrefTimer(timer: NodeJS.Timeout): NodeJS.Timeout {
  (timer as Partial<NodeJS.Timeout>).unref?.();
  return timer;
}

/**
 * Calls `action` after the event loop has polled for I/O. Falls back to a timer where
 * `setImmediate` is missing.
 */
function runAfterPendingIo(action: () => void): void {
  if (typeof setImmediate === "function") setImmediate(action);
  else setTimeout(action, 0);
}

export const sleep = (ms: number): Promise<undefined> =>
  new Promise((resolve) => void startTimer(ms, () => resolve(undefined)));

/** Lengthens a delay by a random fraction, so that workers do not all act at the same moment. */
export const withJitter = (ms: number, fraction = 0.2): number =>
  ms * (1 + Math.random() * fraction);

/** An interruptible sleep. Only one loop may sleep on the timer, but any code may wake it. */
export type WakeableTimer = ReturnType<typeof createWakeableTimer>;

export function createWakeableTimer() {
  let isWakePending = false;
  let endSleep: (() => void) | undefined;
  return {
    /**
     * Ends the current sleep. If the loop is not sleeping, its next sleep ends immediately, so no
     * wake-up is lost.
     */
    wake(): void {
      isWakePending = true;
      endSleep?.();
    },
    /** Resolves after `delayMs` or when `wake` is called, whichever comes first. */
    sleep(delayMs: number): Promise<void> {
      return new Promise((resolve) => {
        const end = (): void => {
          cancelTimer();
          endSleep = undefined;
          isWakePending = false;
          // Let pending I/O run before the sleep ends, so that the woken loop can handle everything
          // that has arrived in one SQL statement.
          runAfterPendingIo(resolve);
        };
        let cancelTimer = (): void => {};
        if (isWakePending || delayMs <= 0) return end();
        if (delayMs !== Infinity) cancelTimer = startTimer(delayMs, end);
        endSleep = end;
      });
    },
  };
}

/** Thrown when a response does not arrive in time. */
export class DeadlineError extends Error {
  override readonly name = "DeadlineError";
}

/**
 * Waits at most `ms` for `promise`.
 *
 * @throws {DeadlineError} on timeout. The message includes `label`.
 */
export const withDeadline = <T>(ms: number, label: string, promise: Promise<T>): Promise<T> =>
  withTimer(ms, promise, (_, reject) =>
    // If the event loop was blocked, this timer may fire while the response sits unread in the
    // socket. Let pending I/O run before reporting a timeout.
    runAfterPendingIo(() =>
      reject(new DeadlineError(`No response after ${Math.round(ms)} ms: ${label}.`)),
    ),
  );

/** Waits at most `ms` for `promise`. Returns undefined on timeout. */
export const awaitAtMost = <T>(ms: number, promise: Promise<T>): Promise<T | undefined> =>
  withTimer<T | undefined>(ms, promise, (resolve) => resolve(undefined));

/** Settles like `promise`, unless `onTimeout` settles it first. */
const withTimer = <T>(
  ms: number,
  promise: Promise<T>,
  onTimeout: (resolve: (value: T) => void, reject: (error: Error) => void) => void,
): Promise<T> =>
  new Promise((resolve, reject) => {
    const cancelTimer = startTimer(ms, () => onTimeout(resolve, reject));
    void Promise.resolve(promise).then(resolve, reject).then(cancelTimer);
  });

/** Exponential backoff: each error doubles the delay, and a success resets it. */
export type RetryBackoff = ReturnType<typeof createRetryBackoff>;

/** Creates a jittered backoff that starts at `firstMs` and doubles up to `maxMs`. */
export function createRetryBackoff({ firstMs = 50, maxMs = 2_000 } = {}) {
  let nextMs = firstMs;
  let untilMs = 0;
  return {
    /** Records an error and returns the delay before the next retry, in milliseconds. */
    recordError(): number {
      const delayMs = withJitter(nextMs);
      nextMs = Math.min(maxMs, nextMs * 2);
      untilMs = monotonicMs() + delayMs;
      return delayMs;
    },
    reset(): void {
      nextMs = firstMs;
    },
    /** When the latest backoff delay ends, on the monotonic clock. 0 before the first error. */
    untilMs: (): number => untilMs,
  };
}

/**
 * A timer that is set for an interval boundary, such as the full hour, may fire slightly early. The
 * boundary counts as reached if less than this fraction of the interval remains.
 */
const EARLY_TIMER_TOLERANCE = 0.002;

/**
 * Returns the time until the next multiple of `everyMs` since the Unix epoch, such as the next full
 * hour.
 *
 * Aligning polls this way makes all processes poll together, so a suspended serverless database
 * wakes only once.
 */
export function msUntilIntervalBoundary(everyMs: number): number {
  const leftMs = everyMs - (Date.now() % everyMs);
  return leftMs > everyMs * EARLY_TIMER_TOLERANCE ? leftMs : leftMs + everyMs;
}

/** How often the wall clock is compared with the monotonic clock to detect a system suspend. */
const SYSTEM_SLEEP_CHECK_MS = 10_000;
/** Wall-clock jumps up to this size count as clock corrections, not as a system suspend. */
const CLOCK_JUMP_TOLERANCE_MS = 1_000;

/**
 * Returns a function that reports whether the machine may have been suspended since its last call.
 * During a suspend, the monotonic clock and all timers stop while the wall clock advances.
 *
 * @param toleranceMs The largest forward jump of the wall clock to ignore as a clock correction.
 */
export function createSystemSleepCheck(toleranceMs: number): () => boolean {
  let offsetMs = Date.now() - monotonicMs();
  return () => {
    const beforeMs = offsetMs;
    offsetMs = Date.now() - monotonicMs();
    return offsetMs - beforeMs > toleranceMs;
  };
}

/**
 * Calls `onResumed` soon after the machine resumes from a suspend.
 *
 * @returns A function that stops watching.
 */
export function watchSystemResume(onResumed: () => void): () => void {
  const wasSuspended = createSystemSleepCheck(CLOCK_JUMP_TOLERANCE_MS);
  const timer = setInterval(() => wasSuspended() && onResumed(), SYSTEM_SLEEP_CHECK_MS);
  return () => clearInterval(timer);
}

/**
 * Estimates the database server's clock from query results, because the local clock may be wrong.
 * Uses the local clock until `set` is first called.
 */
export function createServerClock() {
  let offsetMs = Date.now() - monotonicMs();
  return {
    /**
     * Synchronizes the clock from a statement whose response has just arrived.
     *
     * @param nowMs The server's time at the start of the statement, in epoch milliseconds.
     * @param tookMs The statement's execution time on the server.
     * @param sentAtMs When the statement was sent, on the monotonic clock.
     */
    set(nowMs: number, tookMs: number, sentAtMs: number): void {
      // Assume equal network latency in both directions.
      offsetMs = nowMs + tookMs / 2 - (sentAtMs + monotonicMs()) / 2;
    },
    /** Converts a local monotonic time to server time, in epoch milliseconds. */
    toServerMs: (localMs: number): number => localMs + offsetMs,
  };
}

/**
 * Built-in timeouts and intervals, in milliseconds. Users cannot configure them, but our tests
 * change them, so read them at the point of use and not at module load.
 */
export const timing = {
  /** How long a strict commit waits for the worker's connection before it does without. */
  secondConnectionMs: 200,
  /** How often a drain's worker polls. Each poll is usually planned anew, so it is costly. */
  drainPollMs: 1_000,
  /** How long a drain waits for its kept connection to answer, or to close, before it drops it. */
  keptConnectionMs: 350,
  /**
   * The timeout for connecting and for a statement's response. It is generous because a healthy
   * statement may wait for locks or skip many dead index entries.
   */
  responseTimeoutMs: 10_000,
  /**
   * How often a worker checks that its LISTEN connection is alive, that a long transaction has not
   * lost its connection, and that the server is writable.
   */
  checkEveryMs: 10_000,
  /**
   * The threshold for detecting index bloat in a queue with per-key limits. The worker times the
   * query that finds each key's first waiting job. If it takes at least this long (longer if there
   * are many keys), later claims start at the index positions that it found, to skip dead entries.
   */
  slowCursorScanMs: 10,
  /**
   * If a full scan takes this long on the server, the next one is treated as slow: other claims do
   * not wait for it.
   */
  slowScanMs: 25,
  /**
   * To save a round trip, one statement can finish a job and claim the next job with the same
   * ordering key. A finished job waits at most this long for such a statement. If the statement
   * itself takes longer than this, the worker suspends the optimization for a while.
   */
  successorMs: 100,
  /**
   * How long a worker may make no progress before `health()` reports it as dead. It is long enough
   * that a slow query during a database outage does not trigger the report.
   */
  wedgedMs: 120_000,
  /** The longest grace period that a drain gives its running handlers. */
  drainGraceMs: 2_000,
  /** How long shutdown waits for handlers to return after aborting them. */
  afterAbortMs: 1_000,
  /** How often a transaction that waits to begin checks for an abort. Less than `afterAbortMs`. */
  poolPauseMs: 400,
  /** How long shutdown waits for the last outcomes to be written, and then for background tasks. */
  finalWriteMs: 500,
  /** How long a process that is about to exit waits for its running jobs to be released. */
  releaseMs: 1_000,
};

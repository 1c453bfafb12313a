/** Computes a worker's liveness and readiness (ADR 0057). */
import { monotonicMs, timing } from "../base/time.js";

/** A worker's health, based on its in-process state. */
export interface WorkerHealth {
  /**
   * For a liveness probe: false if the process should be restarted. This happens if the worker has
   * stopped, or if calls to `health()` have observed one of these conditions for two minutes:
   *
   * - The worker needs to claim jobs or write an outcome, but makes no progress.
   * - The number of stuck handlers has reached the worker's total concurrency while the database
   *   is reachable.
   *
   * It stays true during a database outage, since a restart would not help. The time between two
   * calls counts as at most one minute, so that a machine that was frozen can recover.
   */
  readonly isAlive: boolean;
  /**
   * For a readiness probe: true if the worker is alive and connected, has completed its first
   * claim, and is not stopping.
   *
   * It is false while the worker is retrying a failed claim or outcome write. If a trigger or
   * constraint rejects an outcome, it is false until another outcome is written, or until two
   * minutes after the last rejection.
   *
   * It is false while the worker claims no jobs because its `db` cannot begin a transaction.
   *
   * With `schedules` or `userSchedules: true`, it is also false while the worker cannot read or
   * create those schedules. An error of one schedule only emits `schedule.errored`.
   */
  readonly isReady: boolean;
  /**
   * Why the worker is not alive or not ready, or null if it is ready. Never contains error details
   * or payloads.
   */
  readonly problem: string | null;
  /**
   * The worker's lifecycle state. It is `new` before the first `start()`, and `resting` while the
   * idle worker has stopped querying so that the database can scale to zero.
   */
  readonly status: "new" | "starting" | "running" | "resting" | "stopping" | "stopped";
  /**
   * Whether the database was available for the worker's last query. A read-only or overloaded
   * server counts as unavailable.
   */
  readonly isConnected: boolean;
  /**
   * When a query for runnable jobs last succeeded, even if it found none. Null before the first
   * such query and after the worker has stopped. Do not use it for probes: it does not advance
   * while the worker is fully busy, is idle under `letDatabaseSleep`, or waits for a limit.
   */
  readonly lastClaimAt: Date | null;
  /** The number of concurrency slots in use. */
  readonly runningHandlers: number;
  /**
   * The number of handlers still running five seconds after their `signal` was aborted. They no
   * longer count towards `concurrency`.
   */
  readonly stuckHandlers: number;
}

export interface HealthSnapshot extends Omit<WorkerHealth, "isAlive" | "isReady" | "problem"> {
  /** The sequence number of the pending claim query. If it stops changing, claiming is stuck. */
  readonly pendingClaim?: number | undefined;
  /** The sequence number of the pending write of job outcomes. Used to detect a stuck write. */
  readonly pendingSettle?: number | undefined;
  /** The names of the statements whose latest execution failed. */
  readonly failingStatements?: ReadonlySet<string>;
  /** Whether the database recently rejected a job's outcome and has accepted none since. */
  readonly areOutcomesRejected?: boolean;
  readonly isPoolUnavailable?: boolean;
  /** Undefined if the worker runs no schedules. */
  readonly scheduler?: "running" | "failing" | "stopped";
}

export const notRunningSnapshot = (status: "new" | "stopped"): HealthSnapshot => ({
  status,
  isConnected: false,
  lastClaimAt: null,
  runningHandlers: 0,
  stuckHandlers: 0,
});

/**
 * Creates a function that computes a worker's health from a snapshot of its state. It detects
 * stalls by comparing consecutive snapshots, so it needs no timer.
 */
export function createHealthCheck(concurrency: number): (snapshot: HealthSnapshot) => WorkerHealth {
  const isClaimStalled = createStallDetector();
  const isSettleStalled = createStallDetector();
  const areHandlersStalled = createStallDetector();
  return (fullSnapshot) => {
    const { pendingClaim, pendingSettle, status, isConnected, lastClaimAt } = fullSnapshot;
    const { runningHandlers, stuckHandlers } = fullSnapshot;
    const snapshot = { status, isConnected, lastClaimAt, runningHandlers, stuckHandlers };
    const isRunning = status === "running";
    const fatal = [
      status === "stopped" && "The worker has stopped, or could not start.",
      isSettleStalled(isRunning ? pendingSettle : undefined) &&
        "The worker has stopped writing outcomes.",
      isClaimStalled(isRunning ? pendingClaim : undefined) &&
        "The worker has stopped claiming jobs.",
      areHandlersStalled(hasTooManyStuckHandlers(snapshot, concurrency) ? 0 : undefined) &&
        "The number of handlers ignoring their abort signal has reached the worker's concurrency. See the handler.stuck events.",
    ].find((text) => text !== false);
    const problem = fatal ?? whyNotReady(fullSnapshot);
    return { isAlive: fatal === undefined, isReady: problem === null, problem, ...snapshot };
  };
}

/**
 * True if at least `slots` handlers ignore their abort signal. False during a database outage, when
 * handlers are expected to hang in queries that cannot be aborted.
 */
function hasTooManyStuckHandlers(snapshot: HealthSnapshot, slots: number): boolean {
  const { status, isConnected, stuckHandlers } = snapshot;
  return (status === "running" || status === "resting") && isConnected && stuckHandlers >= slots;
}

function whyNotReady(snapshot: HealthSnapshot): string | null {
  const { status, isConnected, lastClaimAt } = snapshot;
  if (status === "new") return "The worker has not been started.";
  if (status === "starting" || status === "stopping") return `The worker is ${status}.`;
  if (snapshot.isPoolUnavailable)
    return "The worker claims no jobs, because the pool of its db cannot begin a transaction. See the pool.unavailable event.";
  if (!isConnected) return "The database is unreachable or read-only. The worker keeps trying.";
  const error = describeStatementError(snapshot);
  return error ?? (lastClaimAt ? null : "The worker has not completed its first claim yet.");
}

function describeStatementError(snapshot: HealthSnapshot): string | undefined {
  const { pendingClaim, pendingSettle, failingStatements } = snapshot;
  if (snapshot.areOutcomesRejected)
    return "The database rejected the worker's last outcome. Check the triggers, constraints and grants of the jobs table.";
  // Report a failed statement only while the worker is retrying it. A worker with no free slots
  // sends no claims, so one failed claim would otherwise keep it unready.
  if (pendingSettle !== undefined && failingStatements?.has("settle"))
    return "The worker could not write an outcome. See the statement.errored event.";
  if (pendingClaim !== undefined && failingStatements?.has("claim"))
    return "The worker's last claim failed. See the statement.errored event.";
  if (snapshot.scheduler === "failing")
    return "The worker could not run its schedules. See the statement.errored event.";
  if (snapshot.scheduler === "stopped")
    return "The worker no longer runs its schedules, because the app has ended its pool.";
  return undefined;
}

/**
 * Returns a function that is true once the progress counter passed to it has stopped changing for
 * `timing.wedgedMs`. Pass undefined while no progress is expected.
 *
 * The gap between two calls counts for at most half of that time, because the machine may have been
 * frozen, and the worker then needs time to reconnect.
 */
function createStallDetector(): (value: number | undefined) => boolean {
  let last: number | undefined;
  let lastCallMs = 0;
  let stalledMs = 0;
  return (value) => {
    const nowMs = monotonicMs();
    stalledMs = value === last ? stalledMs + Math.min(nowMs - lastCallMs, timing.wedgedMs / 2) : 0;
    last = value;
    lastCallMs = nowMs;
    return value !== undefined && stalledMs >= timing.wedgedMs;
  };
}

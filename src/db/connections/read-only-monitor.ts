/** Monitors whether the server is read-only. */
import type { Emit } from "../../base/events.js";
import { monotonicMs, startTimer, timing, withJitter } from "../../base/time.js";
import { type Driver, unpreparedExecutor, withTemporaryConnection } from "../drivers/driver.js";
import { getReadOnlyReason, type ReadOnlyReason } from "./read-only.js";

/**
 * Tracks whether the server is read-only: either a standby, or set to read-only, as hosting
 * providers do when a disk is full.
 *
 * While it is, the worker claims no jobs and postpones writing job outcomes.
 */
export type ReadOnlyMonitor = ReturnType<typeof createReadOnlyMonitor>;

/** How often a read-only server is checked again. */
const READ_ONLY_RECHECK_MS = 2_000;

/** Creates the monitor, which initially assumes a writable server. */
export function createReadOnlyMonitor(options: {
  /**
   * Queries, over an existing connection, why the server is read-only. Undefined if it is writable.
   */
  readonly check: (isRoutine: boolean) => Promise<ReadOnlyReason | undefined>;
  /**
   * Checks over a new connection. After a failover, the host name may resolve to a different
   * server.
   */
  readonly checkOnNewConnection: () => Promise<ReadOnlyReason | undefined>;
  /** Called when the server becomes writable again. */
  readonly onWritable: () => void;
  readonly emit: Emit;
}) {
  const { emit } = options;
  let isStopped = false;
  let readOnlySinceMs: number | undefined;
  let lastCheckMs = monotonicMs();
  let checking: Promise<boolean | undefined> | undefined;
  let cancelTimer = (): void => {};

  const updateState = (reason: ReadOnlyReason | undefined): void => {
    const nowMs = monotonicMs();
    if (isStopped) return;
    if (reason !== undefined) {
      if (readOnlySinceMs === undefined) emit?.({ type: "server.read_only", reason });
      readOnlySinceMs ??= nowMs;
    } else if (readOnlySinceMs !== undefined) {
      const afterMs = Math.round(nowMs - readOnlySinceMs);
      readOnlySinceMs = undefined;
      emit?.({ type: "server.writable", afterMs });
      options.onWritable();
    }
  };

  const probe = async (): Promise<boolean | undefined> => {
    try {
      const reason = await options.checkOnNewConnection();
      updateState(reason);
      return reason !== undefined;
    } catch {
      // The check failed, so keep the current state. Each connection reports its own disconnect.
      return undefined;
    } finally {
      checking = undefined;
      if (readOnlySinceMs !== undefined && !isStopped)
        cancelTimer = startTimer(withJitter(READ_ONLY_RECHECK_MS), () => {
          checking = probe();
        });
    }
  };

  /**
   * Like `check`, but always over a new connection. Used after one of the worker's statements hit a
   * read-only error.
   */
  const checkOnNewConnection = async (): Promise<boolean | undefined> => {
    if (isStopped) return undefined;
    if (readOnlySinceMs !== undefined) return true;
    checking ??= probe();
    return checking;
  };

  /**
   * Checks whether the whole server is read-only, after it rejected a write.
   *
   * @returns Undefined if the server does not respond.
   */
  const check = async (isRoutine = false): Promise<boolean | undefined> => {
    lastCheckMs = monotonicMs();
    if (isStopped || readOnlySinceMs !== undefined) return checkOnNewConnection();
    // If the check fails, the connection itself may be broken, so try a new connection.
    const isWritable = await options.check(isRoutine).then(
      (reason) => reason === undefined,
      () => false,
    );
    return isWritable ? false : checkOnNewConnection();
  };

  return {
    /** Whether the server was read-only at the last check. */
    isReadOnly: (): boolean => readOnlySinceMs !== undefined && !isStopped,
    check,
    checkOnNewConnection,
    /**
     * Checks in the background whether the server is read-only, at most once per interval. Behind a
     * pooler we use BEGIN READ WRITE, so no failed write would reveal that the server was set to
     * read-only.
     */
    checkIfDue(): void {
      if (monotonicMs() - lastCheckMs >= timing.checkEveryMs) void check(true);
    },
    /**
     * Stops monitoring. `isReadOnly` then returns false, so that a stopping worker always tries to
     * write its last job outcomes.
     */
    stop(): void {
      isStopped = true;
      cancelTimer();
    },
  };
}

/**
 * Checks for read-only mode over a new connection, which reaches the current server after a
 * failover.
 */
export const probeReadOnlyReason = (driver: Driver): Promise<ReadOnlyReason | undefined> =>
  withTemporaryConnection(driver, "checking whether the server is writable", (connection) =>
    getReadOnlyReason(unpreparedExecutor(connection), !driver.hasDedicatedConnections),
  );

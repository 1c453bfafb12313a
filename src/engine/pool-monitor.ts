/**
 * Makes a worker step aside while the app's pool cannot begin a transaction (ADR 0069). The worker's
 * own connections may still work, so it would otherwise keep claiming jobs that it cannot finish.
 *
 * Invariant: a worker releases a job at most `MAX_RELEASES` times without using an attempt, since the
 * job itself may be what exhausts the pool.
 */

import type { ContextRunner } from "../base/async-context.js";
import type { Emit } from "../base/events.js";
import { eventError } from "../base/sanitize-error.js";
import { monotonicMs, timing, withDeadline } from "../base/time.js";
import { getClient } from "../db/destination.js";
import { forgetRefusedLogin } from "../db/drivers/drizzle-postgres.js";
import type { PgDatabase } from "../db/executor.js";
import { isOutage } from "../db/sql-errors.js";
import type { WriteTransactionRunner } from "../db/write-transaction.js";
import type { BackgroundTasks } from "./background-tasks.js";
import type { LeasedJob } from "./lease/leased-job.js";

export interface PoolMonitor {
  /** False from `stepAside` until the pool begins a transaction again. Nothing is claimed then. */
  readonly isAvailable: () => boolean;
  /** Records that a transaction has begun. Returns a function to call when it has ended. */
  readonly onBegin: (requestedAtMs: number) => () => void;
  /**
   * Whether a transaction has waited for a lease, other than for its turn behind the worker's earlier
   * transactions.
   */
  readonly isOverdue: (requestedAtMs: number, leaseMs: number) => boolean;
  /** Stops claiming, and releases the jobs that could not begin a transaction. */
  readonly stepAside: (jobs: readonly LeasedJob[], error: unknown) => void;
  /**
   * Steps aside if the pool cannot begin a transaction now. For signs that prove nothing: a handler
   * that was refused a connection may have been querying another database.
   */
  readonly check: (jobs: readonly LeasedJob[]) => Promise<void>;
}

export interface PoolMonitorOptions {
  readonly workerId: string;
  readonly db: PgDatabase;
  readonly tasks: BackgroundTasks;
  readonly onAvailable: () => void;
  readonly inContext: ContextRunner;
  readonly emit: Emit;
  readonly transact: WriteTransactionRunner;
  readonly shortestLeaseMs: number;
}

const MAX_RELEASES = 2;
/** Released jobs usually finish on another worker, so the oldest counts are forgotten. */
const MAX_COUNTED_JOBS = 100_000;

export function createPoolMonitor(options: PoolMonitorOptions): PoolMonitor {
  const { workerId, db, emit } = options;
  const releasesByJob = new Map<number, number>();
  let openTransactions = 0;
  let lastBegin = { requestedAtMs: Infinity, atMs: 0 };
  let lastEndMs = -Infinity;
  let unavailableSinceMs: number | undefined;
  let probing: Promise<void> | undefined;

  /** Runs an empty transaction, and rejects on an outage. A wrapper may throw for lack of a tenant. */
  const probe = (): Promise<void> =>
    (probing ??= options.inContext(async () => {
      const limitMs = (): number => Math.min(options.shortestLeaseMs, timing.responseTimeoutMs);
      const transaction = options.transact(db, limitMs, async () => {});
      try {
        await withDeadline(limitMs(), "begin", transaction);
      } catch (error) {
        if (isOutage(error)) throw error;
      } finally {
        probing = undefined;
      }
    }));

  const recovery = options.tasks.add({
    name: "begin",
    async run() {
      if (unavailableSinceMs === undefined) return Infinity;
      forgetRefusedLogin(getClient(db));
      await probe();
      if (options.tasks.isStopping()) return Infinity;
      const afterMs = Math.round(monotonicMs() - unavailableSinceMs);
      unavailableSinceMs = undefined;
      emit?.({ type: "pool.available", workerId, afterMs });
      options.onAvailable();
      return Infinity;
    },
  });

  const release = (leased: LeasedJob, error: unknown): void => {
    const releases = releasesByJob.get(leased.job.id) ?? 0;
    if (leased.abortReason !== undefined || releases >= MAX_RELEASES) return;
    releasesByJob.set(leased.job.id, releases + 1);
    const [oldest = 0] = releasesByJob.keys();
    if (releasesByJob.size > MAX_COUNTED_JOBS) releasesByJob.delete(oldest);
    leased.giveUpLease(error);
  };

  const stepAside: PoolMonitor["stepAside"] = (jobs, error) => {
    for (const leased of jobs) release(leased, error);
    if (unavailableSinceMs !== undefined || options.tasks.isStopping()) return;
    unavailableSinceMs = monotonicMs();
    emit?.({ type: "pool.unavailable", workerId, error: eventError(error) });
    recovery.request();
  };

  return {
    isAvailable: () => unavailableSinceMs === undefined,
    onBegin(requestedAtMs) {
      lastBegin = { requestedAtMs, atMs: monotonicMs() };
      openTransactions += 1;
      return () => {
        openTransactions -= 1;
        lastEndMs = monotonicMs();
      };
    },
    isOverdue(requestedAtMs, leaseMs) {
      const nowMs = monotonicMs();
      if (nowMs - requestedAtMs < leaseMs) return false;
      // Pools serve requests in order. One that was overtaken is waiting on a dead connection.
      if (lastBegin.requestedAtMs > requestedAtMs) return true;
      // The next transaction begins a few round trips after the last one has ended.
      const isServingUs = openTransactions > 0 || nowMs - lastEndMs < leaseMs / 5;
      return !isServingUs && nowMs - lastBegin.atMs >= leaseMs;
    },
    stepAside,
    check: (jobs) => probe().catch((error: unknown) => stepAside(jobs, error)),
  };
}

/**
 * Makes a worker step aside while the app's pool cannot begin a transaction (ADR 0069). The worker's
 * own connections may still work, so it would otherwise keep claiming jobs that it cannot finish.
 *
 * Invariant: a worker releases a job at most `MAX_RELEASES` times without using an attempt, since the
 * job itself may be what exhausts the pool.
 */

import type { ContextRunner } from "../base/async-context.js";
import { eventError } from "../base/event-error.js";
import type { Emit } from "../base/events.js";
import { monotonicMs, timing, withDeadline } from "../base/time.js";
import { getClient } from "../db/destination.js";
import { forgetRefusedLogin } from "../db/drivers/drizzle-postgres.js";
import { isCheckoutTimeout, isOutage } from "../db/errors/sql-errors.js";
import type { PgDatabase } from "../db/executor.js";
import type { WriteTransactions } from "../db/transactions/write-transaction.js";
import type { BackgroundTasks } from "./background-tasks.js";
import { type LeasedJob, mustNotRerun } from "./lease/leased-job.js";

export interface PoolMonitor {
  /** False from `pauseClaims` or `stepAside` until a transaction begins. Nothing is claimed then. */
  readonly isAvailable: () => boolean;
  /** Like `!isAvailable()`, but false if the pool may only be busy. */
  readonly isBroken: () => boolean;
  readonly onBegin: () => void;
  /** Records why a transaction could not begin, or a dedicated connection was lost. */
  readonly onConnectionError: (error: unknown) => void;
  /** Returns the evidence, if any, that a transaction is waiting for a broken pool. */
  readonly findFault: (requestedAtMs: number, leaseMs: number) => unknown;
  /** Warns of a long wait, and stops claiming. */
  readonly pauseClaims: (waitedMs: number) => void;
  /** Stops claiming, and releases the jobs that could not begin a transaction. */
  readonly stepAside: (jobs: readonly LeasedJob[], error: unknown) => void;
  /**
   * Steps aside if the pool cannot begin a transaction now. For signs that prove nothing: a handler
   * that was refused a connection may have been querying another database. A probe that only
   * times out confirms nothing.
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
  readonly writeTransactions: WriteTransactions;
  readonly shortestLeaseMs: number;
}

/** A pool that begins none of our transactions for this many leases is taken to be broken. */
export const MAX_SILENT_LEASES = 10;

const NO_BEGIN_ADVICE =
  "The pool of db or the server has no free connection, or the connections do not respond. Check that the pool is large enough, and that no handler holds a connection while it commits.";

const MAX_RELEASES = 2;
/** Released jobs usually finish on another worker, so the oldest counts are forgotten. */
const MAX_COUNTED_JOBS = 100_000;

export function createPoolMonitor(options: PoolMonitorOptions): PoolMonitor {
  const { workerId, db, emit } = options;
  const releasesByJob = new Map<number, number>();
  let lastBeginMs = -Infinity;
  let lastError: { readonly error?: unknown; readonly atMs: number } = { atMs: -Infinity };
  let pausedAtMs: number | undefined;
  let unavailableSinceMs: number | undefined;
  let probing: Promise<void> | undefined;

  const resume = (): void => {
    if (pausedAtMs === undefined || options.tasks.isStopping()) return;
    const sinceMs = unavailableSinceMs;
    pausedAtMs = undefined;
    unavailableSinceMs = undefined;
    if (sinceMs !== undefined)
      emit?.({ type: "pool.available", workerId, afterMs: Math.round(monotonicMs() - sinceMs) });
    options.onAvailable();
  };

  const onBegin = (): void => {
    lastBeginMs = monotonicMs();
    if (pausedAtMs !== undefined) options.inContext(resume);
  };

  /** Runs an empty transaction, and rejects on an outage. A wrapper may throw for lack of a tenant. */
  const probe = (): Promise<void> =>
    (probing ??= options.inContext(async () => {
      const limitMs = (): number => Math.min(options.shortestLeaseMs, timing.responseTimeoutMs);
      const transaction = options.writeTransactions.run(limitMs, async () => onBegin());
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
      if (pausedAtMs === undefined) return Infinity;
      forgetRefusedLogin(getClient(db));
      await probe().then(resume, (error: unknown) => {
        if (unavailableSinceMs !== undefined) throw error;
        const pausedMs = monotonicMs() - (pausedAtMs ?? Infinity);
        if (pausedMs >= MAX_SILENT_LEASES * options.shortestLeaseMs) stepAside([], error);
      });
      return pausedAtMs === undefined ? Infinity : timing.checkEveryMs;
    },
  });

  const release = (leased: LeasedJob, error: unknown): void => {
    const releases = releasesByJob.get(leased.job.id) ?? 0;
    if (leased.abortReason || mustNotRerun(leased) || releases >= MAX_RELEASES) return;
    releasesByJob.set(leased.job.id, releases + 1);
    const [oldest = 0] = releasesByJob.keys();
    if (releasesByJob.size > MAX_COUNTED_JOBS) releasesByJob.delete(oldest);
    leased.giveUpLease(error);
  };

  const stepAside: PoolMonitor["stepAside"] = (jobs, error) => {
    for (const leased of jobs) release(leased, error);
    if (unavailableSinceMs !== undefined || options.tasks.isStopping()) return;
    pausedAtMs ??= monotonicMs();
    unavailableSinceMs = monotonicMs();
    emit?.({ type: "pool.unavailable", workerId, error: eventError(error) });
    recovery.request();
  };

  return {
    isAvailable: () => pausedAtMs === undefined,
    isBroken: () => unavailableSinceMs !== undefined,
    onBegin,
    onConnectionError: (error) => void (lastError = { error, atMs: monotonicMs() }),
    findFault(requestedAtMs, leaseMs) {
      if (lastError.atMs >= requestedAtMs - leaseMs) return lastError.error;
      const limitMs = MAX_SILENT_LEASES * leaseMs;
      if (monotonicMs() - Math.max(requestedAtMs, lastBeginMs) < limitMs) return undefined;
      return new Error(`No transaction could begin within ${limitMs} ms. ${NO_BEGIN_ADVICE}`);
    },
    pauseClaims(waitedMs) {
      if (pausedAtMs !== undefined) return;
      pausedAtMs = monotonicMs();
      emit?.({
        type: "pool.busy",
        workerId,
        waitedMs: Math.round(waitedMs),
        remedy: NO_BEGIN_ADVICE,
      });
      recovery.request();
    },
    stepAside,
    check: (jobs) =>
      probe().catch((error: unknown) => {
        if (!isCheckoutTimeout(error)) stepAside(jobs, error);
      }),
  };
}

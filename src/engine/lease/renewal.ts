/**
 * Renews a worker's leases, and detects lost leases and timeouts.
 *
 * Invariant: the local lease deadline is never later than the server's, since it counts from before
 * the claim or renewal was sent. The first check after that deadline aborts the handler's signal.
 * Aborting is cooperative: a handler that ignores the signal or blocks the event loop keeps
 * running, possibly alongside the job's next attempt.
 *
 * The exception is a commit that keeps the job's row locked (`commit/strict-commit.ts`). No worker
 * can recover that job, so finding the row locked counts as a renewal.
 *
 * When a lease is lost:
 *
 * 1. The local deadline passes, or the server rejects a renewal. This file calls
 *    `lifecycle.expire`, which aborts the signal with `LEASE_LOST`. Renewals stop.
 * 2. The attempt can no longer `commit`, which requires a live lease (`commit/commit-sql.ts`).
 * 3. Another worker's scan may recover the job (`claim/scan-sql.ts`). It increments the lease
 *    version and runs the job again, or fails it if no attempts remain. If this worker has died,
 *    only this step happens.
 * 4. This worker still sends its outcome. The settle statement (`settle/sql.ts`) writes it if the
 *    job has not been recovered yet. Otherwise the outcome is discarded.
 *
 * The monotonic clock stops while a machine is suspended, but the server's clock does not. So if
 * the wall clock jumps ahead, the leases are verified with an immediate renewal.
 */
import {
  createRetryBackoff,
  createSystemSleepCheck,
  monotonicMs,
  startTimer,
} from "../../base/time.js";
import type { WorkerContext } from "../context.js";
import type { LeasedJob } from "./leased-job.js";
import type { AttemptLifecycle } from "./lifecycle.js";
import { type RenewalResult, renewLeases, toLeaseToRenew } from "./renewal-sql.js";

/** How often leased jobs are checked for renewal, expiry and timeout. */
const LEASE_TICK_MS = 50;
/** A lease is renewed once this fraction of its duration has elapsed. */
const RENEW_AT_LEASE_FRACTION = 1 / 3;
/**
 * When one lease is renewed, the same statement also renews every other lease that is past this
 * fraction of its duration.
 */
const MIN_RENEW_LEASE_FRACTION = 1 / 6;
/** The backoff after a failed renewal. */
const RENEWAL_BACKOFF = { firstMs: 2 * LEASE_TICK_MS, maxMs: 1_000 };
/**
 * If a renewal finds the job's row locked, the job's steps delay their writes for up to this long,
 * so that the next renewal can get the lock.
 */
const PAUSE_FOR_RENEWAL_MS = 4 * LEASE_TICK_MS;
/** The maximum number of leases per statement. Those closest to expiry go first. */
const MAX_RENEWAL_BATCH = 1_000;
/** How far the wall clock may jump ahead of the monotonic clock without endangering a lease. */
const CLOCK_JUMP_TOLERANCE_MS = 500;
/** `event_loop.blocked` is emitted if the lease renewal timer fires late by more than this. */
const EVENT_LOOP_BLOCKED_MS = 1_000;

const stepsPausedUntilMs = new WeakMap<LeasedJob, number>();

/**
 * True while a renewal that found the job's row locked is being retried. Steps must wait for it.
 */
export const isRetryingRenewal = (leased: LeasedJob): boolean =>
  monotonicMs() < (stepsPausedUntilMs.get(leased) ?? 0);

type LeaseAge = { readonly leased: LeasedJob; readonly elapsedFraction: number };

type LifecycleMethod =
  | "isEmpty"
  | "expire"
  | "timeOut"
  | "missDeadline"
  | "cancel"
  | "evictStalledJobs";
export type LeaseRenewer = ReturnType<typeof createLeaseRenewer>;

/**
 * Creates the renewal timer. It is not an ordinary background task, because it must keep ticking
 * during shutdown and while a renewal hangs.
 */
export function createLeaseRenewer(
  context: WorkerContext,
  lifecycle: Pick<AttemptLifecycle, LifecycleMethod>,
  sendRenewal = renewLeases,
) {
  const { emit } = context;
  const { renewal } = context.connections;
  const wasSuspended = createSystemSleepCheck(CLOCK_JUMP_TOLERANCE_MS);
  let cancelTimer: (() => void) | undefined;
  let isStopped = false;
  let isRenewing = false;
  const backoff = createRetryBackoff(RENEWAL_BACKOFF);
  let dueMs = 0;
  let clockJumpedAtMs = -Infinity;

  const detectClockJump = (): void => {
    if (!wasSuspended()) return;
    clockJumpedAtMs = monotonicMs();
    // Reconnect, since the connection may have died silently while the machine was suspended.
    renewal.disconnectIfIdle();
  };

  /**
   * Whether the wall clock has jumped since this lease was last renewed. The machine may have slept
   * past the lease's expiry, or the clock may just have been set, so only the server can tell.
   */
  const predatesClockJump = ({ phase, leasedAtMs }: LeasedJob): boolean =>
    phase !== "settling" && leasedAtMs < clockJumpedAtMs;

  /**
   * Enforces the job's lease, timeout and deadline. Returns the fraction of the lease that has
   * elapsed.
   */
  const enforceDeadlines = (leased: LeasedJob, nowMs: number): number => {
    const { leaseMs, timeoutMs } = leased.definition;
    const ageMs = nowMs - leased.leasedAtMs;
    if (ageMs >= leaseMs && needsLease(leased)) lifecycle.expire(leased, "deadline");
    else if (leased.phase === "running") {
      if (leased.isLate(nowMs)) lifecycle.missDeadline(leased);
      if (nowMs - leased.startedAtMs >= (timeoutMs ?? Infinity)) lifecycle.timeOut(leased);
    }
    return ageMs / leaseMs;
  };

  const scheduleTick = (): void => {
    dueMs = monotonicMs() + LEASE_TICK_MS;
    cancelTimer = startTimer(LEASE_TICK_MS, tick);
  };

  const tick = (): void => {
    const lateMs = monotonicMs() - dueMs;
    if (lateMs > EVENT_LOOP_BLOCKED_MS)
      emit?.({ type: "event_loop.blocked", blockedMs: Math.round(lateMs) });
    cancelTimer = undefined;
    if (isStopped || lifecycle.isEmpty()) return;
    detectClockJump();
    scheduleTick();
    // After the event loop was blocked, timers fire before I/O. Read any pending renewal responses
    // first.
    if (lateMs > LEASE_TICK_MS) setImmediate(check);
    else check();
  };

  const shouldRenew = ({ leased, elapsedFraction }: LeaseAge, minFraction: number): boolean => {
    // An expired lease cannot be renewed.
    const isRenewable = needsLease(leased) && !leased.hasLostLease && elapsedFraction < 1;
    return isRenewable && (elapsedFraction >= minFraction || predatesClockJump(leased));
  };

  const check = (): void => {
    if (isStopped) return;
    const nowMs = monotonicMs();
    const leases = [...context.leasedJobs.all()].map((leased) => ({
      leased,
      elapsedFraction: enforceDeadlines(leased, nowMs),
    }));
    lifecycle.evictStalledJobs(nowMs);
    const isDue = leases.some((lease) => shouldRenew(lease, RENEW_AT_LEASE_FRACTION));
    if (!isDue || isRenewing || nowMs < backoff.untilMs()) return;
    const batch = leases
      .filter((lease) => shouldRenew(lease, MIN_RENEW_LEASE_FRACTION))
      .toSorted((a, b) => b.elapsedFraction - a.elapsedFraction)
      .slice(0, MAX_RENEWAL_BATCH);
    void renew(batch.map(({ leased }) => leased));
  };

  const renew = async (batch: readonly LeasedJob[]): Promise<void> => {
    isRenewing = true;
    let hasMore = false;
    const sentAtMs = monotonicMs();
    try {
      const results = await sendRenewal(renewal, context.tables, batch.map(toLeaseToRenew));
      backoff.reset();
      for (const leased of batch) applyRenewal(leased, sentAtMs, results.get(leased.job.id));
      const busy = [...results.values()].filter((result) => result === "busy").length;
      // A full batch means that more leases may need renewal, so send the next batch at once.
      hasMore = batch.length === MAX_RENEWAL_BATCH && busy < batch.length;
      emit?.({ type: "leases.renewed", count: batch.length - busy, busy });
    } catch (error) {
      context.reportError("renew", error, backoff.recordError());
    } finally {
      isRenewing = false;
      if (hasMore) setImmediate(check);
    }
  };

  const applyRenewal = (leased: LeasedJob, sentAtMs: number, result?: RenewalResult): void => {
    if (leased.phase === "finished") return;
    if (result === "busy") onRowLocked(leased, sentAtMs);
    else stepsPausedUntilMs.delete(leased);
    if (result === undefined || result === "cancelled") leased.renewLease(sentAtMs);
    if (result === "cancelled") lifecycle.cancel(leased);
    // Committing also ends the lease. Do not report that as a lost lease.
    if (result === "lost" && leased.commit === "none") lifecycle.expire(leased, "renewal");
  };

  return {
    /** Starts the timer after a claim. It stops by itself once no job is left. */
    watch(): void {
      if (cancelTimer !== undefined || isStopped) return;
      // The machine may have slept while the claim was in flight, so its leases may have expired.
      detectClockJump();
      scheduleTick();
    },
    stop(): void {
      isStopped = true;
      cancelTimer?.();
    },
  };
}

function onRowLocked(leased: LeasedJob, sentAtMs: number): void {
  if (leased.isInStrictCommit) leased.renewLease(sentAtMs);
  else stepsPausedUntilMs.set(leased, monotonicMs() + PAUSE_FOR_RENEWAL_MS);
}

/** A committed job is already done, so its handler can keep running without a lease. */
const needsLease = ({ commit }: LeasedJob): boolean => commit !== "committed";

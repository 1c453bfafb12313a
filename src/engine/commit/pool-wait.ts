/**
 * Decides how long a transaction waits to begin: until the attempt is aborted, or the pool appears
 * to be broken (ADR 0069). The lease does not expire meanwhile, because the worker renews it on its
 * own connection.
 */
import { awaitAtMost, createRetryBackoff, monotonicMs, sleep, timing } from "../../base/time.js";
import { isCheckoutTimeout } from "../../db/errors/sql-errors.js";
import { type LeaseState, mustNotRerun } from "../lease/leased-job.js";
import { MAX_SILENT_LEASES, type PoolMonitor } from "../pool-monitor.js";
import type { GuardedTransactionOptions, TransactionState } from "./guarded-transaction.js";

export class PoolWait {
  readonly #pool: PoolMonitor;
  readonly #lease: LeaseState;
  readonly #pauseMs: number;
  readonly #requestedAtMs = monotonicMs();
  #backoff: ReturnType<typeof createRetryBackoff> | undefined;
  #hasWarned = false;
  #fault: unknown;

  constructor(pool: PoolMonitor, lease: LeaseState) {
    this.#pool = pool;
    this.#lease = lease;
    this.#pauseMs = Math.min(timing.poolPauseMs, lease.definition.leaseMs / 10);
  }

  get #waitedMs(): number {
    return monotonicMs() - this.#requestedAtMs;
  }

  /**
   * Abandons a try that does not begin in time, and then resolves to undefined. Once it has begun,
   * the server's timeouts limit it.
   */
  async awaitTry<R>(result: Promise<R>, state: TransactionState<unknown>): Promise<R | undefined> {
    // A try may be stuck on the one dead connection of a working pool. Replacing it loses its place
    // in the pool's queue, so each try may last as long as all before it.
    const limitMs = Math.max(this.#waitedMs, MAX_SILENT_LEASES * this.#lease.definition.leaseMs);
    const replaceAtMs = monotonicMs() + limitMs;
    do {
      const end = await awaitAtMost(this.#pauseMs, result);
      if (end !== undefined || state.calls.length > 0) return result;
    } while (this.keepWaiting() && monotonicMs() < replaceAtMs);
    state.isAbandoned = true;
    return undefined;
  }

  backOff(outage: unknown, reportError: GuardedTransactionOptions["reportError"]): Promise<void> {
    if (!isCheckoutTimeout(outage)) this.#pool.onConnectionError(outage);
    const delayMs = (this.#backoff ??= createRetryBackoff({ maxMs: this.#pauseMs })).recordError();
    reportError("begin", outage, delayMs);
    return sleep(delayMs);
  }

  /**
   * After the length of a lease, this also stops the worker's claims, and releases the jobs if the
   * pool is broken. A job whose handler must not run again waits even then.
   */
  keepWaiting(): boolean {
    const { abortReason, definition, jobs } = this.#lease;
    if (abortReason !== undefined) return false;
    if (this.#fault === undefined && this.#waitedMs >= definition.leaseMs) {
      this.#fault = this.#pool.findFault(this.#requestedAtMs, definition.leaseMs);
      if (this.#fault !== undefined) this.#pool.stepAside(jobs, this.#fault);
      else if (!this.#hasWarned) this.#pool.pauseClaims(this.#waitedMs);
      this.#hasWarned = true;
    }
    return this.#fault === undefined || jobs.some(mustNotRerun);
  }

  /** Returns the error with which the transaction fails. */
  giveUp(): unknown {
    // A job whose timeout is shorter than its lease never waits long enough to tell.
    if (this.#lease.abortReason?.code === "ATTEMPT_TIMED_OUT") {
      this.#pool.pauseClaims(this.#waitedMs);
      void this.#pool.check([]);
    }
    return this.#lease.abortReason ?? this.#fault;
  }
}

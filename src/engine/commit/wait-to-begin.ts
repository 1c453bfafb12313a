/**
 * Waits for a connection and retries after outages, until the app's callback starts, the attempt is
 * aborted or the pool appears to be broken (ADR 0069). The lease does not expire meanwhile, because
 * the worker renews it on its own connection.
 */
import { awaitAtMost, createRetryBackoff, monotonicMs, sleep } from "../../base/time.js";
import { isCheckoutTimeout } from "../../db/errors/sql-errors.js";
import { type LeaseState, mustNotRestart } from "../lease/leased-job.js";
import { MAX_SILENT_LEASES, type PoolMonitor } from "../pool-monitor.js";

interface Failure {
  readonly status: "none";
  readonly error: unknown;
}

/** One call of `db.transaction`. */
export interface TransactionTry<Result> {
  readonly result: Promise<Result>;
  /** From then on, the server's timeouts limit the transaction. */
  readonly hasBegun: () => boolean;
  /** Keeps the app's callback from starting, should a connection still arrive. */
  readonly abandon: () => void;
  /** Returns the error that ended the try, if it may be retried. */
  readonly findOutage: (result: Result) => unknown;
}

/** It is short, because a stopping worker waits only a second for aborted handlers. */
const MAX_PAUSE_MS = 400;

export async function tryUntilOverdue<Result extends object>(
  pool: PoolMonitor,
  leased: LeaseState,
  start: () => TransactionTry<Result>,
  reportError: (statement: string, error: unknown, retryInMs: number) => void,
): Promise<Result | Failure> {
  const { leaseMs } = leased.definition;
  const requestedAtMs = monotonicMs();
  const waitedMs = (): number => monotonicMs() - requestedAtMs;
  const pauseMs = Math.min(MAX_PAUSE_MS, leaseMs / 10);
  const backoff = createRetryBackoff({ maxMs: pauseMs });
  let hasWarned = false;
  let fault: unknown;

  const keepWaiting = (): boolean => {
    if (leased.abortReason !== undefined) return false;
    if (fault === undefined && waitedMs() >= leaseMs) {
      fault = pool.findFault(requestedAtMs, leaseMs);
      if (fault !== undefined) pool.stepAside(leased.jobs, fault);
      else if (!hasWarned) pool.pauseClaims(waitedMs());
      hasWarned = true;
    }
    return fault === undefined || leased.jobs.some(mustNotRestart);
  };

  do {
    // A try may be stuck on the one dead connection of a working pool. Replacing it loses its place
    // in the pool's queue, so each try may last as long as all before it.
    const replaceAfterMs = waitedMs() + Math.max(waitedMs(), MAX_SILENT_LEASES * leaseMs);
    const mayWait = (): boolean => keepWaiting() && waitedMs() < replaceAfterMs;
    const current = start();
    const result = await awaitTry(current, pauseMs, mayWait);
    if (result === undefined) continue;
    const error = current.findOutage(result);
    if (error === undefined) return result;
    if (!isCheckoutTimeout(error)) pool.onConnectionError(error);
    const delayMs = backoff.recordError();
    reportError("begin", error, delayMs);
    await sleep(delayMs);
  } while (keepWaiting());
  for (const job of leased.jobs) job.recordHandlerState("finished");
  // A job whose timeout is shorter than its lease never waits long enough to tell.
  if (leased.abortReason?.code === "ATTEMPT_TIMED_OUT") {
    pool.pauseClaims(waitedMs());
    void pool.check([]);
  }
  return { status: "none", error: leased.abortReason ?? fault };
}

/** Resolves to undefined if the try has not begun by the time that `mayWait` returns false. */
async function awaitTry<Result>(
  { result, hasBegun, abandon }: TransactionTry<Result>,
  pauseMs: number,
  mayWait: () => boolean,
): Promise<Result | undefined> {
  let end: Result | undefined;
  do end = await (hasBegun() ? result : awaitAtMost(pauseMs, result));
  while (end === undefined && (hasBegun() || mayWait()));
  abandon();
  return end;
}

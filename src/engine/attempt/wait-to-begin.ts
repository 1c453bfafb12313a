/**
 * Waits for a connection and retries after outages, until the app's callback starts, the attempt is
 * aborted or a lease has passed. The lease itself would not expire, because the worker renews it on
 * its own connection.
 */
import { awaitAtMost, createRetryBackoff, monotonicMs, sleep } from "../../base/time.js";
import type { LeaseState } from "../lease/leased-job.js";
import type { PoolMonitor } from "../pool-monitor.js";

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

const NO_BEGIN_ADVICE =
  "The pool of db or the server has no free connection, or the connections do not respond. Check that the pool is large enough, and that no handler holds a connection while it commits.";

/** It is short, because a stopping worker waits only a second for aborted handlers. */
const MAX_PAUSE_MS = 400;

/** @param start Starts a try, which must call `onCallback` just before the app's callback. */
export async function tryUntilOverdue<Result extends object>(
  pool: PoolMonitor,
  leased: LeaseState,
  start: (onCallback: () => void) => TransactionTry<Result>,
  reportError: (statement: string, error: unknown, retryInMs: number) => void,
): Promise<Result | Failure> {
  const { leaseMs } = leased.definition;
  const requestedAtMs = monotonicMs();
  const pauseMs = Math.min(MAX_PAUSE_MS, leaseMs / 10);
  const backoff = createRetryBackoff({ maxMs: pauseMs });
  const mayWait = (): boolean => !leased.abortReason && !pool.isOverdue(requestedAtMs, leaseMs);
  let error: unknown;
  do {
    let onEnd: (() => void) | undefined;
    const current = start(() => void (onEnd ??= pool.onBegin(requestedAtMs)));
    let result: Result | undefined;
    do result = await (current.hasBegun() ? current.result : awaitAtMost(pauseMs, current.result));
    while (result === undefined && (current.hasBegun() || mayWait()));
    current.abandon();
    onEnd?.();
    if (result === undefined) break;
    error = current.findOutage(result);
    if (error === undefined) return result;
    const delayMs = backoff.recordError();
    reportError("begin", error, delayMs);
    await sleep(delayMs);
  } while (mayWait());
  error ??= new Error(`No transaction could begin within ${leaseMs} ms. ${NO_BEGIN_ADVICE}`);
  return giveUp(pool, leased, error);
}

function giveUp(pool: PoolMonitor, leased: LeaseState, error: unknown): Failure {
  if (leased.abortReason === undefined) pool.stepAside(leased.jobs, error);
  // A job whose timeout is shorter than its lease never waits long enough to tell.
  else if (leased.abortReason.code === "ATTEMPT_TIMED_OUT") void pool.check([]);
  return { status: "none", error: leased.abortReason ?? error };
}

/**
 * Runs the transaction of a `commit`, a batch or a step, and restarts it where that is safe.
 *
 * Invariant: a restart only replaces a try that did not reach the app's callback. Only a retrying
 * wrapper of the app, or `cancelsRunning`, calls the callback twice. `runWithRestarts` handles the
 * first two causes, and `WriteTransactionRunner.run` the others.
 *
 * | cause             | what happened                        | next try           | limit          |
 * |-------------------|--------------------------------------|--------------------|----------------|
 * | outage            | No connection, or it broke           | After a pause      | `PoolWait`     |
 * | lock conflict     | The job's row changed since BEGIN    | Has a new snapshot | 20 tries       |
 * | stale session     | Only this session is read-only       | Repairs or ends it | 8 tries        |
 * | default isolation | The server's default is stricter     | Names the level    | Once           |
 * | lost statement    | The session dropped what we prepared | Does not prepare   | Once a session |
 */
import { isReadOnlyError } from "../../db/connections/read-only.js";
import { isOutage, sqlState } from "../../db/errors/sql-errors.js";
import { isStrictLevel } from "../../db/transactions/isolation-level.js";
import { type LeaseState, mustNotRerun } from "../lease/leased-job.js";
import {
  type GuardedTransactionOptions,
  type GuardedWork,
  runGuardedTransaction,
  type TransactionResult,
  type TransactionState,
} from "./guarded-transaction.js";
import { PoolWait } from "./pool-wait.js";
import { type LockingWork, type LockOptions, runInTurn, withRowLocks } from "./strict-commit.js";

type JobTransactionOptions = GuardedTransactionOptions & Pick<LockOptions, "tables">;

/** The class, or a decorator of it in `features/debounce/worker.ts` or the test kit. */
export type JobTransactions = Pick<JobTransactionRunner, "run">;

export class JobTransactionRunner {
  readonly #options: JobTransactionOptions;

  constructor(options: JobTransactionOptions) {
    this.#options = options;
  }

  /** Runs work that commits only while the attempt has its lease. Never rejects. */
  run<T>(lease: LeaseState, work: GuardedWork<T>): Promise<TransactionResult<T>> {
    const options = this.#options;
    const { workerConnection } = options;
    // Work without a guard consists of our own statements.
    const isolationLevel = work.guard && (work.isolationLevel ?? options.isolationLevel);
    // On PGlite, nothing else runs during a transaction.
    if (!workerConnection) return runWithRestarts(options, lease, { ...work, isolationLevel });
    if (!isStrictLevel(isolationLevel))
      return runInTurn(lease.jobs, false, () => runWithRestarts(options, lease, work));
    return runInTurn(lease.jobs, true, () =>
      withRowLocks(
        { ...options, workerConnection },
        lease,
        { ...work, isolationLevel },
        (locking) => runWithRestarts(options, lease, locking),
      ),
    );
  }
}

async function runWithRestarts<T>(
  options: JobTransactionOptions,
  lease: LeaseState,
  work: LockingWork<T>,
): Promise<TransactionResult<T>> {
  try {
    if (lease.output !== undefined) await lease.output.flush();
  } catch (error) {
    return { status: "none", error };
  }
  if (!options.pool) return runGuardedTransaction(options, lease, work, { calls: [] });
  const wait = new PoolWait(options.pool, lease);
  do {
    const state: TransactionState<T> = { calls: [] };
    const end = await wait.awaitTry(runGuardedTransaction(options, lease, work, state), state);
    if (end === undefined) continue;
    if (end.status !== "none") return end;
    const cause = findRestartCause(end.error, state, lease, work);
    if (cause === undefined) return end;
    // The pool has provided a connection, so the wait starts over.
    if (cause === "lock conflict") return runWithRestarts(options, lease, work);
    await wait.backOff(end.error, options.reportError);
  } while (wait.keepWaiting());
  return { status: "none", error: wait.giveUp() };
}

function findRestartCause<T>(
  error: unknown,
  state: TransactionState<T>,
  lease: LeaseState,
  work: LockingWork<T>,
): "outage" | "lock conflict" | undefined {
  if (state.hasCallbackStarted) return undefined;
  if (isOwnOutage(error, state, lease)) return "outage";
  return work.takeLockRetry?.(error) ? "lock conflict" : undefined;
}

function isOwnOutage(error: unknown, state: TransactionState<unknown>, lease: LeaseState): boolean {
  const failure = state.calls.at(-1)?.failure;
  // `beforeCommit` may throw the network error of another service. So while the connection is
  // alive, an error of the work counts only if the server is terminating the session.
  if (failure?.isConnectionLost === false && failure.error === error)
    return sqlState(error)?.startsWith("57P") === true;
  // On a read-only server, a job whose handler may run again returns to its queue instead.
  return isOutage(error) && (!isReadOnlyError(error) || lease.jobs.some(mustNotRerun));
}

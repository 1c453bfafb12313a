/**
 * Runs one try of a job's transaction on the app's pool, and finds out whether it has committed.
 *
 * Invariant: a handler's writes commit only if its attempt still has the job's lease. The guard,
 * which is the last statement before COMMIT, enforces this.
 */
import { amendError } from "../../base/amended-errors.js";
import { tryOrUndefined } from "../../base/safe-read.js";
import { unwrapDriverError } from "../../base/sanitize-error.js";
import { monotonicMs, timing } from "../../base/time.js";
import { withResolvers } from "../../base/with-resolvers.js";
import { getBackendState, watchForLostResponse } from "../../db/connections/lost-response.js";
import { LastWrite } from "../../db/drivers/last-write.js";
import type { TransactionEnd } from "../../db/drivers/transact.js";
import type { RunBeforeCommit } from "../../db/drivers/transaction-client.js";
import {
  isConnectionLoss,
  isOutage,
  isQueryCanceled,
  isServerError,
  markFromOwnServer,
  sqlState,
} from "../../db/errors/sql-errors.js";
import type { Executor, PgTransaction, Row, Statement } from "../../db/executor.js";
import { assertionReason } from "../../db/statements/sql-assert.js";
import { assertPlainDefault } from "../../db/transactions/default-isolation.js";
import type { IsolationLevel } from "../../db/transactions/isolation-level.js";
import { SWAP_ROLES } from "../../db/transactions/transaction-settings.js";
import type {
  WriteTransactionConnection,
  WriteTransactions,
} from "../../db/transactions/write-transaction.js";
import { errorCode, errorKind, isAttemptError } from "../../errors.js";
import { type LeaseState, leaseEndMs, throwIfAborted } from "../lease/leased-job.js";
import type { PoolMonitor } from "../pool-monitor.js";
import type { CommitEvidence, CommitStatus, GetCommitStatus } from "./commit-status.js";
import { saveQueueRole, withQueueRole } from "./queue-role.js";

export interface GuardedTransactionOptions {
  readonly writeTransactions: WriteTransactions;
  readonly getCommitStatus: GetCommitStatus;
  /** The worker's default. */
  readonly isolationLevel?: IsolationLevel | undefined;
  /** A dedicated connection. This and `pool` are undefined on PGlite, which has no outages. */
  readonly workerConnection?: Executor | undefined;
  readonly pool?: PoolMonitor | undefined;
  /** Returns the `role` setting of the worker's own connections. */
  readonly getQueueRole: () => Promise<string>;
  readonly reportError: (statement: string, error: unknown, retryInMs?: number) => void;
}

/**
 * How a transaction ended. The status `none` means that nothing was committed. `unknown` means that
 * COMMIT got no response, and that the outcome could not be determined afterwards.
 */
export type TransactionResult<T> =
  | (CommitStatus & { readonly status: "committed"; readonly result: T })
  | { readonly status: "none" | "unknown"; readonly error: unknown };

/** Calls the app's callback, which rules out a restart. Throws instead if the try was abandoned. */
type CallbackInvoker = (callback: () => unknown) => unknown;

/**
 * What to run in a transaction that commits only under a valid lease: first the app's writes
 * (`effect`), and last the lease check (`guard`).
 */
export interface GuardedWork<T> {
  /**
   * Performs the app's writes. It must call the app's callback through `callApp`. Until then, an
   * outage causes this function to be retried. Library statements that must precede the callback
   * use `executor`. `lockedIds` is set if the transaction has already locked its jobs.
   */
  readonly effect: (
    tx: PgTransaction,
    executor: Executor,
    callApp: CallbackInvoker,
    lockedIds?: ReadonlySet<number>,
  ) => Promise<T> | T;
  /**
   * Runs library statements after the app's writes and before the lease check. They use the
   * worker's database role. Throwing rolls the transaction back. `readLatest` is passed if the
   * snapshot hides recent commits. It sees at least those that have locked the job's row, or
   * returns undefined.
   */
  readonly beforeGuard?: (
    executor: Executor,
    readLatest?: (query: Statement) => Promise<readonly Row[] | undefined>,
  ) => Promise<void>;
  readonly isolationLevel?: IsolationLevel | undefined;
  /**
   * Whether `guard` may start before the write that the callback has returned is answered. The
   * effect's result can then be a `LastWrite`.
   */
  readonly mayHoldWrite?: () => boolean;
  /**
   * Verifies the lease in a single statement, or throws. Omit it if `effect` runs only library
   * statements, and checks the lease itself.
   *
   * If the lease is lost, the statement must raise a SQL error (`db/statements/sql-assert.ts`), because COMMIT
   * may already have been sent after it. If the response is lost, the transaction may have
   * committed even though this function threw.
   */
  readonly guard?: (executor: Executor, result: T) => Promise<void>;
  /**
   * Timeout for each statement and for idle time between statements. Capped at the remaining lease.
   */
  readonly limitMs?: number | undefined;
  /** Names the row that exists if and only if the transaction has committed. */
  readonly evidence: () => CommitEvidence;
  /** Called before `evidence` is read, because the outcome of COMMIT is in doubt. */
  readonly onCommitInDoubt?: (() => void) | undefined;
}

/** One call of the callback that we pass to `db.transaction`. */
interface Call<T> {
  readonly link: WriteTransactionConnection;
  /** The earliest time at which the server can end the transaction for being idle. */
  readonly idleTimeoutAtMs: number;
  /** Set once the guard has passed, or may have passed without a response. */
  pendingCommit?: { readonly result: T } | undefined;
  returned?: unknown;
  /** Set if the effect's result is a write that is sent with the guard. */
  write?: LastWrite;
  /** Resolves when a pipelined guard has ended, which is after the call. */
  guarding?: Promise<void>;
  /** What the work threw. The driver or a wrapper may reject with another error. */
  failure?: { readonly error: unknown; readonly isConnectionLost: boolean };
}

/** How far one try of the transaction has progressed. */
export interface TransactionState<T> {
  /** There are several if the app's wrapper retries. The guard lets at most one commit. */
  readonly calls: Call<T>[];
  hasCallbackStarted?: true;
  /**
   * Set once the worker has stopped waiting for this transaction. The app's callback must then not
   * start, even if the pool still delivers a connection or `beforeCommit` still returns.
   */
  isAbandoned?: true;
}

const CONNECTION_LOST_MESSAGE =
  "The connection was lost during commit: the server ended the transaction.";
const IDLE_ADVICE =
  "Inside commit, query with tx instead of db: db needs a second connection, which a full pool never provides, and waits for the rows that tx has locked. Do slow work before commit.";
const NOT_COMMITTED_MESSAGE =
  "db.transaction resolved, but its commit could not be confirmed. Check whether a wrapper of db hides errors, rolls back, or runs a step inside another transaction.";

/** Runs the transaction once, and records its progress in `state`. Never rejects. */
export async function runGuardedTransaction<T>(
  options: GuardedTransactionOptions,
  leased: LeaseState,
  work: GuardedWork<T>,
  state: TransactionState<T>,
): Promise<TransactionResult<T>> {
  let idleTimeoutAtMs = Infinity;
  const limitMs = (): number => {
    idleTimeoutAtMs = Math.min(leaseEndMs(leased), monotonicMs() + (work.limitMs ?? Infinity));
    return idleTimeoutAtMs - monotonicMs();
  };
  const hasNoLevel = work.guard && !(work.isolationLevel ?? options.isolationLevel);
  let unwatch: (() => void) | undefined;
  const onCall = async (tx: PgTransaction, link: WriteTransactionConnection): Promise<unknown> => {
    const call: Call<T> = { link, idleTimeoutAtMs };
    state.calls.push(call);
    options.pool?.onBegin();
    unwatch?.();
    if (!state.isAbandoned) unwatch = abortWhenOver(options, link, leased.definition.leaseMs);
    try {
      // The check at startup misses a database that was down, and connect hooks behind a pooler.
      if (hasNoLevel) assertPlainDefault(link.defaultLevel);
      const result = await runWork(options, leased, work, { tx, call, state });
      // A wrapper that we did not detect would also resolve with nothing if it hid an error.
      const value = call.write ? undefined : result;
      call.returned = link.isWrapped ? value : (value ?? {});
      return call.returned;
    } catch (error) {
      if (work.limitMs === undefined) tryOrUndefined(() => explainStatementTimeout(call, error));
      recordFailure(call, error);
      throw error;
    }
  };
  const end = await options
    // Once the transaction has begun, a pooler may have no backend left for this.
    .getQueueRole()
    .then(() => options.writeTransactions.run(limitMs, onCall, work.isolationLevel))
    .catch((error: unknown) => ({ error }));
  state.isAbandoned = true;
  await state.calls.at(-1)?.guarding;
  unwatch?.();
  const result = await decideResult(options, leased, work, { calls: state.calls, end });
  if (result.status !== "committed") markFromOwnServer(result.error);
  return result;
}

/** How `db.transaction` settled. */
type End = TransactionEnd | { readonly error: unknown };

/**
 * Without a guard that may have passed, nothing was committed. Otherwise only an acknowledged COMMIT
 * is trusted. In every other case, such as a connection lost during COMMIT, the rows decide.
 */
async function decideResult<T>(
  { getCommitStatus, reportError }: GuardedTransactionOptions,
  leased: LeaseState,
  work: GuardedWork<T>,
  { calls, end }: { readonly calls: readonly Call<T>[]; readonly end: End },
): Promise<TransactionResult<T>> {
  const call = calls.findLast(({ pendingCommit }) => pendingCommit !== undefined);
  if (call?.pendingCommit === undefined)
    return {
      status: "none",
      error: explainIdleTimeout(calls.at(-1), chooseError(calls.at(-1), end)),
    };
  const { result } = call.pendingCommit;
  if (isAcknowledged(call, end)) return { status: "committed", result };
  work.onCommitInDoubt?.();
  const found = await getCommitStatus(leased, call.link, work.evidence(), "value" in end);
  if (found.status === "none" && "value" in end && end.explainRollback)
    return { status: "none", error: end.explainRollback() };
  if (found.status !== "committed")
    return { status: found.status, error: chooseError(calls.at(-1), end) };
  // The handler must not see this error, since it would repeat or undo its work.
  if ("error" in end) reportError("commit", end.error);
  return { ...found, status: "committed", result };
}

const isAcknowledged = (call: Call<unknown>, end: End): boolean =>
  "value" in end && end.isCommitCertain && Object.is(end.value, call.returned) && !call.failure;

function recordFailure(call: Call<unknown>, error: unknown): void {
  call.failure = { error, isConnectionLost: call.link.isLost() };
}

/**
 * Prefers the error of `db.transaction`, which a wrapper may have translated. The work's own error
 * wins if it decides the job's outcome, or caused the other.
 */
function chooseError(call: Call<unknown> | undefined, end: End): unknown {
  if (call?.failure === undefined)
    return "error" in end ? end.error : new Error(NOT_COMMITTED_MESSAGE);
  const { error } = call.failure;
  if ("value" in end || error === end.error || hasStoppedCommit(call, end.error)) return error;
  return isAttemptError(error) || isFromAbortedTransaction(end.error) ? error : end.error;
}

/** Whether `error` only says that COMMIT failed, because a statement sent with it did. */
const hasStoppedCommit = ({ write, guarding }: Call<unknown>, error: unknown): boolean =>
  write?.hasFailed ? Object(error).query === "commit" : guarding !== undefined;

/** The handler still gets the driver's own error, since it may test its class and code. */
function explainStatementTimeout(call: Call<unknown>, thrown: unknown): void {
  if (monotonicMs() < call.idleTimeoutAtMs || !isQueryCanceled(thrown)) return;
  amendError(
    unwrapDriverError(thrown) as Error,
    "A statement in commit gets what remains of the job's lease: raise lease, or split the work into steps.",
  );
}

/** Most drivers report only a lost connection when the server has ended an idle transaction. */
function explainIdleTimeout(call: Call<unknown> | undefined, error: unknown): unknown {
  if (call === undefined || call.failure?.isConnectionLost === false) return error;
  const isLate = monotonicMs() >= call.idleTimeoutAtMs && isOutage(error) && !sqlState(error);
  if (errorKind(error) !== undefined || !(isLate || sqlState(error) === "25P03")) return error;
  const message = `The transaction lost its connection, because it was idle for too long or the network failed. ${IDLE_ADVICE}`;
  return Object.assign(new Error(message, { cause: error }), { code: errorCode(error) });
}

/** PostgreSQL's "current transaction is aborted", or the error with which we aborted it. */
const isFromAbortedTransaction = (error: unknown): boolean =>
  sqlState(error) === "25P02" || assertionReason(error) !== undefined;

interface OpenCall<T> {
  readonly tx: PgTransaction;
  readonly call: Call<T>;
  readonly state: TransactionState<T>;
}

/** Runs the effect and the guard, and returns the effect's result. */
async function runWork<T>(
  { getQueueRole }: GuardedTransactionOptions,
  leased: LeaseState,
  work: GuardedWork<T>,
  { tx, call, state }: OpenCall<T>,
): Promise<T> {
  const { link } = call;
  const assertActive = (): void => {
    if (state.isAbandoned || link.isLost()) throw new Error(CONNECTION_LOST_MESSAGE);
  };
  // The attempt may have been aborted while it waited for a pooled connection.
  throwIfAborted(leased);
  assertActive();
  const hasAppRole = await saveQueueRole(link, getQueueRole);
  const executor = withQueueRole(link, hasAppRole);
  const effectNeedsQueueRole = hasAppRole && work.guard === undefined;
  if (effectNeedsQueueRole) await link.executor.run(SWAP_ROLES);
  const result = await work.effect(tx, hasAppRole ? executor : link.executor, (callback) => {
    assertActive();
    state.hasCallbackStarted = true;
    const returned = callback();
    // These may lock the job's row, which must stay free while the write waits.
    const hasMoreStatements = work.beforeGuard !== undefined || leased.output !== undefined;
    if (!link.holdWrite || hasMoreStatements || !work.mayHoldWrite?.()) return returned;
    return link.holdWrite(returned);
  });
  if (result instanceof LastWrite) call.write = result;
  assertActive();
  if (effectNeedsQueueRole) await link.executor.run(SWAP_ROLES);
  if (work.beforeGuard !== undefined) await work.beforeGuard(executor);
  if (leased.output !== undefined) await leased.output.flushInTransaction(executor);
  if (link.runBeforeCommit === undefined) await work.guard?.(executor, result);
  else
    await startPipelinedGuard(call, link.runBeforeCommit, (run) =>
      work.guard ? work.guard(withQueueRole(link, hasAppRole, run), result) : run([]),
    );
  assertActive();
  call.pendingCommit = { result };
  return result;
}

/** Resolves once the guard's statement is waiting for COMMIT, which Drizzle sends after we return. */
function startPipelinedGuard(
  call: Call<unknown>,
  runBeforeCommit: RunBeforeCommit,
  guard: (run: RunBeforeCommit) => Promise<unknown>,
): Promise<void> {
  const { promise, resolve, reject } = withResolvers<void>();
  const run: RunBeforeCommit = (statements) => {
    resolve();
    return runBeforeCommit(statements).catch((error: unknown) => {
      // A pooler that drops us may use any code, while its backend goes on to COMMIT.
      if (isServerError(error) && !isConnectionLoss(error)) call.pendingCommit = undefined;
      throw error;
    });
  };
  call.guarding = guard(run).then(
    () => resolve(),
    async (guardError: unknown) => {
      const failed = call.write?.hasFailed ? call.write : undefined;
      const error = failed ? await failed.result.catch((cause: unknown) => cause) : guardError;
      if (failed) tryOrUndefined(() => explainStatementTimeout(call, error));
      recordFailure(call, error);
      reject(error);
    },
  );
  return promise;
}

/** Aborts the transaction if the server has ended it unnoticed. Returns a function that stops. */
function abortWhenOver(
  { workerConnection }: GuardedTransactionOptions,
  { abort, backendPid, transactionId }: WriteTransactionConnection,
  leaseMs: number,
): (() => void) | undefined {
  if (workerConnection === undefined) return undefined;
  return watchForLostResponse({
    everyMs: Math.min(timing.checkEveryMs, leaseMs / 3),
    async isServerDone() {
      const { activity, forMs } = await getBackendState(
        workerConnection,
        backendPid,
        transactionId,
      );
      // No timeout of the server covers a statement that has arrived only in part.
      return activity === "gone" || (activity === "receiving" && forMs > leaseMs);
    },
    onLost: () => abort?.(new Error(CONNECTION_LOST_MESSAGE)),
  });
}

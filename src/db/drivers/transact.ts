/**
 * Runs a transaction through the app's `db.transaction`, and aborts it if its connection dies
 * (ADR 0065).
 *
 * The app may have wrapped that method. So `work` can be called again for a retry, and the
 * transaction can resolve without a commit or reject after one.
 */
import { DeadlineError, startTimer, timing } from "../../base/time.js";
import { withResolvers } from "../../base/with-resolvers.js";
import { isServerError } from "../errors/sql-errors.js";
import {
  drizzleExecutor,
  type Executor,
  type PgDatabase,
  type PgTransaction,
  type Row,
  type Statement,
} from "../executor.js";
import { assertFailSql, assertSql } from "../statements/sql-assert.js";
import { type Sql, serverStatement, toInlinedSql } from "../statements/statement.js";
import type { IsolationLevel } from "../transactions/isolation-level.js";
import type { Driver } from "./driver.js";
import type { RunBeforeCommit } from "./transaction-client.js";
import { getSession, hasOriginalMethod, isDatabaseWrapped } from "./wrappers.js";

export interface TransactionConnection {
  /** The result row of the setup query that follows BEGIN. */
  readonly beginRow: Row;
  /** Whether a wrapper of the app was detected, which may use the result of `work`. */
  readonly isWrapped: boolean;
  /** Whether the connection was lost or aborted, so that COMMIT can no longer be sent. */
  readonly isLost: () => boolean;
  /** Abandons the connection, so that the transaction rejects with `reason`. Absent on PGlite. */
  readonly abort?: (reason: Error) => void;
  /** Runs our statements in the transaction, with cached plans if the driver supports them. */
  readonly executor: Executor;
  /** Present if statements can be pipelined with COMMIT. */
  readonly runBeforeCommit?: RunBeforeCommit | undefined;
  /**
   * Takes what a callback has returned. Awaiting the result gives a `LastWrite`, which is sent with
   * the next statement, or else what awaiting `returned` would have given.
   */
  readonly holdWrite?: ((returned: unknown) => unknown) | undefined;
  /** Whether the driver pipelines concurrent queries, after one without parameters. */
  readonly pipelinesQueries?: boolean;
}

export interface TransactionEnd {
  /** What `db.transaction` resolved with. */
  readonly value: unknown;
  /** False if a wrapper or the driver may have hidden a rollback or an error. */
  readonly isCommitCertain: boolean;
  /** Returns the likely cause, once the transaction is known to have rolled back after all. */
  readonly explainRollback?: (() => Error) | undefined;
}

/** The session had dropped a prepared opening statement, so `work` was not called. */
export interface LostStatement {
  readonly restartCause: "lost statement";
  /** The driver to use for the next try. */
  readonly driver: Driver;
}

/** `opening` is called once a connection is acquired, and returns the statements to run first. */
export type TransactArgs = [
  db: PgDatabase,
  opening: () => readonly Sql[],
  work: (tx: PgTransaction, connection: TransactionConnection) => Promise<unknown>,
  config?: { readonly isolationLevel: IsolationLevel } | undefined,
];

/** Runs statements one by one with their numeric parameters inlined, and returns the first row. */
export async function runSetupStatements(
  tx: PgTransaction,
  statements: readonly Sql[],
): Promise<Row> {
  const results: unknown[] = [];
  const executor = drizzleExecutor(tx, false);
  for (const text of statements.map(toInlinedSql))
    results.push(await executor.run({ name: "drizzle_queue_begin", text, values: [] }));
  // A query with several statements returns an array of results.
  return (results.flat(2)[0] ?? {}) as Row;
}

export const PREVENT_COMMIT: Statement = serverStatement(
  "prevent_commit",
  `select ${assertSql(assertFailSql("rolled back after an error"))}`,
)();

/**
 * Raises an error in the transaction. Otherwise a wrapper that catches the error of `work` would
 * commit some of its writes without completing the job.
 */
export const preventCommit = (
  tx: PgTransaction,
  onUnanswered?: (error: Error) => void,
): Promise<unknown> =>
  drizzleExecutor(tx, false)
    .run(PREVENT_COMMIT)
    .catch((error: Error) => isServerError(error) || onUnanswered?.(error));

/** Lets a transaction stop waiting for a response that may never arrive. */
interface Aborter {
  readonly abort: (reason: Error) => void;
  readonly isAborted: () => boolean;
  /** Settles like `pending`, or rejects at an abort. */
  readonly race: <T>(pending: Promise<T>) => Promise<T>;
  /** Aborts unless `response` arrives in time. The server's timeouts start only after it. */
  readonly limitSetup: <T>(response: Promise<T>) => Promise<T>;
}

export const beginTimeoutError = (): DeadlineError =>
  new DeadlineError(`No response after ${timing.responseTimeoutMs} ms: begin.`);

export function createAborter(onAbort?: (reason: Error) => void): Aborter {
  let isAborted = false;
  const { promise: aborted, reject } = withResolvers<never>();
  aborted.catch(() => undefined);
  const abort = (reason: Error): void => {
    isAborted = true;
    reject(reason);
    onAbort?.(reason);
  };
  return {
    abort,
    isAborted: () => isAborted,
    race: (pending) => Promise.race([pending, aborted]),
    limitSetup(response) {
      const cancelTimer = startTimer(timing.responseTimeoutMs, () => abort(beginTimeoutError()));
      response.then(cancelTimer, cancelTimer);
      return response;
    },
  };
}

export async function transactOnPGlite(
  ...[db, opening, work, config]: TransactArgs
): Promise<TransactionEnd> {
  const isWrapped =
    isDatabaseWrapped(db) || !hasOriginalMethod(Object(getSession(db).client), "transaction");
  let client: { readonly closed?: boolean } | undefined;
  const value = await db.transaction(async (tx) => {
    ({ client } = getSession<typeof client>(tx));
    const beginRow = await runSetupStatements(tx, opening());
    try {
      return await work(tx, {
        beginRow,
        isWrapped,
        isLost: () => false,
        executor: drizzleExecutor(tx),
      });
    } catch (error) {
      await preventCommit(tx);
      throw error;
    }
  }, config);
  // Inside an enclosing transaction of the app, a query to confirm the commit would wait forever.
  return { value, isCommitCertain: !isWrapped || client?.closed === false };
}

/**
 * Runs write transactions on the app's pool, and recovers from stale read-only sessions.
 *
 * A pool may contain read-only sessions although the server is writable. A session that started
 * while the server was read-only stays read-only, and after a failover a session may still be
 * connected to the old primary, now a standby. Without this recovery, such sessions would fail
 * every commit until the app restarts.
 */
import { sleep, withJitter } from "../../base/time.js";
import { QueueError } from "../../errors.js";
import { ReadOnlyError, type ReadOnlyReason, SET_READ_WRITE } from "../connections/read-only.js";
import type { Driver } from "../drivers/driver.js";
import {
  type TransactionConnection,
  type TransactionEnd,
  type TransactionRunner,
  transactOnPGlite,
} from "../drivers/transact.js";
import { transactOnDrizzlePostgres } from "../drivers/transact-drizzle-postgres.js";
import { transactOnNodePostgres } from "../drivers/transact-node-postgres.js";
import { transactOnPostgresJs } from "../drivers/transact-postgres-js.js";
import { isLevelSetTooLate } from "../errors/sql-errors.js";
import { drizzleExecutor, type PgDatabase, type PgTransaction } from "../executor.js";
import { labelSql, type Sql, serverStatement } from "../statements/statement.js";
import { type IsolationLevel, isStrictLevel } from "./isolation-level.js";
import {
  parseTransactionInfo,
  type TransactionInfo,
  transactionSetupStatement,
} from "./transaction-settings.js";

export type WriteTransactionConnection = Omit<TransactionConnection, "beginRow"> & TransactionInfo;

/**
 * Runs `work` in a transaction on the app's database, READ COMMITTED by default. It is writable
 * whenever the server is.
 *
 * `limitMs` is called once a connection is acquired, and returns the timeout for each statement and
 * idle period.
 */
export type WriteTransactionRunner = (
  db: PgDatabase,
  limitMs: () => number,
  work: (tx: PgTransaction, connection: WriteTransactionConnection) => Promise<unknown>,
  isolationLevel?: IsolationLevel,
) => Promise<TransactionEnd>;

/**
 * How many sessions to try, with exponential backoff. After a failover, the host name may resolve
 * to the old server for a few seconds.
 */
const MAX_BEGIN_ATTEMPTS = 8;
const BASE_BACKOFF_MS = 25;

/** Terminates the current session if it is on a standby, so that the pool replaces it. */
const TERMINATE_IF_STANDBY = serverStatement(
  "end_on_standby",
  "select pg_terminate_backend(pg_backend_pid()) where pg_is_in_recovery()",
);

export function getTransactionRunner(driver: Driver): TransactionRunner {
  if (driver.kind === "drizzle-postgres") return transactOnDrizzlePostgres;
  if (driver.kind === "pglite") return transactOnPGlite;
  if (driver.kind === "node-postgres") return (...args) => transactOnNodePostgres(driver, ...args);
  return (...args) => transactOnPostgresJs(driver, ...args);
}

/**
 * Passes `isolationLevel` only once the server's default is known to be stricter. Otherwise wrappers
 * see the same call and the same BEGIN as for the app's own transactions.
 */
function withReadCommitted(transact: TransactionRunner): TransactionRunner {
  let config: Parameters<TransactionRunner>[3];
  return async (db, opening, work) => {
    if (config !== undefined) return transact(db, opening, work, config);
    let isStrict = false;
    try {
      const end = await transact(db, opening, async (tx, connection) => {
        isStrict = connection.beginRow["strict"] === true;
        if (isStrict) throw new Error("The transaction restarts as READ COMMITTED.");
        return work(tx, connection);
      });
      if (!isStrict) return end;
    } catch (error) {
      if (!isStrict) throw error;
    }
    config = { isolationLevel: "read committed" };
    return transact(db, opening, work, config);
  };
}

/**
 * Also sets the level in SQL, since a wrapper may drop `config`. That does nothing if the level is
 * already set, and fails if it is too late.
 */
function withLevel(transact: TransactionRunner, isolationLevel: IsolationLevel): TransactionRunner {
  const setLevel = labelSql("set_isolation", `set transaction isolation level ${isolationLevel}`);
  return async (db, opening, work) => {
    try {
      return await transact(db, () => [setLevel, ...opening()], work, { isolationLevel });
    } catch (cause) {
      if (cause instanceof QueueError || !isLevelSetTooLate(cause)) throw cause;
      throw new QueueError(
        "INVALID_OPTION",
        `isolationLevel: "${isolationLevel}" did not reach the transaction. A wrapper of db.transaction must pass on its second argument.`,
        { cause },
      );
    }
  };
}

/**
 * @param isReadOnly Returns whether the server is read-only, or undefined if unknown. Must not use
 * the app's pool.
 */
export function createWriteTransactionRunner(
  driver: Driver,
  isReadOnly: () => Promise<boolean | undefined>,
): WriteTransactionRunner {
  const runner = getTransactionRunner(driver);
  const readCommitted = withReadCommitted(runner);

  /**
   * Whether the server is writable although this session is not. Always false on PGlite, which has
   * no second session to check from.
   */
  const isSessionStale = async (): Promise<boolean> =>
    driver.hasDedicatedConnections && (await isReadOnly()) === false;

  return async (db, limitMs, work, level) => {
    const transact = isStrictLevel(level) ? withLevel(runner, level) : readCommitted;
    /** Why the previous session could not write. */
    let staleReason: ReadOnlyReason | undefined;
    for (let tries = 1; ; tries += 1) {
      const previousReason = staleReason;
      // `staleReason` records why this session cannot write. A thrown error could not carry that
      // information, because the driver may replace it with a connection error.
      staleReason = undefined;
      const opening = (): readonly Sql[] => {
        const setup = transactionSetupStatement(limitMs());
        // Force READ WRITE only on a retry, so that a server deliberately set to read-only is
        // respected.
        if (previousReason !== "setting") return [setup];
        staleReason = "standby";
        return [SET_READ_WRITE().text, setup];
      };
      const run = async (tx: PgTransaction, connection: TransactionConnection) => {
        const info = parseTransactionInfo(connection.beginRow);
        staleReason = undefined;
        if (info.transactionId === null) {
          staleReason = "standby";
          // Roll back before asking the server, since a pooler may have no other backend.
          if (tries === 1) throw new ReadOnlyError("The server is read-only.");
          await drizzleExecutor(tx, false).run(TERMINATE_IF_STANDBY());
          staleReason = "setting";
          throw new ReadOnlyError("The session is read-only, though the server is not.");
        }
        return work(tx, Object.assign(connection, info));
      };
      try {
        return await transact(db, opening, run);
      } catch (error) {
        if (staleReason === undefined || tries === MAX_BEGIN_ATTEMPTS) throw error;
        if (!(await isSessionStale())) throw error;
        if (tries > 2) await sleep(withJitter(BASE_BACKOFF_MS * 2 ** tries));
      }
    }
  };
}

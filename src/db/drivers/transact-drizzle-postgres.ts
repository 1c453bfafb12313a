import { startTimer, timing } from "../../base/time.js";
import { abortedTransactionError } from "../errors/sql-errors.js";
import { drizzleExecutor, type PgTransaction } from "../executor.js";
import { type DrizzleConnection, type DrizzlePool, destroyConnection } from "./drizzle-postgres.js";
import { parseRollback } from "./parse-rollback.js";
import {
  beginTimeoutError,
  createAborter,
  preventCommit,
  runSetupStatements,
  type TransactArgs,
  type TransactionEnd,
} from "./transact.js";
import {
  getSession,
  hasOriginalMethod,
  isDatabaseWrapped,
  withMethods,
  withPoolMethods,
} from "./wrappers.js";

/** Rejects queries once the work has failed, since they would autocommit after the ROLLBACK. */
function guardClient(client: DrizzleConnection, state: { hasFailed: boolean }): DrizzleConnection {
  const call = (name: string, ...args: unknown[]): unknown => {
    // A wrapper may recover with a savepoint of its own.
    state.hasFailed &&= parseRollback(args[0]) !== "savepoint";
    if (state.hasFailed) throw abortedTransactionError();
    return Object(client)[name](...args);
  };
  const guarded: DrizzleConnection = withMethods(client, {
    query: call.bind(undefined, "query"),
    bulkInsert: call.bind(undefined, "bulkInsert"),
    bulkUpdate: call.bind(undefined, "bulkUpdate"),
    transaction: (options: object, nested: (client: object) => unknown) =>
      call("transaction", options, () => nested(guarded)),
  });
  return guarded;
}

/** Aborting destroys the connection. */
export async function transactOnDrizzlePostgres(
  ...[db, opening, work, config]: TransactArgs
): Promise<TransactionEnd> {
  /** Set while the connection is known to belong to this transaction. */
  let owned: DrizzleConnection | undefined;
  const { abort, isAborted, race, limitSetup } = createAborter(
    () => owned && destroyConnection(owned),
  );
  const isPoolWrapped = !hasOriginalMethod(Object(getSession(db).client), "transaction");
  let isWrapped = isPoolWrapped || isDatabaseWrapped(db);
  const poolMethods = (pool: DrizzlePool): object => ({
    transaction(options: { readonly readOnly?: boolean }, callback: (client: object) => unknown) {
      let cancelTimer = (): void => {};
      let timeout: Error | undefined;
      const acquire = async (): Promise<DrizzleConnection> => {
        const connection = await pool.acquire();
        // No timeout of the server covers a BEGIN that never arrives.
        cancelTimer = startTimer(timing.responseTimeoutMs, () => {
          // The driver's own error would make a busy pooler look like a broken connection.
          timeout = beginTimeoutError();
          destroyConnection(connection);
        });
        return connection;
      };
      const onBegin = (client: object): unknown => {
        cancelTimer();
        return callback(client);
      };
      const self = isPoolWrapped ? pool : withMethods(pool, { acquire, withTx: pool.withTx });
      // Drizzle's BEGIN READ WRITE would override a server that is set to read-only, and on a
      // standby it fails before we can diagnose why.
      const readOnly = options.readOnly || undefined;
      return pool.transaction
        .call(self, { ...options, readOnly }, onBegin)
        .catch((error: unknown) => Promise.reject(timeout ?? error))
        .finally(() => cancelTimer());
    },
  });
  const run = async (tx: PgTransaction): Promise<unknown> => {
    const session = getSession<DrizzleConnection>(tx);
    const { client } = session;
    const state = { hasFailed: false };
    session.client = guardClient(Object(client), state);
    isWrapped ||= !hasOriginalMethod(Object(client), "query");
    owned = client;
    try {
      const beginRow = await limitSetup(runSetupStatements(tx, opening()));
      const isLost = (): boolean => isAborted() || client?.state === "closed";
      const executor = drizzleExecutor(tx);
      return await work(tx, {
        beginRow,
        isWrapped,
        isLost,
        abort,
        executor,
        pipelinesQueries: !isWrapped,
      });
    } catch (error) {
      await preventCommit(tx);
      state.hasFailed = true;
      throw error;
    } finally {
      if (isWrapped) owned = undefined;
    }
  };
  try {
    const value = await race(withPoolMethods(db, poolMethods, () => db.transaction(run, config)));
    return { value, isCommitCertain: !isWrapped };
  } finally {
    owned = undefined;
  }
}

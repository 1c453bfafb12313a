import { isMissingPreparedStatement } from "../errors/sql-errors.js";
import { drizzleExecutor, type PgTransaction } from "../executor.js";
import { runRealTransaction } from "../transactions/real-transaction.js";
import type { Driver } from "./driver.js";
import { type Client, supportsPipelining } from "./pipeline.js";
import { discardOldPlans } from "./plan-expiry.js";
import { StatementCache } from "./statement-cache.js";
import {
  createAborter,
  type LostStatement,
  preventCommit,
  runSetupStatements,
  type TransactArgs,
  type TransactionEnd,
} from "./transact.js";
import { TransactionClient } from "./transaction-client.js";
import { getSession, hasOriginalMethod, isDatabaseWrapped } from "./wrappers.js";

/** node-postgres declares `query` with three parameters, and not as `async`. */
export const canPipeline = (client: Client): boolean =>
  supportsPipelining(client) &&
  hasOriginalMethod(client, "query") &&
  client.query.length === 3 &&
  !(Symbol.toStringTag in client.query);

/** Wraps the client that Drizzle got from the real pool, because a wrapper delayed or repeated it. */
function adoptClient(db: object, tx: PgTransaction): TransactionClient {
  const session = getSession<Client>(tx);
  const client = new TransactionClient(Object(session.client));
  if (session !== getSession(db)) session.client = client.proxy;
  return client;
}

/** Aborting destroys the connection, which rejects its pending query and frees its pool slot. */
export async function transactOnNodePostgres(
  driver: Driver,
  ...[db, opening, work, config]: TransactArgs
): Promise<TransactionEnd | LostStatement> {
  /** A wrapper may start transactions of its own beside ours. */
  const clientsByProxy = new Map<unknown, TransactionClient>();
  let current: TransactionClient | undefined;
  let isWorking = false;
  let hasWorkStarted = false;
  const { abort, isAborted, race, limitSetup } = createAborter((reason) => {
    // At any other time, the connection may already belong to another request.
    if (isWorking || current?.isBusy) current?.destroy(reason);
  });
  const isWrapped = isDatabaseWrapped(db);
  const poolMethods = (pool: { connect(): Promise<Client> }): object => ({
    async connect(): Promise<Client> {
      const raw = await pool.connect();
      if (driver.prepareMode === "never") StatementCache.forClient(raw).stopPreparing();
      const client = new TransactionClient(
        raw,
        !isWrapped && canPipeline(raw) ? opening : undefined,
      );
      clientsByProxy.set(client.proxy, client);
      return client.proxy;
    },
  });
  const runWork = async (
    tx: PgTransaction,
    client: TransactionClient,
    isLost: () => boolean,
  ): Promise<unknown> => {
    const beginRow = await (client.beginRow ?? limitSetup(runSetupStatements(tx, opening())));
    const mayHaveOldPlans = driver.prepareMode === "always" && client.cache?.shouldPrepare;
    if (mayHaveOldPlans && beginRow) await limitSetup(discardOldPlans(client, beginRow, true));
    client.cache?.recordBackend(beginRow, client.proxy.processID, driver.prepareMode);
    hasWorkStarted = true;
    const methods = client.beginRow
      ? { executor: client, runBeforeCommit: client.runBeforeCommit, holdWrite: client.holdWrite }
      : { executor: drizzleExecutor(tx) };
    return work(tx, { beginRow: beginRow ?? {}, isWrapped, isLost, abort, ...methods });
  };
  const run = async (tx: PgTransaction): Promise<unknown> => {
    const client = clientsByProxy.get(getSession(tx).client) ?? adoptClient(db, tx);
    let isLost = false;
    const onError = (): void => void (isLost = true);
    client.proxy.on?.("error", onError);
    client.hasFailed = false;
    current = client;
    isWorking = true;
    try {
      return await runWork(tx, client, () => isLost || isAborted());
    } catch (error) {
      if (isWrapped) await preventCommit(tx, (reason) => client.destroy(reason));
      else client.hasFailed = true;
      throw error;
    } finally {
      if (current === client) isWorking = false;
      if (!isLost) client.proxy.off?.("error", onError);
    }
  };
  try {
    const value = await race(runRealTransaction(db, run, config, poolMethods));
    return { value, isCommitCertain: current?.hasCommitted === true };
  } catch (error) {
    if (hasWorkStarted || !current?.beginRow || !isMissingPreparedStatement(error)) throw error;
    // The cache of this connection has seen the error, and prepares no more.
    return { restartCause: "lost statement", driver };
  } finally {
    current?.flush();
  }
}

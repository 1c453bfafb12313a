/**
 * Refuses a Drizzle transaction that is not a transaction on the server (ADR 0072).
 *
 * On node-postgres and its forks, Drizzle checks out a connection only if it recognizes a pool. To
 * any other client it just sends BEGIN, the queries and COMMIT, whoever else is using that client.
 */
import { QueueError } from "../errors.js";
import { getEntityKind, isProxy } from "./destination.js";
import { getSession, withPoolMethods } from "./drivers/wrappers.js";
import { isTransaction, type PgDatabase, type PgTransaction } from "./executor.js";

interface ServerMessage {
  readonly code?: string;
  readonly text?: string;
}

/** A node-postgres pool or client, or an app's stand-in for one. */
interface PgClient {
  readonly totalCount?: unknown;
  readonly processID?: unknown;
  readonly connect?: unknown;
  readonly release?: unknown;
  readonly connectionParameters?: unknown;
  readonly connection?: { on(event: string, listener: (message: ServerMessage) => void): unknown };
  getTransactionStatus?(): string | null;
  query(...args: unknown[]): unknown;
}

const PG_SESSIONS: ReadonlySet<unknown> = new Set([
  "NodePgSession",
  "NeonSession",
  "VercelPgSession",
  "NetlifyDbWsSession",
]);

/** Undefined for mocks, and for the drivers that open transactions themselves. */
function getPgClient(target: object): PgClient | undefined {
  const session = getSession<PgClient>(target);
  return PG_SESSIONS.has(getEntityKind(session)) ? session.client : undefined;
}

const isPool = (client: PgClient | undefined): boolean =>
  client?.totalCount !== undefined ||
  (client?.connect !== undefined && !client.release && !client.connectionParameters);

/** False if the app may route the client's queries elsewhere, so that its state proves nothing. */
function usesOwnConnection(client: PgClient): boolean {
  // `valueOf` sees through the proxy that `commit` adds.
  const raw: PgClient = Object(client.valueOf?.());
  return typeof raw.processID === "number" && !isProxy(raw) && !Object.hasOwn(raw, "query");
}

const unrecognizedPoolError = (): QueueError =>
  new QueueError(
    "NOT_A_TRANSACTION",
    "Drizzle does not recognize this db's pool, so db.transaction() spreads its queries over several connections and is not atomic. Give drizzle() the pool itself: createPool() instead of the sql of @vercel/postgres, no proxy or wrapper object, and from the copy of the driver that Drizzle imports.",
  );

/** What is known about a client, from the first time that we get one of its transactions. */
interface ClientUse {
  /** A pooled client gets a new `release` function each time that it is checked out. */
  checkout?: unknown;
  /** Identifies the Drizzle transaction that is open. */
  owner: unknown;
  /** Stays set, since the rollback of a refused transaction would undo an accepted one. */
  isShared: boolean;
}

const usesByClient = new WeakMap<PgClient, ClientUse>();

function watchClient(client: PgClient): ClientUse {
  const use: ClientUse = { owner: undefined, isShared: false };
  usesByClient.set(client, use);
  client.connection?.on("notice", ({ code }) => {
    // "There is already a transaction in progress".
    use.isShared ||= code === "25001";
  });
  // Test libraries turn COMMIT into RELEASE. After a failed COMMIT, the next tag is BEGIN.
  client.connection?.on("commandComplete", ({ text = "" }) => {
    if (/^(BEGIN|COMMIT|ROLLBACK|RELEASE)/.test(text)) use.owner = undefined;
  });
  return use;
}

/**
 * Call this again after an insert, since another transaction may have begun in the meantime.
 *
 * @throws {QueueError} `NOT_A_TRANSACTION` if transactions have overlapped on the client of `target`.
 */
export function assertClientNotShared(target: object): void {
  const client = getPgClient(target);
  const use = client && usesByClient.get(client);
  if (!use?.isShared || use.checkout !== client?.release || !isTransaction(target)) return;
  throw new QueueError(
    "NOT_A_TRANSACTION",
    "Transactions have overlapped on this db's single Client, so they commit and roll back each other's writes. Give drizzle() a Pool.",
  );
}

function recordOwner(client: PgClient, tx: object): void {
  const use = usesByClient.get(client) ?? watchClient(client);
  if (use.checkout !== client.release)
    Object.assign(use, { checkout: client.release, owner: undefined, isShared: false });
  // Each transaction has its own `_` object, which the app's proxies and copies of `tx` share.
  const { _: identity, nestedIndex } = Object(tx);
  if (nestedIndex > 0) return;
  use.owner ??= identity;
  use.isShared ||= use.owner !== identity;
}

/**
 * Checks the target of a write, without a round trip. A database always passes.
 *
 * @throws {QueueError} `NOT_A_TRANSACTION` if the write would not commit or roll back with `target`.
 */
export function assertRealIfTransaction(target: object): void {
  const client = isTransaction(target) ? getPgClient(target) : undefined;
  if (client === undefined) return;
  if (isPool(client)) throw unrecognizedPoolError();
  if (!usesOwnConnection(client)) return;
  const hasEnded = client.getTransactionStatus?.() === "I";
  // The proxy that `commit` adds is never shared.
  if (client.valueOf() === client && !hasEnded) recordOwner(client, target);
  assertClientNotShared(target);
  if (hasEnded)
    throw new QueueError(
      "NOT_A_TRANSACTION",
      "The call had no effect because its transaction has ended. Await it inside db.transaction().",
    );
}

/** @throws {QueueError} `NOT_A_TRANSACTION` unless `tx` is a real transaction. */
export function requireTransaction(methodName: string, tx: object): void {
  if (isTransaction(tx)) return assertRealIfTransaction(tx);
  const alternative = methodName === "enqueue" ? ", or call enqueueNow(db, …)" : "";
  const message = `${methodName}() needs a transaction. Wrap it in db.transaction((tx) => …)${alternative}. That also works if db is a Database | Transaction.`;
  throw new QueueError("NOT_A_TRANSACTION", message);
}

/**
 * Calls `db.transaction`, but keeps Drizzle from sending BEGIN to a pool. That would leave one of the
 * app's connections in a transaction, which the ROLLBACK might never reach.
 *
 * @param poolMethods Replaces other methods of the pool, as in `withPoolMethods`.
 * @throws {QueueError} `NOT_A_TRANSACTION`, without calling `run`.
 */
export async function runRealTransaction<Pool extends object>(
  db: PgDatabase,
  run: (tx: PgTransaction) => Promise<unknown>,
  config?: object,
  poolMethods?: (pool: Pool) => object,
): Promise<unknown> {
  let refusal: QueueError | undefined;
  const methods = (pool: Pool & PgClient): object => ({
    ...poolMethods?.(pool),
    query(query: unknown, ...rest: unknown[]): unknown {
      if (!/^begin\b[^;]*$/.test(Object(query).text)) return pool.query(query, ...rest);
      refusal = unrecognizedPoolError();
      return Promise.reject(refusal);
    },
  });
  // If a wrapper delays Drizzle, BEGIN bypasses `methods`.
  const runChecked = (tx: PgTransaction): Promise<unknown> =>
    isPool(getPgClient(Object(tx))) ? Promise.reject(unrecognizedPoolError()) : run(tx);
  const begin = (): Promise<unknown> =>
    config ? db.transaction(runChecked, config) : db.transaction(runChecked);
  try {
    return await (poolMethods || isPool(getPgClient(db))
      ? withPoolMethods(db, methods, begin)
      : begin());
  } catch (error) {
    throw refusal ?? error;
  }
}

/**
 * Refuses a Drizzle transaction that is not a transaction on the server (ADR 0072).
 *
 * On node-postgres and its forks, Drizzle checks out a connection only if it recognizes a pool. To
 * any other client it just sends BEGIN, the queries and COMMIT, whoever else is using that client.
 */
import { invalidOption } from "../../base/options.js";
import { QueueError } from "../../errors.js";
import { getEntityKind, isProxy } from "../destination.js";
import { getSession, withPoolMethods } from "../drivers/wrappers.js";
import { isTransaction, type PgDatabase, type PgTransaction } from "../executor.js";
import { transactionEndedError } from "./caller-transaction.js";

/** A node-postgres pool or client, or an app's stand-in for one. */
interface PgClient {
  readonly totalCount?: unknown;
  readonly processID?: unknown;
  readonly connect?: unknown;
  readonly release?: unknown;
  readonly connectionParameters?: unknown;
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

let hasWarned = false;

/** Refusing would be worse: the resulting ROLLBACK would also undo the client's other writes. */
function warnIfSingleClient(client: PgClient): void {
  // Only a client that came from a pool has `release`.
  if (hasWarned || client.release) return;
  hasWarned = true;
  // oxlint-disable-next-line no-console -- An app that only enqueues often has no listener.
  console.warn(
    "drizzle-queue: this db has a single Client, on which concurrent transactions commit and roll back each other's writes. If requests share it, give drizzle() a Pool.",
  );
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
  warnIfSingleClient(Object(client.valueOf()));
  if (client.getTransactionStatus?.() === "I") throw transactionEndedError();
}

/** Drizzle 1.0 has two drivers for Neon's HTTP endpoint. */
export const isNeonHttp = (db: object): boolean =>
  String(getEntityKind(getSession(Object(db)))).endsWith("NeonHttpSession");

export const USE_NEON_SERVERLESS: string = 'Create this db with "drizzle-orm/neon-serverless"';

const neonHttpError = (subject: string, alternative = ""): QueueError =>
  new QueueError(
    "NOT_A_TRANSACTION",
    `${subject} needs a transaction, and neon-http has none. ${USE_NEON_SERVERLESS}${alternative}.`,
  );

/** @throws {QueueError} `NOT_A_TRANSACTION` unless `tx` is a real transaction. */
export function requireTransaction(methodName: string, tx: object): void {
  if (isTransaction(tx)) return assertRealIfTransaction(tx);
  const alternative = /^(enqueue|send)$/.test(methodName)
    ? `, or call ${methodName}Now(db, …)`
    : "";
  if (isNeonHttp(tx)) throw neonHttpError(`${methodName}()`, alternative);
  const message = `${methodName}() needs a transaction. Wrap it in db.transaction((tx) => …)${alternative}. That also works if db is a Database | Transaction.`;
  throw new QueueError("NOT_A_TRANSACTION", message);
}

/** @throws {QueueError} unless `db` is a database or a real transaction. */
export function requireDbOrTransaction(methodName: string, db: object): void {
  if (typeof Object(db).execute !== "function")
    throw invalidOption(`${methodName}(): db`, "a Drizzle database or transaction", db);
  assertRealIfTransaction(db);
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
  if (isNeonHttp(db)) throw neonHttpError("This call");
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

/**
 * Keeps our statements out of the app's transactions, on a pool that Drizzle does not recognize
 * (ADR 0072). Drizzle sends BEGIN to such a pool like any query, so an idle connection may be inside
 * a transaction, whose ROLLBACK would undo a job that we have confirmed.
 */
import { getSession, withPoolMethods } from "../drivers/wrappers.js";

interface Client {
  query(...args: unknown[]): Promise<{ readonly rows: readonly unknown[] }>;
  on(event: "error", listener: () => void): unknown;
  off(event: "error", listener: () => void): unknown;
  connect(): Promise<unknown>;
  end(): Promise<void>;
}

interface Pool {
  readonly totalCount?: unknown;
  readonly options: { readonly password?: unknown; onConnect?(client: Client): unknown };
  emit(event: "connect", client: Client): unknown;
  readonly Client: new (options: object) => Client;
  connect(): Promise<Client & { release(destroy: boolean): void }>;
}

/** In the simple protocol, the two times are equal only for the first statement of a transaction. */
const FIND_OPEN_TRANSACTION =
  "/* drizzle-queue:find_open_transaction */ select 1 where pg_catalog.transaction_timestamp() <> pg_catalog.statement_timestamp()";

/** The pending query rejects with the same error. Without a listener, the process would exit. */
const ignoreError = (): void => {};

const isProxiedPool = (pool: Pool | undefined): boolean =>
  typeof pool?.totalCount === "number" &&
  typeof pool.Client === "function" &&
  !("totalCount" in Object(Object.getPrototypeOf(pool)));

async function queryOnNewConnection(pool: Pool, args: readonly unknown[]): Promise<unknown> {
  // The pool makes its password non-enumerable.
  const client = new pool.Client({ ...pool.options, password: pool.options.password });
  client.on("error", ignoreError);
  await client.connect();
  try {
    await pool.options.onConnect?.(client);
    pool.emit("connect", client);
    return await client.query(...args);
  } finally {
    await client.end();
  }
}

async function queryOutsideTransaction(pool: Pool, args: readonly unknown[]): Promise<unknown> {
  const client = await pool.connect();
  let hasFailed = false;
  client.on("error", ignoreError);
  try {
    const open = await client.query(FIND_OPEN_TRANSACTION).catch(() => undefined);
    if (open?.rows.length === 0) return await client.query(...args);
  } catch (error) {
    hasFailed = true;
    throw error;
  } finally {
    client.release(hasFailed);
    client.off("error", ignoreError);
  }
  return queryOnNewConnection(pool, args);
}

/** Calls `execute`, which must start a query on `db` synchronously. */
export function withAutocommit<T>(db: object, execute: () => T): T {
  if (!isProxiedPool(getSession<Pool | undefined>(db).client)) return execute();
  const methods = (pool: Pool): object => ({
    query: (...args: unknown[]) => queryOutsideTransaction(pool, args),
  });
  return withPoolMethods(db, methods, execute);
}

/** Connects the CLI to the database, using whichever driver the app has installed. */

import {
  DEFAULT_MAX_PIPELINE,
  isPostgresJs3,
  warnOfLowMaxPipeline,
} from "../../db/drivers/max-pipeline.js";
import type { TableNames, TableOptions } from "../../db/table-names.js";
import { type Connection, createSession, ping } from "../../operator/session.js";
import { setAuditTarget, withAuditLog } from "../audit-log.js";
import { type QueueConnection, UsageError } from "../command.js";
import { announceDatabase } from "./find-database.js";
import type { Target } from "./target.js";
import { isTlsRejection, resolveTlsMode, type TlsMode, withStandardTlsMode } from "./tls-mode.js";

/** Opens a command's first connection. It names the target, even if it cannot connect. */
export async function connectToTarget(
  target: Target,
  open: () => Promise<QueueConnection>,
): Promise<QueueConnection> {
  const { options, tables } = target;
  const database = target.findDatabase();
  setAuditTarget(database.url, tables);
  let queue: QueueConnection;
  let sets: readonly TableOptions[] = [];
  try {
    queue = await open();
    sets = await queue.listTableSets();
  } finally {
    const hasOthers = sets.some(
      (set) => set.schema !== tables.schema || set.prefix !== tables.prefix,
    );
    announceDatabase(options, database, hasOthers ? tables : undefined);
  }
  target.assertUnambiguous(sets);
  return queue;
}

export async function connectToQueue(url: string, tables: TableNames): Promise<QueueConnection> {
  const host = URL.canParse(url) ? new URL(url).host : "";
  return createSession({ ...(await connect(url)), host }, tables, withAuditLog({}));
}

const APPLICATION_NAME = "drizzle-queue cli";
/** Allows time for a suspended serverless database to resume. Aurora takes about 15 s. */
const CONNECT_TIMEOUT_SECONDS = 30;

/**
 * Connects with node-postgres or postgres.js, whichever is installed. Prefers TLS unless it is
 * disabled or the server rejects it.
 *
 * @throws {UsageError} If neither driver is installed.
 */
async function connect(url: string): Promise<Connection> {
  const address = withStandardTlsMode(url);
  const mode = resolveTlsMode(address);
  if (mode !== "try") return connectWithInstalledDriver(address, mode);
  const secure = await connectWithInstalledDriver(address, mode);
  try {
    await ping(secure.db);
    return secure;
  } catch (error) {
    await secure.close();
    if (!isTlsRejection(error)) throw error;
    return connectWithInstalledDriver(address, "disable");
  }
}

async function connectWithInstalledDriver(url: string, mode: TlsMode): Promise<Connection> {
  const connection =
    (await connectWithNodePostgres(url, mode)) ?? (await connectWithPostgresJs(url, mode));
  if (connection !== undefined) return connection;
  throw new UsageError(
    "No PostgreSQL driver found: neither pg nor postgres is installed alongside drizzle-queue. Run this command in a project that has one, or install one: npm install pg",
  );
}

async function connectWithNodePostgres(url: string, tls: TlsMode): Promise<Connection | undefined> {
  const [driver, drizzleOrm] = await Promise.all([
    import("pg").catch(ignoreMissingPackage("pg")),
    import("drizzle-orm/node-postgres").catch(ignoreMissingPackage("pg")),
  ]);
  if (driver === undefined || drizzleOrm === undefined) return undefined;
  const pool = new driver.default.Pool({
    connectionString: url,
    ...(tls !== undefined && { ssl: toNodePostgresSsl(tls) }),
    max: 1,
    application_name: APPLICATION_NAME,
    connectionTimeoutMillis: CONNECT_TIMEOUT_SECONDS * 1_000,
  });
  // Ignore pool errors, which would crash the process if unhandled. The current or next query
  // reports the lost connection.
  pool.on("error", () => undefined);
  pool.on("connect", (client) => client.on("error", () => undefined));
  const login = { pid: undefined, applicationName: APPLICATION_NAME };
  pool.on("connect", (client) => (login.pid = Reflect.get(client, "processID")));
  const db = drizzleOrm.drizzle({ client: pool });
  return { db, readLogin: async () => login, close: () => pool.end() };
}

async function connectWithPostgresJs(url: string, mode: TlsMode): Promise<Connection | undefined> {
  const [driver, drizzleOrm] = await Promise.all([
    import("postgres").catch(ignoreMissingPackage("postgres")),
    import("drizzle-orm/postgres-js").catch(ignoreMissingPackage("postgres")),
  ]);
  if (driver === undefined || drizzleOrm === undefined) return undefined;
  // This client never connects. It has the options that the app gets from the URL and environment.
  const appClient = driver.default(url);
  warnOfLowMaxPipeline(appClient);
  const client = driver.default(url, {
    ...(mode !== undefined && { ssl: toPostgresJsSsl(mode) }),
    max: 1,
    connection: { application_name: APPLICATION_NAME },
    connect_timeout: CONNECT_TIMEOUT_SECONDS,
    // Behind a transaction pooler, a prepared statement may not exist in the next query's session.
    prepare: false,
    // Older poolers lose pipelined statements, but only version 4 can turn pipelining off.
    max_pipeline: isPostgresJs3(appClient.options) ? DEFAULT_MAX_PIPELINE : 1,
    fetch_types: false,
    onnotice: () => undefined,
  });
  const db = drizzleOrm.drizzle({ client });
  return {
    db,
    // Only a result has the login's details.
    readLogin: async () => ({
      pid: Object(await ping(db)).state?.pid,
      applicationName: APPLICATION_NAME,
    }),
    close: () => client.end({ timeout: 1 }),
  };
}

const toNodePostgresSsl = (mode: string): boolean | object =>
  mode === "try" || mode === "no-verify" ? { rejectUnauthorized: false } : mode !== "disable";

const toPostgresJsSsl = (mode: string): "prefer" | false =>
  mode !== "disable" && ((mode === "try" ? "prefer" : mode) as "prefer");

/** Returns a catch handler that ignores "package not installed" and rethrows other errors. */
const ignoreMissingPackage =
  (name: string) =>
  (error: unknown): undefined => {
    const { code, message } = error as { readonly code?: unknown; readonly message?: unknown };
    const isMissing = code === "ERR_MODULE_NOT_FOUND" && String(message).includes(`'${name}'`);
    if (!isMissing) throw error;
  };

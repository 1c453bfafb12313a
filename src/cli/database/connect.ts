/** Connects the CLI to the database, using whichever driver the app has installed. */

import { assembleAdmin } from "../../admin/create-admin.js";
import { FIND_QUEUE_TABLES } from "../../admin/doctor/check-tables.js";
import type { AnyJobDefinitions } from "../../admin-shared/arguments.js";
import { createDeferringReporter } from "../../admin-shared/report-action.js";
import {
  DEFAULT_MAX_PIPELINE,
  isPostgresJs3,
  warnOfLowMaxPipeline,
} from "../../db/drivers/max-pipeline.js";
import { isPermissionDenied } from "../../db/errors/sql-errors.js";
import { drizzleExecutor, type PgDatabase } from "../../db/executor.js";
import { assertRowsVisible } from "../../db/grants/row-security.js";
import { labelSql } from "../../db/statements/statement.js";
import type { TableNames, TableOptions } from "../../db/table-names.js";
import { setTransactionTimeouts } from "../../db/transactions/transaction-settings.js";
import { readStoredDefinitions } from "../../engine/prune/stored-retention.js";
import { setAuditTarget, withAuditLog } from "../audit-log.js";
import { type QueueConnection, type TransactionRunner, UsageError } from "../command.js";
import { announceDatabase } from "./find-database.js";
import { readSession } from "./session.js";
import type { Target } from "./target.js";
import { isTlsRejection, resolveTlsMode, type TlsMode, withStandardTlsMode } from "./tls-mode.js";

/** A scheduler may keep a row locked for ten seconds, so the CLI must be able to wait longer. */
const STATEMENT_TIMEOUT_MS = 15_000;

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
    sets = await drizzleExecutor(queue.db).run(FIND_QUEUE_TABLES()).catch(ignoreHiddenCatalog);
  } finally {
    const hasOthers = sets.some(
      (set) => set.schema !== tables.schema || set.prefix !== tables.prefix,
    );
    announceDatabase(options, database, hasOthers ? tables : undefined);
  }
  target.assertUnambiguous(sets);
  return queue;
}

function ignoreHiddenCatalog(error: unknown): readonly never[] {
  if (!isPermissionDenied(error)) throw error;
  return [];
}

export async function connectToQueue(url: string, tables: TableNames): Promise<QueueConnection> {
  const reporter = createDeferringReporter(withAuditLog({}));
  const { db, close } = await connect(url);
  const createTransactionRunner =
    (config: object): TransactionRunner =>
    async (callback) => {
      let result: Awaited<ReturnType<typeof callback>> | undefined;
      await reporter.afterCommit(() =>
        db.transaction(async (tx) => {
          await setTransactionTimeouts(drizzleExecutor(tx), STATEMENT_TIMEOUT_MS);
          result = await callback(tx, await readSession(tx, tables));
        }, config),
      );
      return result as Awaited<ReturnType<typeof callback>>;
    };
  const withJobs = (jobs: AnyJobDefinitions): QueueConnection => ({
    admin: assembleAdmin({ ...reporter, jobs, tables }),
    jobs,
    host: URL.canParse(url) ? new URL(url).host : "",
    db,
    readTransaction: createTransactionRunner({ accessMode: "read only" }),
    writeTransaction: createTransactionRunner({ accessMode: "read write" }),
    assertJobsVisible: () => assertRowsVisible(drizzleExecutor(db), tables, "jobs", "unreadable"),
    withStoredJobs: async () => withJobs(await readStoredDefinitions(drizzleExecutor(db), tables)),
    close,
  });
  return withJobs({});
}

/** A Drizzle database backed by a single connection. */
interface Connection {
  readonly db: PgDatabase;
  close(): Promise<void>;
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
    await secure.db.execute(labelSql("connect", "select 1") as never);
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
  return { db: drizzleOrm.drizzle({ client: pool }), close: () => pool.end() };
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
  return { db: drizzleOrm.drizzle({ client }), close: () => client.end({ timeout: 1 }) };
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

/** Detects which driver a Drizzle database uses. */
import { QueueError } from "../../errors.js";
import { getClient } from "../destination.js";
import type { Row } from "../executor.js";
import { isNeonHttp, USE_NEON_SERVERLESS } from "../transactions/real-transaction.js";
import type { Driver } from "./driver.js";
import { drizzlePostgresDriver, isDrizzlePool, isOnPGlite } from "./drizzle-postgres.js";
import { warnOfLowMaxPipeline } from "./max-pipeline.js";
import { isPgPool, nodePostgresDriver } from "./node-postgres.js";
import { isPGlite, pgliteDriver } from "./pglite.js";
import { isPostgresJs, postgresJsDriver } from "./postgres-js.js";
import { getTrustOfDrizzle } from "./proxy-trust.js";

/** Returns undefined if workers cannot run on the database's driver. */
export function findDriver(db: object): Driver | undefined {
  const client = getClient(db);
  warnOfLowMaxPipeline(client);
  if (isPostgresJs(client)) return postgresJsDriver(client, getTrustOfDrizzle(db));
  if (isPGlite(client)) return pgliteDriver(client);
  if (isPgPool(client)) return nodePostgresDriver(client);
  return isDrizzlePool(client) && !isOnPGlite(client) ? drizzlePostgresDriver(client) : undefined;
}

/** @throws {QueueError} `UNSUPPORTED_DRIVER` when workers cannot run on the database's driver. */
export function detectDriver(caller: string, db: object): Driver {
  const driver = findDriver(db);
  if (driver !== undefined) return driver;
  const used = isNeonHttp(db)
    ? `an HTTP driver, which has no sessions. ${USE_NEON_SERVERLESS}`
    : describeClient(getClient(db));
  throw new QueueError(
    "UNSUPPORTED_DRIVER",
    `${caller}: db must be a Drizzle database on a node-postgres Pool, a postgres.js instance or PGlite; this one uses ${used}.`,
  );
}

/**
 * Like {@link detectDriver}, but also accepts Bun's SQL, because a scheduler needs no dedicated
 * session.
 */
export function detectSchedulerDriver(caller: string, db: object): Driver {
  const client = getClient(db);
  return isBunSql(client) ? bunSqlDriver(client) : detectDriver(caller, db);
}

function describeClient(client: unknown): string {
  if (isBunSql(client))
    return `Bun's SQL, which cannot run jobs. Install pg, and create this db with drizzle() from "drizzle-orm/node-postgres". The rest of the app can keep Bun's SQL`;
  if (isDrizzlePool(client))
    return `"drizzle-orm/postgres/pglite". Create this db with drizzle() from "drizzle-orm/pglite"`;
  if (client === undefined || client === null)
    return "no client: its connection string may be empty";
  const name = (client as { readonly constructor?: { readonly name?: string } }).constructor?.name;
  return describeClientClass(name);
}

function describeClientClass(name = "client"): string {
  if (name === "Client") return "a single Client: give drizzle() a Pool";
  if (name === "Pool" || name === "Connection")
    return `an unsupported ${name}. "drizzle-orm/postgres" requires a pool and drizzle-orm 1.0.0-rc.6 or later`;
  return name === "Function" ? "an HTTP driver, which has no sessions" : `an unsupported ${name}`;
}

/** The subset of Bun's `SQL` that we use. */
interface BunSql {
  unsafe(text: string, values?: readonly unknown[]): Promise<readonly Row[]>;
}

/** Bun's `SQL` has the same methods as postgres.js, so it is detected by its options. */
function isBunSql(client: unknown): client is BunSql {
  return typeof client === "function" && "options" in client && "sslMode" in Object(client.options);
}

/**
 * The driver for Bun's SQL, which sends statements over the app's pool. Only schedulers can use it,
 * because workers need dedicated connections.
 */
function bunSqlDriver(sql: BunSql): Driver {
  return {
    kind: "bun-sql",
    hasDedicatedConnections: false,
    connect: async () => ({
      query: async ({ text, values }) => sql.unsafe(text, values),
      runScript: async (text) => sql.unsafe(text),
      listen: () => Promise.reject(new TypeError("A scheduler does not listen.")),
      async end() {},
      destroy() {},
    }),
  };
}

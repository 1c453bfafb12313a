/** The drivers under test, on the drizzle-orm that the test matrix selects. */
import { existsSync } from "node:fs";
import process from "node:process";
import { pathToFileURL } from "node:url";
import type { PGlite } from "@electric-sql/pglite";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePglite } from "drizzle-orm/pglite";
import { drizzle as drizzleBuiltIn } from "drizzle-orm-1/postgres";
import pg from "pg";
import postgres from "postgres";
import postgres3 from "postgres-3";
import { drizzle as drizzleNodePostgres } from "../../../support/matrix/node-postgres-drizzle.js";
import { drizzle as drizzlePostgresJs } from "../../../support/matrix/postgres-js-drizzle.js";

// The drivers' classes differ, but the methods that these tests call are the same.
export type Db = NodePgDatabase;
export type Tx = Parameters<Parameters<Db["transaction"]>[0]>[0];

export type DriverName = "pg" | "postgres.js 4" | "postgres.js 3" | "built-in" | "PGlite";

export interface Connection {
  readonly url: string;
  readonly pglite: PGlite | undefined;
  readonly appName: string;
  /** Options of the driver. */
  readonly options?: object | undefined;
  /** Server settings, in the form `-c name=value`. */
  readonly settings?: string | undefined;
}

export interface Stack {
  /** Rows of the test matrix select tests by this name. */
  readonly title: string;
  readonly driver: DriverName;
  readonly capacity: number;
  connect(connection: Connection): Promise<{ pool: object; end(): Promise<unknown> }>;
  drizzle(config: { client: never }): unknown;
}

const max = 2;
const { DRIZZLE_ORM } = process.env;

const nodePostgres: Stack = {
  title: "drizzle-orm/node-postgres",
  driver: "pg",
  capacity: max,
  drizzle: drizzleNodePostgres,
  async connect({ url, appName, options, settings }) {
    const session = { application_name: appName, options: settings };
    const pool = new pg.Pool({ connectionString: url, max, ...session, ...options });
    pool.on("error", () => undefined);
    return { pool, end: () => pool.end() };
  },
};

function postgresJs(create: typeof postgres, origin: string): Stack {
  const driver = "stats" in create() ? "postgres.js 4" : "postgres.js 3";
  return {
    title: `drizzle-orm/postgres-js, ${origin} ${driver}`,
    driver,
    capacity: max,
    drizzle: drizzlePostgresJs,
    async connect({ url, appName, options, settings = "" }) {
      const connection = { application_name: appName, options: settings };
      const pool = create(url, { max, connection, onnotice: () => undefined, ...options });
      return { pool, end: () => pool.end({ timeout: 1 }) };
    },
  };
}

const builtIn = (drizzle: (config: never) => unknown): Stack => ({
  title: "drizzle-orm/postgres",
  driver: "built-in",
  capacity: max,
  drizzle,
  async connect({ url, appName, options, settings }) {
    const connection = { url, max, applicationName: appName, options: settings, ...options };
    const pool = Object(drizzle({ connection } as never)).$client;
    return { pool, end: () => pool.end() };
  },
});

async function loadBuiltIn(folder: string): Promise<Stack[]> {
  if (!existsSync(`${folder}/postgres`)) return [];
  return [builtIn((await import(pathToFileURL(`${folder}/postgres/index.js`).href)).drizzle)];
}

const inProcess: Stack = {
  title: "drizzle-orm/pglite",
  driver: "PGlite",
  capacity: 1,
  drizzle: drizzlePglite,
  async connect({ pglite, appName }) {
    if (pglite === undefined) throw new Error("PGlite is not open.");
    await pglite.exec(`set application_name = '${appName}'`);
    return { pool: pglite, end: () => pglite.exec("reset role; reset app.tenant") };
  },
};

export const STACKS: readonly Stack[] = [
  nodePostgres,
  postgresJs(postgres, "installed"),
  postgresJs(postgres3 as never, "newest"),
  ...(DRIZZLE_ORM === undefined ? [inProcess] : await loadBuiltIn(DRIZZLE_ORM)),
];

/** Includes the built-in driver of drizzle-orm 1.0 outside the test matrix too. */
export const ALL_STACKS: readonly Stack[] =
  DRIZZLE_ORM === undefined ? [...STACKS, builtIn(drizzleBuiltIn)] : STACKS;

import { drizzle } from "drizzle-orm/node-postgres";
import type { PgDatabase, PgQueryResultHKT } from "drizzle-orm/pg-core";
import { drizzle as drizzleOnPostgresJs } from "drizzle-orm/postgres-js";
import pg from "pg";
import postgres from "postgres";
import type { AppSettings } from "../app-entries.js";

export type Database = PgDatabase<PgQueryResultHKT>;

interface Connection {
  readonly db: Database;
  /** The pool of `db`. On postgres.js, a small one for whatever needs node-postgres. */
  readonly pool: pg.Pool;
  end(): Promise<void>;
}

/** Opens a Drizzle database on the entry's driver, with a pool of `max` connections. */
export function openDatabase(url: string, max: number, settings: AppSettings): Connection {
  const { driver, prepare = true, idleTimeoutMillis = 0, peerPoolSize = 3 } = settings;
  const isPostgresJs = driver !== undefined;
  const pool = new pg.Pool({
    connectionString: url,
    max: isPostgresJs ? peerPoolSize : max,
    ...(idleTimeoutMillis !== "default" && { idleTimeoutMillis }),
  });
  if (!isPostgresJs) return { db: drizzle(pool), pool, end: () => pool.end() };
  const client = postgres(url, {
    max,
    prepare,
    ...(idleTimeoutMillis !== "default" &&
      idleTimeoutMillis > 0 && { idle_timeout: idleTimeoutMillis / 1_000 }),
  });
  return {
    db: drizzleOnPostgresJs(client),
    pool,
    end: async () => void (await Promise.all([client.end(), pool.end()])),
  };
}

/** Opens each driver with the settings that the manual prescribes, and otherwise its defaults. */
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import pg from "pg";
import postgres from "postgres";
import type { AppConfig, Driver } from "./config.js";

/** The drivers' database classes differ, but the methods that the app calls are the same. */
export function openDatabase(
  config: Pick<AppConfig, "name" | "driver" | "route" | "url">,
): NodePgDatabase {
  const url = `${config.url}?application_name=${encodeURIComponent(config.name)}`;
  return OPENERS[config.driver](url, config.route === "pooled") as NodePgDatabase;
}

const OPENERS: Readonly<Record<Driver, (url: string, isPooled: boolean) => unknown>> = {
  pg: (url) => drizzle({ client: openPool(url) }),
  "pg wrapped"(url) {
    const pool = openPool(url).on("connect", (client) => wrapMethod(client, "query"));
    const db = drizzle({ client: pool });
    wrapMethod(db, "transaction");
    return db;
  },
  "postgres.js 4": (url, isPooled) =>
    drizzlePostgresJs({
      client: postgres(url, isPooled ? { prepare: false, max_pipeline: 1 } : {}),
    }),
  // On 3.4, `max_pipeline: 1` breaks transactions (porsager/postgres#1189).
  "postgres.js 3.4": (url, isPooled) =>
    drizzlePostgresJs({ client: postgres(url, { prepare: !isPooled, fetch_types: false }) }),
  // In this app's bundle, `drizzle` comes from drizzle-orm/postgres.
  "drizzle-orm 1.0": (url, isPooled) =>
    drizzle({ connection: { url, pooler: isPooled } as object }),
};

function openPool(connectionString: string): pg.Pool {
  return new pg.Pool({ connectionString }).on("error", () => undefined);
}

/** Replaces a method with one that calls it, as a tracing library does. */
function wrapMethod<Name extends string>(
  target: Record<NoInfer<Name>, (...args: never[]) => unknown>,
  name: Name,
): void {
  const original = target[name];
  target[name] = function wrapper(this: unknown, ...args: never[]): unknown {
    return original.apply(this, args);
  };
}

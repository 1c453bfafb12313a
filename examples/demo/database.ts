import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import pg from "pg";
import * as schema from "./schema.js";

export type Database = NodePgDatabase<typeof schema> & { readonly $client: pg.Pool };

/** Connects to the app's database, with `name` as the `application_name`. */
export function connect(url: string, name: string): Database {
  const pool = new pg.Pool({ connectionString: url, application_name: name });
  // The pool replaces a lost idle connection, but an unhandled error would crash the process.
  pool.on("error", () => undefined);
  pool.on("connect", (client) => client.on("error", () => undefined));
  return drizzle(pool, { schema });
}

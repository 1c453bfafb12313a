import { generateDrizzleJson, generateMigration } from "drizzle-kit/api";
import { sql } from "drizzle-orm";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import pg from "pg";
import { openDatabase } from "./open-database.js";

export interface Example<Schema extends Record<string, unknown>> extends AsyncDisposable {
  readonly db: NodePgDatabase<Schema> & { readonly $client: pg.Pool };
}

/**
 * Opens a temporary database with the tables of `schema`.
 *
 * A real app uses migrations, as examples/demo does. Creating the tables directly lets each example
 * fit in one file.
 */
export async function openExample<Schema extends Record<string, unknown>>(
  schema: Schema,
): Promise<Example<Schema>> {
  const database = await openDatabase();
  console.log(`Database: ${database.description}`);
  const pool = new pg.Pool({ connectionString: database.url });
  // The pool replaces a lost idle connection, but an unhandled error would crash the process.
  pool.on("error", () => undefined);
  pool.on("connect", (client) => client.on("error", () => undefined));
  database.interrupted.addEventListener("abort", () => void pool.end());
  const db = drizzle(pool, { schema });
  const statements = await generateMigration(generateDrizzleJson({}), generateDrizzleJson(schema));
  for (const statement of statements) await db.execute(sql.raw(statement));
  return {
    db,
    async [Symbol.asyncDispose]() {
      await pool.end();
      await database.remove();
    },
  };
}

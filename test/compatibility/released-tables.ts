import { fileURLToPath } from "node:url";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import type pg from "pg";
import { createEmptyDatabase, type TestDatabase } from "../support/database.js";
import { getMigrationsPath, type Version } from "./versions.js";

/** A database with the tables of a release. */
export interface ReleasedTables extends TestDatabase, AsyncDisposable {
  readonly db: NodePgDatabase;
}

/**
 * Returns the folder of the migration that drizzle-kit generated for an app that started on this
 * release. Its timestamp equals that of the release's last migration in `drizzle/`, so only later
 * migrations run after it.
 */
export const getMigrationsFolder = (version: Version): string =>
  fileURLToPath(new URL(`../../${getMigrationsPath(version)}`, import.meta.url));

const currentMigrations = fileURLToPath(new URL("../../drizzle", import.meta.url));

/** Creates an empty database with the tables of a release. */
export async function createReleasedTables(version: Version): Promise<ReleasedTables> {
  const database = await createEmptyDatabase();
  const db = drizzle(database.pool);
  await migrate(db, { migrationsFolder: getMigrationsFolder(version) });
  return { ...database, db, [Symbol.asyncDispose]: database.drop };
}

/** Does the first step of an upgrade: runs the migrations of all later releases. */
export const upgradeTables = ({ db }: ReleasedTables): Promise<void> =>
  migrate(db, { migrationsFolder: currentMigrations });

/** Reads every row of every queue table. */
export async function readTables(pool: pg.Pool): Promise<Record<string, readonly object[]>> {
  const { rows } = await pool.query<{ name: string }>(
    "select tablename as name from pg_tables where tablename like 'queue\\_%'",
  );
  const read = async (name: string) => (await pool.query(`select * from ${name} order by 1`)).rows;
  return Object.fromEntries(
    await Promise.all(rows.map(async ({ name }) => [name, await read(name)])),
  );
}

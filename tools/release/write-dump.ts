/**
 * Has the packed release fill a database, and saves that as its dump. `release:freeze` runs this.
 *
 *     npx tsx tools/release/write-dump.ts
 */
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import pg from "pg";
import { importRelease, printReleasedSql } from "../../test/compatibility/releases.js";
import { saveDump } from "../../test/compatibility/stored-data/dump.js";
import { writeDump } from "../../test/compatibility/stored-data/write-dump.js";
import { getMigrationsPath, PREVIOUS_VERSION } from "../../test/compatibility/versions.js";
import { startPostgresServer } from "../../test/support/postgres-server.js";

const server = await startPostgresServer({ settings: { timezone: "UTC" } });
const pool = new pg.Pool({ connectionString: server.url });
// The server may stop before the pool's connections have closed.
pool.on("error", () => undefined);
try {
  const db = drizzle(pool);
  await migrate(db, { migrationsFolder: getMigrationsPath(PREVIOUS_VERSION) });
  const writer = { release: await importRelease(PREVIOUS_VERSION), db, pool };
  const enqueueSql = printReleasedSql(PREVIOUS_VERSION, "--enqueue");
  saveDump(PREVIOUS_VERSION, await writeDump(writer, enqueueSql));
} finally {
  await pool.end();
  await server.dispose();
}

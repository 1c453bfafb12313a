/**
 * Has the packed release fill a database, and saves that as its dump. `release:freeze` runs this.
 *
 *     npx tsx tools/release/write-dump.ts
 *
 * Given the next version, the source writes a dump in its name instead, which the freeze replaces.
 *
 *     npx tsx tools/release/write-dump.ts 0.15.0
 */
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import pg from "pg";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import {
  currentRelease,
  importRelease,
  printReleasedSql,
} from "../../test/compatibility/releases.js";
import { createShop } from "../../test/compatibility/shop.js";
import { saveDump } from "../../test/compatibility/stored-data/dump.js";
import { writeDump } from "../../test/compatibility/stored-data/write-dump.js";
import {
  getMigrationsPath,
  isAtLeast,
  PREVIOUS_VERSION,
} from "../../test/compatibility/versions.js";
import { startPostgresServer } from "../../test/support/postgres-server.js";

const [nextVersion] = process.argv.slice(2);
if (nextVersion !== undefined && isAtLeast(PREVIOUS_VERSION, nextVersion))
  throw new Error(
    `Name a version after ${PREVIOUS_VERSION}. A release's dump is never written again.`,
  );

const { version, migrationsFolder, release, enqueueSql } =
  nextVersion === undefined
    ? {
        version: PREVIOUS_VERSION,
        migrationsFolder: getMigrationsPath(PREVIOUS_VERSION),
        release: await importRelease(PREVIOUS_VERSION),
        enqueueSql: printReleasedSql(PREVIOUS_VERSION, "--enqueue"),
      }
    : {
        version: nextVersion,
        migrationsFolder: "drizzle",
        release: currentRelease,
        enqueueSql: enqueueFunctionSql(createShop(currentRelease).tables, 65_536),
      };

const server = await startPostgresServer({ settings: { timezone: "UTC" } });
const pool = new pg.Pool({ connectionString: server.url });
// The server may stop before the pool's connections have closed.
pool.on("error", () => undefined);
try {
  const db = drizzle(pool);
  await migrate(db, { migrationsFolder });
  saveDump(version, await writeDump({ release, db, pool }, enqueueSql));
} finally {
  await pool.end();
  await server.dispose();
}

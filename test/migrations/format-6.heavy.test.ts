import { cpSync } from "node:fs";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { createReleasedTables, getMigrationsFolder } from "../compatibility/released-tables.js";
import { readDump } from "../compatibility/stored-data/dump.js";
import { loadDump } from "../compatibility/stored-data/load-dump.js";
import { createFixtureApp, DRIZZLE_MAJORS } from "./fixture-app.js";

const env = { APP_SCHEMA: "./node_modules/drizzle-queue/dist/schema/index.js" };

const SCANS_SQL = "select sum(seq_scan + idx_scan)::int as scans from pg_stat_xact_user_tables";

// drizzle-kit gets no input here, so a question would leave it without a migration.
test.each(DRIZZLE_MAJORS)(
  "on drizzle-orm %s, the migration from 0.13.0 adds three nullable columns, and scans no table",
  async (major) => {
    const app = createFixtureApp(major);
    onTestFinished(() => app.remove());
    cpSync(getMigrationsFolder("0.13.0"), join(app.folder, "drizzle"), { recursive: true });
    if (major === "1.0") await app.drizzleKit(["up"], env);
    const printed = await app.drizzleKit(["generate", "--name", "upgrade"], env);
    const [, migration = printed] =
      [...app.migrations()].find(([path]) => /upgrade/.test(path)) ?? [];
    expect(migration.split("--> statement-breakpoint").map((each) => each.trim())).toEqual(
      ["first_due_at", "released_at", "cut_off_at"].map(
        (column) => `ALTER TABLE "queue_jobs" ADD COLUMN "${column}" timestamp with time zone;`,
      ),
    );

    await using database = await createReleasedTables("0.13.0");
    await loadDump(database.pool, readDump("0.13.0"));
    // Within one transaction, the session's counters are not flushed.
    const results = await database.pool.query(`${SCANS_SQL}; ${migration}\n${SCANS_SQL}`);
    const counts = [results].flat().flatMap(({ rows }) => rows);
    expect(counts).toEqual([{ scans: expect.any(Number) }, counts[0]]);
  },
);

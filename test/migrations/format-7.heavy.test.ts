import { cpSync } from "node:fs";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { createReleasedTables, getMigrationsFolder } from "../compatibility/released-tables.js";
import { readDump } from "../compatibility/stored-data/dump.js";
import { loadDump } from "../compatibility/stored-data/load-dump.js";
import { createFixtureApp, DRIZZLE_MAJORS } from "./fixture-app.js";

const env = { APP_SCHEMA: "./node_modules/drizzle-queue/dist/schema/index.js" };

const FORMAT_6 = ["first_due_at", "released_at", "cut_off_at"].map(
  (column) => `ALTER TABLE "queue_jobs" ADD COLUMN "${column}" timestamp with time zone;`,
);
const FORMAT_7 = [
  'CREATE INDEX "queue_messages_sent_idx" ON "queue_messages" ("name","key","sent_at");',
];

const SCANS_SQL =
  "select sum(seq_scan + idx_scan)::int as scans from pg_stat_xact_user_tables where relname <> 'queue_messages'";

const UPGRADES = DRIZZLE_MAJORS.flatMap((major) => [
  { major, from: "0.13.0" as const, adds: [...FORMAT_6, ...FORMAT_7] },
  { major, from: "0.14.0" as const, adds: FORMAT_7 },
]);

// drizzle-kit gets no input here, so a question would leave it without a migration.
test.each(UPGRADES)(
  "on drizzle-orm $major, the migration from $from only adds, and scans only the messages",
  async ({ major, from, adds }) => {
    const app = createFixtureApp(major);
    onTestFinished(() => app.remove());
    cpSync(getMigrationsFolder(from), join(app.folder, "drizzle"), { recursive: true });
    if (major === "1.0") await app.drizzleKit(["up"], env);
    const printed = await app.drizzleKit(["generate", "--name", "upgrade"], env);
    const [, migration = printed] =
      [...app.migrations()].find(([path]) => /upgrade/.test(path)) ?? [];
    const statements = migration.split("--> statement-breakpoint");
    // Only drizzle-kit 0.31 names the default kind of index.
    expect(statements.map((each) => each.trim().replace(" USING btree", ""))).toEqual(adds);

    await using database = await createReleasedTables(from);
    await loadDump(database.pool, readDump(from));
    // Within one transaction, the session's counters are not flushed.
    const results = await database.pool.query(`${SCANS_SQL}; ${migration}\n${SCANS_SQL}`);
    const counts = [results].flat().flatMap(({ rows }) => rows);
    expect(counts).toEqual([{ scans: expect.any(Number) }, counts[0]]);
  },
);

import { cpSync } from "node:fs";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { createReleasedTables, getMigrationsFolder } from "../compatibility/released-tables.js";
import { readDump } from "../compatibility/stored-data/dump.js";
import { loadDump } from "../compatibility/stored-data/load-dump.js";
import { createFixtureApp, DRIZZLE_MAJORS } from "./fixture-app.js";

const env = { APP_SCHEMA: "./node_modules/drizzle-queue/dist/schema/index.js" };

const addTime = (column: string) =>
  `ALTER TABLE "queue_jobs" ADD COLUMN "${column}" timestamp with time zone;`;

const FORMAT_6 = ["first_due_at", "released_at", "cut_off_at"].map(addTime);
const FORMAT_7 = [
  'ALTER TABLE "queue_controls" ADD COLUMN "paused_job" text;',
  'ALTER TABLE "queue_controls" ADD COLUMN "job_paused_at" timestamp with time zone;',
  addTime("finish_by"),
  'ALTER TABLE "queue_workers" ADD COLUMN "table_format" integer;',
  'CREATE INDEX "queue_controls_paused_job_idx" ON "queue_controls" ("paused_job") WHERE paused_job is not null;',
  'CREATE INDEX "queue_jobs_finish_by_idx" ON "queue_jobs" ("finish_by") WHERE finish_by is not null and finished_at is null;',
  'CREATE INDEX "queue_messages_sent_idx" ON "queue_messages" ("name","key","sent_at");',
];

const SCANS_SQL =
  "select json_object_agg(relname, seq_scan + idx_scan) as scans from pg_stat_xact_user_tables";

const UPGRADES = DRIZZLE_MAJORS.flatMap((major) => [
  { major, from: "0.13.0" as const, adds: FORMAT_7.toSpliced(2, 0, ...FORMAT_6) },
  { major, from: "0.14.0" as const, adds: FORMAT_7 },
]);

// drizzle-kit gets no input here, so a question would leave it without a migration.
test.each(UPGRADES)(
  "on drizzle-orm $major, the migration from $from only adds, and scans a table once for each new index",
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
    const [{ scans: before }, { scans: after }] = [results].flat().flatMap(({ rows }) => rows);
    expect(after).toEqual({
      ...before,
      queue_controls: before.queue_controls + 1,
      queue_jobs: before.queue_jobs + 1,
      queue_messages: before.queue_messages + 1,
    });
  },
);

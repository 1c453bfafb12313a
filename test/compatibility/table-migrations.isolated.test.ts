import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { generateDrizzleJson, generateMigration, pushSchema } from "drizzle-kit/api";
import { is } from "drizzle-orm";
import { PgTable } from "drizzle-orm/pg-core";
import * as schema from "drizzle-queue/schema";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createReleasedTables, getMigrationsFolder, upgradeTables } from "./released-tables.js";
import { getReleaseFolder, PREVIOUS_VERSION, type Version } from "./releases.js";
import { readDump } from "./stored-data/dump.js";
import { loadDump } from "./stored-data/load-dump.js";
import { FORMAT_VERSIONS } from "./versions.js";

vi.setConfig({ testTimeout: 120_000 });

const tables = Object.fromEntries(Object.entries(schema).filter(([, part]) => is(part, PgTable)));

let fresh: TestDatabase;
beforeAll(async () => {
  fresh = await createDatabase();
});
afterAll(() => fresh.drop());

/** Returns the statements that `drizzle-kit generate` writes to upgrade from a release. */
function generateUpgrade(version: Version): Promise<readonly string[]> {
  const snapshot = readFileSync(
    join(getMigrationsFolder(version), "meta/0000_snapshot.json"),
    "utf8",
  );
  return generateMigration(JSON.parse(snapshot), generateDrizzleJson(tables));
}

/** Reads the queue tables' columns, constraints and indexes from the catalog. */
async function readDefinitions({ pool }: TestDatabase): Promise<readonly string[]> {
  const { rows } = await pool.query<{ definition: string }>(
    `select definition from (
       select format('%s.%s %s not null: %s, default: %s', attrelid::regclass, attname,
         format_type(atttypid, atttypmod), attnotnull,
         coalesce(pg_get_expr(adbin, adrelid), attidentity::text)) as definition
       from pg_attribute left join pg_attrdef on adrelid = attrelid and adnum = attnum
       where attrelid in (select oid from pg_class where relkind = 'r' and relname like 'queue\\_%')
         and attnum > 0 and not attisdropped
       union all
       select conrelid::regclass || ' ' || conname || ' ' || pg_get_constraintdef(oid)
       from pg_constraint where conrelid::regclass::text like 'queue\\_%'
       union all
       select pg_get_indexdef(indexrelid) from pg_index where indrelid::regclass::text like 'queue\\_%'
     ) as part order by definition`,
  );
  return rows.map(({ definition }) => definition);
}

test.for(["0.4.0", "0.5.0"] as const)(
  "the migration from %s drops one index, creates five, and otherwise only adds nullable columns",
  async (version) => {
    const addsNullableColumn = /^ALTER TABLE "\w+" ADD COLUMN "\w+" [a-z ]+;$/;
    const statements = await generateUpgrade(version);
    expect(statements.filter((statement) => !addsNullableColumn.test(statement))).toEqual([
      'DROP INDEX "queue_jobs_line_idx";',
      expect.stringContaining('CREATE INDEX "queue_controls_paused_job_idx"'),
      expect.stringContaining('CREATE INDEX "queue_jobs_retention_idx"'),
      expect.stringContaining('CREATE INDEX "queue_jobs_finish_by_idx"'),
      expect.stringContaining('CREATE INDEX "queue_messages_sent_idx"'),
      expect.stringContaining('CREATE INDEX "queue_user_schedules_next_idx"'),
    ]);
    // Enqueues and schedulers also lock the jobs table first.
    expect(statements[0]).toContain("queue_jobs");
  },
);

test(`the doctor of ${PREVIOUS_VERSION} finds nothing missing in the migrated tables`, async () => {
  await using database = await createReleasedTables(PREVIOUS_VERSION);
  await upgradeTables(database);
  const doctor = spawnSync(
    process.execPath,
    [join(getReleaseFolder(PREVIOUS_VERSION), "dist/cli/main.js"), "doctor", "--json"],
    { encoding: "utf8", env: { ...process.env, DATABASE_URL: database.url } },
  );
  // Other checks concern the whole server, which tests share.
  const { findings } = JSON.parse(doctor.stdout);
  expect(findings).not.toContainEqual(expect.objectContaining({ check: "tables" }));
});

test.for(FORMAT_VERSIONS)(
  "the migration that drizzle-kit generates upgrades the tables of %s to the current schema",
  async (version) => {
    await using upgraded = await createReleasedTables(version);
    const { db, pool } = upgraded;
    await loadDump(pool, readDump(version));
    // A changed filenode would reveal a table rewrite, which locks the table throughout.
    const jobs = "select count(*), pg_relation_filenode('queue_jobs') from queue_jobs";
    const { rows: before } = await pool.query(jobs);
    for (const statement of await generateUpgrade(version)) await pool.query(statement);
    // Exclude the application table from the comparison.
    await pool.query("drop table bookings");

    const definitions = await readDefinitions(upgraded);
    expect(definitions.length).toBeGreaterThan(60);
    expect(definitions).toEqual(await readDefinitions(fresh));
    expect((await pushSchema(tables, db)).statementsToExecute).toEqual([]);
    expect((await pool.query(jobs)).rows).toEqual(before);
  },
);

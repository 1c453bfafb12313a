import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { generateDrizzleJson, generateMigration, pushSchema } from "drizzle-kit/api";
import { drizzle } from "drizzle-orm/node-postgres";
import { getTableConfig, integer, pgTable } from "drizzle-orm/pg-core";
import {
  queueActivity,
  queueControls,
  queueJobs,
  queueJournal,
  queueLimits,
  queueMessages,
  queueOutput,
  queueProcessedKeys,
  queueSchedules,
  queueSteps,
  queueUserSchedules,
  queueWorkers,
} from "drizzle-queue/schema";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import config from "../../drizzle.config.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { columnNames } from "./catalog.js";
import { NOTHING_TO_GENERATE, runNode } from "./fixture-app.js";

const tables = {
  queueJobs,
  queueProcessedKeys,
  queueWorkers,
  queueControls,
  queueSchedules,
  queueUserSchedules,
  queueSteps,
  queueLimits,
  queueMessages,
  queueActivity,
  queueJournal,
  queueOutput,
};
const projectFolder = fileURLToPath(new URL("../..", import.meta.url));
const migrationsFolder = join(projectFolder, "drizzle");

type Snapshot = ReturnType<typeof generateDrizzleJson>;

function latestSnapshot(): Snapshot {
  const snapshots = readdirSync(join(migrationsFolder, "meta"))
    .filter((name) => name.endsWith("_snapshot.json"))
    .sort();
  return JSON.parse(
    readFileSync(join(migrationsFolder, "meta", snapshots.at(-1) ?? "missing"), "utf8"),
  );
}

describe("the migrations in drizzle/", () => {
  let database: TestDatabase;

  beforeAll(async () => {
    database = await createDatabase();
  });
  afterAll(() => database.drop());

  test("the latest migration snapshot matches the schema", async () => {
    expect(await generateMigration(latestSnapshot(), generateDrizzleJson(tables))).toEqual([]);
  });

  test("the snapshot comparison detects an added table", async () => {
    const withExtraTable = {
      ...tables,
      extra: pgTable("extra", { id: integer("id").primaryKey() }),
    };
    expect(
      await generateMigration(latestSnapshot(), generateDrizzleJson(withExtraTable)),
    ).toHaveLength(1);
  });

  test("drizzle-kit generate detects no changes", async () => {
    // The copy must be inside the project: drizzle-kit treats `--out` as relative to the working
    // directory.
    const copy = mkdtempSync(join(projectFolder, "node_modules/.cache-migrations-"));
    try {
      cpSync(migrationsFolder, copy, { recursive: true });
      const before = readdirSync(copy, { recursive: true });
      const output = await runNode(
        [
          "node_modules/drizzle-kit/bin.cjs",
          "generate",
          `--dialect=${config.dialect}`,
          `--schema=${String(config.schema)}`,
          `--out=${copy.slice(projectFolder.length)}`,
        ],
        projectFolder,
      );
      expect(output).toContain(NOTHING_TO_GENERATE);
      expect(readdirSync(copy, { recursive: true })).toEqual(before);
    } finally {
      rmSync(copy, { recursive: true, force: true });
    }
  });

  test("drizzle-kit push detects no changes", async () => {
    const { statementsToExecute, warnings } = await pushSchema(tables, drizzle(database.pool));
    expect({ statementsToExecute, warnings }).toEqual({ statementsToExecute: [], warnings: [] });
  });

  test.each(Object.entries(tables))(
    "the column order of %s matches the schema",
    async (_, table) => {
      const { name, columns } = getTableConfig(table);
      expect(await columnNames(database.pool, name)).toEqual(columns.map((column) => column.name));
    },
  );
});

/** Follows docs/reference/uninstall.md with the real drizzle-kit. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, expect, onTestFinished, test } from "vitest";
import { tableNames } from "../../src/db/table-names.js";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import { createFixtureApp, DRIZZLE_MAJORS } from "../migrations/fixture-app.js";
import { createEmptyDatabase } from "../support/database.js";
import { codeBlocks, readPage } from "./pages.js";

const dropFunctions =
  codeBlocks(readPage("docs/reference/uninstall.md")).find(({ language }) => language === "sql")
    ?.code ?? "";

const appSchema = (reference: string): string => `
import { bigint, pgTable } from "drizzle-orm/pg-core";
export const orders = pgTable("orders", { jobId: bigint("job_id", { mode: "number" })${reference} });`;

const queueSchema = (schema: string): string => `
import { createQueueTables } from "drizzle-queue/schema";
export const { queueSchema, queueJobs, queueProcessedKeys, queueWorkers, queueControls, queueSchedules, queueLimits,
  queueUserSchedules, queueSteps, queueMessages, queueActivity, queueJournal, queueOutput } = createQueueTables({ schema: "${schema}" });`;

const QUEUE_OBJECTS = `
  select name from (
    select relname from pg_class union select proname from pg_proc
    union select typname from pg_type union select nspname from pg_namespace
  ) as object (name) where name like 'queue%'`;

describe.each(DRIZZLE_MAJORS)("on drizzle-orm %s", (major) => {
  test.each(["public", "queue"])(
    "uninstalling from the schema %s leaves only the app's data",
    async (schema) => {
      const app = createFixtureApp(major);
      onTestFinished(() => app.remove());
      const database = await createEmptyDatabase();
      onTestFinished(() => database.drop());
      const { pool, url } = database;
      const generate = async (source: string): Promise<void> => {
        writeFileSync(join(app.folder, "schema.ts"), source);
        await app.drizzleKit(["generate"]);
      };

      await generate(queueSchema(schema) + appSchema(".references(() => queueJobs.id)"));
      await app.drizzleKit(["migrate"], { DATABASE_URL: url });
      await pool.query(enqueueFunctionSql(tableNames({ schema }), 1024));
      await pool.query(`insert into orders select ${schema}.queue_enqueue('report', '{}')`);
      expect((await pool.query(QUEUE_OBJECTS)).rows).toContainEqual({ name: "queue_jobs" });

      await pool.query(dropFunctions.replaceAll(" queue_", ` ${schema}.queue_`));
      await generate(queueSchema(schema) + appSchema(""));
      await generate(appSchema(""));
      const output = await app.drizzleKit(["migrate"], { DATABASE_URL: url });

      expect((await pool.query(QUEUE_OBJECTS)).rows, output).toEqual([]);
      expect((await pool.query("select * from orders")).rows).toEqual([{ job_id: "1" }]);
    },
  );
});

/** Runs the test database recipe of docs/guide/testing.md as written, under the app's own vitest. */
import { execFile } from "node:child_process";
import { cpSync, mkdirSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { afterAll, beforeAll, expect, test } from "vitest";
import { createAppFolder, installOwnPackage } from "../support/app-folder.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { migrationsFolder } from "../support/migrations.js";
import { parseFileName } from "./compile.js";
import { codeBlocks, readPage } from "./pages.js";

const CREATE_SESSIONS = "create table if not exists sessions (user_id integer not null)";

/** Like Next.js, the app imports `server-only` without installing it. */
const APP: Readonly<Record<string, string>> = {
  "package.json": "{}",
  "tsconfig.json": JSON.stringify({ compilerOptions: { paths: { "~/*": ["./*"] } } }),
  "env.ts": `
    import { z } from "zod";
    export const env = z.object({ DATABASE_URL: z.url(), OTHER_URL: z.url() }).parse(process.env);`,
  "schema.ts": `
    import { integer, pgTable } from "drizzle-orm/pg-core";
    export * from "drizzle-queue/schema";
    export const sessions = pgTable("sessions", { userId: integer().notNull() });`,
  "jobs.ts": `
    import { eq } from "drizzle-orm";
    import { createQueue, defineJob } from "drizzle-queue";
    import { defineHandlers } from "drizzle-queue/worker";
    import { z } from "zod";
    import { db } from "~/db";
    import { sessions } from "~/schema";
    export const queue = createQueue({ jobs: { signOut: defineJob({ payload: z.number() }) } });
    export const handlers = defineHandlers(queue, db, {
      signOut: ({ payload }) => db.delete(sessions).where(eq(sessions.userId, payload)),
    });`,
  "jobs.test.ts": `
    import { drainJobs } from "drizzle-queue/testing";
    import { beforeAll, expect, test } from "vitest";
    import { db } from "~/db";
    import { handlers, queue } from "~/jobs";
    import { queueJobs, sessions } from "~/schema";
    beforeAll(() => db.execute("${CREATE_SESSIONS}"));
    test.each([1, 2])("signs out, time %i", async () => {
      expect(await db.select().from(queueJobs)).toEqual([]);
      await db.insert(sessions).values([{ userId: 1 }, { userId: 2 }]);
      await queue.enqueueNow(db, "signOut", 1);
      const { errors } = await drainJobs({ queue, db, handlers, timeout: { minutes: 1 } });
      expect(errors).toEqual([]);
      expect(await db.select().from(sessions)).toEqual([{ userId: 2 }]);
    }, 60_000);`,
};

const dbModule = (variable: string): string => `
  import "server-only";
  import { drizzle } from "drizzle-orm/node-postgres";
  import { env } from "~/env";
  import * as schema from "~/schema";
  export const db = drizzle(env.${variable}, { schema, casing: "snake_case" });`;

let folder: string;
let development: TestDatabase;

function write(name: string, text: string): void {
  mkdirSync(dirname(join(folder, name)), { recursive: true });
  writeFileSync(join(folder, name), text);
}

function runVitest(): Promise<{ readonly hasPassed: boolean; readonly output: string }> {
  const testUrl = new URL(development.url);
  testUrl.pathname += "_test";
  const env = {
    PATH: process.env["PATH"],
    NO_COLOR: "1",
    DATABASE_URL: development.url,
    OTHER_URL: development.url,
    TEST_DATABASE_URL: testUrl.href,
  };
  const command = ["node_modules/vitest/vitest.mjs", "run"];
  return new Promise((resolve) => {
    execFile(process.execPath, command, { cwd: folder, env }, (error, stdout, stderr) =>
      resolve({ hasPassed: error === null, output: stdout + stderr }),
    );
  });
}

async function expectDevelopmentUntouched(): Promise<void> {
  const { rows } = await development.pool.query(
    "select user_id, (select count(*)::int from queue_jobs) as jobs from sessions",
  );
  expect(rows).toEqual([{ user_id: 1, jobs: 0 }]);
}

beforeAll(async () => {
  development = await createDatabase();
  await development.pool.query(`${CREATE_SESSIONS}; insert into sessions values (1)`);
  await development.pool.query(`create database ${development.name}_test`);
  folder = createAppFolder(["vitest", "drizzle-orm", "pg", "zod", "croner"]);
  await installOwnPackage(folder);
  cpSync(migrationsFolder, join(folder, "drizzle"), { recursive: true });
  for (const [name, text] of Object.entries(APP)) write(name, text);
  for (const { code } of codeBlocks(readPage("docs/guide/testing.md"))) {
    const name = parseFileName(code);
    if (name === "vitest.config.ts" || name === "test-setup.ts") write(name, code);
  }
});

afterAll(async () => {
  rmSync(folder, { recursive: true, force: true });
  await development.pool.query(`drop database ${development.name}_test with (force)`);
  await development.drop();
});

test("a handler that imports db writes to the test database, with the app's casing", async () => {
  write("db.ts", dbModule("DATABASE_URL"));

  const { hasPassed, output } = await runVitest();

  expect(output).toContain("Tests  2 passed");
  expect(hasPassed).toBe(true);
  await expectDevelopmentUntouched();
});

test("no test runs if db still connects to the development database", async () => {
  write("db.ts", dbModule("OTHER_URL"));

  const { hasPassed, output } = await runVitest();

  expect(output).toContain(`${development.name} is not a test database.`);
  expect(hasPassed).toBe(false);
  await expectDevelopmentUntouched();
});

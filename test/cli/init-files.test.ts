/** The files that `init` writes. `init.heavy.test.ts` also runs drizzle-kit on them. */
import { existsSync, readFileSync, rmSync } from "node:fs";
import process from "node:process";
// esbuild remembers the working directory in which it is first imported, also for later test files.
import "esbuild";
import { expect, onTestFinished, test } from "vitest";
import { createAppFolder, writeAppFiles } from "../support/app-folder.js";
import { runInProcess } from "./in-process.js";

const SCHEMA = `import { integer, pgTable } from "drizzle-orm/pg-core";

export const posts = pgTable("shop_posts", { id: integer().primaryKey() });
`;

/** Makes a small Drizzle app the working directory, until the test ends. */
function enterApp(): void {
  const project = process.cwd();
  const folder = createAppFolder(["drizzle-kit", "drizzle-orm", "zod"]);
  writeAppFiles(folder, {
    "node_modules/drizzle-queue/package.json": readFileSync("package.json", "utf8"),
    "tsconfig.json": '{ "compilerOptions": { "module": "preserve" } }',
    "drizzle.config.json": JSON.stringify({
      dialect: "postgresql",
      schema: "./src/db/schema.ts",
      tablesFilter: ["shop_*"],
    }),
    "src/db/schema.ts": SCHEMA,
    "src/db/index.ts":
      'import { drizzle } from "drizzle-orm/node-postgres";\nexport const db = drizzle("");\n',
  });
  process.chdir(folder);
  onTestFinished(() => {
    process.chdir(project);
    rmSync(folder, { recursive: true, force: true });
  });
}

const init = (...args: string[]) => runInProcess(["init", "--push", ...args]);
const read = (path: string): string => readFileSync(path, "utf8");

test("init adds the tables and a worker once, under the app's table prefix", async () => {
  enterApp();
  expect((await init("--dry-run")).output).toContain("Would create src/queue/worker.ts");
  expect([read("src/db/schema.ts"), existsSync("src/queue")]).toEqual([SCHEMA, false]);

  expect(await init()).toMatchObject({ code: 0, errors: "" });
  const schema = read("src/db/schema.ts");
  expect(schema).toMatch(/shop_posts[^]+createQueueTables\(\{ prefix: "shop_queue_" \}\)/);
  expect(read("src/queue/worker.ts")).toContain("export const worker = createWorker(");
  expect(JSON.parse(read("package.json"))["drizzle-queue"]).toEqual({
    worker: "src/queue/worker.ts",
    prefix: "shop_queue_",
  });

  expect((await init()).output).toContain("Nothing to do");
  expect(read("src/db/schema.ts")).toBe(schema);
});

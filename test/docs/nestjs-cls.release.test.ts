import { execFile } from "node:child_process";
import { rmSync, symlinkSync } from "node:fs";
import { join, relative } from "node:path";
import process from "node:process";
import { promisify } from "node:util";
import { transformSync } from "esbuild";
import { expect, onTestFinished, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../support/app-folder.js";
import { createDatabase } from "../support/database.js";
import { installFixture } from "../support/matrix/install-fixture.js";
import { parseFileName, typeErrors } from "./compile.js";
import { codeBlocks, projectFolder, readPage } from "./pages.js";

test("the nestjs-cls recipe compiles, and commits a service's writes once", async () => {
  const blocks = codeBlocks(readPage("docs/reference/runtimes.md"));
  const code = blocks.find((block) => parseFileName(block.code) === "worker-db.ts")?.code ?? "";
  const installed = installFixture("test/docs/nestjs");
  const folder = relative(join(projectFolder, "test/docs/fixtures"), installed);
  const errors = typeErrors([{ at: "recipe", folder, code }]);
  expect.soft(errors.filter((error) => error.startsWith("recipe"))).toEqual([]);

  const app = createAppFolder(["drizzle-orm", "pg", "zod", "croner"]);
  onTestFinished(() => rmSync(app, { recursive: true, force: true }));
  for (const name of ["@nestjs", "@nestjs-cls", "nestjs-cls", "reflect-metadata"])
    symlinkSync(join(installed, "node_modules", name), join(app, "node_modules", name), "junction");
  await installOwnPackage(app);
  writeAppFiles(app, {
    "worker-db.js": transformSync(code, { loader: "ts" }).code,
    "main.js": readPage("test/docs/fixtures/nestjs-app.js").text,
  });
  const database = await createDatabase();
  onTestFinished(() => database.drop());
  const { stdout } = await promisify(execFile)(process.execPath, [
    join(app, "main.js"),
    database.url,
  ]);
  expect(JSON.parse(stdout.slice(stdout.lastIndexOf("\n")))).toEqual({ plain: 10, recipe: 5 });
});

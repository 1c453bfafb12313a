import { type ChildProcess, spawn } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { afterAll, beforeAll, expect, test } from "vitest";
import { parseFileName } from "../docs/compile.js";
import { codeBlocks, projectFolder, readPage } from "../docs/pages.js";
import { allPackages, createAppFolder, installOwnPackage } from "../support/app-folder.js";
import { createEmptyDatabase, type TestDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";

const page = readPage("docs/getting-started.md");
const [, firstJob = ""] = page.text.split("\n## A first job\n");
const blocks = codeBlocks({ path: page.path, text: firstJob.split("\n## ")[0] ?? "" });

let folder: string;
let database: TestDatabase;
let worker: ChildProcess | undefined;

beforeAll(async () => {
  database = await createEmptyDatabase();
  folder = createAppFolder(allPackages());
  await installOwnPackage(folder);
  for (const { code } of blocks) {
    const name = parseFileName(code);
    if (name !== undefined) writeFileSync(join(folder, name), code);
  }
});

afterAll(async () => {
  if (worker?.exitCode === null) worker.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true });
  await database.drop();
});

test("the tutorial in docs/getting-started.md works exactly as written", async () => {
  const commands = blocks
    .filter(({ language }) => language === "sh")
    .flatMap(({ code }) => code.split("\n"))
    .flatMap((line) => line.replace(/\s+#.*/, "").split(" && "))
    .filter((command) => /^(npx|node) /.test(command));
  expect(commands).toHaveLength(4);
  const last = commands.pop() ?? "";
  for (const command of commands) await waitForSuccess(start(command));

  worker = start(last);
  const ended = waitForSuccess(worker);
  const letters = () => database.pool.query("select body from letters").then(({ rows }) => rows);
  const done = () => database.pool.query("select from queue_jobs where status = 'done'");
  await waitUntil("the job is done", async () => (await done()).rowCount === 1, {
    timeoutMs: 30_000,
  });
  expect(await letters()).toEqual([{ body: "So good to have you!" }]);
  worker.kill("SIGTERM");
  const output = await ended;
  for (const event of ["worker.started", "job.done", "worker.stopped"]) {
    expect(output).toContain(event);
  }
});

/** Runs a `node` or `npx` command. Bypasses npx so that the exit code is the program's own. */
function start(command: string): ChildProcess {
  const [runner, program = "", ...args] = command.split(" ");
  if (runner === "node") return run([program, ...args]);
  const manifest = JSON.parse(
    readFileSync(join(projectFolder, "node_modules", program, "package.json"), "utf8"),
  ) as { bin: string | Record<string, string> };
  const bin = typeof manifest.bin === "string" ? manifest.bin : (manifest.bin[program] ?? "");
  return run([join(folder, "node_modules", program, bin), ...args]);
}

const run = (args: readonly string[]): ChildProcess =>
  spawn(process.execPath, args, {
    cwd: folder,
    env: { ...process.env, NO_COLOR: "1", DATABASE_URL: database.url },
    stdio: ["ignore", "pipe", "pipe"],
  });

/** Resolves to the process's output, or rejects if it exits with an error. */
function waitForSuccess(child: ChildProcess): Promise<string> {
  let output = "";
  child.stdout?.on("data", (text) => (output += text));
  child.stderr?.on("data", (text) => (output += text));
  return new Promise((resolve, reject) => {
    child.once("close", (code) => {
      if (code === 0) resolve(output);
      else reject(new Error(`It ended with ${code}:\n${output}`));
    });
  });
}

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { expect, onTestFinished } from "vitest";
import { parseFileName } from "../docs/compile.js";
import { codeBlocks, type Page } from "../docs/pages.js";
import { allPackages, createAppFolder, installOwnPackage } from "../support/app-folder.js";
import { createEmptyDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";

/** Follows "A first job" of a getting-started page in a new app, and checks what it prints. */
export async function followTutorial({ path, text }: Page): Promise<void> {
  const [, firstJob = ""] = text.split("\n## A first job\n");
  const blocks = codeBlocks({ path, text: firstJob.split("\n## Common mistakes")[0] ?? "" });
  const database = await createEmptyDatabase();
  onTestFinished(database.drop);
  const folder = createAppFolder(allPackages());
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }));
  await installOwnPackage(folder);
  for (const { code } of blocks) {
    const name = parseFileName(code);
    if (name !== undefined) writeFileSync(join(folder, name), code);
  }

  const commands = blocks
    .filter(({ language }) => language === "sh")
    .flatMap(({ code }) => code.split("\n"))
    .flatMap((line) => line.replace(/\s+#.*/, "").split(" && "))
    .filter((command) => /^(npx|node) /.test(command));
  expect(commands).toHaveLength(5);
  const [devCommand = ""] = commands.splice(4);
  writeFileSync(join(folder, ".env"), `DATABASE_URL=${database.url}\n`);
  const outputs = [];
  for (const command of commands) outputs.push(await waitForSuccess(start(folder, command)));
  expect(outputs.slice(2)).toEqual(["Enqueued job 1\n", "Duplicate of job 1\n"]);

  const worker = start(folder, `${devCommand} --port 0`);
  await waitForOutput(worker, /job\.done.*\n/);
  expect(worker.output).toContain("Rendering 2026-11");
  // A background task tunes the new table, which may be logged before or after the job.
  const lines = worker.output
    .replace(/^storage\.set .*\n/m, "")
    .trimEnd()
    .split("\n");
  expect(lines.length, worker.output).toBeLessThanOrEqual(8);
  const { rows } = await database.pool.query("select body from reports");
  expect(rows).toEqual([{ body: "Sales in 2026-11" }]);

  const url = await waitForOutput(worker, /http:\S+(?=\s)/);
  const jobPage = await fetch(`${url.replace(/\/$/, "")}/jobs/1`);
  expect(await jobPage.text()).toContain("Rendering 2026-11");

  worker.child.kill("SIGINT");
  expect(await waitForSuccess(worker)).toContain("worker.stopped");
}

interface Program {
  readonly child: ChildProcess;
  readonly closed: Promise<unknown>;
  output: string;
}

const isRunning = (child: ChildProcess) => child.exitCode === null && child.signalCode === null;

/** Runs a `node` or `npx` command. Bypasses npx so that the exit code is the program's own. */
function start(folder: string, command: string): Program {
  const [runner, program = "", ...args] = command.split(" ");
  if (runner === "node") return runNode(folder, [program, ...args]);
  const manifest = JSON.parse(
    readFileSync(join(folder, "node_modules", program, "package.json"), "utf8"),
  ) as { bin: string | Record<string, string> };
  const bin = typeof manifest.bin === "string" ? manifest.bin : (manifest.bin[program] ?? "");
  return runNode(folder, [join(folder, "node_modules", program, bin), ...args]);
}

function runNode(folder: string, args: readonly string[]): Program {
  const child = spawn(process.execPath, args, {
    cwd: folder,
    env: { PATH: process.env["PATH"], NO_COLOR: "1", NODE_NO_WARNINGS: "1" },
    stdio: ["ignore", "pipe", "pipe"],
  });
  onTestFinished(() => void child.kill("SIGKILL"));
  const started = { child, closed: once(child, "close"), output: "" };
  child.stdout.on("data", (text) => (started.output += text));
  child.stderr.on("data", (text) => (started.output += text));
  return started;
}

async function waitForOutput(program: Program, pattern: RegExp): Promise<string> {
  const isOver = () => pattern.test(program.output) || !isRunning(program.child);
  await waitUntil(`the output matches ${pattern}`, isOver, { timeoutMs: 30_000 });
  expect(program.output).toMatch(pattern);
  return pattern.exec(program.output)?.[0] ?? "";
}

/** Resolves to the program's output, or rejects if it exits with an error. */
async function waitForSuccess(program: Program): Promise<string> {
  await program.closed;
  const { exitCode } = program.child;
  if (exitCode !== 0) throw new Error(`Exit code ${exitCode}:\n${program.output}`);
  return program.output;
}

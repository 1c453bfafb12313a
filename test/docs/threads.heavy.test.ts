/** Runs the manual's handler that moves its work off the event loop. */
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { promisify } from "node:util";
import { afterAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../support/app-folder.js";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { codeBlocks, readPage } from "./pages.js";

const CLI = "node_modules/drizzle-queue/dist/cli/main.js";
const [thread = "", handlers = ""] = codeBlocks(readPage("docs/guide/workers.md"))
  .map(({ code }) => code)
  .filter((code) => code.includes("node:worker_threads"));

const fixture = await openFixture();
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

async function createApp(threadCode: string): Promise<string> {
  const cwd = createAppFolder(["esbuild", "@vercel/nft", "drizzle-orm", "pg", "zod", "croner"]);
  onTestFinished(() => rmSync(cwd, { recursive: true }));
  await installOwnPackage(cwd);
  writeAppFiles(cwd, {
    "src/render.mjs": threadCode,
    "src/worker.ts": `import { drizzle } from "drizzle-orm/node-postgres";
      import { createQueue, defineJob } from "drizzle-queue";
      import { createWorker, defineHandlers } from "drizzle-queue/worker";
      import { z } from "zod";
      const db = drizzle(process.env.DATABASE_URL!);
      const payload = z.object({ reportId: z.string() });
      const queue = createQueue({ jobs: { report: defineJob({ payload, maxAttempts: 1 }) } });
      ${handlers}
      await queue.enqueueNow(db, "report", { reportId: "42" });
      export const worker = createWorker({ queue, db, handlers });`,
  });
  return cwd;
}

/** Runs a worker until its job has finished. */
async function runJob(cwd: string, args: readonly string[]) {
  const child = spawn(process.execPath, args, { cwd, env: { DATABASE_URL: fixture.url } });
  onTestFinished(() => void child.kill("SIGKILL"));
  const closed = once(child, "close");
  let output = "";
  for (const stream of [child.stdout, child.stderr])
    stream.on("data", (chunk: Buffer) => {
      output += chunk.toString();
    });
  const finished = "select status, last_error from queue_jobs where finished_at is not null";
  const job = await waitUntil("the job has finished", async () => {
    if (child.exitCode !== null) throw new Error(output);
    return (await fixture.rows(finished))[0];
  });
  child.kill("SIGTERM");
  await closed;
  return { ...job, output };
}

const DONE = { status: "done", output: expect.stringContaining("Report 42") };

test("the thread runs under the worker command", async () => {
  const cwd = await createApp(thread);
  expect(await runJob(cwd, [CLI, "worker", "src/worker.ts"])).toMatchObject(DONE);
});

test("the thread runs from a built folder, without the source", async () => {
  const cwd = await createApp(thread);
  const args = [CLI, "build", "src/worker.ts"];
  const { stdout, stderr } = await promisify(execFile)(process.execPath, args, { cwd });
  expect(stdout + stderr).not.toContain("Warning");
  rmSync(join(cwd, "src"), { recursive: true });
  expect(await runJob(cwd, [".worker/worker.mjs"])).toMatchObject(DONE);
});

test("an error in the thread becomes the job's error", async () => {
  const cwd = await createApp('throw new Error("Out of paper.");');
  expect(await runJob(cwd, [CLI, "worker", "src/worker.ts"])).toMatchObject({
    status: "failed",
    last_error: expect.stringContaining("Out of paper."),
  });
});

/** What the app prints must not get into the output of `--json`. */
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { rmSync } from "node:fs";
import process from "node:process";
import { promisify } from "node:util";
import { afterAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../support/app-folder.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
const cwd = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "esbuild"]);
afterAll(async () => {
  rmSync(cwd, { recursive: true });
  await fixture.close();
});
await installOwnPackage(cwd);
writeAppFiles(cwd, {
  "worker.ts": `import { drizzle } from "drizzle-orm/node-postgres";
    import { createQueue, defineJob } from "drizzle-queue";
    import { createWorker } from "drizzle-queue/worker";
    import { z } from "zod";
    console.log("app: loading");
    process.stdout.write("app: writing\\n");
    process.on("exit", () => console.info("app: exiting"));
    const payload = z.object({}).refine(() => (console.log("app: validating"), true));
    const queue = createQueue({ jobs: { mail: defineJob({ payload }) } });
    export const worker = createWorker({
      queue,
      db: drizzle(process.env.DATABASE_URL),
      handlers: { mail() {} },
      schedules: { yearly: { job: "mail", cron: "0 0 1 1 *", payload: {} } },
    });`,
});
beforeEach(() => fixture.clear());

const CLI = "node_modules/drizzle-queue/dist/cli/main.js";
const env = { DATABASE_URL: fixture.url };
const run = (...args: string[]) =>
  promisify(execFile)(process.execPath, [CLI, ...args], { cwd, env });

async function addJob(status: "queued" | "failed"): Promise<string> {
  const [job] = await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     values ('default', 'mail', '{}', $1, nullif($1, 'queued'), case when $1 = 'failed' then now() end) returning id`,
    [status],
  );
  return String(job?.["id"]);
}

const CORRECTION = ["--payload", "{}", "--app", "worker.ts"];

test.each([
  ["check", async () => ["worker.ts"]],
  ["update", async () => [await addJob("queued"), ...CORRECTION]],
  ["requeue", async () => [await addJob("failed"), ...CORRECTION]],
])("%s --json prints only JSON, and the app's lines on stderr", async (name, arrange) => {
  const { stdout, stderr } = await run(name, ...(await arrange()), "--json");
  expect(JSON.parse(stdout)).toBeTypeOf("object");
  expect(stderr).toMatch(/app: loading\napp: writing\n[^]*app: validating[^]*app: exiting/);
});

test("without --json, the app's lines stay on stdout", async () => {
  expect((await run("check", "worker.ts")).stdout).toContain("app: loading");
});

test.each([
  ["studio", /^\{[^]*\}\n$/],
  ["worker", /^app: loading\n[^]*app: exiting\n$/],
])("until %s --json is stopped, it prints %s", async (name, expected) => {
  const child = spawn(process.execPath, [CLI, name, "worker.ts", "--json"], { cwd, env });
  onTestFinished(() => void child.kill("SIGKILL"));
  const closed = once(child, "close");
  const seen = { stdout: "", stderr: "" };
  for (const stream of ["stdout", "stderr"] as const)
    child[stream].on("data", (chunk) => {
      seen[stream] += String(chunk);
    });
  await expect
    .poll(() => seen.stdout + seen.stderr, { timeout: 30_000 })
    .toMatch(/Worker started|http:/);
  child.kill("SIGTERM");
  await closed;
  expect(seen.stdout).toMatch(expected);
});

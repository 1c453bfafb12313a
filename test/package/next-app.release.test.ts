import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, mkdtempSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import process from "node:process";
import { afterAll, beforeAll, expect, test } from "vitest";
import { installOwnPackage } from "../support/app-folder.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { installFixture } from "../support/matrix/install-fixture.js";
import { waitUntil } from "../support/wait-until.js";

/** A drain and a dashboard. test/examples/apps.release.test.ts tests the documented deployments. */
const FILES: Readonly<Record<string, string>> = {
  "queue.ts": `import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";
export const db = drizzle(process.env.DATABASE_URL!);
const report = defineJob({ payload: z.object({ reportId: z.string() }) });
export const queue = createQueue({ jobs: defineJobs({ report }) });`,
  "app/api/drain/route.ts": `import { createDrain } from "drizzle-queue/drain";
import { db, queue } from "../../../queue";
const handlers = { report: async () => {} };
export const GET = createDrain({ queue, db, handlers, maxDuration: { seconds: 50 }, authorize: () => true });`,
  "app/admin/queue/[[...page]]/route.ts": `import { createDashboard } from "drizzle-queue/dashboard";
import { db, queue } from "../../../../queue";
const dashboard = createDashboard({ queue, db, basePath: "/admin/queue", authorize: () => true });
export const GET = dashboard;
export const POST = dashboard;`,
  // This test installs the package without type declarations.
  "next.config.js": `export default { basePath: "/tools", typescript: { ignoreBuildErrors: true } };`,
};

let folder: string;
let database: TestDatabase;
let server: ChildProcess | undefined;

beforeAll(async () => {
  database = await createDatabase();
  folder = mkdtempSync(join(realpathSync(tmpdir()), "drizzle-queue-next-"));
  cpSync(installFixture("test/package/next"), folder, { recursive: true });
  await installOwnPackage(folder);
  for (const [name, text] of Object.entries(FILES)) {
    mkdirSync(dirname(join(folder, name)), { recursive: true });
    writeFileSync(join(folder, name), text);
  }
}, 300_000);

afterAll(async () => {
  if (server?.exitCode === null) server.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true });
  await database.drop();
});

function spawnNext(...args: readonly string[]) {
  const program = join(folder, "node_modules/next/dist/bin/next");
  const env = { DATABASE_URL: database.url };
  const child = spawn(process.execPath, [program, ...args], {
    cwd: folder,
    env: { ...process.env, ...env, NODE_ENV: "production", NEXT_TELEMETRY_DISABLED: "1" },
    stdio: ["ignore", "pipe", "pipe"],
  });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
  return { child, output: () => output, ended: once(child, "close") };
}

// The app has the oldest drizzle-orm and zod, because bundlers reject an import that they lack.
test("a Next.js app builds with webpack, without an import error", async () => {
  const build = spawnNext("build", "--webpack");
  expect((await build.ended)[0], build.output()).toBe(0);
  expect(build.output()).not.toContain("Attempted import error");
});

test("a Next.js app without postgres.js builds, and serves a drain and the dashboard under its base path", async () => {
  const build = spawnNext("build");
  expect((await build.ended)[0], build.output()).toBe(0);

  const { child, output, ended } = spawnNext("start", "--port", "0", "--hostname", "127.0.0.1");
  server = child;
  await database.pool.query(
    `insert into queue_jobs (queue, name, payload) values ('default', 'report', '{"reportId":"7"}')`,
  );
  const address = () => /http:\/\/127\.0\.0\.1:\d+/.exec(output())?.[0];
  const origin = await waitUntil("the server is listening", address);
  const drained = await fetch(`${origin}/tools/api/drain`);
  expect(await drained.json()).toMatchObject({ done: 1, failed: 0 });
  const overview = await fetch(`${origin}/tools/admin/queue`);
  expect(await overview.text()).toContain('href="./queue/jobs?status=failed"');

  child.kill("SIGTERM");
  expect(await ended, output()).toEqual([143, null]);
  const { rows } = await database.pool.query("select status from queue_jobs");
  expect(rows).toEqual([{ status: "done" }]);
});

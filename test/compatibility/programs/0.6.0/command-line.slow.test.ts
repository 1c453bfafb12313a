import { cpSync, readFileSync, rmSync } from "node:fs";
import { join, resolve } from "node:path";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeEach, expect, test } from "vitest";
import { getCliPath } from "../../../cli/command-line.js";
import { startCli } from "../../../cli/studio-process.js";
import { createAppFolder, writeAppFiles } from "../../../support/app-folder.js";
import { openFixture } from "../../../support/fixture.js";
import { DAY, endAt, queue, startAt } from "./app.js";

const fixture = await openFixture();
const folder = createAppFolder(["drizzle-orm", "drizzle-kit", "zod", "croner", "pg", "esbuild"]);
afterEach(() => fixture.clear());
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await fixture.close();
});

const installed = resolve(await getCliPath(), "../../..");
for (const name of ["package.json", "dist"])
  cpSync(join(installed, name), join(folder, "node_modules/drizzle-queue", name), {
    recursive: true,
  });

const writeManifest = (settings: object): void =>
  writeAppFiles(folder, {
    "package.json": JSON.stringify({ type: "module", "drizzle-queue": settings }),
  });
beforeEach(() =>
  writeManifest({ worker: "worker.js", urlVariable: "APP_URL", envFolder: "server" }),
);

writeAppFiles(folder, {
  "server/.env": `APP_URL=${fixture.url}`,
  "drizzle.config.ts": 'export default { dialect: "postgresql", schema: "./src/schema.ts" };',
  "src/schema.ts": "export {};\n",
  "worker.js": `import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
const db = drizzle(process.env.APP_URL);
export const queue = createQueue({ jobs: { mail: defineJob({ payload: z.number() }) } });
export const worker = createWorker({ queue, db, handlers: { mail() {} }, userSchedules: true });`,
});

/** Runs a command that must succeed. */
async function run(line: string): Promise<void> {
  const cli = await startCli(folder, line.split(" "));
  expect(await cli.exited, cli.output()).toBe(0);
}

const { db } = fixture;
const admin = createAdmin({ queue });

test("update changes a waiting job", async () => {
  const { id } = await queue.enqueueNow(db, "mail", 7);
  await run(`update ${id} --payload 8 --priority 1 --app worker.js --url-variable APP_URL`);
  expect(await admin.getJob(db, id)).toMatchObject({ payload: 8, priority: 1 });
});

test("bulk commands take filters, a dry run and a choice for jobs that are due later", async () => {
  const delayed = await queue.enqueueNow(db, "mail", 7, { runAt: startAt });
  const due = await queue.enqueueNow(db, "mail", 8);
  const listQueued = () => admin.listJobIds(db, { status: "queued" });
  await run("cancel --status queued --name mail --phase due --dry-run");
  expect(await listQueued()).toContain(due.id);
  await run("cancel --status queued --name mail --skip-scheduled");
  expect(await listQueued()).toEqual([delayed.id]);
  const range = `--since ${startAt.toISOString()} --until ${endAt.toISOString()}`;
  await run(`cancel --status queued ${range} --include-scheduled`);
  expect(await listQueued()).toEqual([]);
  await run(`requeue ${delayed.id} --keep-time`);
  expect(await admin.listJobIds(db, { status: "queued", since: startAt })).toEqual([delayed.id]);
});

test("the CLI runs and removes a schedule", async () => {
  await db.transaction((tx) => queue.schedule(tx, "mail", 7, { key: "ada", every: DAY, startAt }));
  await run("run-schedule mail --key ada --no-bundle");
  expect(await fixture.rows("select payload from queue_jobs")).toEqual([{ payload: 7 }]);
  await run("remove-schedule mail --key ada");
  expect(await admin.listUserSchedules(db)).toEqual([]);
});

test("init writes a db for the worker", async () => {
  writeManifest({ envFolder: "server" });
  await run("init --new-db --url-variable APP_URL --dir src/jobs --push");
  expect(readFileSync(join(folder, "src/jobs/db.ts"), "utf8")).toContain("APP_URL");
});

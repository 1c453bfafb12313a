import { cpSync, existsSync, readdirSync, rmSync } from "node:fs";
import { join, resolve } from "node:path";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, expect, test } from "vitest";
import { getCliPath } from "../../../cli/command-line.js";
import { startCli } from "../../../cli/studio-process.js";
import { createAppFolder, writeAppFiles } from "../../../support/app-folder.js";
import { openFixture } from "../../../support/fixture.js";
import { waitUntil } from "../../../support/wait-until.js";
import { queue } from "./app.js";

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
  writeAppFiles(folder, { "package.json": JSON.stringify({ type: "module", ...settings }) });

writeAppFiles(folder, {
  ".env": `APP_URL=${fixture.url}`,
  ".env.local": "DATABASE_URL=$APP_URL",
  "tsconfig.json": JSON.stringify({
    compilerOptions: { module: "preserve", paths: { "@/*": ["./src/*"] } },
  }),
  "kit.config.ts": 'export default { dialect: "postgresql", schema: "./src/schema.ts" };',
  "src/schema.ts": "export {};\n",
  "src/db.ts": `import "server-only";
import { drizzle } from "drizzle-orm/node-postgres";
export const db = drizzle(process.env.DATABASE_URL!);`,
  "src/worker.ts": `import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "@/db";
const payload = z.object({ id: z.string(), vat: z.number() });
const invoice = defineJob({ payload, idempotencyKey: ({ id }) => id });
export const queue = createQueue({ jobs: { invoice } });
export const worker = createWorker({ queue, db, handlers: { invoice() {} } });`,
});

/** Runs a command that must succeed, and returns its output. */
async function run(line: string): Promise<string> {
  const cli = await startCli(folder, line.split(" "));
  expect(await cli.exited, cli.output()).toBe(0);
  return cli.output();
}

const admin = createAdmin({ queue });
const addInvoice = () => queue.enqueueNow(fixture.db, "invoice", { id: "INV-7", vat: 7 });

test("init writes a queue, its handlers and a worker", async () => {
  writeManifest({});
  const line =
    "init --config kit.config.ts --db src/db.ts --schema-file src/schema.ts --dir src/jobs --push";
  await run(`${line} --dry-run`);
  expect(existsSync(join(folder, "src/jobs"))).toBe(false);
  await run(line);
  expect(readdirSync(join(folder, "src/jobs"))).toEqual(
    expect.arrayContaining(["handlers.ts", "index.ts", "worker.ts"]),
  );
});

test.for(["dev --port 0", "worker src/worker.ts --grace-period 5s"])(
  "%s runs jobs until it is stopped",
  async (line) => {
    writeManifest({ "drizzle-queue": { worker: "src/worker.ts" } });
    const { id } = await addInvoice();
    const cli = await startCli(folder, line.split(" "));
    await waitUntil("the job is done", async () => (await fixture.job(id))?.status === "done");
    expect(await cli.stop(), cli.output()).toBe(0);
  },
);

test("the CLI corrects a payload, shows it, and frees the job's key", async () => {
  const { id } = await addInvoice();
  await admin.cancel(fixture.db, id);
  await run(`requeue ${id} --payload {"id":"INV-7","vat":19.25} --keep-steps --app src/worker.ts`);
  expect(await run("jobs --status queued --payload --env .env --env .env.local")).toContain(
    "19.25",
  );
  await admin.cancel(fixture.db, id);
  await run(`delete ${id} --free-key --yes`);
  expect(await addInvoice()).toMatchObject({ created: true });
});

test("sql prints a role's grants and the triggers for Citus", async () => {
  expect(await run("sql --grants viewer --to support")).toMatch(/grant select.* to "?support/is);
  expect(await run("sql --citus")).toMatch(/create .*trigger/i);
});

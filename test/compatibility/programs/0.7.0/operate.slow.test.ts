import { cpSync, rmSync } from "node:fs";
import { join, resolve } from "node:path";
import { createAdmin, type StateFilters } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { getCliPath } from "../../../cli/command-line.js";
import { startCli } from "../../../cli/studio-process.js";
import { createAppFolder, writeAppFiles } from "../../../support/app-folder.js";
import { openFixture } from "../../../support/fixture.js";
import { ADA, BOB, handlers, queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
const admin = createAdmin({ queue });
const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "esbuild"]);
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

async function run(line: string, variables = "") {
  writeAppFiles(folder, { ".env.ops": `DATABASE_URL=${fixture.url}\n${variables}` });
  const cli = await startCli(folder, [...line.split(" "), "--env", ".env.ops"]);
  return { code: await cli.exited, output: cli.output() };
}

/** Ada's invoice is two hours old, and Bob's is new. */
async function addInvoices(): Promise<Record<"ada" | "bob", number>> {
  const ada = await queue.enqueueNow(db, "invoice", ADA);
  await fixture.rows("update queue_jobs set created_at = now() - interval '2 hours'");
  const bob = await queue.enqueueNow(db, "invoice", BOB);
  return { ada: ada.id, bob: bob.id };
}

const list = (filters: StateFilters) => admin.listJobIds(db, { status: "queued", ...filters });

test("lists filter by payload and by the time of the enqueue", async () => {
  const { ada, bob } = await addInvoices();
  const hourAgo = new Date(Date.now() - 3_600_000);
  expect(await list({ payload: ADA })).toEqual([ada]);
  expect(await list({ where: "customer.id=2" })).toEqual([bob]);
  expect(await list({ enqueuedUntil: hourAgo })).toEqual([ada]);
  expect(await list({ enqueuedSince: hourAgo })).toEqual([bob]);
});

test.for(["where=customer.id%3D1", "enqueuedSince=3h&enqueuedUntil=40m"])(
  "the dashboard filters by %s",
  async (filter) => {
    const { ada, bob } = await addInvoices();
    const dashboard = createDashboard({
      queue,
      db,
      basePath: "/q",
      showPayloads: true,
      authorize: () => true,
    });
    const url = `https://app.example/q/jobs?status=queued&${filter}`;
    // Relative times redirect to absolute ones.
    const location = (await dashboard(new Request(url))).headers.get("location") ?? url;
    const page = await (await dashboard(new Request(new URL(location, url)))).text();
    expect(page).toContain(`jobs/${ada}`);
    expect(page).not.toContain(`jobs/${bob}`);
  },
);

test("a bulk command filters by the time of the enqueue", async () => {
  const { bob } = await addInvoices();
  const line = "cancel --status queued --enqueued-since 3h --enqueued-until 40m --yes";
  expect(await run(line)).toMatchObject({ code: 0 });
  expect(await list({})).toEqual([bob]);
});

test("cancel finds a child by its payload, and includes its parent", async () => {
  const other = await queue.enqueueNow(db, "invoice", BOB);
  const parent = await queue.enqueueNow(db, "mail", 7);
  await using worker = createWorker({
    queue,
    db,
    only: ["mail"],
    instrumentation: fixture.spy.listener,
    handlers: { ...handlers, mail: async ({ step }) => void (await step.job("invoice", ADA)) },
  });
  await worker.start();
  await fixture.spy.next("job.waits");
  await worker.stop();
  const line = "cancel --status queued --where customer.id=1 --with-parents --yes";
  expect(await run(line)).toMatchObject({ code: 0 });
  expect(await admin.getJob(db, parent.id)).toMatchObject({ status: "cancelled" });
  expect(await list({})).toEqual([other.id]);
});

test("variables choose a command's tables", async () => {
  const { output } = await run("sql", "DRIZZLE_QUEUE_SCHEMA=staging\nDRIZZLE_QUEUE_PREFIX=bg_");
  expect(output).toContain('"staging"."bg_jobs"');
});

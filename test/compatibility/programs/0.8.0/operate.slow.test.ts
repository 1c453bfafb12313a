import { execFile } from "node:child_process";
import process from "node:process";
import { promisify } from "node:util";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, expect, test } from "vitest";
import { getCliPath } from "../../../cli/command-line.js";
import { openFixture } from "../../../support/fixture.js";
import { handlers, queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

// Two tenants have a retrying job, and one of them has a new job too.
const acme = await queue.enqueueNow(db, "sync", "acme");
const globex = await queue.enqueueNow(db, "sync", "globex");
await createDrain({
  queue,
  db,
  instrumentation: fixture.spy.listener,
  maxDuration: { minutes: 1 },
  handlers: { ...handlers, sync: (): Promise<void> => Promise.reject(new Error("No answer.")) },
}).now();
await queue.enqueueNow(db, "sync", "acme");

async function run(line: string) {
  const args = [await getCliPath(), ...line.split(" "), "--url", fixture.url, "--json"];
  return JSON.parse((await promisify(execFile)(process.execPath, args)).stdout);
}

test("the retry groups of status have their tenants and their start", async () => {
  const [{ tenants, firstAt }] = (await run("status")).retrying;
  expect(tenants).toEqual([
    { tenant: "acme", jobs: 1 },
    { tenant: "globex", jobs: 1 },
  ]);
  expect(Date.parse(firstAt)).not.toBeNaN();
});

test("the filters tags, retrying and error combine", async () => {
  const [{ error }] = (await run("status")).retrying;
  const filter = { tags: { tenant: "acme" }, retrying: true, error } as const;
  expect(await createAdmin({ queue }).listJobIds(db, filter)).toEqual([acme.id]);
  const { jobs } = await run(`jobs --tag tenant=acme --retrying --error ${error}`);
  expect(jobs).toMatchObject([{ id: acme.id }]);
});

test("a dry run has a preview", async () => {
  const { preview } = await run("cancel --tag tenant=acme --retrying --dry-run");
  expect(preview).toMatchObject([
    {
      kind: "selected",
      label: expect.any(String),
      ids: [acme.id],
      names: [["sync", 1]],
      tenants: [["acme", 1]],
    },
  ]);
});

test("the dashboard's search redirects a filter to its list", async () => {
  const dashboard = createDashboard({ queue, db, basePath: "/q", authorize: () => true });
  const url = "https://app.example/q/search?q=queued+sync+acme";
  const location = (await dashboard(new Request(url))).headers.get("location") ?? "/missing";
  const page = await (await dashboard(new Request(new URL(location, url)))).text();
  expect(page).toContain(`jobs/${acme.id}`);
  expect(page).not.toContain(`jobs/${globex.id}`);
});

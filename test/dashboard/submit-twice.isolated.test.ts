/** Submits every form twice in Chromium, and counts the actions that were reported. */
import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard, type DashboardOptions, nodeListener } from "drizzle-queue/dashboard";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs } from "drizzle-queue/testing";
import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { OPT_IN_ACTIONS } from "../../src/dashboard/request.js";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { openFixture } from "../support/fixture.js";
import { insertMixedJobs } from "../support/mixed-jobs.js";
import { browse, crawl } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
let actions = 0;
const payload = z.string();
const queue = createQueue({
  jobs: {
    flow: defineJob({ payload }),
    report: defineJob({ payload, queue: "paused" }),
  },
  limits: { default: { running: 5 } },
  messages: { approved: payload },
  instrumentation: {
    event({ type }) {
      if (type === "admin.action") actions += 1;
    },
  },
});
const yearly = { job: "report", cron: "0 0 1 1 *", payload: "x" } as const;
const schedules = { active: yearly, paused: yearly };
const options = {
  queue,
  db,
  schedules,
  showPayloads: true,
  allow: OPT_IN_ACTIONS as DashboardOptions["allow"],
};
// A new dashboard answers each request, so nothing can be remembered outside the database.
const answer = (request: Request): Promise<Response> =>
  createDashboard({ ...options, basePath: "/", authorize: () => true })(request);
const server = createServer(nodeListener(answer));
const TABLES = ["jobs", "steps", "processed_keys", "controls", "limits", "schedules"];
let browser: Browser | undefined;
let page: Page;
let origin: string;
/** The body of the last POST. */
let sent = "";

beforeAll(async () => {
  const admin = createAdmin({ queue });
  await admin.pauseQueue(db, "paused");
  for (const kind of ["fails", "waits", "parent"]) await queue.enqueueNow(db, "flow", kind);
  await drainJobs({
    queue,
    db,
    handlers: {
      report: () => {},
      async flow({ payload: kind, step }) {
        await step("first", () => 1);
        if (kind === "waits") await step.waitFor("approved", "7");
        if (kind === "parent") await step.job("report", "child");
        throw new FailJob("no paper");
      },
    },
  });
  await admin.pauseJobs(db, "report");
  await insertMixedJobs(fixture, { id: "101" }, ["delayed"]);
  await insertMixedJobs(fixture, { id: "102", holds_key: "true", ordering_key: "'ada'" }, [
    "failedFirst",
  ]);
  await insertMixedJobs(fixture, { id: "103", idempotency_key: "'gone'" }, ["cancelled"]);
  await admin.deleteJob(db, 103);
  await fixture.rows(
    "insert into queue_limits (queue, of_queue, limit_key, held_until) values ('x', 'default', '', now() + interval '1 hour')",
  );
  await admin.setLimit(db, { queue: "default" }, { running: 1 });
  await using scheduler = createScheduler({ queue, db, schedules });
  await scheduler.start();
  await admin.pauseSchedule(db, "paused");
  for (const table of TABLES)
    await fixture.rows(`create table saved_${table} as table queue_${table}`);
  await once(server.listen(0, "127.0.0.1"), "listening");
  origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  if (chromiumPath === undefined) return;
  browser = await openBrowser();
  page = await browser.newPage();
  await page.addInitScript('sessionStorage.setItem("live", "off")');
  page.on("request", (request) => {
    sent = request.postData() ?? sent;
  });
});
afterAll(async () => {
  await browser?.close();
  server.closeAllConnections();
  server.close();
  await fixture.close();
});

/** Undoes an action, as when a job fails again, so that repeating it would have an effect. */
async function restore(): Promise<void> {
  await fixture.rows(
    TABLES.map(
      (table) =>
        `delete from queue_${table}; insert into queue_${table} overriding system value table saved_${table};`,
    ).join(""),
  );
}
beforeEach(restore);

const BULK_FORMS = ["run-now", "cancel", "requeue"].flatMap((action) =>
  ["", ":shown", ":all"].map(
    (scope) =>
      [action + scope, `/jobs?status=${action === "requeue" ? "failed" : "queued"}`, true] as const,
  ),
);
type Form = readonly [actionOrRoute: string, path: string, confirms?: boolean];
/** These set a state, so a repeat is judged by that state, and leaves no receipt. */
const STATE_FORMS: readonly Form[] = [
  ["cancel-with-children", "/jobs/3"],
  ["reschedule", "/jobs/101"],
  ["skip", "/jobs/102"],
  ["pause-queue", "/"],
  ["resume-queue", "/"],
  ["pause-jobs", "/jobs/1"],
  ["resume-jobs", "/"],
  ["clear-throttle", "/limits"],
  ["reset-limit", "/limits"],
  ["set-throttle", "/limits?change=default"],
  ["set-limit", "/limits?change=default"],
  ["pause-schedule", "/schedules"],
  ["resume-schedule", "/schedules"],
];
const FORMS: readonly Form[] = [
  ...BULK_FORMS,
  ["requeue:alike", "/", true],
  ["requeue-force:shown", "/jobs?told=handled-1.ids-1"],
  ["requeue", "/jobs/1"],
  ["requeue-from", "/jobs/1", true],
  ["requeue-from-start", "/jobs/1", true],
  ["delete", "/jobs/1", true],
  ["run-now", "/jobs/101"],
  ["free-key", "/jobs/103", true],
  ["run-schedule", "/schedules", true],
  ["enqueue", "/enqueue?name=report"],
  ["send", "/send?job=2&message=approved&key=7"],
  ["edit-payload", "/edit-payload?job=1&name=flow"],
  ["edit-payload", "/edit-payload?job=101&name=report&waiting=1"],
];

test("the list of forms has every form that a page renders or the source names", async () => {
  const found = new Set(OPT_IN_ACTIONS);
  for (const [path, { body }] of await crawl(browse(fixture, options)))
    for (const [form] of body.matchAll(/<form [^>]*method="post".*?<\/form>/gs)) {
      const names = form.match(/(?<=name="action" value=")[^"]+/g) ?? [
        path.replaceAll(/^\/|\?.*/g, ""),
      ];
      for (const name of names) found.add(name);
    }
  const folder = new URL("../../src/dashboard/", import.meta.url);
  for (const file of readdirSync(folder, { recursive: true, encoding: "utf8" }).filter((name) =>
    name.endsWith(".ts"),
  ))
    for (const [name] of readFileSync(new URL(file, folder), "utf8").matchAll(
      /(?<=\bbutton\(")[^"]+/g,
    ))
      found.add(name);
  expect(found).toEqual(new Set([...FORMS, ...STATE_FORMS].map(([name]) => name)));
});

async function navigate(act: () => Promise<unknown>): Promise<void> {
  await Promise.all([page.waitForEvent("load"), act()]);
}

/** Fills in a form, and double-clicks each button. Returns the resulting notice. */
async function submit(action: string, confirms: boolean): Promise<string | null> {
  await page.evaluate(`
    for (const details of document.querySelectorAll("details")) details.open = true;
    for (const input of document.querySelectorAll("[name=job], [value=keep]")) input.checked = true;
    for (const field of document.querySelectorAll("[name=for], [name=running]")) field.value = "300";
    for (const field of document.querySelectorAll("[name=runAt]")) field.value = "2090-01-01 10:00";
    for (const field of document.querySelectorAll("textarea")) field.value = '"typed"';`);
  const buttons = [
    `button[value="${action}"], .json-form button`,
    ...(confirms ? ["button[name=confirmed]"] : []),
  ];
  for (const button of buttons)
    await navigate(() => page.locator(button).first().dblclick({ force: true }));
  return page.getByRole("status").textContent();
}

test.skipIf(chromiumPath === undefined).for(FORMS)(
  "in Chromium, %s on %s acts once",
  async ([action, path, confirms = false]) => {
    actions = 0;
    await page.goto(origin + path);
    expect(await submit(action, confirms)).not.toContain("already submitted");
    expect(actions).toBe(1);
    await restore();

    // What a browser without JavaScript sends for the second click.
    const again = await answer(
      new Request(origin + path, { method: "POST", headers: { origin }, body: sent }),
    );
    expect(again.headers.get("location")).toContain("told=repeated");
    // "Requeue anyway" is part of a notice, which is shown only once.
    if (!path.includes("told=")) {
      await navigate(() => page.evaluate(`setTimeout(() => history.go(${confirms ? -2 : -1}))`));
      await submit(action, confirms);
    }
    expect(actions).toBe(1);
  },
);

test.skipIf(chromiumPath === undefined).for(STATE_FORMS)(
  "in Chromium, %s on %s acts once, and again only if it has been undone",
  async ([action, path]) => {
    actions = 0;
    await page.goto(origin + path);
    await submit(action, false);
    const repeat = () =>
      answer(new Request(origin + path, { method: "POST", headers: { origin }, body: sent }));
    expect([(await repeat()).status, actions]).toEqual([409, 1]);
    await restore();
    expect([(await repeat()).status, actions]).toEqual([303, 2]);
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, a reload repeats no action, but the page can repeat it on purpose",
  async () => {
    await page.goto(`${origin}/jobs?status=queued`);
    actions = 0;
    await submit("run-now:all", true);
    await submit("run-now:all", true);
    await page.reload();
    expect(actions).toBe(2);
  },
);

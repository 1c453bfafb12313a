/** In Chromium: two operators act on what both have seen, and the database is cut under one. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import { drainJobs } from "drizzle-queue/testing";
import pg from "pg";
import type { Browser, Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { openFixture } from "../support/fixture.js";
import { drizzle } from "../support/matrix/node-postgres-drizzle.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { cutAfterWrites } from "./cut-writes.js";
import { insertFinished } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
const proxy = await createTcpProxy(fixture.url);
const pool = new pg.Pool({ connectionString: proxy.url }).on("error", () => {});
pool.on("connect", (client) => client.on("error", () => {}));

const payload = z.unknown();
const queue = createQueue({
  jobs: {
    report: defineJob({ payload }),
    sleeps: defineJob({ payload }),
    review: defineJob({ payload, result: z.array(z.string()) }),
  },
  limits: { default: { running: 5, starts: { count: 100, per: { seconds: 60 } } } },
  messages: { approved: z.string() },
});
const admin = createAdmin({ queue });
const dashboard = createDashboard({
  queue,
  db: drizzle({ client: pool }),
  basePath: "/",
  authorize: () => true,
  allow: ["send", "set-limit"],
});
const server = createServer(nodeListener(dashboard));
let browser: Browser | undefined;
let ada: Page;
let bob: Page;

beforeAll(async () => {
  await once(server.listen(0, "127.0.0.1"), "listening");
  if (chromiumPath === undefined) return;
  const baseURL = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  browser = await openBrowser();
  ada = await browser.newPage({ baseURL, timezoneId: "Asia/Tokyo" });
  bob = await browser.newPage({ baseURL, timezoneId: "America/Los_Angeles" });
  for (const page of [ada, bob]) await page.addInitScript('sessionStorage.setItem("live", "off")');
});
afterEach(async () => {
  repair();
  await fixture.clear();
});
afterAll(async () => {
  await browser?.close();
  server.closeAllConnections();
  server.close();
  await pool.end();
  await proxy.close();
  await fixture.close();
});

function repair(): void {
  proxy.intercept(undefined);
  proxy.resume();
}

const work = () =>
  drainJobs({
    queue,
    db,
    handlers: {
      report: () => {},
      async sleeps({ step }) {
        await step.sleep("first", { days: 1 });
        await step.sleep("second", { days: 1 });
      },
      review: async ({ step }) => [
        await step.waitFor("approved", "7", { as: "round 1" }),
        await step.waitFor("approved", "7", { as: "round 2" }),
      ],
    },
  });

async function openForBoth(path: string): Promise<void> {
  await Promise.all([ada.goto(path), bob.goto(path)]);
}

/** Clicks a button or a link, and returns the text of the next page. */
async function click(
  page: Page,
  name: string,
  role: "button" | "link" = "button",
): Promise<string> {
  const target = page.getByRole("main").getByRole(role, { name }).first();
  await Promise.all([page.waitForEvent("load"), target.click()]);
  return page.getByRole("main").innerText();
}

const countJobs = (condition: string) =>
  fixture.rows(`select count(*)::int as jobs from queue_jobs where ${condition}`);

describe.skipIf(chromiumPath === undefined)("in Chromium", () => {
  test("a second operator does not end the next sleep", async () => {
    const { id } = await queue.enqueueNow(db, "sleeps", {});
    await work();
    await openForBoth(`/jobs/${id}`);
    expect(await click(ada, "End the sleep early")).toMatch(/^Due now/);
    await work();
    expect(await click(bob, "End the sleep early")).toContain("another sleep, in the step second");
    await work();
    expect((await admin.getJob(db, id))?.status).toBe("queued");
  });

  test("of two operators who send at once, one answers the wait", async () => {
    const { id } = await queue.enqueueNow(db, "review", {});
    await work();
    await openForBoth(`/jobs/${id}`);
    for (const page of [ada, bob]) {
      await click(page, "Send approved", "link");
      await page.getByLabel("Value").fill('"yes"');
    }
    const texts = await Promise.all([click(ada, "Send"), click(bob, "Send")]);
    expect(texts.toSorted()).toEqual([
      expect.stringMatching(/^Message sent/),
      expect.stringContaining("has already been sent"),
    ]);
    await work();
    expect((await admin.getJob(db, id))?.status).toBe("queued");
  });

  test("an operator does not undo another's change of a limit", async () => {
    onTestFinished(async () => void (await admin.setLimit(db, { queue: "default" }, null)));
    await openForBoth("/limits");
    for (const page of [ada, bob]) await click(page, "Change", "link");
    await bob.getByLabel("Starts per period").fill("10");
    expect(await click(bob, "Change limit")).toMatch(/^Limit changed/);
    await ada.getByLabel("Jobs at once", { exact: true }).fill("3");
    expect(await click(ada, "Change limit")).toContain("the override has changed");
    expect(await admin.listOverrides(db)).toEqual([
      { queue: "default", limitKey: null, limit: { starts: { count: 10, perMs: 60_000 } } },
    ]);
  });

  test("two operators who confirm one requeue run no job twice", async () => {
    await insertFinished(fixture, "failed", 3);
    await openForBoth("/jobs?status=failed");
    for (const page of [ada, bob]) await click(page, "Requeue: all failed jobs");
    expect(await click(ada, "Requeue 3 jobs")).toMatch(/^3 requeued/);
    await fixture.rows(
      "update queue_jobs set status = 'failed', outcome = 'failed', finished_at = clock_timestamp()",
    );
    expect(await click(bob, "Requeue 3 jobs")).toMatch(/^3 left alone: changed since/);
    expect(await countJobs("status = 'failed'")).toEqual([{ jobs: 3 }]);
  });

  test("a requeue whose database is cut says so, and can be finished", async () => {
    await insertFinished(fixture, "failed", 2_100);
    await ada.goto("/jobs?status=failed");
    await click(ada, "Requeue: all failed jobs");
    cutAfterWrites(proxy, 2);
    expect(await click(ada, "Requeue 2,100 jobs")).toContain(
      "It had changed 1,000 jobs, and its last statement may have changed more",
    );
    expect(await countJobs("status = 'queued'")).toEqual([{ jobs: 2_000 }]);
    repair();
    await fixture.rows(
      "update queue_jobs set status = 'failed', outcome = 'failed', finished_at = clock_timestamp() where id = (select min(id) from queue_jobs)",
    );
    expect(await click(ada, "Change the remaining jobs")).toMatch(/^100 requeued.* left alone/);
    expect(await countJobs("status = 'queued'")).toEqual([{ jobs: 2_099 }]);
  });
});

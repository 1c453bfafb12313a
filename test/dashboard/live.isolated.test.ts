import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import type { Page } from "playwright-core";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { createGate, openFixture } from "../support/fixture.js";
import { insertFinished, queue } from "./fixture.js";

const fixture = await openFixture();
/** What stands between the browser and the dashboard. A test may replace it. */
let proxy: (request: Request) => Promise<Response>;
const dashboard = createDashboard({
  queue,
  db: fixture.db,
  basePath: "/",
  authorize: () => true,
  allow: ["set-limit"],
});
const server = createServer(nodeListener((request) => proxy(request))).listen(0, "127.0.0.1");
await once(server, "listening");
const browser = chromiumPath === undefined ? undefined : await openBrowser();

beforeEach(async () => {
  proxy = dashboard;
  await fixture.clear();
  await insertFinished(fixture, "failed", 3);
});
afterAll(async () => {
  await browser?.close();
  server.closeAllConnections();
  server.close();
  await fixture.close();
});

/** Opens a page with Live ticked, whose clock moves only when it is told to. */
async function openLive(path: string): Promise<Page> {
  if (browser === undefined) throw new Error("Chromium did not start.");
  const page = await browser.newPage();
  onTestFinished(() => page.close());
  page.setDefaultTimeout(10_000);
  await page.clock.install({ time: 0 });
  await page.clock.pauseAt(60_000);
  await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}${path}`);
  await page.getByLabel("Live").check();
  return page;
}

const isWarning = (page: Page): Promise<boolean> => page.getByText("Not live since").isVisible();

/** Lets ten seconds pass, and waits until a refresh has removed a marker. */
async function expectRefresh(page: Page): Promise<void> {
  await page.evaluate('document.querySelector("main").append(document.createElement("hr"))');
  await page.clock.runFor(10_000);
  await page.locator("main > hr").waitFor({ state: "detached" });
  expect(await isWarning(page)).toBe(false);
}

const waitForWarning = (page: Page, reason: string): Promise<void> =>
  page.getByText(new RegExp(`^Not live since 00:01:\\d\\d UTC: ${reason}`)).waitFor();

const insertWorker = (id: string) =>
  fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ($1, '{default}', '{report}', 1000)",
    [id],
  );

describe.skipIf(browser === undefined)("in Chromium, a live page", () => {
  test("refreshes with open folds and a focused field, and keeps them", async () => {
    const page = await openLive("/jobs?status=failed");
    for (const summary of await page.locator("summary").all()) await summary.click();
    const folds = await page.locator("details[open]").count();
    const field = page.getByLabel("Search jobs");
    await field.fill("half a wo");
    const [id] = await insertFinished(fixture, "failed", 1);
    await expectRefresh(page);
    expect(await page.locator(`#job-${id}`).count()).toBe(1);
    expect(await page.locator("details[open]").count()).toBe(folds);
    expect(await field.and(page.locator(":focus")).inputValue()).toBe("half a wo");
  });

  test("keeps a fold with its row, when other rows appear", async () => {
    await insertWorker("m");
    const page = await openLive("/workers");
    await page.getByText("Job names").click();
    await Promise.all(["a", "z"].map(insertWorker));
    await expectRefresh(page);
    expect(await page.locator("tr:has(details[open]) code").allTextContents()).toEqual(["m"]);
  });

  test("takes the focus from a button that would now act on other jobs", async () => {
    const page = await openLive("/jobs?status=failed");
    await page.getByText("More", { exact: true }).click();
    await page.getByRole("button", { name: "all jobs shown" }).focus();
    await expectRefresh(page);
    expect(await page.locator("button:focus").count()).toBe(1);
    await insertFinished(fixture, "failed", 1);
    await expectRefresh(page);
    expect(await page.locator("button:focus").count()).toBe(0);
  });

  test.for([
    ["jobs are selected", (on: boolean) => `document.querySelector("[name=job]").checked = ${on}`],
    [
      "text is selected",
      (on: boolean) =>
        `getSelection().${on ? 'selectAllChildren(document.querySelector("h1"))' : "empty()"}`,
    ],
    [
      "the tab is hidden",
      (on: boolean) =>
        `Object.defineProperty(document, "hidden", { value: ${on}, configurable: true })`,
    ],
  ] as const)("says that it pauses while %s, and then resumes", async ([reason, set]) => {
    const page = await openLive("/jobs?status=failed");
    await page.evaluate(`${set(true)}; document.dispatchEvent(new Event("change"))`);
    await page.clock.runFor(30_000);
    await waitForWarning(page, reason);
    await page.evaluate(`${set(false)}; document.dispatchEvent(new Event("change"))`);
    await page.clock.runFor(1);
    await expect.poll(() => isWarning(page), { timeout: 10_000 }).toBe(false);
  });

  test.for([
    ["the server answers 503", 503],
    ["reload, and sign in", 302],
    ["reload, and sign in", 401],
  ] as const)("says '%s' after a status of %i, and recovers", async ([reason, status]) => {
    const page = await openLive("/jobs?status=failed");
    proxy = async () => new Response("No", { status, headers: { location: "/sign-in" } });
    await page.clock.runFor(10_000);
    await waitForWarning(page, reason);
    expect(await page.locator("tr[id^=job]").count()).toBe(3);
    proxy = dashboard;
    await expectRefresh(page);
  });

  test("says that the network is down, and recovers", async () => {
    const page = await openLive("/");
    await page.context().setOffline(true);
    await page.clock.runFor(10_000);
    await waitForWarning(page, "the server does not answer");
    expect(await page.locator(".figures").isVisible()).toBe(true);
    await page.context().setOffline(false);
    await expectRefresh(page);
  });

  test("says that a refresh is slow, until it arrives", async () => {
    const page = await openLive("/");
    const gate = createGate();
    onTestFinished(gate.open);
    proxy = (request) => gate.opened.then(() => dashboard(request));
    await page.clock.runFor(15_000);
    await waitForWarning(page, "waiting for the server");
    gate.open();
    await expect.poll(() => isWarning(page), { timeout: 10_000 }).toBe(false);
  });

  test.for([
    [9_000, false],
    [58_000, true],
  ] as const)("dates a shared reading of %i ms ago by its start", async ([ageMs, warns]) => {
    const page = await openLive("/");
    proxy = async (request) => {
      const body = await (await dashboard(request)).text();
      return new Response(body.replace(/(?<=data-age-ms=")\d+/, String(ageMs)));
    };
    await page.clock.runFor(10_000);
    await page.locator(`[data-age-ms="${ageMs}"]`).waitFor({ state: "attached" });
    await page.clock.runFor(9_000);
    expect(await page.getByText("Not live since 00:00:12 UTC").isVisible()).toBe(warns);
    expect(await isWarning(page)).toBe(warns);
  });

  test("keeps an action's result and its follow-up until they are dismissed", async () => {
    const page = await openLive("/?told=requeued-2.handled-1.ids-7");
    const kept = page.getByRole("status").or(page.getByRole("button", { name: "Requeue anyway" }));
    await expectRefresh(page);
    expect(await kept.count()).toBe(2);
    await Promise.all([page.waitForEvent("load"), page.getByLabel("Dismiss").click()]);
    await expectRefresh(page);
    expect(await kept.count()).toBe(0);
  });

  test("keeps the error of an action, and no longer claims to be live", async () => {
    const page = await openLive("/");
    await page.evaluate('document.querySelector("[value=pause-queue]").value = "unknown"');
    await Promise.all([page.waitForEvent("load"), page.locator("[value=unknown]").click()]);
    expect(await page.getByLabel("Live").isVisible()).toBe(false);
    await page.clock.runFor(60_000);
    expect(await page.locator("h1").textContent()).toBe("Invalid request");
  });

  test("has its style, script and icons under a proxy's default-src 'self'", async () => {
    const loaded: string[] = [];
    proxy = async (request) => {
      const response = await dashboard(request);
      response.headers.append("content-security-policy", "default-src 'self'");
      loaded.push(`${response.status} ${request.url.split("/").at(-1)}`);
      return response;
    };
    const page = await openLive("/");
    await expectRefresh(page);
    expect(await page.evaluate('getComputedStyle(document.querySelector("header")).display')).toBe(
      "flex",
    );
    await page.getByRole("link", { name: /^report #/ }).click();
    await expect.poll(() => loaded).toEqual(expect.arrayContaining(["200 logo", "200 failed"]));
  });
});

/** In Chromium with its back-forward cache, which restores even a page that forbids storing it. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import type { Page } from "playwright-core";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { listStateActions, queue, resetState, type StateAction } from "./state-actions.js";

const fixture = await openFixture();
const dashboard = createDashboard({
  queue,
  db: fixture.db,
  basePath: "/",
  authorize: () => true,
  allow: ["set-limit", "reschedule"],
});
let isDown = false;
const answer = async (request: Request): Promise<Response> =>
  isDown ? new Response("No", { status: 503 }) : dashboard(request);
const server = createServer(nodeListener(answer)).listen(0, "127.0.0.1");
await once(server, "listening");
const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
const browser =
  chromiumPath === undefined ? undefined : await openBrowser({ hasBackForwardCache: true });

beforeEach(() => {
  isDown = false;
  return resetState(fixture);
});
afterAll(async () => {
  await browser?.close();
  server.closeAllConnections();
  server.close();
  await fixture.close();
});

async function open(path: string): Promise<Page> {
  if (browser === undefined) throw new Error("Chromium did not start.");
  const page = await browser.newPage();
  onTestFinished(() => page.close());
  await page.addInitScript(`
    sessionStorage.setItem("live", "off");
    addEventListener("pageshow", ({ persisted }) => (window.shown = persisted ? "restored" : "loaded"));
    addEventListener("pagehide", () => (window.shown = undefined));`);
  await page.goto(origin + path);
  return page;
}

/** Playwright's own waits expect a load, which a restored page does not have. */
const waitInPage = (page: Page, condition: string): Promise<unknown> =>
  waitUntil(condition, () => page.evaluate<boolean>(condition).catch(() => false));

const readMain = (page: Page): Promise<string> =>
  page.evaluate('document.querySelector("main").innerText');

/** Submits the page's last form with this action, and returns the text of the next page. */
async function submit(page: Page, action: string, typed: StateAction["typed"] = {}) {
  await page.evaluate(`{
    const button = [...document.querySelectorAll('button[value="${action}"]')].at(-1);
    for (const [name, value] of Object.entries(${JSON.stringify(typed)})) button.form[name].value = value;
    window.shown = undefined;
    button.click();
  }`);
  await waitInPage(page, 'window.shown === "loaded"');
  return readMain(page);
}

/** Fails unless the page comes from the cache. */
async function goBack(page: Page, steps = 1): Promise<void> {
  await page.evaluate(`window.shown = undefined; setTimeout(() => history.go(-${steps}))`);
  await waitInPage(page, "window.shown !== undefined");
  expect(await page.evaluate("window.shown")).toBe("restored");
}

const waitUntilCurrent = (page: Page) =>
  waitInPage(page, 'document.querySelector("#not-live p").hidden');

describe.skipIf(browser === undefined)("in Chromium, after Back", () => {
  test.for(listStateActions(fixture))(
    "$action of $title acts again, once it has been undone",
    async ({ path, action, typed, arrange, hasActed }) => {
      await arrange();
      const page = await open(path);
      const result = (await submit(page, action, typed)).split("\n")[0];
      await arrange();
      await goBack(page);
      await waitUntilCurrent(page);
      expect((await submit(page, action, typed)).split("\n")[0]).toBe(result);
      expect(await hasActed()).toBe(true);
    },
  );

  test("a page shows the present state, and not its earlier result or a shared reading", async () => {
    const page = await open("/all-queues");
    expect(await submit(page, "pause-queue")).toMatch(/^Paused/);
    await dashboard(new Request(`${origin}/all-queues`, { headers: { "x-live-refresh": "1" } }));
    await submit(page, "resume-queue");
    await goBack(page);
    await waitUntilCurrent(page);
    expect(await readMain(page)).not.toMatch(/paused|Resume/i);
  });

  test("a finished job's page, which is never live, shows the present state too", async () => {
    await createAdmin({ queue }).cancel(fixture.db, 1);
    const page = await open("/jobs/1");
    await submit(page, "requeue");
    await goBack(page);
    await waitUntilCurrent(page);
    expect(await readMain(page)).not.toContain("cancelled");
  });

  test("the limit form states the limit that it has just set", async () => {
    const page = await open("/limits?change=pay&key=acme");
    await submit(page, "set-limit", { running: "4" });
    await goBack(page);
    await waitUntilCurrent(page);
    expect(await readMain(page)).toContain("It is now 4 at once");
  });

  test("a page that cannot refresh shows its age, and its button does nothing", async () => {
    const page = await open("/all-queues");
    await submit(page, "pause-queue");
    await submit(page, "resume-queue");
    isDown = true;
    await goBack(page);
    await waitInPage(page, "/Not live since .*answers 503/.test(document.body.innerText)");
    isDown = false;
    await createAdmin({ queue }).pauseQueue(fixture.db, "pay");
    expect(await submit(page, "resume-queue")).toContain("Nothing was done");
  });

  test("a form that starts work says that its repeat has done nothing", async () => {
    const page = await open("/jobs/1");
    await submit(page, "run-now");
    await createAdmin({ queue }).reschedule(fixture.db, 1, { delay: { days: 1 } });
    await goBack(page);
    await waitUntilCurrent(page);
    expect(await submit(page, "run-now")).toMatch(/^Nothing was done, because this form was/);
  });
});

test.skipIf(browser === undefined)(
  "in Chromium, the second of two tabs does not undo the first one's limit of a key",
  async () => {
    const tabs = [await open("/limits"), await open("/limits")] as const;
    for (const page of tabs) {
      await page.getByLabel("Limit key").fill("acme ");
      await page.getByRole("button", { name: "Choose key" }).click();
      await page.getByText("It is now 2 at once").waitFor();
    }
    expect(await submit(tabs[0], "set-limit", { running: "50" })).toMatch(/^Limit changed/);
    expect(await submit(tabs[1], "set-limit", { running: "10" })).toContain(
      "the override has changed to 50 at once",
    );
  },
);

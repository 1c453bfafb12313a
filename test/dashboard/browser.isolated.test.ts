import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import type { Browser, Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { tagColumns } from "../../src/row/insert.js";
import { insertFinished, queue } from "../dashboard/fixture.js";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { insertRun } from "../support/long-run.js";

let fixture: Fixture;
let server: Server;
let browser: Browser;
let origin: string;
/** How many statements the dashboard has sent. */
let statementCount = 0;

beforeAll(async () => {
  fixture = await openFixture();
  const db = {
    execute(query: never) {
      statementCount += 1;
      return fixture.db.execute(query);
    },
    selectDistinctOn: () => undefined,
  };
  const dashboard = createDashboard({
    queue,
    db,
    basePath: "/",
    authorize: () => true,
    showPayloads: true,
    allow: ["enqueue"],
    name: "Acme billing service",
    environment: "production",
  });
  server = createServer(nodeListener(dashboard)).listen(0, "127.0.0.1");
  await once(server, "listening");
  origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  if (chromiumPath !== undefined) browser = await openBrowser();
});
afterEach(() => fixture.clear());
afterAll(async () => {
  await browser?.close();
  server.closeAllConnections();
  server.close();
  await fixture.close();
});

/**
 * Opens a page, and fails the test on any console message, such as a Content Security Policy
 * violation.
 */
async function openPage(
  path: string,
  options: Parameters<Browser["newPage"]>[0] = {},
): Promise<Page> {
  const page = await browser.newPage(options);
  page.on("console", (message) => {
    throw new Error(`The browser says: ${message.text()}`);
  });
  await page.goto(origin + path);
  return page;
}

test.skipIf(chromiumPath === undefined)(
  "in Chromium, a button requeues a whole failure group",
  async () => {
    await insertFinished(fixture, "failed", 7);
    const page = await openPage("/");
    await page.getByRole("button", { name: "Requeue 7 jobs that failed with this error" }).click();
    await page.getByRole("button", { name: "Requeue 7 jobs", exact: true }).click();
    expect(await page.getByRole("status").textContent()).toBe("7 requeued.");
    const [remaining] = await fixture.rows(
      "select count(*)::int as failed from queue_jobs where status = 'failed'",
    );
    expect(remaining).toEqual({ failed: 0 });
    await page.close();
  },
);

/** Simulates the tab moving to the background or foreground. */
const setHidden = (page: Page, isHidden: boolean): Promise<unknown> =>
  page.evaluate(`
    Object.defineProperty(document, "hidden", { value: ${isHidden}, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));`);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, an auto-refreshing page causes at most 162 SQL statements a minute, and none while hidden",
  async () => {
    await insertFinished(fixture, "failed", 3);
    const page = await browser.newPage();
    // Freeze the clock except for `runFor`, because a slow response would lengthen the refresh
    // interval.
    await page.clock.install({ time: 0 });
    await page.clock.pauseAt(60_000);
    await page.goto(origin);
    await page.getByLabel("Live").check();
    const refreshed = () => page.waitForResponse((each) => new URL(each.url()).pathname === "/");
    const before = statementCount;
    for (let passed = 0; passed < 60; passed += 10) {
      // Add a marker element. Its removal shows that the page has refreshed.
      await page.evaluate('document.querySelector("main").append(document.createElement("hr"))');
      await page.clock.runFor(10_000);
      await page.locator("main > hr").waitFor({ state: "detached" });
    }
    const sent = statementCount - before;
    expect(sent).toBeGreaterThan(6);
    // 27 per refresh, of which half are those of `listProblems`.
    expect(sent).toBeLessThanOrEqual(162);

    await setHidden(page, true);
    await page.clock.runFor(3_600_000);
    expect(statementCount - before).toBe(sent);

    const nextRefresh = refreshed();
    await setHidden(page, false);
    await page.clock.runFor(1);
    await nextRefresh;
    expect(statementCount - before).toBeGreaterThan(sent);
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined).each([
  ["light", 1_280],
  ["dark", 380],
] as const)(
  "in Chromium, charts render in %s mode at %i px without horizontal overflow",
  async (colorScheme, width) => {
    await fixture.rows(
      `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     values (1, date_trunc('minute', now() - interval '5 minutes'), 'default', $1, 7, 1, 2, '{7}', '{0, 7}')`,
      ["report".repeat(20)],
    );
    const page = await openPage("/", { colorScheme, viewport: { width, height: 800 } });
    const layout = (await page.evaluate(`({
    width: document.querySelector("svg.chart").viewBox.baseVal.width,
    fits: document.documentElement.scrollWidth <= innerWidth,
    bars: ["done", "failed", "retried"].map((kind) => {
      const bar = document.querySelector(".chart ." + kind);
      const { top, bottom } = bar.getBoundingClientRect();
      return { isSeen: bottom - top >= 1, top, color: getComputedStyle(bar).fill };
    }),
  })`)) as {
      width: number;
      fits: boolean;
      bars: { isSeen: boolean; top: number; color: string }[];
    };
    expect(layout).toMatchObject({ width: 600, fits: true });
    expect(layout.bars.map(({ isSeen }) => isSeen)).toEqual([true, true, true]);
    expect(layout.bars.map(({ top }) => top)).toEqual(
      layout.bars.map(({ top }) => top).toSorted((a, b) => a - b),
    );
    expect(new Set(layout.bars.map(({ color }) => color)).size).toBe(3);
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, the job page auto-refreshes and preserves expanded rows, focus and scroll position",
  async () => {
    const id = await insertRun(fixture.pool, { steps: 50, waits: 1, children: 20 });
    const page = await openPage(`/jobs/${id}`, { viewport: { width: 380, height: 600 } });
    const row = page.locator("summary", { hasText: "step 30" });
    await row.click();
    const getRowY = async () => (await row.boundingBox())?.y;
    const before = await getRowY();
    // Add so many steps that the expanded row would normally be collapsed.
    await fixture.rows(
      `insert into queue_steps (job_id, kind, name, position, started_at, ended_at)
       select $1, 'step', 'later ' || n, 100 + n, now(), now() from generate_series(1, 50) as n`,
      [id],
    );
    await page.getByText("later 50").waitFor();
    expect(await page.getByText("more steps").count()).toBeGreaterThan(0);
    expect(
      await page.evaluate(`({
      focused: document.activeElement.textContent,
      isOpen: document.activeElement.parentElement.open,
      fits: document.documentElement.scrollWidth <= innerWidth,
    })`),
    ).toEqual({ focused: expect.stringContaining("step 30"), isOpen: true, fits: true });
    expect(await getRowY()).toBeCloseTo(Number(before), -1);
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, an auto-refresh never moves keyboard focus to a button with a different action",
  async () => {
    const [job] = await fixture.rows<{ id: number }>(
      "insert into queue_jobs (queue, name, payload, available_at) values ('default', 'report', '{}', now() + interval '9 seconds') returning id::int",
    );
    const page = await openPage(`/jobs/${job?.id}`);
    const runNow = page.getByRole("button", { name: "Run now" });
    await runNow.focus();
    await fixture.rows("update queue_jobs set available_at = now()");
    await runNow.waitFor({ state: "detached" });
    expect(await page.locator("button:focus").allTextContents()).toEqual([]);
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, a job selected during a refresh stays selected",
  async () => {
    await insertFinished(fixture, "failed", 3);
    const page = await browser.newPage();
    await page.clock.install({ time: 0 });
    await page.clock.pauseAt(60_000);
    await page.goto(`${origin}/jobs?status=failed`);
    await page.getByLabel("Live").check();
    const box = page.getByLabel("Select job").first();
    const chosen = await box.getAttribute("value");
    await page.route("**/jobs?*", async (route) => {
      await box.check();
      await fixture.rows("delete from queue_jobs where id = $1", [chosen]);
      await route.continue();
    });
    // The page's script removes this class when a refresh completes.
    await page.evaluate('document.querySelector("#live").classList.add("lost")');
    await page.clock.runFor(10_000);
    await page.locator("#live:not(.lost)").waitFor();
    expect(await page.locator("main input:checked").getAttribute("value")).toBe(chosen);
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, the job page refreshes less often after repeated slow responses, but not after one",
  async () => {
    const id = await insertRun(fixture.pool, { steps: 1, waits: 1, children: 1 });
    const page = await browser.newPage();
    await page.clock.install({ time: 0 });
    await page.clock.pauseAt(60_000);
    await page.goto(`${origin}/jobs/${id}`);
    await page.route("**/jobs/*", async (route) => {
      await page.clock.runFor(600);
      await route.continue();
    });
    const nextRefreshDelay = async (ms: number): Promise<number> => {
      // The page's script removes this class when a refresh completes.
      await page.evaluate('document.querySelector("#live").classList.add("lost")');
      await page.clock.runFor(ms);
      await page.locator("#live:not(.lost)").waitFor();
      return Number(await page.evaluate("dueMs - performance.now()"));
    };
    expect(await nextRefreshDelay(1_000)).toBeCloseTo(1_000, -2);
    expect(await nextRefreshDelay(1_000)).toBeCloseTo(3_000, -2);
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, the enqueue form is never live, and keeps rejected text exactly",
  async () => {
    // Not `openPage`, because Chromium logs the 400 response to the console.
    const page = await browser.newPage();
    await page.goto(origin);
    await page.getByLabel("Live").check();
    await page.getByRole("link", { name: "Definitions" }).click();
    await page.getByRole("link", { name: "Enqueue report" }).click();
    const typed = '\n {"a": "</textarea>&amp;\u200Fé",\n';
    await page.getByLabel("Payload").fill(typed);
    await page.getByRole("button", { name: "Enqueue" }).click();
    expect(await page.getByRole("alert").textContent()).toContain("Payload is not valid JSON");
    await page.waitForLoadState();
    expect(await page.getByLabel("Live").isChecked()).toBe(false);
    expect(await page.getByLabel("Payload").inputValue()).toBe(typed);
    await page.getByLabel("Payload").fill("{}");
    await page.getByRole("button", { name: "Enqueue" }).click();
    expect(await page.getByRole("status").textContent()).toBe("Enqueued.");
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, the navigation fits on one line at 1366 pixels",
  async () => {
    const page = await openPage("/", { viewport: { width: 1366, height: 768 } });
    const links = page.getByRole("navigation", { name: "Pages" }).getByRole("link");
    const [first, last] = [await links.first().boundingBox(), await links.last().boundingBox()];
    expect(Number(last?.y) - Number(first?.y)).toBe(0);
    await page.close();
  },
);

/** Inserts failed jobs and waiting workflows, in which every text is too long for its place. */
async function insertWordyJobs(): Promise<void> {
  const { tags, tag_hashes } = tagColumns(`'{"tenant":"acme","order":"${"7".repeat(90)}"}'`);
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, idempotency_key, last_error, tags, tag_hashes, status, outcome, finished_at, available_at, waits_for)
     select repeat('q', 90), repeat('n', 90), jsonb_build_object('text', repeat('p', 200)), repeat('k', 90) || status || n,
       repeat(chr(103 + n), 300), ${tags}, ${tag_hashes}, status, outcome, at, now() + interval '3 days', waits_for
     from generate_series(1, 15) as n,
       (values ('failed', 'failed', now(), null), ('queued', null, null, 'children')) as job (status, outcome, at, waits_for)`,
  );
}

test.skipIf(chromiumPath === undefined)(
  "in Chromium, a list shows eight jobs on a laptop, and never scrolls sideways",
  async () => {
    await insertWordyJobs();
    const page = await openPage("/schedules");
    for (const path of [
      "/jobs?status=failed&q=tenant:acme+since:2h",
      "/jobs?status=queued",
      "/recent",
    ]) {
      await page.setViewportSize({ width: 1366, height: 768 });
      await page.goto(origin + path);
      const spare = await page.evaluate(`
        (document.querySelector(".job-rows + .actions")?.getBoundingClientRect().top ?? innerHeight) -
          document.querySelectorAll("tr[id^=job]")[7].getBoundingClientRect().bottom`);
      expect(spare, path).toBeGreaterThanOrEqual(0);
      await page.evaluate(
        'document.querySelectorAll("details").forEach((each) => (each.open = true))',
      );
      for (const width of [1366, 768, 320]) {
        await page.setViewportSize({ width, height: 768 });
        expect(await page.evaluate("document.documentElement.scrollWidth"), path).toBe(width);
      }
    }
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, the search and its chips work without JavaScript",
  async () => {
    await insertWordyJobs();
    await insertFinished(fixture, "failed", 2);
    const page = await openPage("/jobs", { javaScriptEnabled: false });
    await page.getByLabel("Search jobs").fill("status:failed tenant:acme");
    await page.keyboard.press("Enter");
    await page.getByText("All matching (15)").waitFor();
    await page.getByRole("link", { name: "tenant:acme" }).click();
    expect(await page.locator(".total").textContent()).toContain("17 in total");
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, a live refresh keeps the counts, and does not repeat them",
  async () => {
    await insertFinished(fixture, "failed", 2);
    const page = await openPage("/recent");
    const refresh = page.waitForResponse(/recent/);
    const [id] = await insertFinished(fixture, "failed", 1);
    expect(await (await refresh).text()).toContain("Failed <span></span>");
    await page.locator(`#job-${id}`).waitFor();
    expect(await page.getByLabel("States").textContent()).toContain("Failed 2");
    await page.close();
  },
);

test.skipIf(chromiumPath === undefined)(
  "in Chromium, Measure turns Live on, and a refresh a minute later shows the trend",
  async () => {
    vi.useFakeTimers({ toFake: ["Date"], shouldAdvanceTime: true });
    onTestFinished(() => void vi.useRealTimers());
    await fixture.rows(
      "insert into queue_jobs (queue, name, payload) select 'mails', 'mail', '{}' from generate_series(1, 600)",
    );
    const page = await openPage("/", { viewport: { width: 1_366, height: 768 } });
    await fixture.rows("delete from queue_jobs where id in (select id from queue_jobs limit 300)");
    vi.setSystemTime(Date.now() + 120_000);
    await page.getByRole("link", { name: "Measure" }).click();
    await page.getByText(/−\d+ a minute empty in about \d+ min at this rate/).waitFor();
    expect(await page.getByLabel("Live").isChecked()).toBe(true);
    expect(page.url()).toBe(`${origin}/`);
  },
);

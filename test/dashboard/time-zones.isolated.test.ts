import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import type { Browser } from "playwright-core";
import { beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { openFixture } from "../support/fixture.js";
import { queue } from "./fixture.js";

const LOOKALIKE = '<time datetime="2020-01-04T20:00Z">2020-01-04 20:00:00 UTC</time>';

describe.skipIf(chromiumPath === undefined)("in Chromium", () => {
  let browser: Browser;
  beforeAll(async () => {
    browser = await openBrowser();
    return () => browser.close();
  });

  /** Job 1 has failed, and job 2 is due in the second pass of an hour that Berlin repeats. */
  async function open(timezoneId: string, path: string, javaScriptEnabled = true) {
    const fixture = await openFixture();
    onTestFinished(() => fixture.close());
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, created_at, finished_at, last_error)
       values ('default', 'report', to_jsonb($1::text), 'failed', 'failed', '2020-01-04 20:00Z', '2020-01-04 20:00Z', $1)`,
      [LOOKALIKE],
    );
    await fixture.rows(`insert into queue_jobs (queue, name, payload, available_at)
      values ('mails', 'mail', '{}', '2090-10-29 01:30Z')`);
    const dashboard = createDashboard({
      queue,
      db: fixture.db,
      basePath: "/",
      authorize: () => true,
      allow: ["reschedule"],
      showPayloads: true,
    });
    const server = createServer(nodeListener(dashboard)).listen(0, "127.0.0.1");
    await once(server, "listening");
    const baseURL = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const page = await browser.newPage({ timezoneId, baseURL, javaScriptEnabled });
    onTestFinished(async () => {
      await page.close();
      await server[Symbol.asyncDispose]();
    });
    await page.goto(path);
    return { fixture, page, text: () => page.locator("main").innerText() };
  }

  test.for([
    ["Asia/Kolkata", "2020-01-05 01:30:00 +05:30", "5 Jan 01:30 +05:30"],
    ["America/St_Johns", "2020-01-04 16:30:00 -03:30", "4 Jan 16:30 -03:30"],
  ] as const)("times are shown in %s until the switch says UTC", async ([zone, long, short]) => {
    const { page, text } = await open(zone, "/jobs?status=failed&groups=0");
    expect(await text()).toContain(short);
    await page.goto("/jobs/1");
    expect(await text()).toContain(`Enqueued\n${long}`);
    expect(await page.locator("#payload pre").innerText()).toBe(JSON.stringify(LOOKALIKE));

    await page.getByLabel("Time zone").selectOption("UTC");
    expect(await text()).toContain("Enqueued\n2020-01-04 20:00:00 UTC");
    await page.reload();
    expect(await text()).toContain("Enqueued\n2020-01-04 20:00:00 UTC");
    await page
      .getByLabel("Time zone")
      .selectOption(await page.locator("#zone option").first().getAttribute("value"));
    expect(await text()).toContain(`Enqueued\n${long}`);
  });

  test("the explanation of a wait is shown in the zone", async () => {
    const { page } = await open("America/Chicago", "/jobs/2");
    expect(await page.locator(".remark time").innerText()).toBe("2090-10-28 20:30:00 -05:00");
  });

  test.for([undefined, "Etc/Unknown"])("a browser whose zone is %s gets UTC", async (timeZone) => {
    const { page, text } = await open("Asia/Kolkata", "/");
    await page.addInitScript(
      `Intl.DateTimeFormat.prototype.resolvedOptions = () => (${JSON.stringify({ timeZone })})`,
    );
    await page.goto("/jobs/1");
    expect(await text()).toContain("Enqueued\n2020-01-04 20:00:00 UTC");
    expect(await page.getByLabel("Time zone").isVisible()).toBe(false);
  });

  test("without JavaScript, times are shown and read in UTC", async () => {
    const { page, text } = await open("Asia/Kolkata", "/jobs?status=failed", false);
    expect(await page.getByLabel("Time zone").isVisible()).toBe(false);
    await page.getByText("Filters").click();
    await page.getByLabel("Enqueued since (UTC)").fill("2020-01-04 20:00");
    await page.keyboard.press("Enter");
    await page.waitForURL(/enqueuedSince/);
    expect(await text()).toContain('enqueuedSince:"2020-01-04 20:00:00 UTC"');
  });

  test("a filter keeps the instant of a URL, and reads a typed time in the zone", async () => {
    const { page, text } = await open("Europe/Berlin", "/jobs?since=2020-01-04+19:00:00.5");
    expect(await text()).toContain('since:"2020-01-04 20:00:00.500 +01:00"');
    await page.getByText("Filters").click();
    await page.getByLabel("Enqueued until (Berlin)").fill("2020-07-01 02:00");
    await page.getByLabel("Enqueued since (Berlin)").fill("soon");
    await page.keyboard.press("Enter");
    await page.getByRole("alert").waitFor();
    await page.getByLabel("Enqueued since").fill("");
    await page.keyboard.press("Enter");
    await page.waitForURL(/UTC/);
    expect([...new URL(page.url()).searchParams].filter(([, value]) => value !== "")).toEqual([
      ["status", "failed"],
      ["since", "2020-01-04 19:00:00.500 UTC"],
      ["enqueuedUntil", "2020-07-01 00:00:00 UTC"],
    ]);
  });

  test("the header's search reads a time in the zone, and so does its suggestion", async () => {
    const { page } = await open("Asia/Kolkata", "/");
    const since = () => new URL(page.url()).searchParams.get("since");
    await page.getByLabel("Search all jobs").fill("name:Report since:2020-01-05");
    await page.keyboard.press("Enter");
    await page.waitForURL(/name=Report/);
    expect(since()).toBe("2020-01-04 18:30:00 UTC");
    await page.getByRole("link", { name: /^name:report since:/ }).click();
    await page.waitForURL(/name=report/);
    expect(since()).toBe("2020-01-04 18:30:00 UTC");
  });

  test("a due time keeps its instant in a repeated hour, and takes its new date's offset", async () => {
    const { fixture, page } = await open("Europe/Berlin", "/jobs/2");
    const field = page.getByLabel("New due time (Berlin)");
    const reschedule = async (shown: string, typed: string, expected: string) => {
      await page.locator("#reschedule summary").click();
      expect(await field.inputValue()).toBe(shown);
      await field.fill(typed);
      await Promise.all([page.waitForEvent("load"), field.press("Enter")]);
      expect(await fixture.job(2)).toMatchObject({ availableMs: Date.parse(expected) });
    };
    await reschedule("2090-10-29 02:30:00 +01:00", "2090-10-29 02:31 +01:00", "2090-10-29T01:31Z");
    await reschedule("2090-10-29 02:31:00 +01:00", "2090-07-01 09:00", "2090-07-01T07:00Z");
    await reschedule("2090-07-01 09:00:00", "2090-12-01 09:00:00", "2090-12-01T08:00Z");
  });

  test.for([
    ["Asia/Tokyo", "America/Lima", "2090-07-01 10:00", "2090-07-01T01:00Z"],
    ["America/Phoenix", "America/Los_Angeles", "2090-12-01 10:00", "2090-12-01T17:00Z"],
    ["UTC", "+00:00", "2090-12-01 10:00", "2090-12-01T10:00Z"],
    ["Asia/Kolkata", "+05:30", "2090-12-01", "2090-11-30T18:30Z"],
    ["Europe/Berlin", "Mars/Olympus", "2090-03-26 01:59", "2090-03-26T00:59Z"],
    ["Europe/Berlin", "Mars/Olympus", "2090-03-26 02:30", "2090-03-26T01:30Z"],
    ["Europe/Berlin", "Mars/Olympus", "2090-3-26T3", "2090-03-26T01:00Z"],
    ["America/St_Johns", "Mars/Olympus", "2090-11-05 01:59", "2090-11-05T04:29Z"],
    ["America/St_Johns", "Mars/Olympus", "2090-11-05 02:00", "2090-11-05T05:30Z"],
  ] as const)(
    "with the rules of %s under the name %s, every form reads %s as %s",
    async ([rules, timeZone, typed, instant]) => {
      const { fixture, page } = await open(rules, "/");
      await page.addInitScript(
        `Intl.DateTimeFormat.prototype.resolvedOptions = () => (${JSON.stringify({ timeZone })})`,
      );
      const submit = async (path: string, fold: string, field: string, text: string) => {
        await page.goto(path);
        if (fold !== "") await page.getByText(fold, { exact: true }).click();
        await page.getByLabel(field).fill(text);
        await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
        return Date.parse(new URL(page.url()).searchParams.get("enqueuedSince") ?? "");
      };
      const term = `enqueuedSince:"${typed}"`;
      expect(await submit("/", "", "Search all jobs", term)).toBe(Date.parse(instant));
      expect(await submit("/jobs", "Filters", "Enqueued since", typed)).toBe(Date.parse(instant));
      await submit("/jobs/2", "Reschedule", "New due time", typed);
      expect(await fixture.job(2)).toMatchObject({ availableMs: Date.parse(instant) });
    },
  );

  test.for(["Asia/Kolkata", "America/St_Johns"])(
    "in %s, a shown time finds its job",
    async (zone) => {
      const { page } = await open(zone, "/jobs/1");
      const shown = await page.locator(".chief time").innerText();
      for (const text of [shown, shown.slice(0, 16)]) {
        await page.getByLabel("Search all jobs").fill(text);
        await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
        await page.getByRole("link", { name: /^enqueuedSince/ }).click();
        await page.waitForURL(/enqueuedSince/);
        expect(await page.locator("[id^=job-] a small").allInnerTexts()).toEqual(["#1"]);

        // The chips show the zone's times, and mean the same when they are pasted back.
        const [list, chips] = [page.url(), await page.locator(".chip").allInnerTexts()];
        expect(chips.join()).not.toContain("UTC");
        expect(await page.getByLabel("Search jobs").inputValue()).toBe(`${chips.join(" ")} `);
        await page.goto("/");
        await page.getByLabel("Search all jobs").fill(chips.join(" "));
        await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
        expect(page.url()).toBe(list);
        await page.goto("/");
      }
    },
  );

  test("a live refresh leaves an unchanged time alone, and shows a new one in the zone", async () => {
    const { fixture, page, text } = await open("Asia/Kolkata", "/");
    await page.clock.install();
    await page.goto("/jobs/2");
    const enqueued = await page.evaluateHandle('document.querySelector(".chief time").firstChild');
    await fixture.rows("update queue_jobs set available_at = '2090-12-31 20:00Z' where id = 2");
    await page.clock.runFor(10_000);
    await expect.poll(text).toContain("2091-01-01 01:30:00 +05:30");
    expect(await page.locator("[name=runAt]").inputValue()).toBe("2091-01-01 01:30:00");
    expect(await (await enqueued.getProperty("isConnected")).jsonValue()).toBe(true);
  });

  test("charts follow the zone, except for days, which are cut and labelled in UTC", async () => {
    const { fixture, page, text } = await open("Pacific/Marquesas", "/");
    await fixture.rows(`insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
      values (1, date_trunc('minute', now()), 'default', 'report', 1, 0, 0, '{}', '{}')`);
    const tooltips = page.locator(".chart").first().locator("title");
    const expected = async (options: Intl.DateTimeFormatOptions): Promise<RegExp[]> => {
      const times = await tooltips.locator("time").all();
      const instants = await Promise.all(times.map((time) => time.getAttribute("datetime")));
      const format = new Intl.DateTimeFormat("en-GB", { weekday: "short", ...options });
      return instants.map(
        (at) => new RegExp(`^${format.format(new Date(at ?? "")).replace(",", "")}`),
      );
    };

    await page.goto("/activity?period=day&queue=default&name=report");
    const hours = await expected({
      timeZone: "Pacific/Marquesas",
      hour: "2-digit",
      minute: "2-digit",
    });
    expect(hours).toHaveLength(24);
    expect(await tooltips.allTextContents()).toEqual(
      hours.map((hour) => expect.stringMatching(hour)),
    );
    expect(await text()).toContain("Time (Marquesas)");
    expect(await text()).not.toContain("UTC");

    await page.goto("/activity?period=week&queue=default&name=report");
    const days = await expected({ timeZone: "UTC", day: "numeric" });
    expect(days).toHaveLength(7);
    expect(await tooltips.allTextContents()).toEqual(days.map((day) => expect.stringMatching(day)));
    expect(await text()).toContain("Time (UTC)");
  });

  test("appended search results have tooltips in the zone", async () => {
    const { page } = await open("Asia/Kolkata", "/search?q=datetime");
    const time = page.locator("#mentions tbody time").first();
    expect(await time.getAttribute("title")).toBe("2020-01-05 01:30:00 +05:30");
  });
});

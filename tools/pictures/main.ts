/**
 * Takes screenshots of the dashboard with Chromium, while real jobs run. The timelines come
 * from the app in this folder, and all other pages from the shop in tools/shop.
 *
 *     npm run docs:screenshots                   the manual's screenshots, into docs/pictures
 *     npm run docs:screenshots -- FOLDER [WORD]  all pages on a laptop and a phone, light and dark
 *     npm run docs:screenshots -- --serve PORT   serves the timelines until Ctrl+C
 *
 * WORD is a regular expression that filters the screenshots by name.
 */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { createDashboard, type Dashboard, nodeListener } from "drizzle-queue/dashboard";
import * as queueSchema from "drizzle-queue/schema";
import type { BrowserContextOptions, Page } from "playwright-core";
import { openExample } from "../../examples/support/open-example.js";
import { openBrowser } from "../../test/support/browser.js";
import { DASHBOARD_OPTIONS } from "../shop/dashboard.js";
import { findLandmarks } from "../shop/database.js";
import { fillShop } from "../shop/fill.js";
import { runLive } from "../shop/worker.js";
import { queue } from "./app.js";
import { runDemoApp } from "./fill.js";

const DISPLAY_MODES = {
  light: { colorScheme: "light", viewport: { width: 1_366, height: 768 } },
  dark: { colorScheme: "dark", viewport: { width: 1_366, height: 768 } },
  phone: { colorScheme: "light", viewport: { width: 380, height: 720 } },
  "phone-dark": { colorScheme: "dark", viewport: { width: 380, height: 720 } },
} as const satisfies Record<string, BrowserContextOptions>;

/** The manual's screenshots, with the height at which each is cropped. */
const MANUAL_SCREENSHOTS: Readonly<Record<string, number>> = {
  "run-light": 846,
  "run-dark": 846,
  "overview-light": 768,
};

const { values, positionals } = parseArgs({
  options: { serve: { type: "string" } },
  allowPositionals: true,
});
const [folder, word = ""] = positionals;

/** The addresses of pages, by the name of their screenshots. */
type Pages = Readonly<Record<string, string>>;

const isWanted = (picture: string): boolean =>
  folder === undefined ? picture in MANUAL_SCREENSHOTS : new RegExp(word).test(picture);

const isAnyWanted = (pages: object): boolean =>
  Object.keys(pages).some((name) =>
    Object.keys(DISPLAY_MODES).some((mode) => isWanted(`${name}-${mode}`)),
  );

const REPORT_PAGES = {
  run: "running",
  "run-waiting": "waiting",
  "run-failed": "failed",
  "run-done": "done",
} as const;

/** `{waiting}` stands for the id of a mail that waits behind a rate limit, `{counts}` for earlier counts. */
const SHOP_PAGES: Pages = {
  overview: "?counts={counts}",
  queues: "all-queues",
  workers: "workers",
  limits: "limits",
  "activity-all": "activity?period=day",
  recent: "recent",
  queued: "jobs?status=queued",
  running: "jobs?status=running",
  failed: "jobs?status=failed",
  "limit-key": "jobs?status=queued&queue=webhooks&limitKey=umbrella",
  "tenant-failed": "jobs?status=failed&tag=tenant=globex",
  "tenant-retrying": "jobs?retrying=true&tag=tenant=initech",
  search: "search?q=pat@example.com",
  "behind-limit": "jobs/{waiting}",
  definitions: "definitions",
  schedules: "schedules",
  activity: "activity?period=week&queue=reports&name=buildReport",
};

if (values.serve !== undefined || isAnyWanted(REPORT_PAGES)) await showReports();
if (isAnyWanted(SHOP_PAGES)) await showShop();

async function showReports(): Promise<void> {
  await using example = await openExample(queueSchema);
  const { db } = example;
  await using scene = await runDemoApp(db);
  const dashboard = createDashboard({
    queue,
    db,
    basePath: "/",
    authorize: () => true,
    showPayloads: true,
    allow: ["enqueue"],
    name: "Briefly",
    environment: "production",
  });
  const pages = Object.entries(REPORT_PAGES).map(([name, state]) => [
    name,
    `jobs/${scene.reports.get(state)}`,
  ]);
  await show(dashboard, Object.fromEntries(pages));
}

async function showShop(): Promise<void> {
  await using example = await openExample({});
  const { db } = example;
  await fillShop(db, { jobs: 300_000 });
  const waiting = String((await findLandmarks(db)).get("mail behind a rate limit"));
  await using _workers = await runLive(db);
  const dashboard = createDashboard({ ...DASHBOARD_OPTIONS, db });
  // Count the backlogs as a live tab does, until the workers have reported a whole minute.
  let counts = "";
  for (let reading = 0; reading < 5; reading++) {
    const response = await dashboard(new Request(`http://127.0.0.1/?counts=${counts}`));
    counts = /data-counts="([^"]*)"/.exec(await response.text())?.[1] ?? "";
    await sleep(30_000);
  }
  const pages = Object.entries(SHOP_PAGES).map(([name, address]) => [
    name,
    address.replace("{waiting}", waiting).replace("{counts}", counts),
  ]);
  await show(dashboard, Object.fromEntries(pages));
}

/** Takes the wanted screenshots of the pages, or serves them if `--serve` is given. */
async function show(dashboard: Dashboard, pages: Pages): Promise<void> {
  const server = createServer(nodeListener(dashboard))
    .listen(Number(values.serve ?? 0), "127.0.0.1")
    .unref();
  await once(server, "listening");
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  if (values.serve !== undefined) {
    process.stdout.write(`Serving ${origin}/ from process ${process.pid}. Press Ctrl+C to stop.\n`);
    await once(server, "close");
  }
  await using browser = await openBrowser();
  for (const [mode, options] of Object.entries(DISPLAY_MODES)) {
    const page = await browser.newPage({ ...options, baseURL: origin });
    await takeScreenshots(page, pages, mode, options.viewport.width);
  }
}

async function takeScreenshots(
  page: Page,
  pages: Pages,
  mode: string,
  width: number,
): Promise<void> {
  for (const [name, address] of Object.entries(pages)) {
    const picture = `${name}-${mode}`;
    if (!isWanted(picture)) continue;
    await page.goto(`/${address}`);
    // Resize the viewport to the page, or sticky bars would appear in the middle of the image.
    const wholeHeight = Number(await page.evaluate("document.body.scrollHeight"));
    const maxHeight = folder === undefined ? MANUAL_SCREENSHOTS[picture] : undefined;
    await page.setViewportSize({ width, height: Math.min(wholeHeight, maxHeight ?? wholeHeight) });
    const path = join(folder ?? "docs/pictures", `${picture}.png`);
    await page.screenshot({ path });
    const isTooWide = Number(await page.evaluate("document.documentElement.scrollWidth")) > width;
    process.stdout.write(`${path}${isTooWide ? ": wider than its window" : ""}\n`);
  }
}

/**
 * Takes screenshots of the dashboard with Chromium, while a demo app runs real jobs.
 *
 *     npm run docs:screenshots                   the manual's screenshots, into docs/pictures
 *     npm run docs:screenshots -- FOLDER [WORD]  all pages on a laptop and a phone, light and dark
 *     npm run docs:screenshots -- --serve PORT   serves the dashboard until Ctrl+C
 *
 * WORD is a regular expression that filters the screenshots by name.
 */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import * as queueSchema from "drizzle-queue/schema";
import type { BrowserContextOptions, Page } from "playwright-core";
import { openExample } from "../../examples/support/open-example.js";
import { openBrowser } from "../../test/support/browser.js";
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
  "overview-light": 1_200,
};

const { values, positionals } = parseArgs({
  options: { serve: { type: "string" } },
  allowPositionals: true,
});
const [folder, word = ""] = positionals;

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
const server = createServer(nodeListener(dashboard))
  .listen(Number(values.serve ?? 0), "127.0.0.1")
  .unref();
await once(server, "listening");
const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;

const pages = {
  run: `jobs/${scene.reports.get("running")}`,
  "run-waiting": `jobs/${scene.reports.get("waiting")}`,
  "run-failed": `jobs/${scene.reports.get("failed")}`,
  "run-done": `jobs/${scene.reports.get("done")}`,
  overview: "",
  "activity-all": "activity?period=day",
  recent: "recent",
  queued: "jobs?status=queued",
  running: "jobs?status=running",
  failed: "jobs?status=failed",
  "limit-key": "jobs?status=queued&queue=sync&limitKey=initech",
  "tenant-failed": "jobs?status=failed&tag=tenant=globex",
  "tenant-retrying": "jobs?retrying=true&tag=tenant=globex",
  definitions: "definitions",
  schedules: "schedules",
  activity: "activity?period=day&queue=mail&name=send-email",
};

const isWanted = (picture: string): boolean =>
  folder === undefined ? picture in MANUAL_SCREENSHOTS : new RegExp(word).test(picture);

if (values.serve === undefined) {
  await using browser = await openBrowser();
  for (const [mode, options] of Object.entries(DISPLAY_MODES))
    await takeScreenshots(await browser.newPage(options), mode, options.viewport.width);
} else {
  process.stdout.write(`Serving ${origin}/ from process ${process.pid}. Press Ctrl+C to stop.\n`);
  await once(server, "close");
}

async function takeScreenshots(page: Page, mode: string, width: number): Promise<void> {
  for (const [name, address] of Object.entries(pages)) {
    const picture = `${name}-${mode}`;
    if (!isWanted(picture)) continue;
    await page.goto(`${origin}/${address}`);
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

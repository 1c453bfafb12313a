import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import { afterAll, expect, test } from "vitest";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { openFixture } from "../support/fixture.js";
import { insertRun } from "../support/long-run.js";
import { queue } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
const server = createServer(
  nodeListener(createDashboard({ queue, db, basePath: "/", authorize: () => true })),
);
afterAll(async () => {
  server.closeAllConnections();
  server.close();
  await fixture.close();
});

/** The names and errors that are cut off or too narrow to read, and whether the page scrolls. */
const FIND_FAULTS = `[
  ...[...document.querySelectorAll(".what, .what > :first-child, .why, .sentence")]
    .filter((each) => each.checkVisibility())
    .filter((each) => each.scrollWidth > each.clientWidth + 1 || (each.innerText.length > 40 && each.offsetWidth < 120))
    .map((each) => each.innerText),
  ...(document.documentElement.scrollWidth > innerWidth ? ["scrolls sideways"] : []),
]`;

test.skipIf(chromiumPath === undefined)(
  "in Chromium, long step names and errors can be read at every width",
  async () => {
    const id = await insertRun(fixture.pool, { steps: 2, waits: 1, children: 60 });
    await fixture.rows(
      `update queue_steps set name = name || ' of the invoice ' || repeat('https://example.com/', 5);
       update queue_jobs set last_error = repeat('Error: no stamp. ', 15) where status = 'failed'`,
    );
    await createAdmin({ queue }).cancel(db, id);
    await once(server.listen(0, "127.0.0.1"), "listening");
    await using browser = await openBrowser();
    const page = await browser.newPage();
    const check = async (): Promise<void> => {
      for (const width of [390, 667, 768, 1_280]) {
        await page.setViewportSize({ width, height: 900 });
        expect([width, await page.evaluate(FIND_FAULTS)]).toEqual([width, []]);
      }
    };
    await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/jobs/${id}`);
    await page.evaluate(
      `for (const row of document.querySelectorAll(".run details")) row.open = true`,
    );
    await check();
    await page.getByRole("button", { name: "Requeue from start" }).click();
    await page.getByRole("heading", { name: "Confirm requeue" }).waitFor();
    await check();
  },
  120_000,
);

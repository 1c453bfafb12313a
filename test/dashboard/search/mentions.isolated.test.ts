/** How far the page's script takes the search for mentions. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import { expect, onTestFinished, test, vi } from "vitest";
import { chromiumPath, openBrowser } from "../../support/browser.js";
import { openFixture } from "../../support/fixture.js";
import { queue } from "../fixture.js";

test.skipIf(chromiumPath === undefined)(
  "in Chromium, a search continues by itself unless a key matches, and survives an error and Back",
  async () => {
    const fixture = await openFixture();
    onTestFinished(() => fixture.close());
    await fixture.rows(`insert into queue_jobs (queue, name, payload)
      select 'default', 'mail', case when n % 10000 = 0 then '"ORD-7"' else '{}' end::jsonb from generate_series(1, 25000) as n`);
    // Each scan seems to take a second, so that a response has only one.
    let skippedMs = 0;
    let isFailing = false;
    const now = performance.now.bind(performance);
    const clock = vi.spyOn(performance, "now").mockImplementation(() => now() + skippedMs);
    onTestFinished(() => clock.mockRestore());
    const query = fixture.pool.query.bind(fixture.pool) as (...args: unknown[]) => unknown;
    vi.spyOn(fixture.pool, "query").mockImplementation((...args: unknown[]) => {
      if (!JSON.stringify(args[0]).includes("scan_jobs")) return query(...args);
      skippedMs += 1_000;
      return isFailing
        ? query("set local statement_timeout = 1; select pg_sleep(9)")
        : query(...args);
    });
    const options = { queue, db: fixture.db, basePath: "/", showPayloads: true };
    const dashboard = createDashboard({ ...options, authorize: () => true });
    await using server = createServer(nodeListener(dashboard)).listen(0, "127.0.0.1");
    await once(server, "listening");
    await using browser = await openBrowser();
    const page = await browser.newPage();
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/search?q=`;
    const readRows = () => page.locator("tbody a > small").allTextContents();

    await page.goto(`${url}ord-7`);
    await page.getByText("Searched back to the oldest job.").waitFor();
    expect(await readRows()).toEqual(["#20000", "#10000"]);

    await page.goto(`${url}7`);
    await page.getByText("Searched back to the oldest job.").waitFor();
    expect(await readRows()).toEqual(["#7", "#20000", "#10000"]);

    await fixture.rows("update queue_jobs set idempotency_key = 'ord' where id = 7");
    await page.goto(`${url}ord`);
    await page.getByText("Search further").waitFor();
    expect(await readRows()).toEqual(["#7", "#20000"]);

    isFailing = true;
    await page.getByText("Search further").click();
    await page.getByText("Try again").waitFor();
    expect(await page.locator(".reach").textContent()).toMatch(/jobs enqueued .*timed out/);
    await page.evaluate("refresh()");
    expect(await readRows()).toEqual(["#7", "#20000"]);

    isFailing = false;
    await page.getByText("Try again").click();
    await page.getByText("Searched back to the oldest job.").waitFor();
    expect(await readRows()).toEqual(["#7", "#20000", "#10000"]);

    await page.getByText("#10000").click();
    await page.waitForURL(/jobs\/10000/);
    await page.goBack();
    await page.getByText("Searched back to the oldest job.").waitFor({ timeout: 10_000 });
    expect(await readRows()).toEqual(["#7", "#20000", "#10000"]);
  },
);

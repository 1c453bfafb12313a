import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import { expect, onTestFinished, test } from "vitest";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { openFixture } from "../support/fixture.js";
import { queue } from "./fixture.js";

test.skipIf(chromiumPath === undefined)(
  "a live refresh keeps a typed due time, and the form still detects a colleague's change",
  async () => {
    const fixture = await openFixture();
    onTestFinished(() => fixture.close());
    await fixture.rows(`insert into queue_jobs (queue, name, payload, available_at)
      values ('default', 'mail', '{}', now() + interval '30 minutes')`);
    const dashboard = createDashboard({
      queue,
      db: fixture.db,
      basePath: "/",
      authorize: () => true,
      allow: ["reschedule"],
    });
    await using server = createServer(nodeListener(dashboard)).listen(0, "127.0.0.1");
    await once(server, "listening");
    await using browser = await openBrowser();
    const page = await browser.newPage();
    await page.clock.install({ time: 0 });
    await page.clock.pauseAt(60_000);
    await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/jobs/1`);
    await page.locator("#reschedule summary").click();
    const field = page.getByLabel("New due time");
    await field.fill("2090-01-01 10:00");
    await field.blur();

    await fixture.rows("update queue_jobs set available_at = available_at + interval '1 minute'");
    // The marker's removal shows that the page has refreshed.
    await page.evaluate('document.querySelector("main").append(document.createElement("hr"))');
    await page.clock.runFor(60_000);
    await page.locator("main > hr").waitFor({ state: "detached" });

    expect(await field.inputValue()).toBe("2090-01-01 10:00");
    await page.getByRole("button", { name: "Set due time" }).click();
    expect(await page.getByRole("alert").textContent()).toContain("the due time has changed");
  },
);

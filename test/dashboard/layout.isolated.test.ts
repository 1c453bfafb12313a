import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { tagColumns } from "../../src/row/insert.js";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { openFixture } from "../support/fixture.js";
import { insertRun } from "../support/long-run.js";
import { queue } from "./fixture.js";
import { FIND_LAYOUT_FAULTS } from "./layout-faults.js";

const fixture = await openFixture();
const { tags, tag_hashes } = tagColumns(`'{"tenant":"umbrella-corporation"}'`);
await fixture.rows(`
  insert into queue_jobs (queue, name, payload, idempotency_key, tags, tag_hashes, status, outcome, finished_at, started_at, created_at, available_at, waits_for, attempts, last_error)
  select 'default', 'report', '{"to":"pat@example.com","orderId":8812}', 'receipt-' || status || n, ${tags}, ${tag_hashes}, status, outcome, at,
    at - interval '150 milliseconds', now() - interval '3 days 175 milliseconds', now() + interval '1 hour', waits_for, 2,
    'EENVELOPE: Cannot send mail, all recipients were rejected by ' || chr(103 + n % 3)
  from (values ('failed', 'failed', now() - interval '3 days', null), ('queued', null, null, 'retry')) as job (status, outcome, at, waits_for),
    generate_series(1, 30) as n order by status;
  insert into queue_jobs (queue, name, payload, available_at)
  select 'notifications', 'sendNewsletter', '{}', now() - interval '100 minutes' from generate_series(1, 1234);
  insert into queue_workers (id, queues, names, poll_interval_ms) values ('web-1.eu-central-1:4711:c375cd172d80', '{default}', '{report}', 1000);
  insert into queue_schedules (name, last_due_at, next_due_at, last_job_id, cron, time_zone)
  values ('purge-sessions', '2020-01-01 00:00:00.123Z', now() + interval '1 hour', 1, '*/5 * * * *', 'America/Argentina/ComodRivadavia');
  insert into queue_limits (queue, of_queue, limit_key, held_until) values ('x', 'default', 'umbrella-corporation', now() + interval '1 hour');
  insert into queue_controls (queue, paused_at) values ('mails', now());
  insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  values (1, date_trunc('minute', now()) - interval '2 minutes', 'default', 'report', 300000, 10000, 20000, '{0,4,8}', '{0,0,12}')`);
const runId = await insertRun(fixture.pool, { steps: 2, waits: 1, children: 10 });

const dashboard = createDashboard({
  queue,
  db: fixture.db,
  basePath: "/",
  authorize: () => true,
  showPayloads: true,
  allow: ["enqueue", "send", "reschedule", "delete", "edit-payload", "run-schedule", "set-limit"],
  schedules: { "purge-sessions": { job: "report", cron: "*/5 * * * *", payload: {} } },
  name: "Bookshop",
  environment: "production",
});
const server = createServer(nodeListener(dashboard)).listen(0, "127.0.0.1");
await once(server, "listening");
const browser = chromiumPath === undefined ? undefined : await openBrowser();
afterAll(async () => {
  await browser?.close();
  server.closeAllConnections();
  server.close();
  await fixture.close();
});

/** Opens every fold, and makes the backlog as wide as a count gets, without storing a million jobs. */
const ENLARGE = `
  for (const fold of document.querySelectorAll("details")) fold.open = true;
  for (const count of document.querySelectorAll("a, span")) if (count.innerHTML === "1,234") count.textContent = "about 1,200,000";`;

test
  .skipIf(browser === undefined)
  .for<[path: string, button?: string]>([
    ["/?told=requeued-18608"],
    ["/all-queues"],
    ["/recent"],
    ["/jobs?status=failed"],
    ["/jobs?status=failed", "Requeue: all failed"],
    ["/jobs?status=queued&retrying=true&groups=0"],
    ["/search?q=umbrella-corporation"],
    ["/jobs/1"],
    ["/jobs/31"],
    [`/jobs/${runId}`],
    ["/activity"],
    ["/activity?period=day&queue=default&name=report"],
    ["/workers"],
    ["/limits?change=default"],
    ["/schedules"],
    ["/definitions"],
    ["/enqueue?name=report"],
    ["/edit-payload?job=1&name=report"],
  ])("in Chromium, %s is readable from a phone to a laptop", async ([path, button]) => {
  if (browser === undefined) throw new Error("Chromium did not start.");
  // Chromium shortens the longer names, such as America/Argentina/ComodRivadavia, to their aliases.
  const page = await browser.newPage({ timezoneId: "America/Bahia_Banderas" });
  onTestFinished(() => page.close());
  await page.addInitScript('sessionStorage.setItem("live", "off")');
  const { port } = server.address() as AddressInfo;
  expect((await page.goto(`http://127.0.0.1:${port}${path}`))?.status()).toBe(200);
  if (button) await Promise.all([page.waitForEvent("load"), page.getByLabel(button).click()]);
  await page.evaluate(ENLARGE);
  const faults: string[] = [];
  for (const width of [390, 667, 768, 1_280]) {
    await page.setViewportSize({ width, height: 800 });
    for (const fault of await page.evaluate<string[]>(FIND_LAYOUT_FAULTS))
      faults.push(`${width} px: ${fault}`);
  }
  expect(faults).toEqual([]);
});

test.skipIf(browser === undefined)(
  "in Chromium, Limits keeps a queue's name on one line",
  async () => {
    if (browser === undefined) throw new Error("Chromium did not start.");
    await fixture.rows(
      `insert into queue_limits (queue, max_running, max_per_key) values ('notifications', 1000, 1000);
     insert into queue_controls (queue, paused_at) values ('notifications', now())`,
    );
    const page = await browser.newPage({ viewport: { width: 667, height: 800 } });
    onTestFinished(() => page.close());
    await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/limits`);
    const lines = await page.evaluate(`[...document.querySelectorAll("td.wide")].map((cell) => {
    const range = document.createRange();
    range.selectNodeContents(document.createTreeWalker(cell, NodeFilter.SHOW_TEXT).nextNode());
    return range.getClientRects().length;
  })`);
    expect(lines).toEqual([1, 1, 1]);
  },
);

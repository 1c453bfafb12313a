import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import axe from "axe-core";
import { createQueue, defineJob } from "drizzle-queue";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import type { Browser } from "playwright-core";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { insertRun } from "../support/long-run.js";

const queue = createQueue({
  jobs: { report: defineJob({ payload: z.object({ month: z.number() }) }) },
  limits: { default: { running: 5 } },
  messages: { approved: z.object({ by: z.string() }) },
});

const STACK = `error: relation "invoices" does not exist
    at run (/app/src/invoices.ts:7:1)
    at query (/app/node_modules/pg/lib/client.js:1:1)`;
const ERRORS = [1, 2, 3].map((attempt) => ({
  attempt,
  at: new Date(Date.now() - (4 - attempt) * 60_000),
  code: "42P01",
  name: "error",
  message: 'relation "invoices" does not exist',
  stack: STACK,
}));

/** Jobs 1 to 5 are failed, retrying, due, running and done. */
const SEED_SQL = `
  insert into queue_jobs (queue, name, payload, idempotency_key, tags, status, outcome, finished_at, lease_until,
    created_at, available_at, waits_for, attempts, last_error, error_history)
  select 'default', 'report', '{"month":13}', 'invoice-' || n, '{"customer":"acme"}', status, outcome,
    case when outcome is not null then now() end, case when status = 'running' then now() + interval '1 hour' end,
    now() - interval '4 minutes', now() + due::interval, waits_for, 3,
    case when n < 3 then '42P01: relation "invoices" does not exist' end, case when n < 3 then '${JSON.stringify(ERRORS)}'::json end
  from (values (1, 'failed', 'failed', '0', null), (2, 'queued', null, '1 hour', 'retry'), (3, 'queued', null, '-1 hour', null),
    (4, 'running', null, '0', null), (5, 'done', 'done', '0', null)) as job(n, status, outcome, due, waits_for) order by n;
  insert into queue_workers (id, queues, names, poll_interval_ms) values ('host:1:a', '{default}', '{report}', 1000);
  insert into queue_schedules (name, last_due_at, next_due_at, last_job_id)
  select name, now(), now() + interval '1 hour', id from (values ('nightly', 1), ('hourly', 2), ('weekly', 999)) as schedule(name, id);
  update queue_jobs set locked_by = 'host:1:a', started_at = now() where id = 4;
  insert into queue_limits (queue, of_queue, limit_key, held_until) values ('x', 'default', 'acme', now() + interval '1 hour');
  insert into queue_controls (queue, paused_at) values ('mails', now());
  insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  values (1, date_trunc('minute', now()) - interval '2 minutes', 'default', 'report', 29, 1, 2, '{0,4,8}', '{0,0,12}'),
    (1440, date_bin('1 day', now(), 'epoch') - interval '72 hours', 'default', 'report', 20, 20, 0, '{0,4,8}', '{0,0,12}')`;

const PATHS = [
  "/",
  "/recent",
  "/jobs?status=failed",
  "/jobs?status=queued",
  "/jobs?status=failed&q=name:report+tag:customer%3Dacme+payload:items.0.sku%3DA7",
  "/search?q=invoice-1",
  "/jobs/1",
  "/jobs/6",
  "/jobs/999",
  "/activity?period=hour&queue=default&name=report",
  "/activity",
  "/workers",
  "/all-queues",
  "/limits?change=default",
  "/schedules",
  "/limits?told=throttled-1.until-1900000000000.idle",
  "/definitions",
  "/enqueue?name=report",
  "/edit-payload?job=1&name=report",
  "/send?job=6&message=approved&key=7",
];

let fixture: Fixture;
let server: Server;
let browser: Browser | undefined;

beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(SEED_SQL);
  await insertRun(fixture.pool, { steps: 2, waits: 1, children: 10 });
  const dashboard = createDashboard({
    queue,
    db: fixture.db,
    basePath: "/",
    authorize: () => true,
    showPayloads: true,
    allow: ["enqueue", "send", "reschedule", "delete", "edit-payload", "run-schedule", "set-limit"],
    schedules: { nightly: { job: "report", cron: "0 3 * * *", payload: { month: 1 } } },
  });
  server = createServer(nodeListener(dashboard)).listen(0, "127.0.0.1");
  await once(server, "listening");
  if (chromiumPath !== undefined) browser = await openBrowser();
});
afterAll(async () => {
  await browser?.close();
  server.closeAllConnections();
  server.close();
  await fixture.close();
});

test.skipIf(chromiumPath === undefined).each(PATHS)(
  "in Chromium, axe-core finds no violation on %s, in light or dark",
  async (path) => {
    const page = await browser?.newPage();
    if (page === undefined) throw new Error("Chromium did not start.");
    const response = await page.goto(
      `http://127.0.0.1:${(server.address() as AddressInfo).port}${path}`,
    );
    expect(response?.status()).toBe(path === "/jobs/999" ? 404 : 200);
    await page.evaluate(axe.source);
    await page.evaluate(
      'document.querySelectorAll("details").forEach((each) => (each.open = true))',
    );
    const found: string[] = [];
    for (const colorScheme of ["light", "dark"] as const) {
      await page.emulateMedia({ colorScheme });
      const runOnly = colorScheme === "dark" ? ["color-contrast", "link-in-text-block"] : undefined;
      const options = { resultTypes: ["violations"], runOnly };
      const { violations } = await page.evaluate<axe.AxeResults>(
        `axe.run(${JSON.stringify(options)})`,
      );
      for (const { id, nodes } of violations)
        found.push(
          ...nodes.map((node) => `${colorScheme} ${id}: ${node.html} ${node.failureSummary}`),
        );
    }
    await page.close();
    expect(found).toEqual([]);
  },
);

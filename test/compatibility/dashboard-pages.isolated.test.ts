import { TransactionRollbackError } from "drizzle-orm";
import type { PgExecutor } from "drizzle-queue";
import type { Dashboard } from "drizzle-queue/dashboard";
import { expect, test, vi } from "vitest";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";
import { createShop } from "./shop.js";
import { openDump } from "./stored-data/load-dump.js";
import { VERSIONS } from "./versions.js";

vi.setConfig({ testTimeout: 120_000 });

const ORIGIN = "https://app.example";
const BASE = "/admin/queue";

/** The forms that need no `allow`. */
const ACTIONS = [
  "cancel",
  "cancel-with-children",
  "cancel:all",
  "cancel:shown",
  "clear-throttle",
  "pause-queue",
  "pause-schedule",
  "requeue",
  "requeue-from",
  "requeue-from-start",
  "requeue:alike",
  "requeue:all",
  "requeue:shown",
  "reset-limit",
  "resume-queue",
  "resume-schedule",
  "run-now",
  "run-now:all",
  "run-now:shown",
  "skip",
];

const dashboardOf = (release: Release, db: PgExecutor): Dashboard =>
  release.dashboard.createDashboard({
    queue: createShop(release),
    db,
    basePath: BASE,
    authorize: () => true,
  });

async function expectPagesOpen(db: PgExecutor, paths: Iterable<string>): Promise<void> {
  const dashboard = dashboardOf(currentRelease, db);
  for (const path of paths) {
    const { status } = await dashboard(new Request(ORIGIN + path));
    expect([path, status]).toEqual([path, 200]);
  }
}

test.for(VERSIONS)("the dashboard shows every job in the dump of %s", async (version) => {
  await using database = await openDump(version);
  const { rows } = await database.pool.query<{ id: string }>("select id from queue_jobs");
  const lists = ["", "/recent", "/schedules", "/jobs?status=queued", "/jobs?status=failed"];
  const paths = [...lists, ...rows.map(({ id }) => `/jobs/${id}`)].map((path) => BASE + path);
  expect(rows.length).toBeGreaterThan(10);
  await expectPagesOpen(database.db, paths);
});

/** Crawls a dashboard and collects every link and form. */
async function crawl(dashboard: Dashboard) {
  const paths = new Set([BASE]);
  const forms = new Map<string, { readonly path: string; readonly fields: [string, string][] }>();
  for (const path of paths) {
    const page = await (await dashboard(new Request(ORIGIN + path))).text();
    const pathOf = (link: string): string => {
      const { pathname, search } = new URL(link.replaceAll("&amp;", "&"), ORIGIN + path);
      return pathname + search;
    };
    for (const [, link = ""] of page.matchAll(/href="([./][^"]*)"/g)) paths.add(pathOf(link));
    for (const [form, link] of page.matchAll(
      /<form method="post"(?: action="([^"]*)")?[\s\S]*?<\/form>/g,
    )) {
      const fields = [...form.matchAll(/<input[^>]* name="(\w+)" value="([^"]*)"/g)];
      const inputs = fields.map(([, name = "", value = ""]): [string, string] => [name, value]);
      for (const [, action = ""] of form.matchAll(/name="action" value="([^"]*)"/g))
        forms.set(action, { path: pathOf(link ?? ""), fields: [["action", action], ...inputs] });
    }
  }
  return { paths, forms };
}

test(`the dashboard handles every link and form of a page that ${PREVIOUS_VERSION} rendered`, async () => {
  await using database = await openDump(PREVIOUS_VERSION);
  const previous = await importRelease(PREVIOUS_VERSION);
  const { paths, forms } = await crawl(dashboardOf(previous, database.db));
  expect(paths.size).toBeGreaterThan(10);
  expect([...forms.keys()].sort()).toEqual(ACTIONS);
  await expectPagesOpen(database.db, paths);
  for (const [action, { path, fields }] of forms) {
    const body = new URLSearchParams(fields);
    // A bulk requeue of jobs that have had a follow-up needs confirmation.
    body.set("confirmed", "yes");
    const request = new Request(ORIGIN + path, {
      method: "POST",
      headers: { origin: ORIGIN },
      body,
    });
    // Roll back each submission, so that the next form finds its jobs unchanged.
    const sent = database.db.transaction(async (tx) => {
      const { status, headers } = await dashboardOf(currentRelease, tx)(request);
      const told = new URL(headers.get("location") ?? "", ORIGIN).searchParams.get("told");
      expect([action, status, told]).toEqual([action, 303, expect.stringMatching(/^[a-z_]+-\d+/)]);
      tx.rollback();
    });
    await expect(sent).rejects.toThrow(TransactionRollbackError);
  }
});

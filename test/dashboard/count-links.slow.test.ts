import { sql } from "drizzle-orm";
import { afterAll, beforeAll, expect, test } from "vitest";
import { openFixture } from "../support/fixture.js";
import { keyAtLimitSql } from "../support/key-at-limit.js";
import { insertMixedJobs } from "../support/mixed-jobs.js";
import { browse, crawl, resolveLink } from "./fixture.js";

const fixture = await openFixture();
const role = `${fixture.name}_acme`;

beforeAll(async () => {
  const acme = { context: `'"acme"'` };
  await fixture.rows(keyAtLimitSql("acme", 1));
  await fixture.rows(
    `update queue_jobs set context = '"acme"', payload = to_jsonb(case status when 'running' then 'leased' else 'due' end)`,
  );
  await insertMixedJobs(fixture, acme);
  await insertMixedJobs(fixture, { ...acme, queue: "'sync'", name: "'sync'", fair_key: "'acme'" }, [
    "delayed",
    "lost",
  ]);
  await insertMixedJobs(fixture, {}, ["due", "retry", "failedFirst"]);
  await insertMixedJobs(fixture, { name: "'mail'" }, ["retry", "sleeping", "failedLast"]);
  await fixture.rows(
    "insert into queue_limits (queue, of_queue, limit_key, held_until) values ('x', 'default', '', now() + interval '1 hour')",
  );
  await fixture.rows(`create role ${role}; grant select on all tables in schema public to ${role};
    alter table queue_jobs enable row level security; create policy tenant on queue_jobs using (context = '"acme"')`);
});
afterAll(async () => {
  await fixture.rows(`drop owned by ${role}; drop role ${role}`);
  await fixture.close();
});

const RETRYING = ["dueRetry", "retry", "stepRetry", "retryAndSleep"];
/** The kinds of jobs that may be behind a count, by its label or column heading. */
const KINDS_BY_LABEL: Readonly<Record<string, readonly string[]>> = {
  Due: ["due", "dueRetry"],
  Waiting: ["due", "dueRetry"],
  Running: ["leased"],
  Scheduled: ["sleeping", "delayed"],
  Retrying: RETRYING,
  Jobs: RETRYING,
  Blocked: ["blocked"],
  Failed: ["failedBefore", "failedFirst", "failedLast", "failedAfter"],
};

/** Returns the label or column heading of what follows `before`. */
function getLabel(before: string): string {
  const table = before.slice(before.lastIndexOf("<table"));
  if (before.endsWith('size">') && table.includes(">Last<")) return "Failed";
  const headings = [...table.matchAll(/<th scope="col"[^>]*>([^<]*)/g)];
  const column = table.slice(table.lastIndexOf("<tr")).split("<td").length - 1;
  return (/<dt>(\w+)<\/dt><dd>$/.exec(before) ?? headings[column])?.[1] ?? "";
}

test.each([
  ["an operator's", "none"],
  ["a tenant's", role],
])("every count in %s dashboard links to exactly the jobs that it counted", async (_, as) => {
  const pages = await fixture.db.transaction(async (db) => {
    await db.execute(sql.raw(`set local role ${as}`));
    return crawl(
      browse(fixture, { db, showPayloads: true }),
      "/jobs?since=2020-01-01T02:00&until=2020-01-01T02:40",
    );
  });
  const labels = new Set<string>();
  for (const [path, { body, status }] of pages) {
    expect([path, status]).toEqual([path, 200]);
    const counts = [...body.matchAll(/<a [^>]*href="([^"]*)"[^>]*>(\d+)/g)].map((match) => [
      getLabel(body.slice(0, match.index)),
      match[1],
      match[2],
    ]);
    for (const [label = "", href = "", count] of counts) {
      const isJobId = href.endsWith(`jobs/${count}`);
      if (label === "Workers" || isJobId) continue;
      const list = pages.get(resolveLink(path, href))?.body ?? "";
      const kinds = [...list.matchAll(/class="preview">&quot;(\w+)/g)].map(([, kind]) => kind);
      expect([label, href, kinds.length]).toEqual([label, href, Number(count)]);
      expect(KINDS_BY_LABEL[label]).toEqual(expect.arrayContaining(kinds));
      labels.add(label);
    }
  }
  expect(labels).toEqual(new Set(Object.keys(KINDS_BY_LABEL)));
});

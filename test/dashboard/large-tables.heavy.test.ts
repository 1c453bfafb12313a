import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { browse, REFRESH_HEADERS, resolveLink } from "../dashboard/fixture.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { openPageCountingSession, type PageCountingSession } from "../support/pages-read.js";

let fixture: Fixture;
let session: PageCountingSession;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select 'default', 'report', '{}', of, of, now() - n * interval '1 second'
     from generate_series(1, 100000) as n, unnest(array['done', 'failed']) as of`,
  );
  await fixture.rows(
    "insert into queue_jobs (queue, name, payload) select 'default', 'report', '{}' from generate_series(1, 100000)",
  );
  await fixture.rows("analyze queue_jobs");
  session = openPageCountingSession(fixture);
});
afterAll(async () => {
  await session.close();
  await fixture.close();
});

test.each<[path: string, most: number]>([
  // Counts the whole backlog, whose pages no vacuum has marked, and finds the running jobs in it.
  ["", 8_000],
  // Scans 10,000 failed jobs to group them by error.
  ["/jobs?status=failed", 1_000],
  // These two also read payload previews, and the latest done jobs for signs of a worker.
  ["/jobs?status=queued", 130],
  ["/recent", 130],
  ["/recent?before=150000", 100],
  ["/activity", 200],
  // Finds the running jobs in the whole backlog.
  ["/workers", 6_000],
  ["/jobs?status=done&name=report&queue=default", 100],
  // Includes the first page of each empty index, which the planner reads for every statement.
  ["/jobs/1", 30],
])(
  "page reads and HTML size of %j stay bounded with 100,000 jobs per status",
  async (path, maxPages) => {
    const browser = browse(fixture, { db: session.db });
    let page = { status: 0, body: "" };
    const pagesRead = await session.countPagesRead(async () => {
      page = await browser.get(path);
    });
    expect(await session.countPagesRead(() => browser.get(path, REFRESH_HEADERS))).toBeLessThan(
      maxPages,
    );
    // Opening a list also counts 10,000 jobs of each state.
    expect(pagesRead).toBeLessThan(maxPages + (/^\/(jobs\?|recent)/.test(path) ? 1_400 : 0));
    expect(page.status).toBe(200);
    // The style sheet and the script are the same whatever the tables hold.
    expect(page.body.replaceAll(/<(style|script)>.*?<\/\1>/gs, "").length).toBeLessThan(40_000);
  },
);

test("the tenants of a large backlog are counted in a sample, and the list says so", async () => {
  await fixture.rows(`update queue_jobs set tags = '{"tenant":"acme"}' where id = 200001`);
  const { text } = await browse(fixture).get("/jobs?status=queued&phase=due");
  expect(text).toMatch(/acme 1\+ .*counted among the first 50,001 /);
});

test("no statement's estimated cost is high enough to trigger JIT compilation", async () => {
  const sent = new Map<string, unknown[]>();
  const logQuery = (text: string, values: unknown[]): void => void sent.set(text, values);
  const browser = browse(fixture, { db: drizzle(fixture.pool, { logger: { logQuery } }) });
  for (const path of ["", "/all-queues", "/workers", "/jobs?status=failed", "/recent"])
    expect((await browser.get(path)).status).toBe(200);
  expect(sent.size).toBeGreaterThan(5);
  for (const [text, values] of sent) {
    const [row] = await fixture.rows(`explain (format json) ${text}`, values);
    // The default of jit_above_cost.
    expect(row?.["QUERY PLAN"][0].Plan["Total Cost"]).toBeLessThan(100_000);
  }
});

describe("five old failed payments behind 100,000 newer failures", () => {
  const payments = "/jobs?status=done&queue=payments";

  beforeAll(async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
       select 'payments', 'charge', '{}', of, of, now() - interval '20 days'
       from generate_series(1, 5), unnest(array['done', 'failed']) as of`,
    );
  });

  test("the overview marks failure counts as incomplete, and counts all failures on request", async () => {
    const browser = browse(fixture);
    const { text, body } = await browser.get();
    expect(text).toContain("Only the latest 10,000 failed jobs were counted. Count more");
    // The app defines this queue, but the truncated scan found none of its jobs.
    expect(body).toMatch(/status=failed&amp;queue=mails" title="None among the jobs counted"/);
    expect(text).not.toContain(" 0+");
    const all = await browser.get("?failed=all");
    expect(all.text).toMatch(/payments charge 0 0 0 0 5 0 0 Pause/);
    expect(all.text).toMatch(/mails 0 0 0 0 0 0/);
  });

  /**
   * Follows any "Search further" links, which appear when a busy machine runs out of search time.
   */
  const searchToEnd = async (path: string): Promise<string> => {
    const { text, body } = await browse(fixture, { db: session.db }).get(path);
    const href = /href="([^"]*)">Search further</.exec(body)?.[1];
    return href === undefined ? text : searchToEnd(resolveLink(path, href));
  };

  test.each(["queue=payments", "name=charge", "queue=payments&name=charge"])(
    "the failed jobs list uses an index for the filter %s",
    async (filter) => {
      let text = "";
      const pagesRead = await session.countPagesRead(async () => {
        const browser = browse(fixture, { db: session.db });
        ({ text } = await browser.get(`/jobs?status=failed&${filter}`, REFRESH_HEADERS));
      });
      expect(pagesRead).toBeLessThan(200);
      expect(text).toContain("All 5 shown: Requeue");
      expect(text).toContain("Requeue 5");
    },
  );

  test("filtering completed jobs finds old matches even though no index covers the filter", async () => {
    const tablePages = await session.countPagesRead(() =>
      session.db.execute("select count(payload) from queue_jobs"),
    );
    const pagesRead = await session.countPagesRead(async () => {
      expect(await searchToEnd(payments)).toMatch(/charge #\d+ .* charge #/);
    });
    // Each query continues where the previous one stopped, so the table is scanned only once.
    expect(pagesRead).toBeLessThan(2 * tablePages);
  });

  test("a search that runs out of time shows how many jobs it scanned, and can be continued", async () => {
    const execute = async (query: never) => {
      const result = await drizzle(fixture.pool).execute(query);
      await sleep(2_001);
      return result;
    };
    const slow = browse(fixture, { db: { execute, selectDistinctOn: () => undefined } });
    const { text, body } = await slow.get(payments);
    expect(text).toContain("No matches among the 20,000 jobs searched.");
    const href = /href="([^"]*)">Search further</.exec(body)?.[1] ?? "";
    expect(await searchToEnd(resolveLink(payments, href))).toMatch(/charge #\d+ .* charge #/);
  });
});

test("the list of running jobs shows a job even if the table also has 100,000 queued jobs", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, lease_until)
     values ('late', 'report', '{}', 'running', now() + interval '1 minute')`,
  );
  const { text, body } = await browse(fixture).get("/jobs?status=running");
  expect(text).toContain("All 1 shown: Cancel");
  expect(body).not.toContain('rel="next"');
});

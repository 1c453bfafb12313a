/** The lists of one job name, in a table whose statistics predate nearly all of its rows. */
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin, type JobFilter } from "drizzle-queue/admin";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { browse, type PageResponse, resolveLink } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { openPageCountingSession } from "../../support/pages-read.js";

const payload = z.unknown();
const queue = createQueue({
  jobs: {
    nightly: defineJob({ payload, earlierNames: ["daily"] }),
    mail: defineJob({ payload, earlierNames: ["letter"] }),
  },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const session = openPageCountingSession(fixture);
const browser = browse(fixture, { queue, db: session.db });
afterAll(async () => {
  await session.close();
  await fixture.close();
});

/** Inserts jobs whose columns are SQL expressions of `n`. Jobs finish in pairs, out of id order. */
const insert = (count: number, name: string, outcome: string, queueName = "'default'") =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select ${queueName}, ${name}, '{}', coalesce(outcome, 'queued'), outcome,
       case when outcome is not null then '2020-01-01 00:00Z'::timestamptz + (n * 7 % ${count} / 2) * interval '1 minute' end
     from generate_series(1, ${count}) as n, lateral (select ${outcome}::text as outcome) as ended`,
  );

beforeAll(async () => {
  await fixture.rows("alter table queue_jobs set (autovacuum_enabled = false)");
  const anyState = "(array['done', 'done', 'failed', 'cancelled', null])[n % 5 + 1]";
  await insert(60, "(array['nightly', 'nightly', 'daily'])[n % 3 + 1]", anyState);
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, lease_until)
     values ('default', 'daily', '{}', 'running', now() + interval '1 hour')`,
  );
  await fixture.rows("analyze queue_jobs");
  await insert(30, "'letter'", "'done'", "'old'");
  await insert(22_000, "'mail'", "'done'");
});

const selectIds = async (condition: string, order: string): Promise<number[]> =>
  (
    await fixture.rows<{ id: number }>(
      `select id::int from queue_jobs where ${condition} order by ${order}`,
    )
  ).map(({ id }) => id);

const listedIds = ({ body }: PageResponse): number[] =>
  Array.from(body.matchAll(/<tr id="job-(\d+)"/g), ([, id]) => Number(id));

const LATEST_FIRST = "finished_at desc, id desc";
const IS_NIGHTLY = "name in ('nightly', 'daily')";
const IS_MAIL = "name in ('mail', 'letter')";
const since = new Date("2020-01-01T00:10Z");
const IS_SINCE = `finished_at >= '${since.toISOString()}'`;

describe("the list of one state", () => {
  test.each<[JobFilter, string]>([
    [{ status: "done", name: "daily" }, "name = 'daily'"],
    [{ status: "done", name: "nightly" }, IS_NIGHTLY],
    [{ status: "done", name: "nightly", queue: "default" }, IS_NIGHTLY],
    [{ status: "done", name: "nightly", since }, `${IS_NIGHTLY} and ${IS_SINCE}`],
    [{ status: "failed", name: "nightly", since }, `${IS_NIGHTLY} and ${IS_SINCE}`],
    [{ status: "cancelled", name: "nightly" }, IS_NIGHTLY],
    [{ status: "done", name: "mail" }, IS_MAIL],
    [{ status: "done", name: "mail", queue: "default", since }, `name = 'mail' and ${IS_SINCE}`],
  ])("fills its first page for %o from a few table pages", async (filter, condition) => {
    const expected = await selectIds(`${condition} and status = '${filter.status}'`, LATEST_FIRST);
    const pagesRead = await session.countPagesRead(async () => {
      const { jobs } = await admin.listJobs(session.db, { ...filter, limit: 50 });
      expect(jobs.map(({ id }) => id)).toEqual(expected.slice(0, 50));
    });
    expect(pagesRead).toBeLessThan(150);
  });

  test.each<[JobFilter, string]>([
    [{ status: "done", name: "nightly", limit: 1 }, IS_NIGHTLY],
    [{ status: "done", name: "nightly", limit: 5 }, IS_NIGHTLY],
    // The scan of one name stops early, while that of the other finds older jobs.
    [{ status: "done", name: "mail", queue: "old" }, "name = 'letter'"],
    [{ status: "done", name: "mail", until: since, limit: 7 }, `${IS_MAIL} and not ${IS_SINCE}`],
  ])("pages through %o in order, without gaps or repeats", async (filter, condition) => {
    const ids: number[] = [];
    let after: string | undefined;
    do {
      const page = await admin.listJobs(fixture.db, { ...filter, after });
      ids.push(...page.jobs.map(({ id }) => id));
      after = page.next ?? undefined;
    } while (after !== undefined);
    expect(ids).toEqual(await selectIds(`${condition} and status = 'done'`, LATEST_FIRST));
  });

  test("continues from a cursor that points at another name's job", async () => {
    const at = String(Number(since) * 1_000);
    const after = JSON.stringify([["done", null, "nightly"], 0, at, "default", 5]);
    const { jobs } = await admin.listJobs(fixture.db, { status: "done", name: "nightly", after });
    expect(jobs.map(({ id }) => id)).toEqual(
      await selectIds(`${IS_NIGHTLY} and status = 'done' and not ${IS_SINCE}`, LATEST_FIRST),
    );
  });

  test("shows a job that is running under an earlier name", async () => {
    expect(listedIds(await browser.get("/jobs?status=running&name=nightly"))).toEqual(
      await selectIds("status = 'running'", "id"),
    );
  });
});

describe("the list of all states", () => {
  test.each([
    ["name=daily", "name = 'daily'"],
    ["name=nightly", IS_NIGHTLY],
    ["name=nightly&queue=default", IS_NIGHTLY],
    ["name=nightly&queue=other", "false"],
    [`name=mail&until=${since.toISOString()}&queue=old`, `name = 'letter' and not ${IS_SINCE}`],
  ])("shows the old jobs of %s on full pages, newest first", async (query, condition) => {
    const expected = await selectIds(condition, "id desc");
    const path = `/recent?${query}`;
    const page = await browser.get(path);
    expect(listedIds(page)).toEqual(expected.slice(0, 50));
    expect(page.text).not.toContain("Search further");
    const next = /rel="next" href="([^"]*)"/.exec(page.body)?.[1];
    const rest = next === undefined ? [] : listedIds(await browser.get(resolveLink(path, next)));
    expect(rest).toEqual(expected.slice(50));
  });

  test.each([
    ["goes on", 0, 30],
    ["says where its time ran out", 501, 0],
  ])("%s if the name has too many jobs to sort", async (_, stepMs, count) => {
    let nowMs = performance.now();
    const clock = vi.spyOn(performance, "now").mockImplementation(() => (nowMs += stepMs));
    const page = await browser
      .get("/recent?name=mail&queue=old")
      .finally(() => clock.mockRestore());
    expect(listedIds(page)).toHaveLength(count);
    expect(page.text.includes("20,000 jobs searched. Search further")).toBe(count === 0);
  });

  test("the jobs command needs no further search", async () => {
    const args = ["jobs", "--name", "daily", "--limit", "50", "--json"];
    const { jobs, further } = JSON.parse((await runInProcess(args, fixture.url)).output);
    expect(jobs).toHaveLength((await selectIds("name = 'daily'", "id")).length);
    expect(further).toBeUndefined();
  });
});

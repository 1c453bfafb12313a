/** Filters by payload and enqueue time, in the dashboard and the CLI. */
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { MAX_SCANNED_ROWS } from "../../src/admin/jobs/list-jobs-sql.js";
import { suggestPayloadConditions } from "../../src/admin/jobs/payload-filters.js";
import { runInProcess } from "../cli/in-process.js";
import { openFixture } from "../support/fixture.js";
import { browse, hiddenFields, insertFinished, resolveLink } from "./fixture.js";

const fixture = await openFixture();
const browser = browse(fixture, { showPayloads: true });
const run = (line: string) => runInProcess(line.split(" "), fixture.url);
const listCancelled = async () =>
  (
    await fixture.rows<{ name: string }>(
      "select name from queue_jobs where status = 'cancelled' order by id",
    )
  ).map(({ name }) => name);

beforeEach(async () => {
  vi.setSystemTime("2020-01-01T03:00:00.500Z");
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, created_at)
     select 'default', name, jsonb_build_object('plan', plan), ('2020-01-01 ' || at || 'Z')::timestamptz
     from (values ('older', 'pro', '01:59'), ('first', 'pro', '02:00'), ('free', 'free', '02:10'),
       ('last', 'pro', '02:39'), ('newer', 'pro', '02:40')) as job (name, plan, at)`,
  );
});
afterEach(async () => {
  vi.useRealTimers();
  await fixture.clear();
});
afterAll(() => fixture.close());

const QUERY = "status=queued&where=plan%3Dpro&enqueuedSince=1h&enqueuedUntil=02:40";
const FLAGS = "--where plan=pro --enqueued-since 1h --enqueued-until 02:40";
const UNDERSTOOD =
  "with payload plan=pro enqueued since 2020-01-01 02:00:00 UTC until 2020-01-01 02:40:00 UTC";

async function preview(path: string) {
  const fields = hiddenFields(await browser.get(path), '"cancel:all"');
  return browser.post(path, { ...fields, action: "cancel:all" });
}

test("the dashboard shows the instants, and keeps them until the confirmation", async () => {
  const query = (await browser.get(`/jobs?${QUERY}`)).headers.get("location");
  vi.setSystemTime("2020-01-01T03:30Z");
  for (const list of ["/jobs", "/recent"]) {
    const opened = await browser.get(`${list}${query}`);
    const location = opened.headers.get("location");
    const { text } = location === null ? opened : await browser.get(resolveLink(list, location));
    expect(text).toMatch(
      /Since:&quot;2020-01-01 02:00:00 UTC.*Until:&quot;2020-01-01 02:40:00 UTC.* payload:plan=pro/,
    );
    expect(new Set(text.match(/older|first|free|last|newer/g))).toEqual(new Set(["first", "last"]));
  }
  const page = await preview(`/jobs${query}`);
  expect(page.text).toContain(UNDERSTOOD);
  await browser.post(`/jobs${query}`, { ...hiddenFields(page, "confirmed"), confirmed: "yes" });
  expect(await listCancelled()).toEqual(["first", "last"]);
});

test("the CLI shows the instants, and cancels the same jobs", async () => {
  expect((await run(`cancel ${FLAGS}`)).errors).toContain("enqueued since 2020-01-01 02:00:00 UTC");
  expect(await listCancelled()).toEqual(["first", "last"]);
});

test("the CLI's next page keeps the instants", async () => {
  const line = `jobs --status queued --limit 1 ${FLAGS}`;
  const more = /add (.*)/.exec((await run(line)).output)?.[1];
  vi.setSystemTime("2020-01-01T03:50Z");
  expect((await run(`${line} ${more}`)).output).toMatch(/default +last/);
});

test("both say that since compares the due time of queued jobs", async () => {
  expect((await preview("/jobs?status=queued&since=2020-01-01")).text).toContain("jobs due since");
  expect((await run("cancel --since 02:00 --dry-run")).errors).toContain("due (if queued)");
});

test.each([
  ["cancel --where plan=pro --where=", "--where must be"],
  ["cancel --enqueued-since soon", "--enqueued-since must be"],
  ["cancel 1 --where plan=pro", "either ids or a filter"],
  ["cancel --name first --key 1 --where plan=pro", "cannot be combined"],
  ["cancel --queue default --ordering-key 1 --enqueued-until 1h", "can only be combined"],
  ["reschedule --name first --run-at 2h", "--run-at must be"],
])("refuses %s", async (line, reason) => {
  expect(await run(line)).toMatchObject({ code: 2, errors: expect.stringContaining(reason) });
});

test.each([{ where: "plan" }, { since: "2026-12-31 02:00-02:40" }, { enqueuedUntil: "2h" }])(
  "the form keeps what was typed after refusing %j",
  async (invalid) => {
    const typed = Object.entries({
      status: "queued",
      name: "first",
      enqueuedSince: "40m",
      ...invalid,
    });
    for (const list of ["/jobs", "/recent"]) {
      const { status, body } = await browser.get(
        `${list}?${new URLSearchParams(typed).toString()}`,
      );
      expect(status).toBe(400);
      for (const [name, value] of typed) expect(body).toContain(`name="${name}" value="${value}"`);
    }
  },
);

test("a viewer who may not see payloads cannot filter by them", async () => {
  const viewer = browse(fixture);
  expect((await viewer.get("/jobs")).body).not.toContain('name="where"');
  for (const path of ["/jobs", "/recent", "/"]) {
    expect((await viewer.get(`${path}?${QUERY}`)).status).toBe(403);
    expect((await viewer.post(`${path}?${QUERY}`, { action: "cancel:all" })).status).toBe(403);
  }
});

test("offers no requeue of an error group, which would ignore the filter", async () => {
  await insertFinished(fixture, "failed", 1);
  for (const query of ["where=secret%3Dmarker", "enqueuedSince=2020-01-01"])
    expect((await browser.get(`/jobs?${query}`)).body).not.toContain("requeue:alike");
});

test("a page that stops early says how to narrow it, and a bulk action finds every match", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload) select 'ahead', 'other', '{}' from generate_series(1, ${MAX_SCANNED_ROWS})`,
  );
  let nowMs = performance.now();
  const clock = vi.spyOn(performance, "now").mockImplementation(() => (nowMs += 2_001));
  const page = await browser.get("/recent?where=plan%3Dpro").finally(() => clock.mockRestore());
  expect(page.text).toContain("To search fewer jobs");
  await browser.post(`/jobs?${QUERY}`, { action: "cancel:all" });
  expect(await listCancelled()).toEqual(["first", "last"]);
});

test("a search that times out says how to narrow it, and keeps the form", async () => {
  const pool = new pg.Pool({ connectionString: fixture.url, statement_timeout: 50 });
  onTestFinished(() => pool.end());
  const impatient = browse(fixture, { db: drizzle({ client: pool }), showPayloads: true });
  const { body } = await fixture.db.transaction(async (tx) => {
    await tx.execute("lock table queue_jobs");
    return impatient.get("/jobs?where=plan%3Dpro");
  });
  expect(body).toMatch(/To search fewer jobs.*value="plan=pro"/s);
});

test.each([
  ["a=1, b=2", "a=1 b=2"],
  ["a=1,b=2", "a=1 b=2"],
  ["a=1&b=2;", "a=1 b=2"],
  ["payload.a=1", "a=1"],
  ["$.a=1 $.b=2", "a=1 b=2"],
  ["items.0.sku=A7", "items.sku=A7"],
  ["payload.list.1=1.5", "list=1.5"],
])("%s still matches nothing, and both suggest %s", async (where, meant) => {
  await fixture.rows(
    `update queue_jobs set payload = '{"a":1,"b":2,"items":[{"sku":"A7"}],"list":[0,1.5]}'`,
  );
  const list = async (text: string) =>
    (await browser.get(`/jobs?status=queued&where=${encodeURIComponent(text)}`)).text;
  expect(await list(where)).toContain(`Did you mean ${meant} ?`);
  expect(await list(meant)).toContain("5 in total");
  expect((await runInProcess(["cancel", "--where", where], fixture.url)).errors).toContain(
    `try '${meant}'`,
  );
  expect(await listCancelled()).toEqual([]);
});

test.each(['a="1, b=2"', '"payload".a=1', 'items."0"=1', "ip=10.0.0.1", "ids=1,2", "a=payload.b"])(
  "suggests nothing for %s",
  (where) => {
    expect(suggestPayloadConditions(where)).toBeUndefined();
  },
);

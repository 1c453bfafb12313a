/** Live tabs share a reading of the overview, but never across databases or rights. */
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { dropRoles, uniqueRole } from "../support/roles.js";
import { browse, type PageResponse, queue } from "./fixture.js";
import { browseRouted, type Db, enqueue, getDue, refresh } from "./live-tabs.js";

const [reader, stranger] = [uniqueRole("reader"), uniqueRole("stranger")];
let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(`
    create role ${reader}; create role ${stranger};
    grant select on all tables in schema public to ${reader}`);
});
beforeEach(() => fixture.clear());
afterAll(async () => {
  await fixture.close();
  await dropRoles(reader, stranger);
});

const withSettings = (settings: string) => ({
  execute: ((query: never) =>
    fixture.db.transaction(async (tx) => {
      await tx.execute(sql.raw(settings));
      return tx.execute(query);
    })) as Db["execute"],
});

test("ten tabs make one reading in each round, and one cheap statement each", async () => {
  const pool = new pg.Pool({ connectionString: fixture.url });
  onTestFinished(() => pool.end());
  const texts: string[] = [];
  const db = drizzle({ client: pool, logger: { logQuery: (text) => void texts.push(text) } });
  const browser = browse(fixture, { db });
  // Every reading then takes no time, so that none is kept for being slow.
  vi.useFakeTimers({ toFake: ["performance"] });
  onTestFinished(() => void vi.useRealTimers());
  let tabs = Array.from<PageResponse>({ length: 10 }).fill(await browser.get());
  const perReading = texts.splice(0).length;
  for (const round of [1, 2]) {
    await enqueue(fixture.db, 1);
    tabs = await Promise.all(tabs.map((tab) => refresh(browser, tab)));
    expect(tabs.map(getDue)).toEqual(tabs.map(() => round));
    expect(texts.splice(0).length).toBeLessThanOrEqual(perReading + 1 + tabs.length);
  }
});

test("a reading expires, and neither a load nor a tab with a newer page gets it", async () => {
  vi.useFakeTimers({ toFake: ["performance"] });
  onTestFinished(() => void vi.useRealTimers());
  const browser = browse(fixture);
  await refresh(browser);
  await enqueue(fixture.db, 1);
  expect(getDue(await refresh(browser))).toBe(0);
  const loaded = await browser.get();
  expect(getDue(loaded)).toBe(1);
  expect(getDue(await refresh(browser, loaded))).toBe(1);
  await enqueue(fixture.db, 1);
  vi.advanceTimersByTime(10_001);
  expect(getDue(await refresh(browser))).toBe(2);
});

test("a shared reading says how old it is", async () => {
  vi.useFakeTimers({ toFake: ["performance", "Date"] });
  onTestFinished(() => void vi.useRealTimers());
  const browser = browse(fixture);
  expect((await refresh(browser)).body).toContain('data-age-ms="0"');
  vi.advanceTimersByTime(7_000);
  expect((await refresh(browser)).body).toContain('data-age-ms="7000"');
});

test("a read-only viewer shares an operator's reading, but not its buttons or its period", async () => {
  const browser = browse(fixture, {
    authorize: ({ url }) => (url.includes("viewer") ? "read-only" : true),
  });
  expect((await refresh(browser)).body).toContain("pause-queue");
  await enqueue(fixture.db, 1);
  const viewer = await refresh(browser, undefined, "?viewer");
  expect(getDue(viewer)).toBe(0);
  expect(viewer.body).not.toContain("pause-queue");
  expect(getDue(await refresh(browser, undefined, "?period=week"))).toBe(1);
});

test("a role without grants does not get the reading of a role that has them", async () => {
  await enqueue(fixture.db, 1);
  const refreshOn = browseRouted(fixture);
  expect(getDue(await refreshOn(withSettings(`set local role ${reader}`)))).toBe(1);
  expect((await refreshOn(withSettings(`set local role ${stranger}`))).status).toBe(503);
});

test("one role under a row-level policy shares nothing", async () => {
  await enqueue(fixture.db, 1, "acme");
  await enqueue(fixture.db, 2, "bolt");
  await fixture.rows(`
    alter table queue_jobs enable row level security;
    create policy tenant on queue_jobs using (payload #>> '{}' = current_setting('app.tenant'))`);
  onTestFinished(async () => {
    await fixture.rows("alter table queue_jobs disable row level security");
  });
  const refreshOn = browseRouted(fixture);
  const dueOf = async (tenant: string) =>
    getDue(
      await refreshOn(withSettings(`set local role ${reader}; set local app.tenant = ${tenant}`)),
    );
  expect(getDue(await refreshOn(fixture.db))).toBe(3);
  expect([await dueOf("acme"), await dueOf("bolt")]).toEqual([1, 2]);
});

test("a transaction's own writes reach no other tab", async () => {
  const refreshOn = browseRouted(fixture);
  await fixture.db.transaction(async (tx) => {
    await queue.enqueue(tx, "report", "acme");
    expect(getDue(await refreshOn(tx))).toBe(1);
    expect(getDue(await refreshOn(fixture.db))).toBe(0);
  });
});

test("a reading that failed is not shared", async () => {
  const browser = browse(fixture);
  await fixture.rows("alter table queue_workers rename column names to former");
  expect((await refresh(browser)).status).toBe(503);
  await fixture.rows("alter table queue_workers rename column former to names");
  expect((await refresh(browser)).status).toBe(200);
});

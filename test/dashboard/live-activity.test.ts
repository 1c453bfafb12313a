import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Inserts jobs that waited for 1 ms, ran for 100 ms and finished at the given time. */
const finish = (count: number, atMs: number, outcome = "done"): Promise<unknown> =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, lease_version, created_at, available_at, started_at, finished_at)
     select 'default', 'report', '{}', $3, $3, 1, at - interval '101 ms', at - interval '101 ms', at - interval '100 ms', at
     from generate_series(1, $1::int), cast($2 as timestamptz) as at`,
    [count, new Date(atMs), outcome],
  );

/** Stores a worker's count of done jobs for the minute that contains `atMs`. */
const report = (done: number, atMs: number): Promise<unknown> =>
  fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     values (1, date_trunc('minute', $2::timestamptz), 'default', 'report', $1, 0, 0, '{}', '{}')`,
    [done, new Date(atMs)],
  );

/** Returns the distinct totals of the hour, day and week charts, each of which must have a bar. */
async function readTotals(): Promise<readonly unknown[]> {
  const totals = new Set<unknown>();
  for (const period of ["hour", "day", "week"]) {
    const { text, body } = await browse(fixture).get(`/activity?period=${period}`);
    expect(body).toContain('<path class="done"');
    totals.add(/\d+ done( \d+ failed)?/.exec(text)?.[0]);
  }
  return [...totals];
}

const minutesAgo = (minutes: number): number => (Math.floor(Date.now() / 6e4) - minutes) * 6e4;

test("jobs that have just finished are charted once, before and after a worker reports them", async () => {
  const atMs = Date.now() - 1_000;
  await finish(63, atMs);
  await finish(2, atMs, "failed");
  await finish(5, atMs, "cancelled");
  expect(await readTotals()).toEqual(["63 done 2 failed"]);
  expect((await browse(fixture).get("/activity?queue=default&name=report")).text).toMatch(
    /Wait time 1 ms median .* Run time 99 ms/,
  );
  expect(await createAdmin({ queue }).activity(fixture.db, { period: "hour" })).toEqual([]);
  await report(63, atMs);
  expect(await readTotals()).toEqual(["63 done 2 failed"]);
});

test("a report for the current minute is charted even if its jobs were deleted", async () => {
  await report(63, Date.now() - 1_000);
  expect(await readTotals()).toEqual(["63 done"]);
});

test("a killed worker's jobs are added to those that other workers reported", async () => {
  const atMs = minutesAgo(20) + 30_000;
  await finish(63, atMs);
  await report(40, atMs);
  await report(100, atMs - 60_000);
  expect(await readTotals()).toEqual(["163 done"]);
});

test("jobs that a worker counted in a neighbouring minute are charted once", async () => {
  const minuteMs = minutesAgo(5);
  await finish(1, minuteMs - 2);
  await finish(10, minuteMs + 30_000);
  await finish(5, minuteMs + 62_000);
  await finish(7, minuteMs + 63_000);
  await report(16, minuteMs);
  expect(await readTotals()).toEqual(["23 done"]);
  await report(7, minuteMs + 60_000);
  expect(await readTotals()).toEqual(["23 done"]);
});

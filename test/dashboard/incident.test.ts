import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { describeSurge } from "../../src/dashboard/overview/throughput.js";
import { markupToString } from "../../src/dashboard/ui/html.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse, insertFinished } from "./fixture.js";

const withoutTimeTags = (markup: string): string => markup.replaceAll(/<\/?time[^>]*>/g, "");

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test.each<[string, (minute: number) => number, string | undefined]>([
  ["an incident that goes on", (n) => (n >= 48 ? 50 : 3), "600 errors from 10:48 to now"],
  ["one that ended", (n) => (n >= 20 && n < 32 ? 50 : 3), "600 errors from 10:20 to 10:32"],
  ["a long one", (n) => (n >= 20 ? 50 : 3), "2,000 errors from 10:20 to now"],
  [
    "waves of retries",
    (n) => ([40, 42, 46].includes(n) ? 50 : 0),
    "150 errors from 10:40 to 10:47",
  ],
  ["a small burst before it", (n) => ({ 5: 9, 50: 900 })[n] ?? 0, "900 errors from 10:50 to 10:51"],
  [
    "one spike amid small bursts",
    (n) => ({ 14: 8, 23: 7, 32: 9, 41: 80, 53: 7 })[n] ?? 0,
    "80 errors from 10:41 to 10:42",
  ],
  [
    "a spike with a long tail",
    (n) => (n === 50 ? 500 : n > 50 ? 50 : 0),
    "950 errors from 10:50 to now",
  ],
  ["two separate ones", (n) => ({ 5: 50, 50: 40 })[n] ?? 0, "40 errors from 10:50 to 10:51"],
  ["one that began before the chart", (n) => (n < 12 ? 50 : 3), undefined],
  ["a chronic error", (n) => 30 + (n % 7) * 5, undefined],
  ["a few errors", (n) => (n === 30 ? 5 : 0), undefined],
])("the surge of an hour with %s", (_, errorsAt, expected) => {
  const minutes = Array.from({ length: 60 }, (_each, n) => {
    return { at: new Date(Date.UTC(2020, 0, 1, 10, n)), done: 9, failed: errorsAt(n), retried: 0 };
  });
  const surge = describeSurge(minutes);
  expect(surge && withoutTimeTags(markupToString(surge))).toBe(expected && `Surge: ${expected}`);
});

test("the few retries of a large batch are no surge", () => {
  const minutes = Array.from({ length: 60 }, (_, n) => {
    const done = n >= 40 && n < 51 ? 10_000 : 0;
    return { at: new Date(n * 60_000), done, failed: 0, retried: done / 1_000 };
  });
  expect(describeSurge(minutes)).toBeUndefined();
});

/** Records errors in each of the last minutes, and returns the first minute. */
async function insertErrors(
  minutes: number,
  failed: number,
  retried: number,
): Promise<string | undefined> {
  const [first] = await fixture.rows<{ time: string }>(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     select 1, date_trunc('minute', now()) - n * interval '1 minute', 'default', 'report', 0, $2::int, $3::int, '{}', '{}'
     from generate_series($1::int, 0, -1) as n returning to_char(begins_at at time zone 'UTC', 'HH24:MI') as time`,
    [minutes, failed, retried],
  );
  return first?.time;
}

const getCaption = async (path = "") =>
  /<figcaption>.*?<\/figcaption>/s.exec(
    withoutTimeTags((await browse(fixture).get(path)).body),
  )?.[0];

test.each([
  ["failures", 300, 0],
  ["retries", 0, 300],
])("the overview dates 12 minutes of %s beside a chronic error", async (_, failed, retried) => {
  await insertFinished(fixture, "failed", 1_500);
  const start = await insertErrors(12, failed, retried);
  expect(await getCaption()).toContain(`errors from ${start} to`);
  expect(await getCaption()).toContain('href="#failed">Surge');
  expect(await getCaption("?period=day")).toContain("per hour");
});

test("the overview shows the day if a sample has only the end of a long outage", async () => {
  await insertFinished(fixture, "failed", 10_001);
  await fixture.rows("update queue_jobs set finished_at = now()");
  await insertErrors(90, 10_001, 0);
  expect(await getCaption()).toContain("per hour");
});

import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Inserts an hourly activity row for jobs that waited 1 ms and ran for about 100 ms. */
async function insertActivity(name: string, done: number, hoursAgo = 1): Promise<void> {
  const took = Array.from({ length: 28 }, (_, bucket) => (bucket === 27 ? done : 0));
  await fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     values (60, date_bin('1 hour', now() - $3::int * interval '1 hour', 'epoch'), 'default', $1, $2::int, 3, 40, array[$2::int], $4)`,
    [name, done, hoursAgo, took],
  );
}

test("the overview charts job counts, wait times and run times, each with a scale", async () => {
  await insertActivity("report", 1_200);
  const browser = browse(fixture);
  expect((await browser.get()).text).toContain("Hour Day Week No jobs ran in the last hour.");
  const { text, body } = await browser.get("?period=day");
  expect(text).toContain("report default Jobs 1,200 done 3 failed 40 retried 1.2K 600 0 600 ");
  expect(text).toContain("Wait time 1 ms median 1 ms p99 2 ms 1 ms 0 ");
  expect(text).toMatch(
    /Run time 99 ms median 99 ms p99 100 ms 50 ms 0 \w{3} \d\d:00 \w{3} \d\d:00 UTC/,
  );
  expect(body.match(/<svg class="chart"/g)).toHaveLength(4);
  expect(body).toContain('<a href="./queue/?period=day" aria-current="true">Day</a>');
});

test("each job name has an activity page with an accessible table of the chart data", async () => {
  await insertActivity("report", 1_200);
  await insertActivity("report", 7, 3);
  const browser = browse(fixture);
  const { body } = await browser.get("?period=day");
  const path = /href="[^"]*(\/activity\?[^"]*)"/.exec(body)?.[1]?.replaceAll("&amp;", "&") ?? "";
  const { text } = await browser.get(path);
  expect(text).toContain("report default");
  expect(text).toContain("1,207 done 6 failed 80 retried");
  const [, numbers = ""] = text.split("Statistics");
  expect(numbers.match(/\d\d:00 /g)).toHaveLength(24);
  expect(numbers).toMatch(/\d\d:00 1,200 3 40 1 ms 1 ms \d+ ms \d+ ms/);
  expect((await browser.get(path.replace("day", "hour"))).text).toContain(
    "No jobs ran in the last hour.",
  );
});

test("bar heights are proportional to the counts, with completed jobs above the baseline and errors below", async () => {
  await insertActivity("report", 1_000, 1);
  await insertActivity("report", 500, 2);
  const { body } = await browse(fixture).get("?period=day");
  const getBarHeights = (kind: string): readonly number[] => {
    const path = new RegExp(`<path class="${kind}" d="([^"]*)"`).exec(body)?.[1] ?? "";
    return [...path.matchAll(/v([\d.]+)/g)].map(([, height]) => Number(height));
  };
  const [first = 0, second = 0] = getBarHeights("done");
  // The scale's maximum of 1,000 jobs is 32 units above the baseline.
  expect([first, second]).toEqual([16, 32]);
  const tops = [...body.matchAll(/<path class="(?:failed|retried)" d="M[\d.]+ ([\d.]+)/g)];
  expect(tops.map(([, top]) => Number(top) > 32)).toEqual([true, true, true, true]);
});

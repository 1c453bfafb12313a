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

test("a job name's page charts job counts, wait times and run times, each with a scale", async () => {
  await insertActivity("report", 1_200);
  const browser = browse(fixture);
  expect((await browser.get()).text).toContain("Hour Day Week No jobs ran in the last hour.");
  const { text, body } = await browser.get("/activity?period=day&queue=default&name=report");
  expect(text).toContain(
    "report default Hour Day Week View its jobs Jobs 1,200 done 3 failed 40 retried 1.2K 600 0 600 ",
  );
  expect(text).toContain("Wait time 1 ms median 1 ms p99 2 ms 1 ms 0 ");
  expect(text).toMatch(
    /Run time 99 ms median 99 ms p99 100 ms 50 ms 0 \w{3} \d\d:00 \w{3} \d\d:00 UTC/,
  );
  expect(body.match(/<svg class="chart"/g)).toHaveLength(3);
  expect(body).toMatch(/recent\?queue=default&amp;name=report">View its jobs/);
  expect((await browser.get("?period=day")).body).toContain(
    '<a href="./queue/?period=day" aria-current="true">Day</a>',
  );
});

test("each job name has an activity page with an accessible table of the chart data", async () => {
  await insertActivity("report", 1_200);
  await insertActivity("report", 7, 3);
  const browser = browse(fixture);
  const { body } = await browser.get("/activity?period=day");
  const path =
    /href="[^"]*(\/activity\?[^"]*name=[^"]*)"/.exec(body)?.[1]?.replaceAll("&amp;", "&") ?? "";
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
  const { body } = await browse(fixture).get("/activity?period=day&queue=default&name=report");
  const getBarHeights = (kind: string): readonly number[] => {
    const path = new RegExp(`<path class="${kind}" d="([^"]*)"`).exec(body)?.[1] ?? "";
    return [...path.matchAll(/v([\d.]+)/g)].map(([, height]) => Number(height));
  };
  const [first = 0, second = 0] = getBarHeights("done");
  // The scale's maximum of 1,000 jobs is 32 units above the baseline.
  expect([first, second]).toEqual([16, 32]);
  const tops = [...body.matchAll(/<path class="(?:failed|retried)" d="M[\d.]+ ([\d.]+)/g)];
  expect(tops.map(([, top]) => Number(top) > 32)).toEqual([true, true]);
});

test("each slice of a chart has a tooltip with its time and values", async () => {
  await insertActivity("report", 1_200);
  const getTooltips = async (path: string) => {
    const { body } = await browse(fixture).get(path);
    const pattern = /<title><time datetime="[^"]+Z">\w{3} \d\d:00<\/time>: (.*?)<\/title>/g;
    return Array.from(body.matchAll(pattern), ([, text]) => text);
  };
  expect(await getTooltips("?period=day")).toContain("1,200 done, 3 failed, 40 retried");
  const tooltips = await getTooltips("/activity?period=day&queue=default&name=report");
  expect(tooltips).toHaveLength(3 * 24);
  expect(tooltips).toContain("99 ms median, 99 ms p99");
});

type Runs = readonly [done: number, retried: number, runTimeBucket: number];

/** Stores a name's runs three days ago, and ten minutes ago. Four buckets double a time. */
async function insertRuns(name: string, before: Runs | undefined, now: Runs): Promise<void> {
  for (const [runs, minutes, ago] of [
    [before, 1_440, "3 days"],
    [now, 1, "10 minutes"],
  ] as const) {
    if (runs === undefined) continue;
    const [done, retried, bucket] = runs;
    await fixture.rows(
      `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
       values ($1::int, date_bin($1::int * interval '1 minute', now() - $2::interval, 'epoch'), 'default', $3, $4::int, 0, $5, array[$4::int], $6)`,
      [minutes, ago, name, done, retried, [...Array<number>(bucket).fill(0), done]],
    );
  }
}

test.for<[string, Runs | undefined, Runs, string]>([
  ["slower", [100, 0, 27], [100, 0, 35], "0% similar 1 ms similar 395 ms 4.0× longer was 99 ms"],
  ["faster", [100, 0, 31], [100, 0, 27], "99 ms 2.0× shorter was 197 ms"],
  ["a bucket slower", [100, 0, 27], [100, 0, 28], "117 ms similar"],
  ["slower by a few milliseconds", [100, 0, 4], [100, 0, 8], "4 ms similar"],
  ["failing more", [99, 1, 27], [80, 20, 27], "20% more was 1%"],
  ["failing less", [80, 20, 27], [100, 0, 27], "0% fewer was 20%"],
  ["failing always", [300, 700, 27], [0, 1_000, 27], "100% more was 70%"],
  ["failing once", [1_000, 0, 27], [24, 1, 27], "4% similar"],
  ["rare now", [100, 0, 27], [9, 10, 35], "52.6% – 1 ms – 395 ms –"],
  ["rare before", [19, 0, 27], [50, 50, 35], "50% – 1 ms – 395 ms –"],
  ["new", undefined, [100, 0, 27], "0% – 1 ms – 99 ms –"],
])("compares a job that is %s with its earlier days", async ([, before, now, expected]) => {
  await insertRuns("report", before, now);
  for (const period of ["hour", "day"])
    expect((await browse(fixture).get(`/activity?period=${period}`)).text).toContain(expected);
  expect((await browse(fixture).get("/activity?period=week")).text).not.toMatch(/similar| was /);
});

test("the table's headings sort it, with unknown changes last", async () => {
  await insertRuns("new", undefined, [400, 0, 40]);
  await insertRuns("faster", [100, 0, 35], [300, 0, 27]);
  await insertRuns("failing", [100, 0, 27], [100, 100, 27]);
  await insertRuns("slower", [100, 0, 27], [100, 0, 35]);
  const browser = browse(fixture);
  const getNames = async (sort: string) => {
    const { body } = await browser.get(`/activity?period=day&sort=${sort}`);
    expect(body).toMatch(new RegExp(`aria-sort="\\w+"><a href="[^"]*period=day&amp;sort=${sort}`));
    return Array.from(body.matchAll(/scope="row"><a[^>]*>(\w+)/g), ([, name]) => name).join(" ");
  };
  expect(await getNames("")).toBe("new faster failing slower");
  expect(await getNames("name")).toBe("failing faster new slower");
  expect(await getNames("run")).toBe("new slower faster failing");
  expect(await getNames("run-change")).toBe("slower failing faster new");
  expect(await getNames("errors-change")).toBe("failing faster slower new");
  expect((await browser.get("/activity?sort=constructor")).status).toBe(400);
});

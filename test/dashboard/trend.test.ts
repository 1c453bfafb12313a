/** The overview shows only the change that it has measured between two counts. */
import fc from "fast-check";
import { afterAll, afterEach, beforeEach, expect, test, vi } from "vitest";
import {
  addCount,
  type DuePoint,
  formatHistory,
  measureTrend,
  parseHistory,
} from "../../src/dashboard/overview/due-history.js";
import { openFixture } from "../support/fixture.js";
import { SEED } from "../support/seed.js";
import { browse, type PageResponse, REFRESH_HEADERS, resolveLink } from "./fixture.js";

const fixture = await openFixture();
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["Date"] });
  return fixture.clear();
});
afterEach(() => void vi.useRealTimers());
afterAll(() => fixture.close());

const setDue = (jobs: number, target = fixture) =>
  target.rows(`delete from queue_jobs; insert into queue_jobs (queue, name, payload)
    select 'mails', 'mail', '{}' from generate_series(1, ${jobs})`);
const wait = (seconds: number) => vi.setSystemTime(Date.now() + seconds * 1_000);

/** Each refresh reaches a new dashboard, as on a serverless platform. */
const refresh = ({ body }: PageResponse, target = fixture) =>
  browse(target).get(`?counts=${/data-counts="([^"]*)"/.exec(body)?.[1]}`, REFRESH_HEADERS);

test.for([
  [1_000, 990, 60, "−10 a minute empty in about 1.5 h at this rate"],
  [1_000, 500, 120, "−250 a minute empty in about 2 min at this rate"],
  [100, 160, 60, "+60 a minute"],
  [0, 30, 60, "+30 a minute"],
  [100, 100, 60, "no change"],
  [100, 0, 60, "−100 a minute"],
  [1_000, 500, 59, "measuring…"],
  [1_000, 500, 601, "measuring…"],
] as const)("from %i to %i due jobs in %i s reads: %s", async ([from, to, seconds, text]) => {
  await setDue(from);
  const first = await browse(fixture).get();
  expect(first.text).not.toMatch(/\d a minute/);
  await setDue(to);
  wait(seconds);
  const second = await refresh(first);
  expect(second.text).toContain(` ${text} Pause`);
  expect(second.body.includes('class="spark"')).toBe(text !== "measuring…");
});

test("refreshes every ten seconds get there by themselves, and follow a change of direction", async () => {
  await setDue(100);
  let page = await browse(fixture).get();
  const seen: unknown[] = [];
  for (const jobs of [90, 80, 70, 60, 50, 40, 50, 60, 70, 80, 90, 100]) {
    await setDue(jobs);
    wait(10);
    page = await refresh(page);
    seen.push(/measuring|[−+]\d+ a minute/.exec(page.text)?.[0]);
  }
  expect([seen[4], seen[5], seen[11]]).toEqual(["measuring", "−60 a minute", "+60 a minute"]);
});

test("without JavaScript, a link carries the count to the next request", async () => {
  const follow = ({ body }: PageResponse) =>
    browse(fixture).get(resolveLink("/", /class="measure" href="([^"]*)"/.exec(body)?.[1] ?? ""));
  await setDue(100);
  const waiting = await follow(await browse(fixture).get("/"));
  expect(waiting.text).toContain("Count again in a minute");
  await setDue(50);
  wait(60);
  expect((await follow(waiting)).text).toContain("−50 a minute");
});

test("counts of another database are not compared", async () => {
  const other = await openFixture();
  await Promise.all([setDue(100), setDue(10, other)]);
  const first = await browse(fixture).get();
  wait(60);
  const { text } = await refresh(first, other);
  await other.close();
  expect(text).toContain("measuring…");
});

test("each queue shows the jobs that finished in the last reported minute", async () => {
  await fixture.rows(`
    insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
    select 'mails', 'mail', '{}', 'done', 'done', date_trunc('minute', now()) - minutes * interval '1 minute'
    from generate_series(1, 3) as minutes, generate_series(1, 7)`);
  expect((await browse(fixture).get()).text).toMatch(/ mails( 0){6} 7 Pause/);
});

test("a lower bound has no trend", () => {
  const earlier = [{ atSeconds: 1_800_000_000, due: 400_000 }];
  const trendOf = (isAtLeast: boolean) =>
    measureTrend(addCount(earlier, { jobs: 300_000, isAtLeast }, new Date(1_800_000_060_000)));
  expect(trendOf(false)).toMatchObject({ perMinute: -100_000 });
  expect(trendOf(true)).toBeUndefined();
});

test("any history stays short, and reports only counts that were made a minute or more apart", () => {
  const reading = fc.tuple(fc.integer({ min: 0, max: 200 }), fc.nat(316_000));
  const property = fc.property(fc.array(reading, { maxLength: 80 }), (readings) => {
    let [text, atSeconds] = ["", 1_800_000_000];
    const made: DuePoint[] = [];
    for (const [seconds, jobs] of readings) {
      atSeconds += seconds;
      made.push({ atSeconds, due: jobs });
      const earlier = parseHistory(text).get("key") ?? [];
      const points = addCount(earlier, { jobs, isAtLeast: false }, new Date(atSeconds * 1_000));
      text = formatHistory(new Map([["key", points]]));
      expect(text.length).toBeLessThan(260);
      const { from = { atSeconds: atSeconds - 60 }, to } = measureTrend(points) ?? {};
      expect(atSeconds - from.atSeconds).toBeGreaterThanOrEqual(60);
      expect(made).toEqual(expect.arrayContaining(to ? [from, to] : []));
    }
  });
  fc.assert(property, { seed: SEED, numRuns: 50 });
});

test.for(["", "_", "a.b.c", "a.-1-1", `<b>.${"z".repeat(99)}-1`, "%00"])(
  "the history %j is ignored",
  async (counts) => {
    await setDue(1);
    const page = await browse(fixture).get(`?counts=${counts}`);
    expect(page).toMatchObject({ status: 200, text: expect.stringContaining("Count again") });
  },
);

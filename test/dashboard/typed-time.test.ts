import fc from "fast-check";
import { expect, onTestFinished, test, vi } from "vitest";
import { clockOf } from "../../src/dashboard/ui/typed-time.js";
import { parseTimeFilter } from "../../src/operator/input/time-filters.js";
import { openFixture } from "../support/fixture.js";
import { browse } from "./fixture.js";
import { open, readChips } from "./search/results.js";

/** Berlin's clocks went forward at 01:00 UTC on this day. */
const NOW = new Date("2030-03-31T20:00Z");

const read = (zone: string, text: string, now = NOW): Date =>
  parseTimeFilter("since", text, now, clockOf(new URLSearchParams({ zone })));

test.each([
  ["", "2030-01-05 02:00", "2030-01-05T02:00Z"],
  ["Asia/Kolkata", "2030-01-05 02:00", "2030-01-04T20:30Z"],
  ["Asia/Kolkata", "2030-01-05", "2030-01-04T18:30Z"],
  ["Asia/Kolkata", " 2030-01-05T02:00:01.5 ", "2030-01-04T20:30:01.500Z"],
  ["Asia/Kolkata", "2030-01-05 02:00 utc", "2030-01-05T02:00Z"],
  ["Asia/Kolkata", "2030-01-05T02:00Z", "2030-01-05T02:00Z"],
  ["Asia/Kolkata", "2030-01-05 02:00+00:00", "2030-01-05T02:00Z"],
  ["Asia/Kolkata", "2030-1-5\t2 -03", "2030-01-05T05:00Z"],
  ["Asia/Kolkata", "01:00", "2030-03-31T19:30Z"],
  ["Asia/Kolkata", "01:31", "2030-03-30T20:01Z"],
  ["Asia/Kolkata", "01:00 UTC", "2030-03-31T01:00Z"],
  ["Asia/Kolkata", "14:10+01:00", "2030-03-31T13:10Z"],
  ["Asia/Kolkata", "2h", "2030-03-31T18:00Z"],
  ["Pacific/Kiritimati", "10:00", "2030-03-31T20:00Z"],
  ["Pacific/Pago_Pago", "09:01", "2030-03-30T20:01Z"],
  ["Europe/Berlin", "23:00", "2030-03-30T22:00Z"],
  ["Europe/Berlin", "2030-03-31 01:59", "2030-03-31T00:59Z"],
  ["Europe/Berlin", "2030-03-31 02:30", "2030-03-31T01:30Z"],
  ["Europe/Berlin", "2030-03-31 03:00", "2030-03-31T01:00Z"],
  ["Europe/Berlin", "2030-10-27 02:30", "2030-10-27T00:30Z"],
  ["Europe/Berlin", "2030-10-27 03:00", "2030-10-27T02:00Z"],
  ["America/St_Johns", "2030-11-03 01:30", "2030-11-03T04:00Z"],
  ["Mars/Olympus", "2h", "2030-03-31T18:00Z"],
])("in the zone %j, %j means %s", (zone, text, expected) => {
  expect(read(zone, text)).toEqual(new Date(expected));
});

test("a time read from a zone's clock is that instant, or the first pass of a repeated time", () => {
  const changes = fc.constantFrom(
    ["Europe/Berlin", "2030-03-31T01:00Z"],
    ["Europe/Berlin", "2030-10-27T01:00Z"],
    ["America/St_Johns", "2030-11-03T04:30Z"],
    ["America/Santiago", "2030-04-07T03:00Z"],
    ["Australia/Lord_Howe", "2030-04-06T15:00Z"],
    ["Australia/Lord_Howe", "2030-10-05T15:30Z"],
  );
  const seconds = fc.oneof(...[7_200, 200_000].map((max) => fc.integer({ min: -max, max })));
  const property = fc.property(changes, seconds, ([timeZone, changeAt], offset) => {
    const show = (time: Date): string => time.toLocaleString("sv", { timeZone });
    const at = new Date(Date.parse(changeAt) + offset * 1_000);
    const passes = [60, 30, 0].map((minutes) => new Date(Number(at) - minutes * 60_000));
    const first = passes.find((pass) => show(pass) === show(at));
    expect(read(timeZone, show(at))).toEqual(first);
    expect(read(timeZone, show(at).slice(11), at)).toEqual(first);
  });
  fc.assert(property, { seed: 1, numRuns: 200 });
});

test.each([
  ["-420", "2030-01-05 10:00", "2030-01-05T17:00Z"],
  ["0", "2030-01-05 10:00", "2030-01-05T10:00Z"],
  [`60,120@${Date.parse("2030-03-31T03:00Z")}`, "2030-03-31 02:59", "2030-03-31T01:59Z"],
  [`60,120@${Date.parse("2030-03-31T03:00Z")}`, "2030-03-31 03:00", "2030-03-31T01:00Z"],
  [`60,120@${Date.parse("2030-03-31T03:00Z")}`, "23:00", "2030-03-30T22:00Z"],
])("with the browser's offsets %s, %j means %s", (offsets, text, expected) => {
  const clock = clockOf(new URLSearchParams({ offsets }));
  expect(parseTimeFilter("since", text, NOW, clock)).toEqual(new Date(expected));
});

test("a search checks a range in the zone in which it was typed", async () => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  vi.setSystemTime("2030-01-05T15:09Z");
  onTestFinished(() => void vi.useRealTimers());
  const { get } = browse(fixture);
  for (const path of [
    "/search?q=status:failed since:14:00 until:16:00&zone=Europe/Berlin",
    "/search?q=status:failed since:14:00 until:16:00&offsets=60",
    "/jobs?status=failed&since=2030-01-05 22:00&until=00:00&offsets=540",
    "/jobs?status=failed&since=2030-01-05 22:00&q=until:9m&offsets=540",
  ]) {
    expect(readChips(await open(browse(fixture), path)), path).toEqual([
      "status:failed",
      'since:"2030-01-05 13:00:00 UTC"',
      'until:"2030-01-05 15:00:00 UTC"',
    ]);
  }
  for (const offsets of ["x", "60@1", "1e9", "60,"])
    expect((await get(`/jobs?since=14:00&offsets=${offsets}`)).status).toBe(400);
});

test("a list redirects times in a zone to UTC, and refuses an unknown zone", async () => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  const { get } = browse(fixture);

  // Read in UTC, this range would end before it starts.
  const range = "since=2020-01-05+05:00:00.25&until=2020-01-05+01:00Z";
  const { headers } = await get(`/jobs?${range}&zone=Asia/Kolkata`);
  expect(Object.fromEntries(new URLSearchParams(headers.get("location") ?? ""))).toEqual({
    since: "2020-01-04 23:30:00.250 UTC",
    until: "2020-01-05 01:00:00 UTC",
  });

  const refused = await get(`/jobs?${range}&zone=Mars/<b>`);
  expect(refused.status).toBe(400);
  expect(refused.body).toContain("Unknown time zone &quot;Mars/&lt;b&gt;&quot;");
  expect(refused.body).toContain('value="2020-01-05 05:00:00.25"');
});

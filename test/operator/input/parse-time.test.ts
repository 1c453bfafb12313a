import fc from "fast-check";
import { expect, test } from "vitest";
import { parseTimestamp } from "../../../src/operator/input/parse-timestamp.js";
import { parseTimeFilter, parseTimeFilters } from "../../../src/operator/input/time-filters.js";

test.each([
  ["2026-11-01", "2026-11-01T00:00Z"],
  ["2026-11-01 UTC", "2026-11-01T00:00Z"],
  ["2026-11-1", "2026-11-01T00:00Z"],
  ["2026-11-01 2", "2026-11-01T02:00Z"],
  ["2026-11-01T03", "2026-11-01T03:00Z"],
  [" 2026-11-01  2:30\r", "2026-11-01T02:30Z"],
  ["2026-11-01 03:12:44 UTC", "2026-11-01T03:12:44Z"],
  ["2026-11-01t03:12:44.5z", "2026-11-01T03:12:44.500Z"],
  ["2026-11-01T03:00:00+00:00", "2026-11-01T03:00Z"],
  ["2026-11-01 03:00:00.123456+01", "2026-11-01T02:00:00.123Z"],
  ["2026-11-01 23:00 -0330", "2026-11-02T02:30Z"],
])("parses the time argument %j as %s", (text, expected) => {
  expect(parseTimestamp("--before", text)).toEqual(new Date(expected));
});

test.each([
  ["2026-12-31 02:00-02:40", "a single time"],
  ["2026-12-31 00:00-00:30", "a single time"],
  ["2026-12-31 14:00-15:00", "a single time"],
  ["40m", "an ISO 8601 date"],
  ["02:00", "an ISO 8601 date"],
  ["2026-02-30", "a valid date and time"],
  ["2026-11-01 24:00", "a valid date and time"],
  ["2026-11-01 03:5", "an ISO 8601 date"],
  ["2026-11-01 3 pm", "an ISO 8601 date or timestamp"],
  ["2026-11-01 03:00 CET", "an ISO 8601 date"],
  ["01/11/2026", "an ISO 8601 date"],
  ["2026-11", "an ISO 8601 date"],
])("rejects the invalid time %j", (text, reason) => {
  expect(() => parseTimestamp("--before", text)).toThrow(`--before must be ${reason}`);
});

test("parses a timestamp with an offset the same way as Date", () => {
  const time = fc.date({ min: new Date(0), max: new Date("2100-01-01Z"), noInvalidDate: true });
  const offset = fc.constantFrom("Z", "+00:00", "-00:30", "+05:45", "-11:00", "+14:00");
  const property = fc.property(time, offset, (at, zone) => {
    const text = at.toISOString().replace("Z", zone);
    expect(parseTimestamp("--before", text)).toEqual(new Date(text));
  });
  fc.assert(property);
});

test("accepts the winter and summer offset of every time zone", () => {
  for (const timeZone of Intl.supportedValuesOf("timeZone")) {
    const format = new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" });
    for (const day of ["2026-01-15", "2026-07-15"]) {
      const text = `${day}T02:00${format.format(new Date(day)).split("GMT")[1] || "Z"}`;
      expect(parseTimestamp("--before", text)).toEqual(new Date(text));
    }
  }
});

const anyTime = fc.date({ min: new Date(0), max: new Date("2100-01-01Z"), noInvalidDate: true });
const secondsBefore = (now: Date, seconds: number): Date =>
  new Date((Math.floor(Number(now) / 1_000) - seconds) * 1_000);

test("a filter reads an age as that long ago", () => {
  const units = fc.constantFrom(...Object.entries({ s: 1, m: 60, h: 3_600, "d ago": 86_400 }));
  const property = fc.property(anyTime, fc.nat(99_999), units, (now, amount, [unit, seconds]) => {
    expect(parseTimeFilter("since", `${amount}${unit}`, now)).toEqual(
      secondsBefore(now, amount * seconds),
    );
  });
  fc.assert(property);
});

test("a filter reads a time of day as one of the last 24 hours", () => {
  const property = fc.property(anyTime, fc.nat(86_399), (now, seconds) => {
    const time = secondsBefore(now, seconds);
    expect(parseTimeFilter("since", time.toISOString().slice(11, 19), now)).toEqual(time);
  });
  fc.assert(property);
});

test.each(["", "40", "-40m", "1.5h", "2M", "24:00", "02:60", "02:00-02:40", "999999999d"])(
  "a filter rejects %j, and names what it accepts",
  (text) => {
    expect(() => parseTimeFilter("since", text)).toThrow(/^since must be .*02:00.*40m/);
  },
);

test.each([
  ["14:10+01:00", "2026-11-01T13:10Z"],
  ["14:10 +01", "2026-11-01T13:10Z"],
  ["14:10:30+0545", "2026-11-01T08:25:30Z"],
  ["14:10Z", "2026-10-31T14:10Z"],
  ["14:10-05:00", "2026-10-31T19:10Z"],
  ["02:00-0300", "2026-11-01T05:00Z"],
  ["00:30+14:00", "2026-11-01T10:30Z"],
  ["23:59-12:00", "2026-11-01T11:59Z"],
])("at 14:00 UTC, a filter reads %s as %s", (text, expected) => {
  expect(parseTimeFilter("since", text, new Date("2026-11-01T14:00Z"))).toEqual(new Date(expected));
});

test.each(["02:00-03:00", "14:10-14:30", "14:10+25:00", "14:10+01:00Z"])(
  "a filter does not read %s as a time with an offset",
  (text) => {
    expect(() => parseTimeFilter("since", text)).toThrow("02:00-0500");
  },
);

test.each([
  ["18:00", "19:00", "2027-01-08T18:00Z", "2027-01-08T19:00Z"],
  ["19:00", "20:00", "2027-01-07T19:00Z", "2027-01-07T20:00Z"],
  ["23:00", "01:00", "2027-01-07T23:00Z", "2027-01-08T01:00Z"],
  ["18:00", "01:00", "2027-01-08T18:00Z", "2027-01-09T01:00Z"],
  ["2027-01-06 14:00", "15:00", "2027-01-06T14:00Z", "2027-01-06T15:00Z"],
  ["2027-01-06 23:00", "01:00+01:00", "2027-01-06T23:00Z", "2027-01-07T00:00Z"],
  ["2027-02-01", "15:00", "2027-02-01T00:00Z", "2027-02-01T15:00Z"],
  ["14:00", "2027-01-06 15:00", "2027-01-06T14:00Z", "2027-01-06T15:00Z"],
  ["14:00", "2027-02-01", "2027-01-08T14:00Z", "2027-02-01T00:00Z"],
  ["7d", "02:00", "2027-01-01T18:39Z", "2027-01-08T02:00Z"],
  ["2h", "19:00", "2027-01-08T16:39Z", "2027-01-08T19:00Z"],
  ["2027-01-07", "2027-01-06", "2027-01-07T00:00Z", "2027-01-06T00:00Z"],
])("at 18:39, since %s until %s is %s to %s", (since, until, start, end) => {
  const texts = { since, until, enqueuedSince: since, enqueuedUntil: until };
  const [from, to] = [new Date(start), new Date(end)];
  expect(parseTimeFilters(texts, new Date("2027-01-08T18:39Z"))).toEqual({
    since: from,
    until: to,
    enqueuedSince: from,
    enqueuedUntil: to,
  });
});

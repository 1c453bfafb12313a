import fc from "fast-check";
import { expect, test } from "vitest";
import { parseTimestamp } from "../../src/admin-shared/parse-timestamp.js";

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

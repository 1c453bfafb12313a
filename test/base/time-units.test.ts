import { expect, test } from "vitest";
import { parseRelativeTime } from "../../src/admin-shared/time-filters.js";
import { parseDuration } from "../../src/cli/command.js";

const NOW = new Date("2026-01-02T00:00:00Z");

test.each([
  ["40s", { seconds: 40 }, "2026-01-01T23:59:20Z"],
  ["40m", { minutes: 40 }, "2026-01-01T23:20:00Z"],
  [" 40 m ", { minutes: 40 }, "2026-01-01T23:20:00Z"],
  ["2h", { hours: 2 }, "2026-01-01T22:00:00Z"],
  ["1d", { days: 1 }, "2026-01-01T00:00:00Z"],
])("an option and a time filter read %j alike", (text, duration, time) => {
  expect(parseDuration("--for", text)).toEqual(duration);
  expect(parseRelativeTime(text, NOW)).toEqual(new Date(time));
});

test.each(["", "m", "40", "1.5h", "-1h", "40M", "40min", "1h30m"])("neither reads %j", (text) => {
  expect(() => parseDuration("--for", text)).toThrow("--for must be a whole number of ms, s, m");
  expect(parseRelativeTime(text, NOW)).toBeUndefined();
});

test.each([
  ["500ms", { milliseconds: 500 }],
  ["999999999d", { days: 999_999_999 }],
])("%s is no time filter, which must give a whole second of a valid date", (text, duration) => {
  expect(parseDuration("--for", text)).toEqual(duration);
  expect(parseRelativeTime(text, NOW)).toBeUndefined();
});

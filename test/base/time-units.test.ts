import { expect, test } from "vitest";
import { readDuration } from "../../src/base/duration.js";
import { parseDuration } from "../../src/cli/command.js";
import { parseRelativeTime } from "../../src/operator/input/time-filters.js";

const toMs = (duration: object): number => readDuration("time", duration, 0, Infinity);
const NOW = new Date("2026-01-02T00:00:00Z");

test.each([
  ["40s", { seconds: 40 }, "2026-01-01T23:59:20Z"],
  ["40m", { minutes: 40 }, "2026-01-01T23:20:00Z"],
  [" 40 m ", { minutes: 40 }, "2026-01-01T23:20:00Z"],
  ["2h", { hours: 2 }, "2026-01-01T22:00:00Z"],
  ["1d", { days: 1 }, "2026-01-01T00:00:00Z"],
])("an option and a time filter read %j alike", (text, duration, time) => {
  expect(parseDuration("--for", text)).toEqual({ milliseconds: toMs(duration) });
  expect(parseRelativeTime(text, NOW)).toEqual(new Date(time));
});

test.each(["", "m", "40", "-1h", "1.500h", "1h 30"])("neither reads %j", (text) => {
  expect(() => parseDuration("--for", text)).toThrow(
    /^"--for" (must be a length of time|is unclear)/,
  );
  expect(parseRelativeTime(text, NOW)).toBeUndefined();
});

test.each([
  ["0s", 0],
  ["2min", 120_000],
  ["1.5h", 5_400_000],
  ["1h 30m", 5_400_000],
])("an option reads %j as a form does", (text, milliseconds) => {
  expect(parseDuration("--for", text)).toEqual({ milliseconds });
});

test.each([
  ["500ms", { milliseconds: 500 }],
  ["999999999d", { days: 999_999_999 }],
])("%s is no time filter, which must give a whole second of a valid date", (text, duration) => {
  expect(parseDuration("--for", text)).toEqual({ milliseconds: toMs(duration) });
  expect(parseRelativeTime(text, NOW)).toBeUndefined();
});

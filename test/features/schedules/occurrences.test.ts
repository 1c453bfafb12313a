import { Cron } from "croner";
import fc from "fast-check";
import { describe, expect, test, vi } from "vitest";
import {
  MAX_REPORTED_MISSES,
  type Occurrences,
  parseOccurrences,
} from "../../../src/features/schedules/occurrences.js";
import { toStoredPattern } from "../../../src/features/schedules/timing.js";

const parseOptions = (cron: unknown, timeZone: unknown) =>
  parseOccurrences(
    "schedules.nightly",
    toStoredPattern("schedules.nightly", { cron, timeZone } as never),
  );
const DAY_MS = 86_400_000;
const parseTime = (iso: string): number => Date.parse(iso);

const parsePattern = (cron: string, zone = "UTC"): Occurrences => parseOptions(cron, zone);

/** Returns the latest occurrence in a range, and the number of missed occurrences before it. */
function findLatest(occurrences: Occurrences, fromMs: number, untilMs: number) {
  const [dueMs] = occurrences.latestBetween(fromMs, untilMs, 1);
  return dueMs === undefined
    ? undefined
    : { dueMs, missed: occurrences.countBetween(fromMs, dueMs) };
}

/** Lists all occurrences after `fromMs`, up to and including `untilMs`. */
function listOccurrences(occurrences: Occurrences, fromMs: number, untilMs: number): number[] {
  const all: number[] = [];
  let due = occurrences.nextAfter(fromMs);
  while (due !== undefined && due <= untilMs) {
    all.push(due);
    due = occurrences.nextAfter(due);
  }
  return all;
}

const formats = new Map<string, Intl.DateTimeFormat>();

/** Returns the zone's wall-clock time at `ms`, encoded as a UTC timestamp. */
function wallClockMs(zone: string, ms: number): number {
  const format =
    formats.get(zone) ??
    new Intl.DateTimeFormat("en-US", {
      timeZone: zone,
      year: "numeric",
      month: "numeric",
      day: "numeric",
      hour: "numeric",
      minute: "numeric",
      second: "numeric",
      hourCycle: "h23",
    });
  formats.set(zone, format);
  const part = Object.fromEntries(format.formatToParts(ms).map((p) => [p.type, Number(p.value)]));
  const { year = 0, month = 0, day = 0, hour = 0, minute = 0, second = 0 } = part;
  return Date.UTC(year, month - 1, day, hour, minute, second);
}

/** Formats the local day, time and UTC offset in hours: `25 02:00:00 +1`. */
function formatLocal(zone: string, ms: number): string {
  const ahead = (wallClockMs(zone, ms) - ms) / 3_600_000;
  const text = new Date(wallClockMs(zone, ms)).toISOString();
  return `${text.slice(8, 10)} ${text.slice(11, 19)} ${ahead < 0 ? "" : "+"}${ahead}`;
}

describe("daylight saving time changes", () => {
  const forward = {
    Berlin: ["Europe/Berlin", "2026-03-29T00:00:00Z"],
    "New York": ["America/New_York", "2026-03-08T06:00:00Z"],
    "Lord Howe": ["Australia/Lord_Howe", "2026-10-03T14:30:00Z"],
    Nuuk: ["America/Nuuk", "2026-03-29T00:00:00Z"],
    Santiago: ["America/Santiago", "2026-09-06T03:00:00Z"],
  } as const;
  const back = {
    Berlin: ["Europe/Berlin", "2026-10-24T23:30:00Z"],
    "New York": ["America/New_York", "2026-11-01T04:30:00Z"],
    "Lord Howe": ["Australia/Lord_Howe", "2026-04-04T14:00:00Z"],
  } as const;

  test.each([
    ["Berlin", "0 * * * *", 2, ["29 03:00:00 +2", "29 04:00:00 +2"]],
    ["Berlin", "*/30 * * * *", 1, ["29 01:30:00 +1", "29 03:00:00 +2"]],
    ["Berlin", "30 2 * * *", 48, ["29 03:00:00 +2", "30 02:30:00 +2"]],
    ["Berlin", "0,30 2,4 * * *", 20, ["29 03:00:00 +2", "29 04:00:00 +2", "29 04:30:00 +2"]],
    ["Berlin", "*/15 2 * * *", 20, ["29 03:00:00 +2"]],
    ["Berlin", "30 * * * *", 2, ["29 01:30:00 +1", "29 03:30:00 +2"]],
    ["Berlin", "30 0-23 * * *", 2, ["29 01:30:00 +1", "29 03:30:00 +2"]],
    ["Nuuk", "0 23 * * *", 30, ["29 00:00:00 -1", "29 23:00:00 -1"]],
    ["Nuuk", "30 23 * * SAT", 30, ["29 00:00:00 -1"]],
    ["Santiago", "0 */12 * * *", 14, ["06 01:00:00 -3", "06 12:00:00 -3"]],
    ["Berlin", "30 1 * * *", 20, ["29 01:30:00 +1"]],
    ["Berlin", "0 3 * * *", 24, ["29 03:00:00 +2"]],
    ["Berlin", "0 30 2 29 3 * 2026", 240, ["29 03:00:00 +2"]],
    ["New York", "0 * * * *", 2, ["08 03:00:00 -4", "08 04:00:00 -4"]],
    ["New York", "30 2 * * *", 48, ["08 03:00:00 -4", "09 02:30:00 -4"]],
    ["New York", "30 1 * * *", 20, ["08 01:30:00 -5"]],
    ["Lord Howe", "*/15 * * * *", 1, ["04 01:15", "04 01:30", "04 01:45", "04 02:30"]],
    ["Lord Howe", "10 2 * * *", 24, ["04 02:30:00 +11"]],
    ["Lord Howe", "30 2 * * *", 24, ["04 02:30:00 +11"]],
    ["Lord Howe", "0 * * * *", 2, ["04 03:00:00 +11"]],
  ] as const)(
    "when clocks go forward in %s, finds the occurrences of %s within %d h",
    (place, cron, hours, expected) => {
      const [zone, from] = forward[place];
      const due = listOccurrences(
        parsePattern(cron, zone),
        parseTime(from),
        parseTime(from) + hours * 3_600_000,
      );
      expect(due.map((ms) => formatLocal(zone, ms))).toEqual(
        expected.map((text) => expect.stringContaining(text)),
      );
    },
  );

  test.each([
    ["Berlin", "0 * * * *", 2, ["25 02:00:00 +2", "25 02:00:00 +1"]],
    ["Berlin", "*/30 * * * *", 2, ["+2", "25 02:30:00 +2", "25 02:00:00 +1", "25 02:30:00 +1"]],
    ["Berlin", "30 2 * * *", 48, ["25 02:30:00 +2", "26 02:30:00 +1"]],
    ["Berlin", "0,30 2 * * *", 24, ["25 02:00:00 +2", "25 02:30:00 +2"]],
    ["Berlin", "*/30 2 * * *", 24, ["25 02:00:00 +2", "25 02:30:00 +2"]],
    ["Berlin", "*/30 1-2 * * *", 9, ["02:00:00 +2", "02:30:00 +2", "02:00:00 +1", "02:30:00 +1"]],
    ["Berlin", "0 0 0-2/2 25 10 * 2026", 99, ["25 02:00:00 +2"]],
    ["Berlin", "0 */30 1-2 25 10 * 2026", 99, ["+2", "+2", "02:00:00 +1", "02:30:00 +1"]],
    ["New York", "0 * * * *", 2, ["01 01:00:00 -4", "01 01:00:00 -5"]],
    ["New York", "30 1 * * *", 48, ["01 01:30:00 -4", "02 01:30:00 -5"]],
    ["New York", "30 2 * * *", 24, ["01 02:30:00 -5"]],
    ["Lord Howe", "*/20 * * * *", 2, ["01:20", "01:40:00 +11", "01:40:00 +10.5", "02:00", "02:20"]],
    ["Lord Howe", "45 1 * * *", 24, ["05 01:45:00 +11"]],
    ["Lord Howe", "30 1 * * *", 24, ["05 01:30:00 +11"]],
    ["Lord Howe", "0 2 * * *", 24, ["05 02:00:00 +10.5"]],
  ] as const)(
    "when clocks go back in %s, finds the occurrences of %s within %d h",
    (place, cron, hours, expected) => {
      const [zone, from] = back[place];
      const due = listOccurrences(
        parsePattern(cron, zone),
        parseTime(from),
        parseTime(from) + hours * 3_600_000,
      );
      expect(due.map((ms) => formatLocal(zone, ms))).toEqual(
        expected.map((text) => expect.stringContaining(text)),
      );
    },
  );

  test.each([...Object.values(forward), ...Object.values(back)])(
    "a 15-second pattern stays evenly spaced across the clock change in %s",
    (...[zone, from]) => {
      const quarters = parsePattern("*/15 * * * * *", zone);
      const due = listOccurrences(quarters, parseTime(from), parseTime(from) + 3 * 3_600_000);
      expect(due).toEqual(
        Array.from({ length: 720 }, (_, i) => parseTime(from) + (i + 1) * 15_000),
      );
      expect(
        findLatest(quarters, parseTime(from), parseTime(from) + 3 * 3_600_000 + 14_999),
      ).toEqual({
        dueMs: parseTime(from) + 3 * 3_600_000,
        missed: MAX_REPORTED_MISSES,
      });
    },
  );

  test.each([
    ["Asia/Kolkata", "0 * * * *", "2026-03-29T01:00:00Z", "2026-03-29T01:30:00Z"],
    ["Asia/Kolkata", "30 2 * * *", "2026-03-29T01:00:00Z", "2026-03-29T21:00:00Z"],
    ["UTC", "30 2 * * *", "2026-03-29T01:00:00Z", "2026-03-29T02:30:00Z"],
    ["UTC", "30 1 * * *", "2026-10-25T01:00:00Z", "2026-10-25T01:30:00Z"],
  ])("in %s, which has no daylight saving time, %s is unaffected", (zone, cron, from, expected) => {
    expect(parsePattern(cron, zone).nextAfter(parseTime(from))).toBe(parseTime(expected));
  });

  test.each([
    ["Europe/Berlin", "30 2 * * *", "2026-10-25T01:10:00Z", "2026-10-26T01:30:00Z"],
    ["Europe/Berlin", "0-59 2 * * *", "2026-10-25T01:10:00Z", "2026-10-26T01:00:00Z"],
    ["Europe/Berlin", "0-59 2-3 * * *", "2026-10-25T01:10:00Z", "2026-10-25T02:00:00Z"],
    ["Australia/Lord_Howe", "45 1 * * *", "2026-04-04T15:10:00Z", "2026-04-05T15:15:00Z"],
  ])(
    "starting inside the repeated hour in %s, %s does not fire a second time",
    (zone, cron, from, expected) => {
      // Parse the pattern again for each call, so no state cached before the clock change can help.
      expect(parsePattern(cron, zone).nextAfter(parseTime(from))).toBe(parseTime(expected));
      expect(
        findLatest(parsePattern(cron, zone), parseTime(from), parseTime(expected) - 1),
      ).toBeUndefined();
    },
  );

  test("an every-second pattern continues across the skipped hour", () => {
    const seconds = parsePattern("* * * * * *", "Europe/Berlin");
    expect(seconds.nextAfter(parseTime("2026-03-29T00:59:59Z"))).toBe(
      parseTime("2026-03-29T01:00:00Z"),
    );
  });
});

describe("nextAfter", () => {
  test.each([
    ["* * * * * *", 0, 1_000],
    ["* * * * * *", 999, 1_000],
    ["* * * * * *", 1_000, 2_000],
    ["* * * * * *", 1_000.5, 2_000],
    ["* * * * * *", 1_500, 2_000],
    ["* * * * * *", -1, 0],
    ["* * * * *", 59_999, 60_000],
    ["* * * * *", 60_000, 120_000],
  ])("the next occurrence of %s after %d is %d", (cron, after, expected) => {
    expect(parsePattern(cron).nextAfter(after)).toBe(expected);
  });

  test.each([
    ["0 0 29 2 *", "2024-02-29T00:00:00Z", "2028-02-29T00:00:00Z"],
    ["0 0 29 2 *", "2096-03-01T00:00:00Z", "2104-02-29T00:00:00Z"],
    ["0 0 29 2 +MON", "2024-02-29T00:00:00Z", "2044-02-29T00:00:00Z"],
    ["0 12 L * *", "2026-02-01T00:00:00Z", "2026-02-28T12:00:00Z"],
    ["0 12 LW * *", "2026-05-01T00:00:00Z", "2026-05-29T12:00:00Z"],
    ["0 12 * * FRI#2", "2026-05-01T12:00:00Z", "2026-05-08T12:00:00Z"],
    ["0 0 13 * FRI", "2026-05-09T00:00:00Z", "2026-05-13T00:00:00Z"],
    ["0 0 0 1 1 * 2030,2090", "2031-01-01T00:00:00Z", "2090-01-01T00:00:00Z"],
    ["@weekly", "2026-05-01T00:00:00Z", "2026-05-03T00:00:00Z"],
    [" @Daily ", "2026-05-01T00:00:00Z", "2026-05-02T00:00:00Z"],
    ["  5   4\t*  * * ", "2026-05-01T00:00:00Z", "2026-05-01T04:05:00Z"],
  ])("the next occurrence of %s after %s is %s", (cron, after, expected) => {
    expect(parsePattern(cron).nextAfter(parseTime(after))).toBe(parseTime(expected));
  });

  test("returns undefined after the last occurrence", () => {
    const once = parsePattern("0 0 12 1 1 * 2099", "Europe/Berlin");
    expect(once.nextAfter(parseTime("2099-01-01T10:59:59.999Z"))).toBe(
      parseTime("2099-01-01T11:00:00Z"),
    );
    expect(once.nextAfter(parseTime("2099-01-01T11:00:00Z"))).toBeUndefined();
    expect(findLatest(once, 0, parseTime("2199-01-01T00:00:00Z"))).toEqual({
      dueMs: parseTime("2099-01-01T11:00:00Z"),
      missed: 0,
    });
  });
});

describe("the latest occurrence in a range", () => {
  test("excludes the start of the range and includes the end", () => {
    const hourly = parsePattern("0 * * * *");
    const [ten, noon] = [parseTime("2026-05-01T10:00:00Z"), parseTime("2026-05-01T12:00:00Z")];
    expect(findLatest(hourly, ten, noon)).toEqual({ dueMs: noon, missed: 1 });
    expect(findLatest(hourly, ten - 1, noon)).toEqual({ dueMs: noon, missed: 2 });
    expect(findLatest(hourly, ten, noon - 1)).toEqual({ dueMs: noon - 3_600_000, missed: 0 });
    expect(findLatest(hourly, ten, noon - 3_600_001)).toBeUndefined();
    expect(findLatest(hourly, noon, noon)).toBeUndefined();
    expect(findLatest(hourly, noon, ten)).toBeUndefined();
  });

  const now = parseTime("2026-10-26T12:00:00.500Z");
  test.each([
    ["* * * * * *", "Europe/Berlin", 30, "2026-10-26T12:00:00Z", MAX_REPORTED_MISSES],
    ["* * * * * *", "UTC", 3_653, "2026-10-26T12:00:00Z", MAX_REPORTED_MISSES],
    ["0 0 1 1 *", "Europe/Berlin", 3_653, "2025-12-31T23:00:00Z", 9],
    ["0 0 29 2 *", "UTC", 36_525, "2024-02-29T00:00:00Z", 24],
    ["* * 1 1 *", "UTC", 3_653, "2026-01-01T23:59:00Z", MAX_REPORTED_MISSES],
    ["*/20 * * * * *", "UTC", 101 / 4_320, "2026-10-26T12:00:00Z", MAX_REPORTED_MISSES],
    ["*/20 * * * * *", "UTC", 100 / 4_320, "2026-10-26T12:00:00Z", 99],
  ])(
    "finds the latest occurrence of %s in %s after %d days of downtime",
    (...[cron, zone, days, ...expected]) => {
      const [dueAt, missed] = expected;
      const occurrences = parsePattern(cron, zone);
      // Iterating over every occurrence would take minutes for the first case.
      expect(findLatest(occurrences, now - days * DAY_MS, now)).toEqual({
        dueMs: parseTime(dueAt),
        missed,
      });
    },
  );
});

const invalidOption = (text: string) =>
  expect.objectContaining({ code: "INVALID_OPTION", message: expect.stringContaining(text) });

describe("cron and time zone validation", () => {
  test.each([
    ["0/2 * * * *", "*/2 * * * *"],
    ["5/15 * * * *", "5-59/15 * * * *"],
    ["0 0/5 1/6 * * ?", "*/5 1-23/6 * * *"],
    ["0 0 1/10 2/3 *", "0 0 1-31/10 2-12/3 *"],
  ])("reads the step without a range in %j as %j", (cron, withRange) => {
    const latest = (pattern: string) => parsePattern(pattern).latestBetween(0, 400 * DAY_MS, 9);
    expect(latest(cron)).toHaveLength(9);
    expect(latest(cron)).toEqual(latest(withRange));
  });

  test.each([
    [5, "schedules.nightly.cron must be a string, got 5."],
    [undefined, "schedules.nightly.cron must be a string, got undefined."],
    [new Date(), "schedules.nightly.cron must be a string, got object."],
    ["", "schedules.nightly.cron must be 1 to 512 bytes"],
    ["* * * *", "schedules.nightly.cron must be five fields"],
    ["* * * * * * * *", "got 8 fields."],
    ["2099-01-01T00:00:00", "enqueue a job with runAt"],
    ["2099-01-01 00:00:00", "enqueue a job with runAt"],
    ["@often", "schedules.nightly.cron must be a cron pattern"],
    ["@reboot", "@reboot is not supported"],
    ["@daily * * * *", "illegal characters"],
    ["60 * * * *", "can parse: Invalid value for minute: 60"],
    ["0 08:30 * * *", "has a time with a colon. The minute and the hour"],
    ["08:30", "has a time with a colon"],
    ["0 8 * * 1, 3", "has a space inside a field"],
    ["0 8 * * MON - FRI", "has a space inside a field"],
    ["*/ 5 * * * *", "has a space inside a field"],
    ["0 8 * * 1–5", "has a typographic dash"],
    ["0 8;12 * * *", "has a semicolon"],
    ['"0 8 * * *"', "has quotes around it"],
    ["0 8 * * * # each morning", "has a comment"],
    ["CRON_TZ=Europe/Berlin 0 8 * * *", "Pass that as timeZone"],
    ["@every 5m", "is an interval"],
    ["rate(5 minutes)", "is an interval"],
    ["60/15 * * * *", "Invalid value for minute: 60"],
    ["0 5,24/2 * * *", "Invalid value for hour: 24"],
    ["0 8 * * Monday", "with three letters"],
    ["0 8 1 1 * 2030", "put the seconds first"],
    ["H 8 * * *", "the minute (H) contains illegal characters"],
    ["0 0 * * MON-", "schedules.nightly.cron must be a cron pattern"],
  ])("rejects the pattern %j", (cron, text) => {
    expect(() => parseOptions(cron, "UTC")).toThrow(invalidOption(text));
  });

  test.each([
    ["0 8 * * ? *", "AWS", "0 8 * * *"],
    ["cron(0 8 * * ? *)", "AWS", "0 8 * * *"],
    ["0 8 ? * * *", "AWS", "0 8 * * *"],
    ["15 10 ? * 2-6 *", "AWS", "15 10 * * MON-FRI"],
    ["15 10 ? * 6#3 *", "AWS", "15 10 * * FRI#3"],
    ["15 10 ? * 6L 2070", "AWS", "0 15 10 * * FRIL 2070"],
    ["0 0 8 ? * 2 *", "Quartz", "0 8 * * MON"],
  ])("rejects %j as %s syntax, and suggests the equivalent pattern", (cron, dialect, suggested) => {
    expect(() => parsePattern(cron)).toThrow(invalidOption(`uses ${dialect} syntax`));
    expect(() => parsePattern(cron)).toThrow(invalidOption(`Write "${suggested}".`));
    expect(parsePattern(suggested).nextAfter(0)).toBeGreaterThan(0);
  });

  test.each(["ACT", "ART", "AST", "BST", "bst", "ECT", "MIT", "NST", "SST"])(
    "rejects the ambiguous zone %s, and says how Intl would interpret it",
    (zone) => {
      const { timeZone } = new Intl.DateTimeFormat("en", { timeZone: zone }).resolvedOptions();
      expect(() => parsePattern("0 8 * * *", zone)).toThrow(
        invalidOption(`would be read as ${timeZone}.`),
      );
    },
  );

  test("sets croner's parse error as the cause", () => {
    expect(() => parsePattern("60 * * * *")).toThrow(
      expect.objectContaining({ cause: expect.any(RangeError) }),
    );
  });

  test.each([
    [null, "schedules.nightly.timeZone must be a string"],
    ["", "schedules.nightly.timeZone must be 1 to 64 bytes"],
    ["Europe/Atlantis", "schedules.nightly.timeZone must be the IANA name"],
    ["+01:00", "schedules.nightly.timeZone must be the IANA name"],
    ["UTC+1", '"UTC+1" is an offset'],
    ["CEST", '"CEST" is an abbreviation'],
    ["Europe/Berlin ", 'Write Europe/Berlin in place of "Europe/Berlin ".'],
    ["America/New York", "Write America/New_York in place"],
    ["berlin", "Write Europe/Berlin in place"],
    ["local", "schedules.nightly.timeZone must be the IANA name"],
  ])("rejects the zone %j", (zone, text) => {
    expect(() => parseOptions("* * * * *", zone)).toThrow(invalidOption(text));
  });

  test.each(["0 0 30 2 *", "0 0 31 4,6,9,11 *", "* * * 30 2 * 2026-9999", "0 0 0 29 2 * 2027"])(
    "rejects %s, which is never due",
    (cron) => {
      expect(() => parsePattern(cron, "Europe/Berlin")).toThrow(
        invalidOption("is never due: its dates do not exist"),
      );
    },
  );
});

test.each([
  ["0 8 * * *", "PST", "2026-07-01T15:00Z"],
  ["0 8 * * *", "JST", "2026-07-01T23:00Z"],
  ["0 8 * * *", "IST", "2026-07-01T02:30Z"],
  ["0 8 * * *", "CET", "2026-07-01T06:00Z"],
  ["0 8 * * *", "europe/london", "2026-07-01T07:00Z"],
  ["0 8 * * ?", "UTC", "2026-07-01T08:00Z"],
  ["0 0 8 * * ?", "UTC", "2026-07-01T08:00Z"],
  ["0 0 8 ? * MON-FRI", "UTC", "2026-07-01T08:00Z"],
  ["0 0 8 ? * THU *", "UTC", "2026-07-02T08:00Z"],
])("accepts the valid cron pattern %j in the time zone %s", (cron, zone, expected) => {
  expect(parsePattern(cron, zone).nextAfter(parseTime("2026-07-01T00:00Z"))).toBe(
    parseTime(expected),
  );
});

test.each([
  ["0 8 * * *", "BST", "2026-07-01T02:00Z"],
  ["0 8 * * ? *", "UTC", "2026-07-01T00:08Z"],
  ["0 0 8 ? * 1-5", "UTC", "2026-07-01T08:00Z"],
])(
  "a stored cron pattern still yields occurrences even if a new schedule could not use it: %j in %s",
  (cron, zone, expected) => {
    const stored = parseOccurrences("schedule", { cron, timeZone: zone });
    expect(stored.nextAfter(parseTime("2026-07-01T00:00Z"))).toBe(parseTime(expected));
  },
);

test("computing occurrences starts no timer", () => {
  vi.useFakeTimers();
  try {
    parsePattern("* * * * * *").nextAfter(0);
    expect(vi.getTimerCount()).toBe(0);
  } finally {
    vi.useRealTimers();
  }
});

/** The fields of a numeric cron pattern, without names or modifiers. */
type Fields = readonly [minute: string, hour: string, day: string, month: string, weekday: string];

function field(min: number, max: number): fc.Arbitrary<string> {
  const value = fc.integer({ min, max });
  const range = fc.tuple(value, value).map(([a, b]) => `${Math.min(a, b)}-${Math.max(a, b)}`);
  return fc.oneof(
    { weight: 2, arbitrary: fc.constant("*") },
    { weight: 3, arbitrary: value.map(String) },
    fc.integer({ min: 2, max: 20 }).map((step) => `*/${Math.min(step, max)}`),
    fc.array(value, { minLength: 2, maxLength: 3 }).map((values) => values.join(",")),
    range,
    range.map((text) => `${text}/2`),
  );
}
const mostly = (text: string, other: fc.Arbitrary<string>) =>
  fc.oneof({ weight: 4, arbitrary: fc.constant(text) }, other);
const anyFields: fc.Arbitrary<Fields> = fc.tuple(
  field(0, 59),
  fc.oneof(field(0, 3), field(0, 23)),
  mostly("*", field(1, 28)),
  mostly("*", field(1, 12)),
  mostly("*", field(0, 6)),
);

/** Reference implementation: whether a cron field matches a value. */
function fieldMatches(text: string, value: number, min: number, max: number): boolean {
  return text.split(",").some((item) => {
    const [range = "", step = "1"] = item.split("/");
    const [low, high = low] = range === "*" ? [min, max] : range.split("-").map(Number);
    return (
      value >= Number(low) && value <= Number(high) && (value - Number(low)) % Number(step) === 0
    );
  });
}

function matches([minute, hour, day, month, weekday]: Fields, wall: number): boolean {
  const date = new Date(wall);
  if (!fieldMatches(minute, date.getUTCMinutes(), 0, 59)) return false;
  const byDay = fieldMatches(day, date.getUTCDate(), 1, 31);
  const byWeekday = fieldMatches(weekday, date.getUTCDay(), 0, 6);
  return (
    fieldMatches(hour, date.getUTCHours(), 0, 23) &&
    fieldMatches(month, date.getUTCMonth() + 1, 1, 12) &&
    (day === "*" || weekday === "*" ? byDay && byWeekday : byDay || byWeekday)
  );
}

/**
 * Lists every minute of four days with its wall-clock time, marking the times that a clock change
 * skips or repeats.
 */
function listMinutes(zone: string, fromMs: number) {
  const seen = new Set<number>();
  return Array.from({ length: 4 * 1_440 }, (_, minute) => {
    const ms = fromMs + minute * 60_000;
    const wall = wallClockMs(zone, ms);
    const repeated = seen.has(wall);
    seen.add(wall);
    const skipped: number[] = [];
    for (let lost = wallClockMs(zone, ms - 60_000) + 60_000; lost < wall; lost += 60_000)
      skipped.push(lost);
    return { ms, wall, repeated, skipped };
  });
}

const timelines = (
  [
    ["Europe/Berlin", "2026-03-27"],
    ["Europe/Berlin", "2026-10-23"],
    ["America/New_York", "2026-03-06"],
    ["America/New_York", "2026-10-30"],
    ["Australia/Lord_Howe", "2026-04-03"],
    ["Australia/Lord_Howe", "2026-10-02"],
    ["Antarctica/Troll", "2026-10-23"],
    ["Africa/Cairo", "2026-04-22"],
    ["America/Nuuk", "2026-03-27"],
    ["America/Nuuk", "2026-10-23"],
    ["Pacific/Apia", "2011-12-28"],
    ["Asia/Kolkata", "2026-02-26"],
    ["UTC", "2025-12-30"],
  ] as const
).map(([zone, day]) => ({ zone, walk: listMinutes(zone, parseTime(`${day}T00:00:00Z`)) }));

describe("random cron patterns", { timeout: 60_000 }, () => {
  /**
   * Finds the occurrences by checking every minute against the documented daylight saving rules.
   */
  function bruteForceOccurrences(fields: Fields, walk: ReturnType<typeof listMinutes>): number[] {
    const hours = Array.from({ length: 24 }).filter((_, hour) =>
      fieldMatches(fields[1], hour, 0, 23),
    );
    const isHourly = hours.length === 24;
    const repeats = isHourly || (hours.length > 1 && /[*/]/.test(fields[0]));
    return walk
      .filter(
        ({ wall, repeated, skipped }) =>
          ((repeats || !repeated) && matches(fields, wall)) ||
          (!isHourly && skipped.some((lost) => matches(fields, lost))),
      )
      .map(({ ms }) => ms);
  }

  test("the next and latest occurrences match a brute-force check of every minute", () => {
    const offsetMs = fc.integer({ min: 0, max: 4 * DAY_MS - 60_000 });
    fc.assert(
      fc.property(
        fc.constantFrom(...timelines),
        anyFields,
        offsetMs,
        offsetMs,
        ({ zone, walk }, ...rest) => {
          const [fields, a, b] = rest;
          const occurrences = parsePattern(fields.join(" "), zone);
          const start = walk[0]?.ms ?? 0;
          const [from, until] = [start + Math.min(a, b), start + Math.max(a, b)];
          const expected = bruteForceOccurrences(fields, walk).filter((ms) => ms > from);
          const inRange = expected.filter((ms) => ms <= until);
          const end = start + 4 * DAY_MS - 1;
          expect(listOccurrences(occurrences, from, end)).toEqual(expected);
          expect(findLatest(occurrences, from, until)).toEqual(
            inRange.length === 0
              ? undefined
              : {
                  dueMs: inRange.at(-1),
                  missed: Math.min(MAX_REPORTED_MISSES, inRange.length - 1),
                },
          );
        },
      ),
      { numRuns: 100 },
    );
  });

  test("agrees with the croner library except near daylight saving changes", () => {
    const zones = fc.constantFrom("Europe/Berlin", "America/New_York", "Australia/Lord_Howe");
    const time = fc.integer({
      min: parseTime("1990-01-01T00:00:00Z"),
      max: parseTime("2037-01-01T00:00:00Z"),
    });
    const downtime = fc.integer({ min: 0, max: 400 * DAY_MS });
    fc.assert(
      fc.property(zones, field(0, 59), anyFields, time, downtime, (zone, second, ...rest) => {
        const [fields, until, downtimeMs] = rest;
        const cron = `${second} ${fields.join(" ")}`;
        const occurrences = parsePattern(cron, zone);
        const croner = new Cron(cron, { timezone: zone, paused: true });
        const next = occurrences.nextAfter(until);
        const isSteady = (ms = 0): boolean =>
          wallClockMs(zone, ms + DAY_MS) - wallClockMs(zone, ms - DAY_MS) === 2 * DAY_MS;
        fc.pre(isSteady(until) && isSteady(next));
        expect(next).toBe(croner.nextRun(new Date(until))?.getTime());
        const since = until - downtimeMs;
        const latest = findLatest(occurrences, since, until)?.dueMs;
        // If the range has no occurrence, its start and its end have the same next occurrence.
        expect(occurrences.nextAfter(latest === undefined ? since : latest - 1)).toBe(
          latest ?? next,
        );
        expect(occurrences.nextAfter(latest ?? since)).toBe(next);
        expect(latest === undefined || (latest > since && latest <= until)).toBe(true);
      }),
      { numRuns: 60 },
    );
  });
});

test("the last N occurrences of a range match a forward iteration", () => {
  const patterns = fc.constantFrom("0 */5 * * *", "1-4 0 3 * * *", "30 2 * * *", "0 9,10 * * 1");
  const span = fc.nat(4 * DAY_MS);
  const property = fc.property(
    patterns,
    span,
    span,
    fc.integer({ min: 1, max: 12 }),
    (cron, offset, length, limit) => {
      const from = parseTime("2026-10-22T00:00Z") + offset;
      const all = listOccurrences(parsePattern(cron, "Europe/Berlin"), from, from + length);
      expect(parsePattern(cron, "Europe/Berlin").latestBetween(from, from + length, limit)).toEqual(
        all.slice(-limit),
      );
    },
  );
  fc.assert(property, { numRuns: 60 });
});

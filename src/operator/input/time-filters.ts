/** Parses time filters. Unlike a due time, a filter may be relative, and then lies in the past. */

import { MILLISECOND, parseTimeSpan } from "../../base/time-units.js";
import { usageError } from "../../errors.js";
import {
  parseLocalTimestamp,
  type ReadClock,
  UTC_OFFSET_PATTERN,
  WESTERN_OFFSET_PATTERN,
} from "./parse-timestamp.js";

export const TIME_FILTER_KEYS = ["since", "until", "enqueuedSince", "enqueuedUntil"] as const;
export type TimeFilterKey = (typeof TIME_FILTER_KEYS)[number];

const RANGES = [
  ["since", "until"],
  ["enqueuedSince", "enqueuedUntil"],
] as const;

/** Even as days, this many give a date that JavaScript and PostgreSQL accept. */
const MAX_AGO = 99_999;
const TIME_OF_DAY_PATTERN = new RegExp(
  String.raw`^([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?(?: ?(?:Z|UTC|GMT|${UTC_OFFSET_PATTERN}))?$`,
  "i",
);

/**
 * Reads `40m` as that long ago, and `02:00` as the latest such time, at its offset, on `clock` or
 * in UTC. The result is a whole second, so that it can be shown exactly. Undefined for other text.
 */
export function parseRelativeTime(
  text: string,
  now: Date,
  clock: ReadClock = Number,
): Date | undefined {
  const nowMs = Number(now) - now.getUTCMilliseconds();
  const ago = parseTimeSpan(text.trim().replace(/ ago$/, ""));
  if (ago !== undefined && ago.unit !== MILLISECOND && ago.amount <= MAX_AGO)
    return new Date(nowMs - ago.amount * ago.unit.ms);
  return listClockTimes(text, now, clock).findLast((time) => time <= now);
}

/** The instants on the days around `near` that have this time of day. Empty for any other text. */
function listClockTimes(text: string, near: Date, clock: ReadClock = Number): readonly Date[] {
  const seconds = parseTimeOfDay(text.trim());
  if (seconds === undefined) return [];
  const read = /^[\d:\s]+$/.test(text) ? clock : Number;
  // In any time zone, the previous and the next such time are on these days of UTC.
  return [-2, -1, 0, 1, 2].map(
    (day) => new Date(read(new Date(near).setUTCHours(day * 24, 0, seconds, 0))),
  );
}

/** Returns the seconds since midnight in UTC, which an offset can move into another day. */
function parseTimeOfDay(text: string): number | undefined {
  const [, hour, minute, second = "0", sign, hours = "00", minutes = "00"] =
    TIME_OF_DAY_PATTERN.exec(text) ?? [];
  if (hour === undefined) return undefined;
  const typed = Number(hour) * 3_600 + Number(minute) * 60 + Number(second);
  const offset = Number(hours) * 3_600 + Number(minutes) * 60;
  if (sign !== "-") return typed - offset;
  // "02:00-03:00" is more likely a range than a time in Brazil, which can be written "02:00-0300".
  const isRange = /-\d\d:/.test(text) && offset > typed;
  return isRange || !WESTERN_OFFSET_PATTERN.test(`${hours}:${minutes}`)
    ? undefined
    : typed + offset;
}

/** @throws {QueueError} `INVALID_OPTION` unless the text is a relative time or a timestamp. */
export function parseTimeFilter(
  label: string,
  text: string,
  now = new Date(),
  clock?: ReadClock,
): Date {
  if (/^\s*\d{4}-/.test(text)) return parseLocalTimestamp(label, text, clock);
  const time = parseRelativeTime(text, now, clock);
  if (time !== undefined) return time;
  throw usageError(
    `${label} must be an ISO 8601 date or timestamp such as "2026-11-01 15:00", a time of day such as 02:00${clock ? "" : " (UTC)"}, 02:00+01:00 or 02:00-0500, or an age such as 40m, 2h or 7d, got "${text}".`,
  );
}

/**
 * Parses the time filters that are set. If a range has both ends, a time of day lies beside the
 * other end: `until` is the first such time after `since`, and `since` the last before `until`.
 *
 * @throws {QueueError} `INVALID_OPTION` if a time is invalid.
 */
export function parseTimeFilters(
  texts: { readonly [K in TimeFilterKey]?: string | undefined },
  now = new Date(),
  clock?: ReadClock,
): Partial<Record<TimeFilterKey, Date>> {
  const times: Partial<Record<TimeFilterKey, Date>> = {};
  for (const key of TIME_FILTER_KEYS)
    if (texts[key] !== undefined) times[key] = parseTimeFilter(key, texts[key], now, clock);
  for (const [start, end] of RANGES) {
    const { [start]: since, [end]: until } = times;
    if (since && until)
      [times[start], times[end]] = joinEnds(
        [since, String(texts[start])],
        [until, String(texts[end])],
        clock,
      );
  }
  return times;
}

type End = readonly [alone: Date, text: string];

function joinEnds(
  [since, sinceText]: End,
  [until, untilText]: End,
  clock?: ReadClock,
): [Date, Date] {
  // An age, such as 7d, names no day, so it leaves a later end where it is.
  if (since < until && !/^\s*\d{4}-/.test(sinceText)) return [since, until];
  const next = listClockTimes(untilText, since, clock).find((time) => time > since);
  if (next !== undefined) return [since, next];
  return [listClockTimes(sinceText, until, clock).findLast((time) => time < until) ?? since, until];
}

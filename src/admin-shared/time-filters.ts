/** Parses time filters. Unlike a due time, a filter may be relative, and then lies in the past. */
import { usageError } from "../errors.js";
import { parseTimestamp } from "./parse-timestamp.js";

export const TIME_FILTER_KEYS = ["since", "until", "enqueuedSince", "enqueuedUntil"] as const;
export type TimeFilterKey = (typeof TIME_FILTER_KEYS)[number];

const UNIT_MS = { s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 } as const;
const AGO_PATTERN = /^(\d{1,5}) ?([smhd])(?: ago)?$/;
const TIME_OF_DAY_PATTERN = /^([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?(?: ?(?:Z|UTC))?$/i;

/**
 * Reads `40m` as that long ago, and `02:00` as the latest such time in UTC. The result is a whole
 * second, so that it can be shown exactly. Undefined for any other text.
 */
export function parseRelativeTime(text: string, now: Date): Date | undefined {
  const nowMs = Number(now) - now.getUTCMilliseconds();
  const [, amount, unit] = AGO_PATTERN.exec(text.trim()) ?? [];
  if (unit !== undefined)
    return new Date(nowMs - Number(amount) * UNIT_MS[unit as keyof typeof UNIT_MS]);
  const [, hour, minute, second = "0"] = TIME_OF_DAY_PATTERN.exec(text.trim()) ?? [];
  if (hour === undefined) return undefined;
  const todayMs = new Date(nowMs).setUTCHours(Number(hour), Number(minute), Number(second));
  return new Date(todayMs > nowMs ? todayMs - UNIT_MS.d : todayMs);
}

/** @throws {QueueError} `INVALID_OPTION` unless the text is a relative time or a timestamp. */
export function parseTimeFilter(label: string, text: string, now: Date = new Date()): Date {
  if (/^\s*\d{4}-/.test(text)) return parseTimestamp(label, text);
  const time = parseRelativeTime(text, now);
  if (time !== undefined) return time;
  throw usageError(
    `${label} must be an ISO 8601 date or timestamp such as "2026-11-01 15:00", a time of day in UTC such as 02:00, or an age such as 40m, 2h or 7d, got "${text}".`,
  );
}

/** Parses the time filters that are set. */
export function parseTimeFilters(
  texts: { readonly [K in TimeFilterKey]?: string | undefined },
): Partial<Record<TimeFilterKey, Date>> {
  const times: Partial<Record<TimeFilterKey, Date>> = {};
  for (const key of TIME_FILTER_KEYS)
    if (texts[key] !== undefined) times[key] = parseTimeFilter(key, texts[key]);
  return times;
}

/** Reads typed times in the browser's zone, or in the one that a request names. */

import { isQueueError, usageError } from "../../errors.js";
import { parseTimeZone } from "../../features/schedules/cron-pattern.js";
import { parseLocalTimestamp, type ReadClock } from "../../operator/input/parse-timestamp.js";
import { parseTimeFilters } from "../../operator/input/time-filters.js";
import type { JobFilters } from "../../operator/search/filters.js";
import { html, type Markup } from "./html.js";

/**
 * A repeated time means its first pass, and a skipped one moves forward by the length of the gap.
 * An unknown zone is refused only once a time depends on it.
 */
export function clockOf(fields: URLSearchParams): ReadClock | undefined {
  const [offsets, zone] = [fields.get("offsets"), fields.get("zone")];
  if (offsets) return (clockMs) => clockMs - findOffsetMs(offsets, clockMs);
  if (!zone) return undefined;
  return (clockMs) => {
    const { changeAtMs, offsetBeforeMs, offsetAfterMs } = parseTimeZone("zone", zone)(clockMs);
    const isAfter = clockMs - Math.max(offsetBeforeMs, offsetAfterMs) >= changeAtMs;
    return clockMs - (isAfter ? offsetAfterMs : offsetBeforeMs);
  };
}

/** The script lists offsets in minutes, each later one with its first clock time: `60,120@1800…`. */
function findOffsetMs(offsets: string, clockMs: number): number {
  if (!/^-?\d{1,3}(?:,-?\d{1,3}@-?\d+)*$/.test(offsets))
    throw usageError("The browser's time zone could not be read. Reload the page.");
  const changes = offsets.split(",").map((each) => each.split("@").map(Number));
  return Number(changes.findLast(([, fromMs = clockMs]) => fromMs <= clockMs)?.[0]) * 60_000;
}

/**
 * Returns the time filters in UTC, as pages print them. Later pages, confirmations and links then
 * mean the same jobs, whatever the present and the zone.
 */
export const pinTimes = (filters: JobFilters, now?: Date, clock?: ReadClock): JobFilters =>
  Object.fromEntries(
    Object.entries(parseTimeFilters(filters, now, clock)).map(([key, time]) => [
      key,
      time
        .toISOString()
        .replace("T", " ")
        .replace(/(\.000)?Z/, " UTC"),
    ]),
  );

/** Reads a time that was copied from a page, perhaps with its label and age, as its second or minute. */
export function parsePeriod(fields: URLSearchParams, text: string): [string, string] | undefined {
  const [, time = "", seconds] =
    /^[a-z\s]*([12]\d{3}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d)?[.\d]* ?(?:UTC|Z|[+-][\d:]+)?)[\w\s(),]*$/i.exec(
      text,
    ) ?? [];
  const at = readTime(fields, time);
  const end = at && new Date(Number(at) + (seconds ? 1_000 : 60_000));
  return at && end && [at.toISOString(), end.toISOString()];
}

/** A field's label, with the zone in which its time is read. */
export const timeLabel = (text: string): Markup =>
  html`<span>${text} <span data-zone>(UTC)</span></span>`;

/** The attribute from which the script fills a field. Ages and invalid times stay as typed. */
export function timeAttribute(fields: URLSearchParams, name: string): Markup | undefined {
  const at = readTime(fields, fields.get(name) ?? "");
  return at && html` data-time="${at.toISOString()}"`;
}

function readTime(fields: URLSearchParams, text: string): Date | undefined {
  try {
    return parseLocalTimestamp("The time", text, clockOf(fields));
  } catch (error) {
    if (isQueueError(error, "INVALID_OPTION")) return undefined;
    throw error;
  }
}

/** Reads typed times in the zone that the script adds to a form. */
import { parseLocalTimestamp, type ReadClock } from "../../admin-shared/parse-timestamp.js";
import { isQueueError } from "../../errors.js";
import { parseTimeZone } from "../../features/schedules/cron-pattern.js";
import { html, type Markup } from "./html.js";

/**
 * A repeated time means its first pass, and a skipped one moves forward by the length of the gap.
 * An unknown zone is refused only once a time depends on it.
 */
export function clockOf(fields: URLSearchParams): ReadClock | undefined {
  const zone = fields.get("zone");
  if (!zone) return undefined;
  return (clockMs) => {
    const { changeAtMs, offsetBeforeMs, offsetAfterMs } = parseTimeZone("zone", zone)(clockMs);
    const isAfter = clockMs - Math.max(offsetBeforeMs, offsetAfterMs) >= changeAtMs;
    return clockMs - (isAfter ? offsetAfterMs : offsetBeforeMs);
  };
}

/** A field's label, with the zone in which its time is read. */
export const timeLabel = (text: string): Markup =>
  html`<span>${text} <span data-zone>(UTC)</span></span>`;

/** The attribute from which the script fills a field. Ages and invalid times stay as typed. */
export function timeAttribute(fields: URLSearchParams, name: string): Markup | false {
  try {
    return html` data-time="${parseLocalTimestamp(name, fields.get(name) ?? "", clockOf(fields)).toISOString()}"`;
  } catch (error) {
    if (isQueueError(error, "INVALID_OPTION")) return false;
    throw error;
  }
}

/** Parses the times that operators type into the CLI and the dashboard. */
import { usageError } from "../errors.js";

const DATE_PATTERN = String.raw`(\d{4})-(\d\d?)-(\d\d?)`;
const TIME_OF_DAY_PATTERN = String.raw`(\d\d?)(?::(\d\d)(?::(\d\d)(?:[.,](\d+))?)?)?`;
const UTC_OFFSET_PATTERN = String.raw`([+-])([01]\d)(?::?([0-5]\d))?`;
const TIMESTAMP_PATTERN = new RegExp(
  String.raw`^${DATE_PATTERN}(?:(?:T|\s+)${TIME_OF_DAY_PATTERN}(?:\s*${UTC_OFFSET_PATTERN})?)?(?:\s*(?:Z|UTC|GMT))?$`,
  "i",
);

/**
 * Parses a timestamp in the formats printed by the CLI, psql and logs. Trailing time components
 * are optional, and the time zone defaults to UTC.
 *
 * @throws {QueueError} `INVALID_OPTION` if the timestamp is invalid.
 */
export function parseTimestamp(label: string, text: string): Date {
  const match = TIMESTAMP_PATTERN.exec(text.trim());
  if (match === null)
    throw usageError(
      `${label} must be an ISO 8601 date or timestamp, such as 2026-11-01, "2026-11-01 15:00" in UTC or 2026-11-01T15:00+01:00, got "${text}".`,
    );
  const parts: readonly (string | undefined)[] = match;
  const padded = parts.slice(1, 7).map((digits = "") => digits.padStart(2, "0"));
  const [year, month, day, hour, minute, second] = padded;
  const [fraction = "", sign, hours = "0", minutes = "0"] = parts.slice(7);
  const isoString = `${year}-${month}-${day}T${hour}:${minute}:${second}.${fraction.padEnd(3, "0").slice(0, 3)}Z`;
  const time = new Date(isoString);
  // `Date` silently rolls 30 February over to March, so check that the value round-trips.
  if (time.toJSON() !== isoString)
    throw usageError(`${label} must be a valid date and time, got "${text}".`);
  const offsetMs = (Number(hours) * 60 + Number(minutes)) * 60_000;
  return new Date(time.getTime() + (sign === "-" ? offsetMs : -offsetMs));
}

/** Parses the ends of a time range. In errors, their names start with `prefix`. */
export const parseTimeBounds = (
  prefix: string,
  { since, until }: { readonly since?: string | undefined; readonly until?: string | undefined },
): Readonly<Record<"since" | "until", Date | undefined>> => ({
  since: since === undefined ? undefined : parseTimestamp(`${prefix}since`, since),
  until: until === undefined ? undefined : parseTimestamp(`${prefix}until`, until),
});

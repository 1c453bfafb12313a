/** Parses the times that operators type into the CLI and the dashboard. */
import { usageError } from "../../errors.js";

const DATE_PATTERN = String.raw`(\d{4})-(\d\d?)-(\d\d?)`;
const TIME_OF_DAY_PATTERN = String.raw`(\d\d?)(?::(\d\d)(?::(\d\d)(?:[.,](\d+))?)?)?`;
export const UTC_OFFSET_PATTERN = String.raw`([+-])([01]\d)(?::?([0-5]\d))?`;
const TIMESTAMP_PATTERN = new RegExp(
  String.raw`^${DATE_PATTERN}(?:(?:T|\s+)${TIME_OF_DAY_PATTERN}(?:\s*${UTC_OFFSET_PATTERN})?)?(?:\s*(?:Z|UTC|GMT))?$`,
  "i",
);

/** The offsets of the time zones west of UTC. */
export const WESTERN_OFFSET_PATTERN = /^(?:(?:0\d|1[0-2]):00|0[2349]:30)$/;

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
      `${label} must be an ISO 8601 date or timestamp, such as 2026-11-01, "2026-11-01 15:00 UTC" or 2026-11-01T15:00+01:00, got "${text}".`,
    );
  const parts: readonly (string | undefined)[] = match;
  const padded = parts.slice(1, 7).map((digits = "") => digits.padStart(2, "0"));
  const [year, month, day, hour, minute, second] = padded;
  const [fraction = "", sign, hours = "0", minutes = "00"] = parts.slice(7);
  // "02:00-02:40" is a range. Nobody types one with fractions of a second.
  if (sign === "-" && fraction === "" && !WESTERN_OFFSET_PATTERN.test(`${hours}:${minutes}`))
    throw usageError(
      `${label} must be a single time, not a range, got "${text}". No time zone has the offset -${hours}:${minutes}.`,
    );
  const isoString = `${year}-${month}-${day}T${hour}:${minute}:${second}.${fraction.padEnd(3, "0").slice(0, 3)}Z`;
  const time = new Date(isoString);
  // `Date` silently rolls 30 February over to March, so check that the value round-trips.
  if (time.toJSON() !== isoString)
    throw usageError(`${label} must be a valid date and time, got "${text}".`);
  const offsetMs = (Number(hours) * 60 + Number(minutes)) * 60_000;
  return new Date(time.getTime() + (sign === "-" ? offsetMs : -offsetMs));
}

/** Returns the instant at which a zone's clocks show a time, given as if it were in UTC. */
export type ReadClock = (clockMs: number) => number;

/** Like {@link parseTimestamp}, but reads a time without an offset on `clock`. */
export function parseLocalTimestamp(label: string, text: string, clock: ReadClock = Number): Date {
  const time = parseTimestamp(label, text);
  return /\d[T\s].*[+-]|Z|UTC|GMT/is.test(text) ? time : new Date(clock(Number(time)));
}

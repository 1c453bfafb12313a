/** Thrown when a command was called in a wrong way. Nothing was done. */
export class UsageError extends Error {
  override readonly name: string = "UsageError";
}

/**
 * Reads a whole number from the command line. From a Windows file, `xargs` brings a CR with it.
 *
 * @throws {UsageError} When it is not a whole number, or too large to be exact: rounded, it might
 * be the id of another job.
 */
export function integerOf(what: string, text: string): number {
  if (!/^\s*\d+\s*$/.test(text))
    throw new UsageError(`${what} must be a whole number, got "${text}".`);
  const number = Number(text);
  if (Number.isSafeInteger(number)) return number;
  throw new UsageError(`${what} must be at most ${Number.MAX_SAFE_INTEGER}, got "${text}".`);
}

const DAY = String.raw`(\d{4})-(\d\d?)-(\d\d?)`;
const CLOCK = String.raw`(\d\d?)(?::(\d\d)(?::(\d\d)(?:[.,](\d+))?)?)?`;
const OFFSET = String.raw`([+-])([01]\d)(?::?([0-5]\d))?`;
const TIME = new RegExp(
  String.raw`^${DAY}(?:(?:T|\s+)${CLOCK}(?:\s*${OFFSET})?)?(?:\s*(?:Z|UTC|GMT))?$`,
  "i",
);

/**
 * Reads a time from the command line, as this one, psql or a log prints it. The end may be left
 * out. Without an offset it is in UTC.
 *
 * @throws {UsageError} When it is no such time.
 */
export function timeOf(what: string, text: string): Date {
  const match = TIME.exec(text.trim());
  if (match === null)
    throw new UsageError(
      `${what} must be a time with the year first and 24 hours, such as 2026-11-01, "2026-11-01 15:00" in UTC or 2026-11-01T15:00+01:00, got "${text}".`,
    );
  const parts: readonly (string | undefined)[] = match;
  const [year, month, day, hour, minute, second] = parts
    .slice(1, 7)
    .map((digits = "") => digits.padStart(2, "0"));
  const [fraction = "", sign, hours = "0", minutes = "0"] = parts.slice(7);
  const whole = `${year}-${month}-${day}T${hour}:${minute}:${second}.${fraction.padEnd(3, "0").slice(0, 3)}Z`;
  const time = new Date(whole);
  // Date makes 2 March of 30 February.
  if (time.toJSON() !== whole)
    throw new UsageError(`${what} must be a time that exists, got "${text}".`);
  const offsetMs = (Number(hours) * 60 + Number(minutes)) * 60_000;
  return new Date(time.getTime() + (sign === "-" ? offsetMs : -offsetMs));
}

/** Reads numbers and lengths of time as people type them into a form or a command, in any country. */
import { formatTimeSpan, TIME_UNITS, type TimeUnit } from "../../base/time-units.js";
import { usageError } from "../../errors.js";

/** Thousands with the same separator throughout, such as 1,000 or 1.000.000. */
const GROUPED = /^[1-9]\d{0,2}([.,'’ ])\d{3}(?:\1\d{3})*$/;

/** Keyboards for some languages type wide digits, and pasted text has non-breaking spaces. */
const normalize = (text: string): string => text.normalize("NFKC").trim().toLowerCase();

const refuse = (label: string, expected: string, text: string): Error =>
  usageError(`"${label}" must be ${expected}${text.trim() && `, not "${text.trim()}"`}.`);

/** @throws {QueueError} `INVALID_OPTION` unless the text is a whole number from 1 to `max`. */
export function parseTypedCount(label: string, text: string, max = Infinity): number {
  const typed = normalize(text);
  const digits = GROUPED.test(typed) ? typed.replaceAll(/\D/g, "") : typed;
  const count = /^\d+$/.test(digits) ? Number(digits) : 0;
  if (count >= 1 && count <= max) return count;
  const range = max === Infinity ? "above 0" : `from 1 to ${max.toLocaleString("en")}`;
  throw refuse(label, `a whole number ${range}`, text);
}

const AMOUNT_AND_UNIT = /\s*(\d*[.,]?\d+) ?([a-z]*)\s*/gy;

/** Takes a unit's suffix, and any abbreviation of its name: "m", "min", "mins", "hrs". */
const findUnit = (word: string): TimeUnit | undefined =>
  TIME_UNITS.find(({ suffix }) => suffix === word) ??
  TIME_UNITS.find(({ field }) => field.startsWith(word.replace(/^hr/, "h").replace(/s$/, "")));

interface DurationRules {
  /** The unit of a number on its own. @default none, so that it is refused */
  readonly field?: string | undefined;
  /** @default 1 */
  readonly minMs?: number;
  readonly maxMs?: number;
}

/**
 * Reads "90", "1,5", "10m" or "1 h 30 min" as milliseconds.
 *
 * @throws {QueueError} `INVALID_OPTION` if the text is ambiguous, or no time within the bounds.
 */
export function parseTypedDuration(
  label: string,
  text: string,
  { field, minMs = 1, maxMs = Infinity }: DurationRules,
): number {
  const typed = normalize(text);
  const parts = [...typed.matchAll(AMOUNT_AND_UNIT)];
  if (parts.some(([, amount = ""]) => GROUPED.test(amount)))
    throw usageError(
      `"${label}" is unclear: "${text.trim()}" may have a decimal or a thousands separator. Type a whole number, with a smaller unit if necessary.`,
    );
  const terms = parts.map(([, amount = "", word]) => {
    const unit = word || (parts.length === 1 && field);
    return Number(amount.replace(",", ".")) * Number(unit ? findUnit(unit)?.ms : Number.NaN);
  });
  const ms = Math.round(terms.reduce((sum, term) => sum + term, 0));
  if (parts.length === 0 || parts.map(([part]) => part).join("") !== typed || !(ms >= minMs))
    throw refuse(
      label,
      `a length of time, such as ${field ? "10, 1.5" : "90s, 1.5h"} or 2 h 30 min`,
      text,
    );
  if (ms > maxMs) throw refuse(label, `at most ${formatTimeSpan(maxMs)}`, text);
  return ms;
}

/** When a schedule is due: the occurrences of a cron pattern in a time zone. */
import { QueueError } from "../../errors.js";
import {
  type ChangeNear,
  type Pattern,
  readPattern,
  readZone,
  refuseMisleadingZone,
  refuseOtherDialect,
} from "./cron-pattern.js";

/** Missed occurrences are counted up to this number, which is only for a log. */
export const MAX_MISSED = 100;

const SECOND_MS = 1_000;

/** The times of a schedule, in milliseconds since 1970. */
export interface Occurrences {
  /** The first occurrence after a time, or undefined if there is none. */
  nextAfter(ms: number): number | undefined;
  /** The latest occurrences after `afterMs` and until `untilMs`, so many at most, the oldest first. */
  lastOnes(afterMs: number, untilMs: number, most: number): readonly number[];
  /** Counts the occurrences between two times, without these, up to {@link MAX_MISSED}. */
  countBetween(afterMs: number, beforeMs: number): number;
}

/**
 * Reads a cron pattern in a time zone.
 *
 * When the clocks are changed:
 *
 * - Times that they skip are due once, right after the gap. An hourly pattern keeps its spacing.
 * - A time that they show twice is due the first time. An interval goes on through both.
 *
 * Every occurrence is a whole second. The time zone and the clock of the process do not matter. A
 * pattern whose years have passed is valid, since its last occurrence may have been missed.
 *
 * @param option How errors name the schedule, such as `schedules.nightly`.
 * @throws {QueueError} `INVALID_OPTION` when the pattern or the zone is unknown or would be read
 * with another meaning than its usual one, or the pattern is never due.
 */
export function occurrencesOf(option: string, cron: unknown, timeZone: unknown): Occurrences {
  refuseOtherDialect(`${option}.cron`, cron);
  refuseMisleadingZone(`${option}.timeZone`, timeZone);
  return storedOccurrencesOf(option, cron, timeZone);
}

/**
 * The same for a user schedule that is stored. One that 0.2.0 took with another meaning goes on at
 * its old times, since to stop it would be worse for its user.
 */
export function storedOccurrencesOf(option: string, cron: unknown, timeZone: unknown): Occurrences {
  const pattern = readPattern(`${option}.cron`, cron);
  const changeNear = readZone(`${option}.timeZone`, timeZone);
  const nextAfter = remembering((ms) => nextInZone(pattern, changeNear, ms));
  if (nextAfter(0) === undefined)
    throw new QueueError(
      "INVALID_OPTION",
      `${option}.cron is never due: its dates do not exist. Correct its day, month or year.`,
    );
  return {
    nextAfter,
    lastOnes: (afterMs, untilMs, most) => lastOnes(nextAfter, afterMs, untilMs, most),
    countBetween: (afterMs, beforeMs) => countBefore(nextAfter, afterMs, beforeMs),
  };
}

/** Creates a function that reads each stored pattern once. Many user schedules have the same one, and croner is the slowest part. */
export function createStoredOccurrences(): (
  row: Readonly<Record<"cron" | "timeZone", string>>,
) => Occurrences {
  const known = new Map<string, Occurrences>();
  return ({ cron, timeZone }) => {
    const pattern = `${timeZone}\0${cron}`;
    const occurrences = known.get(pattern) ?? storedOccurrencesOf("schedule", cron, timeZone);
    known.set(pattern, occurrences);
    return occurrences;
  };
}

type NextAfter = Occurrences["nextAfter"];

function nextInZone(pattern: Pattern, changeNear: ChangeNear, ms: number): number | undefined {
  const { changeMs, offsetBeforeMs, offsetAfterMs } = changeNear(ms);
  const lastBeforeMs = changeMs - 1 + offsetBeforeMs;
  // After the clocks were set back, they have shown a later reading than the present one.
  const shownMs = ms < changeMs ? ms + offsetBeforeMs : Math.max(ms + offsetAfterMs, lastBeforeMs);
  const firstMs = firstShownAfter(pattern, changeNear, shownMs);
  if (!pattern.isInterval || offsetAfterMs >= offsetBeforeMs) return firstMs;
  const repeatedMs = pattern.readingAfter(Math.max(ms, changeMs - 1) + offsetAfterMs);
  if (repeatedMs === undefined || repeatedMs > lastBeforeMs) return firstMs;
  return Math.min(firstMs ?? Infinity, repeatedMs - offsetAfterMs);
}

/** When the clocks first show or pass the pattern's next reading after `shownMs`. */
function firstShownAfter(
  pattern: Pattern,
  changeNear: ChangeNear,
  shownMs: number,
): number | undefined {
  const readingMs = pattern.readingAfter(shownMs);
  if (readingMs === undefined) return undefined;
  const { changeMs, offsetBeforeMs, offsetAfterMs } = changeNear(readingMs);
  if (readingMs - offsetBeforeMs < changeMs) return readingMs - offsetBeforeMs;
  if (readingMs - offsetAfterMs >= changeMs) return readingMs - offsetAfterMs;
  // The clocks skip this reading.
  if (!pattern.isHourly) return changeMs;
  return firstShownAfter(pattern, changeNear, changeMs - 1 + offsetAfterMs);
}

/** How many answers are kept: enough for the occurrence that is due, the next one, and one a year later. */
const REMEMBERED = 8;

/**
 * Keeps the last answers, since a scheduler asks the same again until the occurrence is due, and for
 * each user with this pattern.
 */
function remembering(next: NextAfter): NextAfter {
  let known: readonly { readonly askedMs: number; readonly nextMs: number | undefined }[] = [];
  return (ms) => {
    const found = known.find(({ askedMs, nextMs = Infinity }) => askedMs <= ms && ms < nextMs);
    if (found !== undefined) return found.nextMs;
    const nextMs = next(ms);
    known = [{ askedMs: ms, nextMs }, ...known].slice(0, REMEMBERED);
    return nextMs;
  };
}

/** Finds them by bisection, the later half first, so that the millions before them cost nothing. */
function lastOnes(next: NextAfter, afterMs: number, untilMs: number, most: number): number[] {
  const first = most > 0 ? next(afterMs) : undefined;
  if (first === undefined || first > untilMs) return [];
  if (untilMs - first < SECOND_MS) return [first];
  const middle = first + Math.floor((untilMs - first) / 2);
  const later = lastOnes(next, middle, untilMs, most);
  return [first, ...lastOnes(next, first, middle, most - later.length), ...later].slice(-most);
}

/** Counts one by one from the start of the range, since occurrences may be unevenly spaced. */
function countBefore(next: NextAfter, afterMs: number, dueMs: number): number {
  let count = 0;
  let due = next(afterMs);
  while (due !== undefined && due < dueMs && count < MAX_MISSED) {
    count += 1;
    due = next(due);
  }
  return count;
}

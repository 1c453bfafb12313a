/** Computes a schedule's occurrences: those of a cron pattern in a time zone, or of an interval. */
import { usageError } from "../../errors.js";
import { type FindClockChange, type ParsedCron, parseCron, parseTimeZone } from "./cron-pattern.js";
import { parseTiming, type ScheduleTiming, type StoredPattern } from "./timing.js";

/** Missed runs of a schedule are counted only up to this number, since the count is only logged. */
export const MAX_REPORTED_MISSES = 100;

const SECOND_MS = 1_000;

/** The times at which a schedule is due, in epoch milliseconds. */
export interface Occurrences {
  /** The first occurrence after a time, or undefined if there is none. */
  nextAfter(ms: number): number | undefined;
  /** Returns the latest `limit` occurrences in `(afterMs, untilMs]`, oldest first. */
  latestBetween(afterMs: number, untilMs: number, limit: number): readonly number[];
  /** Counts the occurrences strictly between two times, up to {@link MAX_REPORTED_MISSES}. */
  countBetween(afterMs: number, beforeMs: number): number;
  /** The same pattern without its start and end, if it has either. */
  readonly unbounded?: Occurrences;
}

/**
 * Parses a cron pattern and a time zone.
 *
 * At daylight saving transitions:
 *
 * - Skipped times are due once, right after the gap. An hourly pattern keeps its spacing.
 * - A repeated time is due only the first time. An interval pattern fires through both hours.
 *
 * Every occurrence is a whole second, and independent of the process's time zone and clock. A
 * pattern that only matches past years is valid, since its last occurrence may have been missed.
 *
 * @param option The schedule's name in error messages, such as `schedules.nightly`.
 * @throws {QueueError} `INVALID_OPTION` if the pattern or zone is invalid, or the pattern never
 * matches.
 */
function parseCronOccurrences(option: string, cron: string, zone: string): Occurrences {
  const pattern = parseCron(`${option}.cron`, cron);
  const findClockChange = parseTimeZone(`${option}.timeZone`, zone);
  const nextAfter = memoizeNextDue((ms) => nextOccurrenceInZone(pattern, findClockChange, ms));
  if (nextAfter(0) === undefined)
    throw usageError(
      `${option}.cron is never due: its dates do not exist. Correct its day, month or year.`,
    );
  return toOccurrences(nextAfter);
}

/**
 * Parses a stored pattern. An interval counts from its start, or else from the epoch, so its times
 * depend on the pattern alone.
 *
 * Unlike `toStoredPattern`, it accepts AWS-style patterns and ambiguous zone abbreviations. Version
 * 0.2.0 may have stored such schedules, and they must keep running.
 *
 * @throws {QueueError} `INVALID_OPTION` if the pattern or zone is invalid.
 */
export function parseOccurrences(
  option: string,
  stored: StoredPattern,
  parse: typeof parseCronOccurrences = parseCronOccurrences,
): Occurrences {
  const { cron, everyMs, ...bounds } = parseTiming(stored.cron);
  if (everyMs === undefined) return limitOccurrences(parse(option, cron, stored.timeZone), bounds);
  const originMs = Number(bounds.startAt ?? 0);
  const next: FindNextDue = (ms) =>
    originMs + (Math.floor((ms - originMs) / everyMs) + 1) * everyMs;
  return limitOccurrences(toOccurrences(next), bounds);
}

/** The occurrences from `startAt` to `endAt`, including both. */
export function limitOccurrences(
  unbounded: Occurrences,
  { startAt, endAt }: ScheduleTiming,
): Occurrences {
  if (startAt === undefined && endAt === undefined) return unbounded;
  const next: FindNextDue = (ms) => {
    const nextMs = unbounded.nextAfter(Math.max(ms, Number(startAt ?? 0) - 1));
    return nextMs !== undefined && nextMs <= Number(endAt ?? Infinity) ? nextMs : undefined;
  };
  return { ...toOccurrences(next), unbounded };
}

/** The occurrences of `before` up to and including `atMs`, followed by those of `after`. */
export const switchOccurrences = (
  before: Occurrences | undefined,
  atMs: number,
  after: Occurrences,
): Occurrences =>
  toOccurrences((ms) => {
    const nextMs = before?.nextAfter(ms) ?? Infinity;
    return nextMs <= atMs ? nextMs : after.nextAfter(Math.max(ms, atMs));
  });

function toOccurrences(nextAfter: FindNextDue): Occurrences {
  return {
    nextAfter,
    latestBetween: (afterMs, untilMs, limit) => latestBetween(nextAfter, afterMs, untilMs, limit),
    countBetween: (afterMs, beforeMs) => countBetween(nextAfter, afterMs, beforeMs),
  };
}

/** Creates a memoized parser. Many user schedules share a pattern, and croner is the bottleneck. */
export function createCachedCronParser(): (row: StoredPattern) => Occurrences {
  const cache = new Map<string, Occurrences>();
  const parse: typeof parseCronOccurrences = (option, cron, timeZone) => {
    const pattern = `${timeZone}\0${cron}`;
    const occurrences = cache.get(pattern) ?? parseCronOccurrences(option, cron, timeZone);
    cache.set(pattern, occurrences);
    return occurrences;
  };
  return (row) => parseOccurrences("schedule", row, parse);
}

type FindNextDue = Occurrences["nextAfter"];

function nextOccurrenceInZone(
  pattern: ParsedCron,
  findClockChange: FindClockChange,
  ms: number,
): number | undefined {
  const { changeAtMs, offsetBeforeMs, offsetAfterMs } = findClockChange(ms);
  const lastBeforeMs = changeAtMs - 1 + offsetBeforeMs;
  // After clocks go back, search from the latest wall time reached, so that no time fires twice.
  const afterWallTimeMs =
    ms < changeAtMs ? ms + offsetBeforeMs : Math.max(ms + offsetAfterMs, lastBeforeMs);
  const firstMs = nextMatchAsEpochMs(pattern, findClockChange, afterWallTimeMs);
  if (!pattern.firesInRepeatedHour || offsetAfterMs >= offsetBeforeMs) return firstMs;
  const repeatedMs = pattern.nextWallTime(Math.max(ms, changeAtMs - 1) + offsetAfterMs);
  if (repeatedMs === undefined || repeatedMs > lastBeforeMs) return firstMs;
  return Math.min(firstMs ?? Infinity, repeatedMs - offsetAfterMs);
}

/**
 * Finds the next local time after `afterWallTimeMs` that matches the cron pattern, and converts it
 * to epoch milliseconds. A time that daylight saving skips moves to after the clock change.
 */
function nextMatchAsEpochMs(
  pattern: ParsedCron,
  findClockChange: FindClockChange,
  afterWallTimeMs: number,
): number | undefined {
  const wallTimeMs = pattern.nextWallTime(afterWallTimeMs);
  if (wallTimeMs === undefined) return undefined;
  const { changeAtMs, offsetBeforeMs, offsetAfterMs } = findClockChange(wallTimeMs);
  if (wallTimeMs - offsetBeforeMs < changeAtMs) return wallTimeMs - offsetBeforeMs;
  if (wallTimeMs - offsetAfterMs >= changeAtMs) return wallTimeMs - offsetAfterMs;
  // This wall time falls into a daylight saving gap.
  if (!pattern.isHourly) return changeAtMs;
  return nextMatchAsEpochMs(pattern, findClockChange, changeAtMs - 1 + offsetAfterMs);
}

/**
 * How many cron lookups to cache per pattern. Enough for the due occurrence, the next one, and the
 * one a year later that validation checks.
 */
const OCCURRENCE_CACHE_SIZE = 8;

/**
 * Caches recent results. A scheduler repeats the same lookup until the occurrence is due, and for
 * every user schedule with this pattern.
 */
function memoizeNextDue(next: FindNextDue): FindNextDue {
  let cache: readonly { readonly afterMs: number; readonly nextMs: number | undefined }[] = [];
  return (ms) => {
    const found = cache.find(({ afterMs, nextMs = Infinity }) => afterMs <= ms && ms < nextMs);
    if (found !== undefined) return found.nextMs;
    const nextMs = next(ms);
    cache = [{ afterMs: ms, nextMs }, ...cache].slice(0, OCCURRENCE_CACHE_SIZE);
    return nextMs;
  };
}

/**
 * Finds the latest occurrences by bisection, later half first, to avoid iterating over millions of
 * earlier ones.
 */
function latestBetween(
  next: FindNextDue,
  afterMs: number,
  untilMs: number,
  limit: number,
): number[] {
  const first = limit > 0 ? next(afterMs) : undefined;
  if (first === undefined || first > untilMs) return [];
  if (untilMs - first < SECOND_MS) return [first];
  const middle = first + Math.floor((untilMs - first) / 2);
  const later = latestBetween(next, middle, untilMs, limit);
  const earlier = latestBetween(next, first, middle, limit - later.length);
  return [first, ...earlier, ...later].slice(-limit);
}

/** Counts one by one from the start of the range, since occurrences may be unevenly spaced. */
function countBetween(next: FindNextDue, afterMs: number, beforeMs: number): number {
  let count = 0;
  let due = next(afterMs);
  while (due !== undefined && due < beforeMs && count < MAX_REPORTED_MISSES) {
    count += 1;
    due = next(due);
  }
  return count;
}

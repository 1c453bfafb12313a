/** Formats the times, durations and counts in messages for operators. */

import { formatTimeSpan, TIME_UNITS } from "../base/time-units.js";
import type { StoredJob } from "../row/read.js";
import { MAX_DATE_MS } from "../row/states.js";
import type { JobState, Progress } from "../row/types.js";

/**
 * One piece of a message for operators: plain text, or a value such as a job or a time. The
 * dashboard renders a name in bold and a job as a link, so the code that builds messages needs no
 * HTML.
 */
export type TextSegment =
  | string
  | { readonly kind: "name" | "code"; readonly text: string }
  | { readonly kind: "time"; readonly at: Date }
  | { readonly kind: "progress"; readonly progress: Progress }
  | { readonly kind: "job"; readonly id: number; readonly name: string; readonly status?: JobState }
  | { readonly kind: "id"; readonly id: number }
  | { readonly kind: "jobs"; readonly text: string; readonly filter: JobLinkFilter }
  | { readonly kind: "tags"; readonly tags: StoredJob["tags"] };

type JobLinkFilter = Pick<StoredJob, "status" | "queue" | "name">;
type TextPart = TextSegment | number | Date;

/** Template tag that builds a message from literal text, numbers, times and typed segments. */
export const richText = (
  texts: TemplateStringsArray,
  ...parts: readonly (TextPart | readonly TextSegment[])[]
): readonly TextSegment[] =>
  texts.flatMap((text, index) => [text, parts[index] ?? []].flat().map(toSegment));

function toSegment(part: TextPart): TextSegment {
  if (typeof part === "number") return String(part);
  if (!(part instanceof Date)) return part;
  return isInfiniteDate(part) ? formatUtc(part) : { kind: "time", at: part };
}

/** Lists jobs by their ids, which the dashboard links. */
export const jobIds = (...ids: readonly number[]): readonly TextSegment[] =>
  ids.flatMap((id): TextSegment[] => [", ", { kind: "id", id }]).slice(1);

/** The units of `formatDuration` with their lengths in milliseconds, the smallest first. */
const ROUNDED_UNITS: readonly (readonly [unit: string, ms: number])[] = [
  ["s", 1_000],
  ["min", 60_000],
  ["h", 3_600_000],
  ["days", 86_400_000],
  ["years", 365.25 * 86_400_000],
];

/**
 * Durations of at least this length are shown as "forever". They only arise from infinite
 * timestamps, which are parsed as the minimum or maximum `Date`.
 */
const SHOWN_AS_FOREVER_MS = MAX_DATE_MS * 0.99;

const isInfiniteDate = (at: Date): boolean => Math.abs(Number(at)) === MAX_DATE_MS;

/**
 * Whether a due time is infinity: the job waits without a timeout, or is postponed indefinitely.
 */
export const isNeverDue = (dueAt: Date): boolean => Number(dueAt) === MAX_DATE_MS;

/** Formats a duration, rounded to a single unit: "90 s", "5 min", "47 h", "3 days". */
export function formatDuration(ms: number): string {
  if (ms >= SHOWN_AS_FOREVER_MS) return "forever";
  // Use the smallest unit whose rounded count is under two of the next: "2 days", not "48 h".
  const [unit, unitMs] = ROUNDED_UNITS.reduce((smaller, larger) =>
    Math.round(ms / smaller[1]) * smaller[1] >= 2 * larger[1] ? larger : smaller,
  );
  return `${Math.round(Math.max(0, ms) / unitMs).toLocaleString("en")} ${unit}`;
}

/** Formats a configured duration without rounding it, in hours at most: "48 h", "1500 ms". */
export const formatExactDuration = (ms: number): string => formatTimeSpan(ms, TIME_UNITS.slice(1));

/** Formats a count with its noun: "1 job", "1,200 jobs", or "100+ jobs" for a lower bound. */
export function pluralize(count: number, noun: string, isLowerBound = false): string {
  const plus = isLowerBound && count > 0 ? "+" : "";
  return `${count.toLocaleString("en")}${plus} ${noun}${count === 1 && !isLowerBound ? "" : "s"}`;
}

/** Formats a time relative to `now`: "in 5 min", "3 days ago". */
export function formatRelativeTime(at: Date, now: Date): string {
  const ms = Number(at) - Number(now);
  return ms > 0 ? `in ${formatDuration(ms)}` : `${formatDuration(-ms)} ago`;
}

/** Formats a time to the second: "2026-11-01 03:00:00 UTC". */
export function formatUtc(at: Date): string {
  if (isInfiniteDate(at)) return isNeverDue(at) ? "infinity" : "-infinity";
  return `${at.toISOString().slice(0, -5).replace("T", " ")} UTC`;
}

/** Formats a time in absolute and relative form: "2026-11-01 03:00:00 UTC (in 5 min)". */
export function formatTime(at: Date, now: Date): string {
  // A manually edited error history may contain an invalid timestamp.
  if (Number.isNaN(Number(at))) return "an unknown time";
  return isInfiniteDate(at) ? formatUtc(at) : `${formatUtc(at)} (${formatRelativeTime(at, now)})`;
}

/** Quotes a string so that a shell treats it as one literal argument. */
export const shellQuote = (name: string): string =>
  /^[\w-]+$/.test(name) ? name : `'${name.replaceAll("'", `'\\''`)}'`;

/** Joins the first `maxListed` items and summarizes the rest as "and N more". */
export function formatList(items: readonly string[], maxListed = 5): string {
  const omitted = items.length - maxListed;
  return `${items.slice(0, maxListed).join(", ")}${omitted > 0 ? ` and ${omitted} more` : ""}`;
}

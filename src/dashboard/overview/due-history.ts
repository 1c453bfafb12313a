/**
 * The earlier counts of each queue's due jobs, from which the overview shows a trend.
 *
 * The page carries them, and sends them back with its next request. So nothing is stored, and it
 * does not matter which process answers.
 */
import type { Count } from "../../admin/counts/count.js";
import { fingerprint } from "../../db/table-names.js";

export interface DuePoint {
  readonly atSeconds: number;
  readonly due: number;
}

/** The counts of each queue, oldest first, by a hash of the queue and its database. */
export type DueHistory = ReadonlyMap<string, readonly DuePoint[]>;

/** These bound the text, which must fit in a URL, to about 3 kB. */
const MAX_QUEUES = 12;
const MIN_GAP_SECONDS = 30;
const MAX_AGE_SECONDS = 600;
/** Over a shorter time, a single burst or batch would pass for a trend. */
const MIN_SPAN_SECONDS = 60;

/** Counts of another database have other keys, so they are never compared with these. */
export const toHistoryKey = (reader: string | undefined, queue: string): string =>
  fingerprint(`${reader}\0${queue}`).toString(36).slice(-6);

/** Ignores whatever is malformed, since the text comes from a URL. */
export function parseHistory(text: string | null): DueHistory {
  const entries = (text ?? "").split("_", MAX_QUEUES).map((entry) => {
    const [key = "", ...points] = entry.split(".", 2 + MAX_AGE_SECONDS / MIN_GAP_SECONDS);
    const parsed = points.flatMap((point) => {
      const [, at, due] = /^([\da-z]{1,7})-([\da-z]{1,6})$/.exec(point) ?? [];
      return at && due ? { atSeconds: parseInt(at, 36), due: parseInt(due, 36) } : [];
    });
    return [key, parsed.toSorted((a, b) => a.atSeconds - b.atSeconds)] as const;
  });
  return new Map(entries);
}

/** Drops each count that is too close to the one before it. */
export function formatHistory(history: DueHistory): string {
  const entries = [...history].slice(0, MAX_QUEUES).map(([key, points]) => {
    let keptAt = -Infinity;
    const kept = points.filter(({ atSeconds }) => {
      const isKept = atSeconds - keptAt >= MIN_GAP_SECONDS;
      if (isKept) keptAt = atSeconds;
      return isKept;
    });
    const texts = kept.map(({ atSeconds, due }) => `${atSeconds.toString(36)}-${due.toString(36)}`);
    return [key, ...texts].join(".");
  });
  return entries.join("_");
}

/** Appends the current count to the recent ones. An estimate or a lower bound measures nothing. */
export function addCount(earlier: readonly DuePoint[], due: Count, now: Date): readonly DuePoint[] {
  if (due.isAtLeast) return [];
  const atSeconds = Math.floor(Number(now) / 1_000);
  const isRecent = (point: DuePoint): boolean =>
    point.atSeconds < atSeconds && atSeconds - point.atSeconds <= MAX_AGE_SECONDS;
  return [...earlier.filter(isRecent), { atSeconds, due: due.jobs }];
}

export interface Trend {
  readonly from: DuePoint;
  readonly to: DuePoint;
  readonly perMinute: number;
  /** Undefined unless the backlog is shrinking, and jobs are still due. */
  readonly emptyInMs: number | undefined;
}

/** Compares the last count with the latest one that is at least a minute older. */
export function measureTrend(points: readonly DuePoint[]): Trend | undefined {
  const to = points.at(-1);
  const from = to && points.findLast((each) => to.atSeconds - each.atSeconds >= MIN_SPAN_SECONDS);
  if (!to || !from) return undefined;
  const perMinute = (60 * (to.due - from.due)) / (to.atSeconds - from.atSeconds);
  const emptyInMs = perMinute < 0 && to.due > 0 ? (60_000 * to.due) / -perMinute : undefined;
  return { from, to, perMinute, emptyInMs };
}

/**
 * Lets live tabs share the overview's readings, so that ten tabs cost about as much as one.
 *
 * Invariant: a tab gets only a reading that it could have made itself, and none that is older than
 * the one it shows. A page that is loaded, as after an action, always reads anew.
 */

import { canCallersShareIo } from "../../base/async-context.js";
import { monotonicMs } from "../../base/time.js";
import { identifyReader } from "../../operator/diagnosis/identify-reader.js";
import type { PageRequest } from "../request.js";
import { type Overview, readOverview } from "./read-overview.js";

interface Reading {
  readonly atMs: number;
  readonly startedMs: number;
  readonly overview: Promise<Overview>;
  tookMs: number;
}

const REFRESH_MS = 10_000;
/** Like a tab's own interval, a reading's lifetime grows in proportion beyond this duration. */
const SLOW_MS = 200;
const MAX_LIFETIME_MS = 60_000;

/** The latest readings of each dashboard, by reader and view. */
const readingsByDashboard = new WeakMap<object, Map<string, Reading>>();

const hasExpired = ({ startedMs, tookMs }: Reading): boolean =>
  monotonicMs() - startedMs > Math.min(MAX_LIFETIME_MS, REFRESH_MS * Math.max(1, tookMs / SLOW_MS));

/** The first tab that already shows the latest reading makes the next one, for all of them. */
const servesTab = ({ atMs, tookMs }: Reading, shownAtMs: number): boolean =>
  atMs > shownAtMs || (atMs === shownAtMs && tookMs > SLOW_MS);

export async function readOrShareOverview(request: PageRequest): Promise<Overview> {
  const { defined, query, now, shownAtMs } = request;
  const reader = await identifyReader(request);
  if (!reader || !request.isRefresh || !canCallersShareIo()) return readOverview(request, reader);
  const readings = readingsByDashboard.get(defined) ?? new Map<string, Reading>();
  readingsByDashboard.set(defined, readings);
  for (const [key, each] of readings) if (hasExpired(each)) readings.delete(key);
  const view = [request.paths.route, query.get("period"), query.get("failed")];
  const key = JSON.stringify([reader, view]);
  const latest = readings.get(key);
  if (latest && servesTab(latest, shownAtMs)) return latest.overview;
  const overview = readOverview(request, reader);
  const reading = { atMs: Number(now), startedMs: monotonicMs(), overview, tookMs: Infinity };
  readings.set(key, reading);
  try {
    return await overview;
  } catch (error) {
    readings.delete(key);
    throw error;
  } finally {
    reading.tookMs = monotonicMs() - reading.startedMs;
  }
}

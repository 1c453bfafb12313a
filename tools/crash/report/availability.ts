import { isClaim } from "../checker/history.js";
import type { Ledger } from "../ledger/read-ledger.js";

type Interval = readonly [fromMs: number, toMs: number];

/** When the calm phase ended, in milliseconds since 1970. */
export const getFaultPhaseStart = ({ facts }: Ledger): number =>
  facts.startedAtMs + facts.level.calmMs;

/**
 * The fraction of the fault phase in which a worker was running, not paused, and not fully delayed
 * by the proxy. Single broken connections and server downtime are ignored. A process counts from
 * its first claim, so its startup is downtime, and so is any wait for its first job.
 */
export function computeAvailability(ledger: Ledger): number {
  const { level, healedAtMs } = ledger.facts;
  const startedAtMs = getFaultPhaseStart(ledger);
  const slots = Array.from({ length: level.workers }, (_, index) => `w${index + 1}`);
  const unavailableMs = slots.map((slot) => {
    const intervals = [
      ...findDowntimes(ledger, slot),
      ...findStartups(ledger, slot),
      ...findDelayIntervals(ledger, slot),
    ].map(
      ([fromMs, toMs]): Interval => [Math.max(fromMs, startedAtMs), Math.min(toMs, healedAtMs)],
    );
    return unionLength(intervals);
  });
  const whole = slots.length * (healedAtMs - startedAtMs);
  return 1 - unavailableMs.reduce((sum, ms) => sum + ms, 0) / whole;
}

/** The intervals in which the worker's process was down or paused. */
function findDowntimes({ fleet, facts }: Ledger, slot: string): Interval[] {
  const intervals: Interval[] = [];
  let sinceMs: number | undefined = facts.startedAtMs;
  for (const entry of fleet.filter(({ who }) => who.split(".")[0] === slot)) {
    const change = entry.what === "signal" ? entry.signal : entry.what;
    if (change === "exit" || change === "SIGSTOP") sinceMs ??= entry.atMs;
    if (change !== "spawn" && change !== "SIGCONT") continue;
    intervals.push([sinceMs ?? entry.atMs, entry.atMs]);
    sinceMs = undefined;
  }
  return [...intervals, [sinceMs ?? facts.healedAtMs, facts.healedAtMs]];
}

/** The intervals from each spawn until that process claimed its first job, or exited without one. */
const findStartups = ({ audit, fleet }: Ledger, slot: string): Interval[] =>
  fleet
    .filter(({ what, who }) => what === "spawn" && who.split(".")[0] === slot)
    .map(({ who, atMs }) => {
      const end =
        audit.find((entry) => entry.who === who && isClaim(entry)) ??
        fleet.find((entry) => entry.who === who && entry.what === "exit");
      return [atMs, end?.atMs ?? Infinity];
    });

/** The intervals in which the proxy delayed all of the worker's statements. */
const findDelayIntervals = ({ facts }: Ledger, slot: string): Interval[] =>
  facts.struck.flatMap(({ action, struckAtMs }) =>
    action.kind === "late" && action.slot === slot && action.of === "any"
      ? [[struckAtMs, struckAtMs + action.ms] as const]
      : [],
  );

/** The total length of the intervals, counting overlaps once. */
function unionLength(intervals: readonly Interval[]): number {
  let coveredTo = -Infinity;
  let length = 0;
  for (const [fromMs, toMs] of intervals.toSorted(([a], [b]) => a - b)) {
    length += Math.max(0, toMs - Math.max(fromMs, coveredTo));
    coveredTo = Math.max(coveredTo, toMs);
  }
  return length;
}

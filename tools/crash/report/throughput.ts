import type { Ledger } from "../ledger/read-ledger.js";
import { getCompletionTimes } from "./recoveries.js";

/** Jobs completed per second, without and with faults. */
export interface Throughput {
  readonly calm: number;
  readonly faulty: number;
}

/** Time excluded from the measurement at the start. Half as much is excluded once faults begin. */
const WARM_UP_MS = 8_000;

/** Returns undefined if the run's fault-free phase is too short to measure. */
export function measureThroughput({ audit, facts }: Ledger): Throughput | undefined {
  const { level, startedAtMs } = facts;
  if (level.calmMs <= WARM_UP_MS) return undefined;
  const completions = getCompletionTimes(audit);
  const rate = (fromMs: number, toMs: number): number => {
    const done = completions.filter(
      (atMs) => atMs >= startedAtMs + fromMs && atMs < startedAtMs + toMs,
    );
    return (done.length * 1_000) / (toMs - fromMs);
  };
  return {
    calm: rate(WARM_UP_MS, level.calmMs),
    faulty: rate(level.calmMs + WARM_UP_MS / 2, level.chaosMs),
  };
}

/** The share of the calm throughput that workers should keep under faults, in percent. */
const GOAL_PERCENT = 60;
/**
 * The workload allows 256 jobs a second. Well below that, the calm phase is already limited by CPU,
 * and the share measures how much of it the restarts of the harness's workers take.
 */
const MIN_CALM_RATE = 230;

export function judgeThroughput({ calm, faulty }: Throughput): string {
  if (calm < MIN_CALM_RATE)
    return `The goal of ${GOAL_PERCENT} % is not judged, because the baseline is under ${MIN_CALM_RATE}`;
  return `That ${(faulty / calm) * 100 >= GOAL_PERCENT ? "meets" : "misses"} the goal of ${GOAL_PERCENT} %`;
}

export function describeThroughput(ledger: Ledger): string {
  const throughput = measureThroughput(ledger);
  if (throughput === undefined) return "throughput is measured by --level throughput";
  const { calm, faulty } = throughput;
  const share = Math.round((faulty / calm) * 100);
  return `jobs per second: ${calm.toFixed(0)} without faults, ${faulty.toFixed(0)} under faults, ${share} % of the baseline. ${judgeThroughput(throughput)}`;
}

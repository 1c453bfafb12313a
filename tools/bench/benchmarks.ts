import { answers } from "./answers-benchmark.js";
import { backlog } from "./backlog-benchmark.js";
import { batches } from "./batch-benchmark.js";
import type { Benchmark } from "./benchmark.js";
import { claimCost, claimCostAsleep } from "./claim-cost-benchmark.js";
import { commits, notifyCost } from "./commit-benchmarks.js";
import { dashboardPages } from "./dashboard-benchmark.js";
import { databaseSleep } from "./database-sleep-benchmark.js";
import { drainBusy, drainNoOp, openTransaction } from "./drain-benchmarks.js";
import { enqueueAlone, enqueueInTransaction } from "./enqueue-benchmarks.js";
import { constrained, functions, roundTrips } from "./far-benchmarks.js";
import { idle } from "./idle-benchmark.js";
import { lateCommits, latencyIdle, latencyLoaded, punctuality } from "./latency-benchmarks.js";
import { memory, memoryOfPeers } from "./memory-benchmark.js";
import { polls } from "./polls-benchmark.js";
import { processes } from "./processes-benchmark.js";
import { soakOurs, soakPeers } from "./soak-benchmark.js";
import { fanOut, stepCost, wakeUps } from "./steps-benchmarks.js";
import { drainTenants, fairTurns } from "./tenants-benchmarks.js";

/** How much of a benchmark goes into the report. */
export interface Share {
  readonly jobs: number;
  readonly rounds: number;
  /** About how long that takes on two cores. */
  readonly minutes: number;
}

/** A benchmark, and its share of the report: none for what is measured on request. */
export interface Planned {
  readonly benchmark: Benchmark;
  readonly share?: Share;
}

const plan = (benchmark: Benchmark, jobs: number, rounds: number, minutes: number): Planned => ({
  benchmark,
  share: { jobs, rounds, minutes },
});

/** All of them, in the report's order. */
export const BENCHMARKS: readonly Planned[] = [
  plan(drainNoOp, 100_000, 7, 7),
  plan(drainBusy, 10_000, 2, 2),
  plan(openTransaction, 40_000, 2, 1.5),
  // From one process to the next the ratio changes by a quarter.
  plan(enqueueInTransaction, 0, 5, 3),
  plan(enqueueAlone, 30_000, 2, 1.5),
  plan(latencyIdle, 0, 5, 9.5),
  plan(latencyLoaded, 0, 2, 1.5),
  plan(polls, 0, 1, 1),
  plan(punctuality, 0, 2, 1.5),
  plan(lateCommits, 0, 2, 1),
  plan(idle, 0, 1, 1.5),
  plan(processes, 10_000, 2, 1.2),
  plan(claimCost, 100_000, 6, 2.2),
  plan(commits, 10_000, 3, 0.9),
  plan(batches, 100_000, 3, 1.5),
  plan(notifyCost, 0, 4, 1.6),
  plan(functions, 100_000, 2, 3.5),
  plan(constrained, 100_000, 2, 0.8),
  plan(roundTrips, 0, 1, 0.3),
  plan(stepCost, 100_000, 3, 1.5),
  plan(claimCostAsleep, 100_000, 4, 1),
  plan(fanOut, 10_000, 3, 2),
  plan(wakeUps, 0, 2, 2.5),
  plan(drainTenants, 50_000, 3, 2),
  plan(fairTurns, 0, 2, 3.5),
  plan(answers, 0, 5, 0.6),
  plan(dashboardPages, 100_000, 5, 4),
  plan(memory, 100_000, 1, 2.5),
  plan(soakOurs, 0, 1, 5.2),
  { benchmark: backlog },
  { benchmark: databaseSleep },
  { benchmark: memoryOfPeers },
  { benchmark: soakPeers },
];

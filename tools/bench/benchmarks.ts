import { backlogBenchmark } from "./backlog-benchmark.js";
import { batchBenchmark } from "./batch-benchmark.js";
import type { Benchmark } from "./benchmark.js";
import { claimCost, claimCostAsleep } from "./claim-cost-benchmark.js";
import { commitBenchmark, notifyCost } from "./commit-benchmarks.js";
import { dashboardPages } from "./dashboard-benchmark.js";
import { databaseSleep } from "./database-sleep-benchmark.js";
import { drainBusy, drainNoOp } from "./drain-benchmarks.js";
import { endToEnd } from "./end-to-end-benchmark.js";
import { enqueueInTransaction, standaloneEnqueue } from "./enqueue-benchmarks.js";
import { quietFleet } from "./fleet-benchmark.js";
import { idleBenchmark } from "./idle-benchmark.js";
import { importTime } from "./import-benchmark.js";
import { largePayloads } from "./large-payloads-benchmark.js";
import { lateCommits, latencyIdle, latencyLoaded, punctuality } from "./latency-benchmarks.js";
import {
  batchCommits,
  commitRoundTrips,
  commitsAt2Ms,
  commitsAt10Ms,
  keyedEnqueues,
} from "./main-path-benchmarks.js";
import { memoryOfPeers, workerMemory } from "./memory-benchmark.js";
import { functionsBenchmark, orderingAndRateBenchmark, roundTrips } from "./network-benchmarks.js";
import { output } from "./output-benchmark.js";
import { overview } from "./overview-benchmark.js";
import { pollsBenchmark } from "./polls-benchmark.js";
import { processesBenchmark } from "./processes-benchmark.js";
import { relayBenchmark } from "./relay-benchmark.js";
import { snapshotBenchmark } from "./snapshot-benchmark.js";
import { soak } from "./soak-benchmark.js";
import { steadyMemory } from "./steady-memory-benchmark.js";
import { fanOut, stepCost, wakeUps } from "./steps-benchmarks.js";
import { drainTenants, tenantFairness } from "./tenants-benchmarks.js";
import { waitForJobBenchmark } from "./wait-for-job-benchmark.js";

/** The size at which a benchmark runs for the report. */
export interface ReportSize {
  readonly jobs: number;
  readonly rounds: number;
  /** Approximate duration on two cores. */
  readonly minutes: number;
}

/** A benchmark and its size in the report. Without a size, it only runs on request. */
export interface PlannedBenchmark {
  readonly benchmark: Benchmark;
  readonly reportSize?: ReportSize;
  /** Hour-long benchmarks use little CPU, so they run concurrently. */
  readonly takesAnHour?: boolean;
}

const plan = (
  benchmark: Benchmark,
  jobs: number,
  rounds: number,
  minutes: number,
): PlannedBenchmark => ({
  benchmark,
  reportSize: { jobs, rounds, minutes },
});

/** The benchmarks behind the README's speed table. `--only headline` selects them. */
export const HEADLINE_BENCHMARKS: readonly PlannedBenchmark[] = [
  plan(quietFleet, 0, 3, 7),
  plan(keyedEnqueues, 0, 5, 2),
  plan(commitsAt2Ms, 100_000, 5, 2),
  plan(commitsAt10Ms, 100_000, 5, 2),
  plan(batchCommits, 100_000, 3, 1),
  // One round is enough, because round-trip counts do not vary.
  plan(commitRoundTrips, 0, 1, 0.5),
  plan(importTime, 0, 5, 0.4),
  plan(overview, 100_000, 9, 20),
];

/** All benchmarks, in report order. */
export const BENCHMARKS: readonly PlannedBenchmark[] = [
  ...HEADLINE_BENCHMARKS,
  plan(drainNoOp, 100_000, 3, 5),
  plan(drainBusy, 10_000, 2, 1.2),
  // Needs several rounds: the measured ratio varies by 25 % between processes.
  plan(enqueueInTransaction, 0, 3, 1.6),
  plan(standaloneEnqueue, 30_000, 2, 1.5),
  plan(latencyIdle, 0, 3, 3.9),
  plan(latencyLoaded, 0, 1, 1),
  plan(pollsBenchmark, 0, 1, 1),
  plan(punctuality, 0, 1, 1),
  plan(lateCommits, 0, 1, 0.5),
  plan(idleBenchmark, 0, 1, 2),
  plan(processesBenchmark, 100_000, 2, 1.5),
  plan(claimCost, 100_000, 3, 2),
  plan(commitBenchmark, 10_000, 3, 1.7),
  plan(endToEnd, 100_000, 2, 1.5),
  plan(relayBenchmark, 50_000, 3, 1.5),
  plan(batchBenchmark, 100_000, 2, 1.3),
  plan(notifyCost, 0, 2, 1),
  plan(functionsBenchmark, 100_000, 2, 4),
  plan(orderingAndRateBenchmark, 100_000, 2, 0.8),
  plan(roundTrips, 0, 1, 0.6),
  plan(stepCost, 100_000, 3, 1.3),
  plan(claimCostAsleep, 100_000, 3, 1),
  plan(fanOut, 10_000, 3, 1.3),
  plan(wakeUps, 0, 1, 1.4),
  plan(drainTenants, 50_000, 2, 2.5),
  plan(tenantFairness, 0, 1, 1.5),
  plan(waitForJobBenchmark, 0, 5, 0.6),
  plan(output, 100_000, 1, 1.6),
  plan(dashboardPages, 100_000, 5, 2.5),
  plan(workerMemory, 100_000, 1, 1.7),
  plan(snapshotBenchmark, 0, 1, 5.6),
  { benchmark: soak, takesAnHour: true },
  { benchmark: steadyMemory, takesAnHour: true },
  { benchmark: backlogBenchmark },
  { benchmark: databaseSleep },
  { benchmark: memoryOfPeers },
  { benchmark: largePayloads },
];

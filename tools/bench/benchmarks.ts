import { backlogBenchmark } from "./backlog-benchmark.js";
import type { Benchmark } from "./benchmark.js";
import { claimCost } from "./claim-cost-benchmark.js";
import { dashboardPages } from "./dashboard-benchmark.js";
import { databaseSleep } from "./database-sleep-benchmark.js";
import { drainNoOp } from "./drain-benchmarks.js";
import { endToEnd } from "./end-to-end-benchmark.js";
import { enqueueInTransaction, standaloneEnqueue } from "./enqueue-benchmarks.js";
import { quietFleet } from "./fleet-benchmark.js";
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
import { functionsBenchmark, orderingAndRateBenchmark } from "./network-benchmarks.js";
import { notifyCost } from "./notify-benchmark.js";
import { output } from "./output-benchmark.js";
import { overview } from "./overview-benchmark.js";
import { idleBehindPooler } from "./pooler-benchmark.js";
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
  readonly seconds?: number;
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

/** The benchmarks behind the report's summary. `--only headline` selects them. */
export const HEADLINE_BENCHMARKS: readonly PlannedBenchmark[] = [
  plan(keyedEnqueues, 0, 3, 2.7),
  plan(commitsAt2Ms, 100_000, 3, 4.2),
  plan(commitsAt10Ms, 100_000, 3, 2.8),
  plan(batchCommits, 100_000, 3, 1),
  plan(overview, 100_000, 3, 2.6),
  plan(latencyIdle, 0, 3, 3),
  plan(quietFleet, 0, 3, 5),
];

/** All benchmarks, in report order. */
export const BENCHMARKS: readonly PlannedBenchmark[] = [
  ...HEADLINE_BENCHMARKS,
  // One round is enough, because round-trip counts do not vary.
  plan(commitRoundTrips, 0, 1, 0.6),
  plan(drainNoOp, 100_000, 3, 3),
  plan(standaloneEnqueue, 30_000, 2, 1.2),
  plan(latencyLoaded, 0, 1, 0.8),
  plan(punctuality, 0, 1, 0.9),
  plan(lateCommits, 0, 1, 0.4),
  plan(processesBenchmark, 100_000, 1, 0.8),
  plan(claimCost, 100_000, 3, 1.7),
  plan(endToEnd, 100_000, 2, 1.6),
  plan(relayBenchmark, 20_000, 2, 0.8),
  plan(functionsBenchmark, 100_000, 2, 1.6),
  plan(orderingAndRateBenchmark, 100_000, 2, 0.5),
  plan(stepCost, 100_000, 3, 0.7),
  plan(drainTenants, 25_000, 2, 1.4),
  plan(tenantFairness, 0, 1, 1.2),
  plan(waitForJobBenchmark, 0, 3, 0.4),
  plan(dashboardPages, 100_000, 5, 2.7),
  plan(importTime, 0, 3, 0.2),
  { benchmark: snapshotBenchmark, reportSize: { jobs: 0, rounds: 1, seconds: 30, minutes: 2.3 } },
  { benchmark: idleBehindPooler },
  { benchmark: soak, takesAnHour: true },
  { benchmark: steadyMemory, takesAnHour: true },
  { benchmark: enqueueInTransaction },
  { benchmark: notifyCost },
  { benchmark: fanOut },
  { benchmark: wakeUps },
  { benchmark: output },
  { benchmark: workerMemory },
  { benchmark: backlogBenchmark },
  { benchmark: databaseSleep },
  { benchmark: memoryOfPeers },
  { benchmark: largePayloads },
];

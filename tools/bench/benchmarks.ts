import { backlogBenchmark } from "./backlog-benchmark.js";
import type { Benchmark } from "./benchmark.js";
import { drainNoOp } from "./drain-benchmarks.js";
import { endToEnd } from "./end-to-end-benchmark.js";
import { enqueueKinds } from "./enqueue-kinds-benchmark.js";
import { idleWorkers, quietFleet } from "./fleet-benchmark.js";
import { lateCommits, latencyIdle } from "./latency-benchmarks.js";
import {
  batchCommits,
  commitsAt2Ms,
  commitsAt10Ms,
  commitsAt30Ms,
  keyedEnqueues,
} from "./main-path-benchmarks.js";
import { commitsBehindPooler } from "./pooled-commit-benchmark.js";
import { idleBehindPooler } from "./pooler-benchmark.js";
import {
  serverlessAt2Ms,
  serverlessAt10Ms,
  serverlessBehindPooler,
  serverlessCron,
  serverlessIdle,
  serverlessLongJob,
  serverlessOverTls,
} from "./serverless-benchmarks.js";
import { slowHandlers } from "./slow-handlers-benchmark.js";
import { snapshotBenchmark } from "./snapshot-benchmark.js";
import { threeSteps } from "./steps-benchmark.js";
import { wholePath } from "./whole-path-benchmark.js";

/** The benchmarks of the summary, from which the README quotes. `--only readme` selects them. */
export const README_BENCHMARKS: readonly Benchmark[] = [
  keyedEnqueues,
  commitsAt2Ms,
  commitsAt10Ms,
  batchCommits,
  drainNoOp,
  threeSteps,
  wholePath,
  slowHandlers,
  serverlessCron,
  serverlessAt2Ms,
];

/** The report's benchmarks that can compare with the last release. `--only headline` selects them. */
export const HEADLINE_BENCHMARKS: readonly Benchmark[] = [
  ...README_BENCHMARKS,
  commitsAt30Ms,
  serverlessBehindPooler,
  serverlessOverTls,
  serverlessLongJob,
  latencyIdle,
  idleWorkers,
  quietFleet,
];

/** The benchmarks that the README and the manual cite, in report order. */
export const REPORT_BENCHMARKS: readonly Benchmark[] = [
  ...HEADLINE_BENCHMARKS,
  enqueueKinds,
  endToEnd,
  snapshotBenchmark,
];

/** Also those that run on request. */
export const BENCHMARKS: readonly Benchmark[] = [
  ...REPORT_BENCHMARKS,
  commitsBehindPooler,
  serverlessAt10Ms,
  serverlessIdle,
  lateCommits,
  idleBehindPooler,
  backlogBenchmark,
];

/** Benchmarks that are sensitive to round trips, run with 2 ms of network latency. */
import {
  type BenchContext,
  type Benchmark,
  interleave,
  type ResultTable,
  summarize,
} from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import { type DrainOptions, type DrainRun, drainOnce } from "./drain.js";
import { DEFAULT_ENTRY, QUEUED_DBOS, workloadEntry } from "./entries.js";

const PLAIN_ENTRY: BenchEntry = { ...DEFAULT_ENTRY, name: "plain jobs" };
export const STEPS_ENTRY = workloadEntry("functions of three steps", { does: "three steps" });
const SLEEP_ENTRY = workloadEntry("functions that sleep once", { does: "sleep" });
const MESSAGE_ENTRY = workloadEntry("functions that wait for a message", {
  does: "message",
});
const CHILD_ENTRY = workloadEntry("functions that wait for a child", { does: "child" });
const ORDERING_KEY_ENTRY = workloadEntry("jobs of one ordering key", { orderingKeys: 1 });
const RATE_LIMITED = workloadEntry("jobs of a rate-limited queue", {
  limit: { starts: { count: 1_000, perMs: 10 } },
});

/** One table row. `share` is the fraction of `--jobs` to drain, chosen to take a few seconds. */
type Scenario = readonly [entry: BenchEntry, share: number, options?: Pick<DrainOptions, "warmUp">];

/** Every function suspends before any resumes, so a warm-up would hide half of the work. */
const NO_WARM_UP = { warmUp: 0 };

/** Functions that start together finish together, so the warm-up covers the whole first wave. */
const FIRST_WAVE_WARM_UP = { warmUp: 200 };

const TIME_LIMIT_MS = 120_000;

/** Drains the scenarios in rotating order, and throws unless each job ran exactly once. */
async function drainScenarios(
  bench: BenchContext,
  all: readonly Scenario[],
  notes: string[],
): Promise<ResultTable> {
  const scenarios = all
    .filter(([entry]) => bench.isChosen(entry))
    .map(([entry, share, options]) => ({
      entry,
      task: { jobs: Math.ceil(bench.jobs * share), ...options },
      runs: [] as DrainRun[],
    }));
  await interleave(scenarios, bench.rounds, async ({ entry, task, runs }, round) => {
    const options = { ...task, handlerMs: 0, capMs: TIME_LIMIT_MS, countsStatements: true };
    const run = await drainOnce(bench, entry, options);
    if (!run.isComplete || run.repeated > 0)
      throw new Error(
        `${entry.name}: ${run.handled} handler calls, including ${run.repeated} duplicates.`,
      );
    runs.push(run);
    const rate = Math.round(run.jobsPerSecond);
    bench.progress(`round ${round + 1}/${bench.rounds}  ${entry.name}: ${rate} a second`);
  });
  const metrics = ["jobsPerSecond", "statements", "serverCpuUs", "nodeCpuUs"] as const;
  return {
    columns: ["jobs", "jobs/s", "statements/job", "server CPU, µs/job", "node CPU, µs/job"],
    rows: scenarios.map(({ entry, task, runs }) => ({
      label: entry.name,
      cells: [
        summarize([task.jobs]),
        ...metrics.map((metric) => summarize(runs.map((run) => run[metric]))),
      ],
    })),
    notes: [`One process, concurrency ${bench.concurrency}, rows kept.`, ...notes],
  };
}

/** Measures the durable functions that one process completes per second. */
export const functionsBenchmark: Benchmark = {
  name: "functions",
  title: "200 functions at once",
  delayMs: 2,
  run: (bench) =>
    drainScenarios(
      { ...bench, concurrency: 200 },
      [
        [PLAIN_ENTRY, 1],
        [STEPS_ENTRY, 0.08],
        [QUEUED_DBOS, 0.008, FIRST_WAVE_WARM_UP],
        [SLEEP_ENTRY, 0.06, NO_WARM_UP],
        [MESSAGE_ENTRY, 0.03, NO_WARM_UP],
        [CHILD_ENTRY, 0.03, NO_WARM_UP],
      ],
      [
        "A function and its child count as one job. Steps and children are no-ops, and a sleep lasts 10 ms.",
        "DBOS runs the three-step functions. The drizzle-queue app's pool has 26 connections.",
        "Functions that wait are measured from worker start, without a warm-up. The worker process sends each message in a separate transaction once the function is waiting.",
      ],
    ),
};

/** Measures throughput under a single ordering key, and under a rate limit. */
export const orderingAndRateBenchmark: Benchmark = {
  name: "constrained",
  title: "One ordering key, and a rate limit",
  delayMs: 2,
  run: (bench) =>
    drainScenarios(
      bench,
      [
        [ORDERING_KEY_ENTRY, 0.005],
        [RATE_LIMITED, 0.08],
      ],
      ["Handlers do nothing. The rate limit is 1,000 starts in 10 ms, and is never reached."],
    ),
};

import {
  type BenchContext,
  type Benchmark,
  type Cell,
  interleave,
  type ResultTable,
  summarize,
} from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import { type DrainOptions, type DrainRun, drainOnce } from "./drain.js";
import { DEFAULT_ENTRY, GRAPHILE_TUNED, type PriorityMix, workloadEntry } from "./entries.js";
import { DIRECT_SETUPS, entriesOf, onSetup, pair, roundsByEntry, withRatios } from "./setups.js";

/** One row of a drain table: a library configuration and its workload. */
interface Scenario {
  readonly label: string;
  readonly entry: BenchEntry;
  readonly options: DrainOptions;
}

/** Time limit per drain. Slower libraries are rated on the jobs completed by then. */
const TIME_LIMIT_MS = 20_000;
const SLOW_TIME_LIMIT_MS = 4_000;

const timeLimitMs = ({ isSlow }: BenchEntry): number =>
  isSlow === true ? SLOW_TIME_LIMIT_MS : TIME_LIMIT_MS;

const TENANTS: number = 100;
const WITH_CONTEXT: BenchEntry = workloadEntry("drizzle-queue, with a context", {
  tenants: TENANTS,
});

/**
 * The urgent keys cannot fill the worker's slots, so claims go on to the lower priority, whose jobs
 * then hold the slots. With more urgent jobs, most of the drain would have only those left.
 */
const MIX: PriorityMix = { urgentEvery: 10, urgentKeys: 4, slowKeys: 100, slowMs: 10 };
const RUNNING_PER_KEY: number = 2;
const TWO_PRIORITIES: BenchEntry = workloadEntry(
  `drizzle-queue, perKey, two priorities, the lower waits ${MIX.slowMs} ms`,
  { limit: { perKey: { running: RUNNING_PER_KEY } }, priorities: MIX },
);

/** Drains each scenario once per round, in alternating order. */
async function measureDrains(
  bench: BenchContext,
  scenarios: readonly Scenario[],
  roundsOf: (entry: BenchEntry) => number,
): Promise<Map<Scenario, DrainRun[]>> {
  const runs = new Map<Scenario, DrainRun[]>(scenarios.map((scenario) => [scenario, []]));
  await interleave(
    scenarios,
    ({ entry }) => roundsOf(entry),
    async (scenario, round) => {
      const run = await drainOnce(bench, scenario.entry, scenario.options);
      runs.get(scenario)?.push(run);
      const rate = Math.round(run.jobsPerSecond).toLocaleString("en-US");
      bench.progress(`round ${round + 1}  ${scenario.label}: ${rate} jobs/s`);
    },
  );
  return runs;
}

const COLUMNS = [
  "jobs/s",
  "server CPU, µs/job",
  "node CPU, µs/job",
  "WAL, bytes/job",
  "HOT updates, %",
  "transactions per 1,000 jobs",
  "jobs done",
  "run twice",
];

function toCells({ options: { capMs } }: Scenario, runs: readonly DrainRun[]): readonly Cell[] {
  const minHandled = Math.min(...runs.map((run) => run.handled));
  return [
    summarize(runs.map((run) => run.jobsPerSecond)),
    summarize(runs.map((run) => run.serverCpuUs)),
    summarize(runs.map((run) => run.nodeCpuUs)),
    summarize(runs.map((run) => run.walBytes)),
    summarize(runs.map((run) => run.hotPercent)),
    summarize(runs.map((run) => run.transactions)),
    runs.every((run) => run.isComplete) ? "all" : `${minHandled} in ${capMs / 1_000} s`,
    String(Math.max(...runs.map((run) => run.repeated))),
  ];
}

/** Builds the result table, with one row per scenario. */
function drainTable(
  runs: ReadonlyMap<Scenario, DrainRun[]>,
  notes: readonly string[],
): ResultTable {
  const rows = [...runs].map(([scenario, samples]) => ({
    label: scenario.label,
    cells: toCells(scenario, samples),
  }));
  return { columns: COLUMNS, rows, notes };
}

/** Measures how fast no-op handlers drain a full queue. */
export const drainNoOp: Benchmark = {
  name: "drain",
  title: "Drain, handlers that do nothing",
  async run(bench) {
    const { jobs, concurrency } = bench;
    const pairs = [
      ...DIRECT_SETUPS.map((setup) => pair(bench, onSetup(DEFAULT_ENTRY, setup), GRAPHILE_TUNED)),
      pair(bench, WITH_CONTEXT),
      pair(bench, TWO_PRIORITIES),
    ];
    // A `perKey` queue claims few jobs at a time, so a full drain would reach the time limit.
    const perKeyJobs: number = Math.ceil(jobs / 20);
    const jobsOf = ({ settings }: BenchEntry): number =>
      "priorities" in settings ? perKeyJobs : jobs;
    const extras = bench.entries().filter((entry) => entry !== DEFAULT_ENTRY);
    const scenarios = entriesOf(bench, pairs, extras).map((entry) => ({
      label: entry.name,
      entry,
      options: { jobs: jobsOf(entry), capMs: timeLimitMs(entry) },
    }));
    const runs = await measureDrains(bench, scenarios, roundsByEntry(bench, pairs));
    const table = drainTable(runs, [
      `${jobs} jobs, one process, concurrency ${concurrency}. Each run starts from a copy of the same database.`,
      "Measured from the end of the warm-up until the last job is settled. The warm-up is an extra tenth of the jobs, capped at 5,000 jobs or one second.",
      "Server CPU covers all server processes. HOT updates refer to the jobs table. For Redis, the WAL column shows the append-only file.",
      "With rows kept, a completion adds an entry to the index of finished jobs, so it cannot be HOT. The `done: 0` row shows the HOT share of claims and renewals alone.",
      `With a context, each job has a request id and one of ${TENANTS} tenants. The handler checks that it receives both.`,
      `The \`perKey\` row drains ${perKeyJobs} jobs, and runs at most ${RUNNING_PER_KEY} per limit key. One job in ${MIX.urgentEvery} is empty, and has priority 0 and one of ${MIX.urgentKeys} keys. The others have priority 9, share ${MIX.slowKeys} keys and wait for ${MIX.slowMs} ms, so they compete for the slots that urgent jobs free. Their waits cap the rate, so compare CPU per job too.`,
    ]);
    return withRatios(table, ["jobs/s"], GRAPHILE_TUNED.name, pairs);
  },
};

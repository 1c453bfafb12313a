/** The table of ratios that opens the report, and that the README copies. */
import { GRAPHILE, OURS, PG_BOSS } from "./app-entries.js";
import type { Benchmark } from "./benchmark.js";
import { DEFAULT_ENTRY } from "./entries.js";
import {
  CPU_RATIO,
  IDLE,
  IDLE_AFTER_LOAD,
  LOADED,
  MEMORY_RATIO,
  quietFleet,
} from "./fleet-benchmark.js";
import { latencyIdle } from "./latency-benchmarks.js";
import {
  batchCommits,
  commitsAt2Ms,
  commitsAt10Ms,
  cpuAgainstPeer,
  keyedEnqueues,
  NODE_CPU,
  ONE_STATEMENT,
  SERVER_CPU,
  SMALL_BATCHES,
} from "./main-path-benchmarks.js";
import { markdownTable } from "./markdown.js";
import { BUSY_JOBS, FASTEST_PEER, FUNCTIONS, NO_OP_JOBS, overview } from "./overview-benchmark.js";
import { type BenchRecord, findCell } from "./records.js";
import {
  type AppSetup,
  against,
  behindProxy,
  DIRECT_SETUPS,
  NODE_POSTGRES,
  onSetup,
  withoutOption,
} from "./setups.js";

interface Metric {
  readonly what: string;
  readonly peer: string;
  readonly benchmark: Benchmark;
  /** The heading of the benchmark's column of ratios. */
  readonly column: string;
  /** Returns the label of the benchmark's row for a driver, direct or behind the proxy. */
  readonly row: (driver: AppSetup, isProxied: boolean) => string | undefined;
  readonly isCost?: boolean;
}

const appRow: Metric["row"] = (driver, isProxied) =>
  onSetup(OURS, isProxied ? behindProxy(driver) : driver).name;

const direct =
  (row: (driver: AppSetup) => string): Metric["row"] =>
  (driver, isProxied) =>
    isProxied ? undefined : row(driver);

const rate = (what: string, benchmark: Benchmark, peer = GRAPHILE.name): Metric => ({
  what,
  peer,
  benchmark,
  column: against(peer),
  row: appRow,
});

const rateWithoutOption = (benchmark: Benchmark): Metric => ({
  ...rate("the same, without the option", benchmark),
  row: (driver, isProxied) => (isProxied ? onSetup(OURS, withoutOption(driver)).name : undefined),
});

const commitCost = (what: string, column: string): Metric => ({
  ...rate(what, commitsAt2Ms),
  column: cpuAgainstPeer(column),
  isCost: true,
});

const drainRate = (what: string, workload: string, peer: string): Metric => ({
  ...rate(what, overview, peer),
  column: against(FASTEST_PEER),
  row: direct((driver) => `${workload}: ${onSetup(OURS, driver).name}`),
});

const fleetCost = (what: string, phase: string, column: string): Metric => ({
  ...rate(what, quietFleet),
  column: `${column} ${against(GRAPHILE.name)}`,
  row: direct((driver) => `${onSetup(OURS, driver).name}, ${phase}`),
  isCost: true,
});

const METRICS: readonly Metric[] = [
  rate("keyed enqueues per second in your transaction, 2 ms away", keyedEnqueues),
  rateWithoutOption(keyedEnqueues),
  rate("jobs per second that `commit` one insert, 2 ms away", commitsAt2Ms),
  rateWithoutOption(commitsAt2Ms),
  commitCost("database CPU per job that commits one insert", SERVER_CPU),
  commitCost("Node CPU per job that commits one insert", NODE_CPU),
  {
    ...rate("jobs per second in batches of 12 that commit one insert, 2 ms away", commitsAt2Ms),
    peer: `${GRAPHILE.name}'s single jobs`,
    row: direct((driver) => onSetup(SMALL_BATCHES, driver).name),
  },
  rate("jobs per second that `commit` one insert, 10 ms away", commitsAt10Ms),
  rateWithoutOption(commitsAt10Ms),
  rate("jobs per second that `commit` one insert, 2 ms away", commitsAt2Ms, ONE_STATEMENT),
  rate("batches of 100 per second that commit one insert, 2 ms away", batchCommits, PG_BOSS.name),
  drainRate("jobs per second with empty handlers", NO_OP_JOBS, GRAPHILE.name),
  drainRate("jobs per second with 5 ms handlers", BUSY_JOBS, GRAPHILE.name),
  drainRate("steps per second, 2 ms away", FUNCTIONS, "DBOS"),
  {
    ...rate("time from enqueue to start on an idle queue, median", latencyIdle),
    row: direct(
      (driver) => (driver === NODE_POSTGRES ? DEFAULT_ENTRY : onSetup(DEFAULT_ENTRY, driver)).name,
    ),
    isCost: true,
  },
  fleetCost("database CPU of 8 idle workers on 20 queues", IDLE, CPU_RATIO),
  fleetCost("their database CPU at 20 jobs per second", LOADED, CPU_RATIO),
  fleetCost("their database memory per idle connection, when new", IDLE, MEMORY_RATIO),
  fleetCost("their database memory per idle connection, after jobs", IDLE_AFTER_LOAD, MEMORY_RATIO),
];

/** Renders the summary, or nothing if the records contain none of its figures. */
export function renderSummary(records: readonly BenchRecord[]): string {
  const rows = METRICS.map((metric) => ({
    metric,
    cells: [false, true].flatMap((isProxied) =>
      DIRECT_SETUPS.map((driver) => formatRatio(records, metric, metric.row(driver, isProxied))),
    ),
  })).filter(({ cells }) => cells.some((cell) => cell !== ""));
  if (rows.length === 0) return "";
  const setups = [...DIRECT_SETUPS, ...DIRECT_SETUPS.map(behindProxy)];
  const table = markdownTable(
    ["", "compared with", ...setups.map(({ name }) => name)],
    rows.map(({ metric, cells }) => [metric.what, metric.peer, ...cells]),
    2,
  );
  return `## Summary\n\n${table}\n\n${EXPLANATION}`;
}

const EXPLANATION = `Each figure is ours divided by the peer's: the median of the rounds' ratios. More is better for rates, and less for time, CPU and memory. Bold marks where we are ahead. An empty cell was not measured.

The proxy supports prepared statements, but hides the backend's process id. The option is \`createQueue({ prepareBehindProxy: true })\`.`;

function formatRatio(
  records: readonly BenchRecord[],
  { benchmark, column, isCost = false }: Metric,
  row: string | undefined,
): string {
  const cell = row === undefined ? undefined : findCell(records, benchmark.name, row, column);
  if (typeof cell !== "object" || !Number.isFinite(cell.median)) return "";
  const text = cell.median.toFixed(cell.median < 10 ? 2 : 1);
  return (isCost ? Number(text) < 1 : Number(text) > 1) ? `**${text}**` : text;
}

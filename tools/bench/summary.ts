/** The tables that open the report, and from which the README quotes. */

import { PREVIOUS_VERSION } from "../../test/compatibility/versions.js";
import { GRAPHILE, OURS, PG_BOSS } from "./app-entries.js";
import { type Benchmark, type Cell, ratio, summarize } from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import { drainNoOp } from "./drain-benchmarks.js";
import {
  DEFAULT_ENTRY,
  FASTEST_DBOS,
  GRAPHILE_DEFAULT,
  GRAPHILE_TUNED,
  onRelease,
} from "./entries.js";
import { WORKERS } from "./fleet.js";
import { idleWorkers, NODE_SHARE, SERVER_SHARE } from "./fleet-benchmark.js";
import {
  batchCommits,
  commitsAt2Ms,
  commitsAt10Ms,
  keyedEnqueues,
} from "./main-path-benchmarks.js";
import { formatCell, markdownTable } from "./markdown.js";
import { findCell, type NamedResult } from "./records.js";
import { NODE_CPU, SERVER_CPU } from "./running-apps.js";
import {
  CALL_CPU,
  casePrefix,
  ROUND_TRIPS,
  serverlessAt2Ms,
  serverlessCron,
  TIME_TO_RETURN,
} from "./serverless-benchmarks.js";
import { type AppSetup, DIRECT_SETUPS, NODE_POSTGRES, onSetup } from "./setups.js";
import { HANDLER_MS, slowHandlers } from "./slow-handlers-benchmark.js";
import { threeSteps } from "./steps-benchmark.js";
import { JOBS_PER_SECOND, LATENCY, wholePath } from "./whole-path-benchmark.js";

interface Metric {
  readonly what: string;
  readonly benchmark: Benchmark;
  /** The column of the benchmark's table. Defaults to the rate. */
  readonly column?: string;
  readonly peer: string;
  /** The label of the peer's row in the benchmark's table, if it is the same for all drivers. */
  readonly peerRow?: string;
  /** Our entry, if it is not the sample app. */
  readonly entry?: BenchEntry;
  /** Precedes the labels of both rows. */
  readonly rowPrefix?: string;
}

const METRICS: readonly Metric[] = [
  { what: "enqueue with a key in your transaction", benchmark: keyedEnqueues, peer: GRAPHILE.name },
  { what: "jobs that `commit` one insert", benchmark: commitsAt2Ms, peer: GRAPHILE.name },
  { what: "`commit` at 10 ms", benchmark: commitsAt10Ms, peer: GRAPHILE.name },
  {
    what: "batches of 100 that commit one insert",
    benchmark: batchCommits,
    peer: PG_BOSS.name,
  },
  {
    what: "empty handlers",
    benchmark: drainNoOp,
    peer: GRAPHILE.name,
    peerRow: GRAPHILE_TUNED.name,
    entry: DEFAULT_ENTRY,
  },
  {
    what: "functions of three steps",
    benchmark: threeSteps,
    peer: "DBOS",
    peerRow: FASTEST_DBOS.name,
  },
  ...[SERVER_CPU, NODE_CPU, LATENCY].map((column) => ({
    what: `enqueue to effect at ${JOBS_PER_SECOND} jobs a second`,
    benchmark: wholePath,
    column,
    peer: GRAPHILE.name,
  })),
  ...[SERVER_CPU, NODE_CPU].map((column) => ({
    what: `handlers of ${HANDLER_MS} ms, default settings`,
    benchmark: slowHandlers,
    column,
    peer: GRAPHILE.name,
    peerRow: GRAPHILE_DEFAULT.name,
  })),
  ...[TIME_TO_RETURN, ROUND_TRIPS, CALL_CPU].map((column) => ({
    what: "a drain of one job, a minute after the last",
    benchmark: serverlessCron,
    column,
    peer: PG_BOSS.name,
  })),
  ...[TIME_TO_RETURN, CALL_CPU].map((column) => ({
    what: "a drain of one job, straight after the last",
    benchmark: serverlessAt2Ms,
    column,
    peer: PG_BOSS.name,
    rowPrefix: casePrefix({ isNew: false, jobs: 1 }),
  })),
];

/** Of two equal libraries, one wins all rounds once in 64 runs of seven, but once in 4 of three. */
const MIN_ROUNDS_TO_WIN = 7;

const EXPLANATION: string = `Each figure is the median of the rounds, with their range. More jobs per second are better, and fewer milliseconds or round trips. The database is 2 ms away, except for empty handlers and the row at 10 ms. A peer's handler writes through the same driver as ours, but peers always claim over ${NODE_POSTGRES.name}. Where handlers write nothing, a peer runs once for all drivers, and each table has its figure from the same rounds as ours.

Each ratio compares the two libraries within a round, because the machine's speed drifts. A figure is bold only if it was the better one in each of at least ${MIN_ROUNDS_TO_WIN} rounds. On slow cores, CPU limits \`commit\` at 2 ms, so that ratio depends on the machine.

The tables below also have CPU time, latency, the cost of idle workers, and rates behind a proxy.`;

/** Renders the summary, or nothing if the records contain none of its figures. */
export function renderSummary(records: readonly NamedResult[]): string {
  const measured = METRICS.filter(({ benchmark }) =>
    records.some(({ name }) => name === benchmark.name),
  );
  if (measured.length === 0) return "";
  const tables = DIRECT_SETUPS.map((setup) => {
    const rows = measured.map((metric) => toRow(records, metric, setup));
    const hasRelease = rows.some((row) => row.at(-1) !== undefined);
    const head = [
      `on ${setup.name}`,
      "measure",
      "compared with",
      OURS.name,
      "the peer",
      "ours ÷ the peer's",
      "rounds",
    ];
    if (hasRelease) head.push(`against ${PREVIOUS_VERSION}`);
    return markdownTable(
      head,
      rows.map((row) => row.slice(0, head.length).map(formatCell)),
      3,
    );
  });
  return ["## Summary", ...tables, ...describeIdleCost(records), EXPLANATION].join("\n\n");
}

function describeIdleCost(records: readonly NamedResult[]): readonly string[] {
  const sentences = [OURS, GRAPHILE].flatMap(({ name }) => {
    const [server, node] = [SERVER_SHARE, NODE_SHARE].map((column) =>
      findCell(records, idleWorkers.name, name, column),
    );
    if (server === undefined) return [];
    return `With ${name}, ${WORKERS} idle workers with default settings together use ${formatCell(server)}% of a core on the server, and ${formatCell(node)}% in Node.`;
  });
  return sentences.length === 0 ? [] : [sentences.join(" ")];
}

/** The last cell is the ratio to the last release, if that was measured. */
function toRow(
  records: readonly NamedResult[],
  metric: Metric,
  setup: AppSetup,
): readonly (Cell | undefined)[] {
  const { what, benchmark, column = "jobs/s", peer, peerRow, rowPrefix = "" } = metric;
  const cell = (row: string): Cell | undefined =>
    findCell(records, benchmark.name, rowPrefix + row, column);
  const entry = onSetup(metric.entry ?? OURS, setup);
  const ours = cell(entry.name);
  const theirs = inRoundsOf(ours, cell(peerRow ?? `${peer}, ${setup.name}`));
  const againstRelease = ratio(ours, cell(onRelease(entry).name));
  const paired = ratio(ours, theirs);
  if (paired === undefined) return [what, column, peer, ours, theirs, "", "", againstRelease];
  const rounds = paired.runs.length;
  const isAlwaysAbove = rounds >= MIN_ROUNDS_TO_WIN && paired.lowest > 1;
  const isAlwaysBelow = rounds >= MIN_ROUNDS_TO_WIN && paired.highest < 1;
  const figures =
    column === "jobs/s"
      ? [boldIf(isAlwaysAbove, ours), boldIf(isAlwaysBelow, theirs)]
      : [boldIf(isAlwaysBelow, ours), boldIf(isAlwaysAbove, theirs)];
  return [what, column, peer, ...figures, paired, String(rounds), againstRelease];
}

/** A peer that serves every driver has more rounds than we have on postgres.js. */
const inRoundsOf = (ours: Cell | undefined, theirs: Cell | undefined): Cell | undefined =>
  typeof ours === "object" && typeof theirs === "object"
    ? summarize(theirs.runs.slice(0, ours.runs.length))
    : theirs;

/** Only the median is bold, not its range. */
const boldIf = (isBold: boolean, cell: Cell | undefined): Cell | undefined =>
  isBold ? formatCell(cell).replace(/^\S+/, "**$&**") : cell;

/** Drains plain jobs and durable functions on both drivers, beside the fastest other library. */
import { OURS } from "./app-entries.js";
import { type BenchContext, type Benchmark, interleave } from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import { type DrainOptions, drainOnce } from "./drain.js";
import { DEFAULT_ENTRY, FASTEST_DBOS, GRAPHILE_TUNED, workloadEntry } from "./entries.js";
import { createSamples, type Samples } from "./samples.js";
import { DIRECT_SETUPS, entriesOf, onSetup, type Pair, pair, withRatios } from "./setups.js";

interface Workload {
  readonly label: string;
  readonly ours: BenchEntry;
  readonly peer: BenchEntry;
  /** The share of `--jobs` to drain. */
  readonly share: number;
  /** A smaller workload for a library that would otherwise take minutes. */
  readonly peerOptions?: Partial<DrainOptions>;
  readonly concurrency?: number;
  readonly delayMs?: number;
}

export const NO_OP_JOBS = "empty handlers";
export const FUNCTIONS = "three steps, 2 ms away";
const FASTEST_PEER = "the fastest peer";

const WORKLOADS: readonly Workload[] = [
  { label: NO_OP_JOBS, ours: DEFAULT_ENTRY, peer: GRAPHILE_TUNED, share: 1 },
  {
    label: FUNCTIONS,
    ours: workloadEntry(FUNCTIONS, { does: "three steps" }),
    peer: FASTEST_DBOS,
    share: 0.08,
    peerOptions: { jobs: 1_200, warmUp: 200 },
    concurrency: 200,
    delayMs: 2,
  },
];

export const overview: Benchmark = {
  name: "overview",
  title: "Jobs and functions on both drivers",
  async run(bench) {
    const samples = createSamples(bench);
    for (const workload of WORKLOADS) {
      const run = (context: BenchContext): Promise<void> => measure(context, workload, samples);
      await (workload.delayMs === undefined ? run(bench) : bench.withDelay(workload.delayMs, run));
    }
    const table = samples.result([
      `One process drains a full queue, and keeps the rows. Its concurrency is ${bench.concurrency} for jobs, and 200 for functions, which have three empty steps each.`,
      "The peers run on node-postgres, the only driver that they support. DBOS is fastest with a pool of 100, and when a function is called directly, which records its start instead of claiming it.",
    ]);
    const pairs = WORKLOADS.flatMap((workload) => pairsOf(bench, workload));
    return withRatios(table, ["jobs/s"], FASTEST_PEER, pairs);
  },
};

const pairsOf = (bench: BenchContext, { label, ours, peer }: Workload): readonly Pair[] =>
  DIRECT_SETUPS.map((setup) =>
    pair(bench, onSetup({ ...ours, name: `${label}: ${OURS.name}` }, setup), {
      ...peer,
      name: `${label}: ${peer.name}`,
    }),
  );

async function measure(bench: BenchContext, workload: Workload, samples: Samples): Promise<void> {
  const { share, peer, peerOptions, concurrency = bench.concurrency } = workload;
  await interleave(entriesOf(bench, pairsOf(bench, workload)), bench.rounds, async (entry) => {
    const run = await drainOnce({ ...bench, concurrency }, entry, {
      jobs: Math.ceil(bench.jobs * share),
      capMs: 120_000,
      ...(entry.module === peer.module && peerOptions),
    });
    if (!run.isComplete || run.repeated > 0)
      throw new Error(
        `${entry.name}: ${run.handled} handler calls, including ${run.repeated} duplicates.`,
      );
    samples.add(entry.name, {
      "jobs/s": run.jobsPerSecond,
      "server CPU, µs/job": run.serverCpuUs,
      "node CPU, µs/job": run.nodeCpuUs,
    });
  });
}

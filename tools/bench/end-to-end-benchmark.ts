import {
  type BenchContext,
  type Benchmark,
  interleave,
  type ResultTable,
  summarize,
} from "./benchmark.js";
import { type Child, startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { untilHandled } from "./deployment.js";
import { DEFAULT_ENTRY } from "./entries.js";
import { prepareDatabase } from "./prepare.js";
import { costDelta } from "./server.js";

/** How jobs are enqueued and completed. */
interface Workload {
  readonly entry: BenchEntry;
  /** Enqueues one round's jobs and returns their count. */
  enqueue(producer: Child, jobs: number): Promise<number>;
}

const createEntry = (name: string, settings: BenchEntry["settings"] = {}): BenchEntry => ({
  ...DEFAULT_ENTRY,
  name,
  settings: { done: 0, ...settings },
});

const enqueueInBulk = async (producer: Child, count: number): Promise<number> => {
  await producer.call("seed", count);
  return count;
};

const enqueueOneByOne = async (producer: Child, jobs: number): Promise<number> =>
  (await producer.call("enqueueFor", { clients: 24, forMs: jobs / 20 })).count;

const WITH_KEYS = "contenders/idempotent.ts";

/** With `--jobs 100000`, each workload takes five to fifteen seconds. */
const WORKLOADS: readonly Workload[] = [
  {
    // The README's figure to plan with is half of this row's.
    entry: {
      ...DEFAULT_ENTRY,
      name: "default settings: enqueued one by one with a key, each completed by commit",
      module: WITH_KEYS,
      settings: { defaults: true, commit: true },
    },
    enqueue: enqueueOneByOne,
  },
  {
    entry: createEntry("enqueued in bulk"),
    enqueue: (producer, jobs) => enqueueInBulk(producer, jobs * 2),
  },
  {
    entry: { ...createEntry("enqueued one by one, with an idempotency key"), module: WITH_KEYS },
    enqueue: enqueueOneByOne,
  },
  {
    entry: createEntry("enqueued in bulk, each completed by commit", { commit: true }),
    enqueue: (producer, jobs) => enqueueInBulk(producer, Math.ceil(jobs / 20)),
  },
];

/**
 * Measures throughput with producer, database and worker on one machine. docs/reference/scaling.md links to
 * the result.
 */
export const endToEnd: Benchmark = {
  name: "end-to-end",
  title: "End-to-end throughput on one machine",
  async run(bench): Promise<ResultTable> {
    const scenarios = WORKLOADS.map((workload) => ({ workload, runs: [] as RoundStats[] }));
    await interleave(scenarios, bench.rounds, async ({ workload, runs }, round) => {
      const run = await measureWorkload(bench, workload);
      runs.push(run);
      bench.progress(
        `round ${round + 1}/${bench.rounds}  ${workload.entry.name}: ${Math.round(run.jobsPerSecond)} jobs/s`,
      );
    });
    const keys = ["jobsPerSecond", "serverCpuUs", "walBytes"] as const;
    return {
      columns: ["jobs/s", "server CPU, µs/job", "WAL, bytes/job"],
      rows: scenarios.map(({ workload, runs }) => ({
        label: workload.entry.name,
        cells: keys.map((key) => summarize(runs.map((run) => run[key]))),
      })),
      notes: [
        "One process enqueues while another runs the jobs, whose handlers do no work of their own. Both share the machine with the server. Measured from the first enqueue to the last handler call.",
        `With default settings, the worker has no options, each pool has ten connections, and finished jobs are kept. The other rows have \`done: 0\` and concurrency ${bench.concurrency}.`,
        "One by one: 24 callers, one transaction per job. Each `commit` writes one row.",
      ],
    };
  },
};

interface RoundStats {
  readonly jobsPerSecond: number;
  readonly serverCpuUs: number;
  readonly walBytes: number;
}

async function measureWorkload(bench: BenchContext, workload: Workload): Promise<RoundStats> {
  const { server, concurrency } = bench;
  const { entry } = workload;
  await prepareDatabase(bench, entry, "end_to_end");
  const options = { url: server.urlOf("end_to_end"), concurrency, settings: entry.settings };
  const producer = await startChild(entry, options);
  const worker = await startChild(entry, options);
  try {
    await worker.call("work", { handlerMs: 0 });
    const before = await server.cost();
    const startedAtMs = performance.now();
    const count = await workload.enqueue(producer, bench.jobs);
    await untilHandled(worker, count, 300_000);
    const elapsedMs = performance.now() - startedAtMs;
    const { cpuMs, walBytes } = costDelta(before, await server.cost());
    const handled = await worker.call("handled");
    if (handled !== count) throw new Error(`Expected ${count} handler calls, got ${handled}.`);
    return {
      jobsPerSecond: (count / elapsedMs) * 1_000,
      serverCpuUs: (cpuMs * 1_000) / count,
      walBytes: walBytes / count,
    };
  } finally {
    await producer.kill();
    await worker.kill();
    await server.drop("end_to_end");
  }
}

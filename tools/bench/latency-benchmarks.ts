import { GRAPHILE } from "./app-entries.js";
import type { EnqueueTimes } from "./bench-process.js";
import { type BenchContext, type Benchmark, interleave, type ResultTable } from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import {
  type Deployment,
  LATENCY_COLUMNS,
  type LatencyStats,
  latencyCells,
  sleep,
  startLatencies,
  untilHandled,
  withDeployment,
  withDeployments,
} from "./deployment.js";
import { DEFAULT_ENTRY, GRAPHILE_DEFAULT } from "./entries.js";
import { entriesOf, pair, withRatios } from "./setups.js";

/**
 * Measures enqueue-to-start latency on idle workers. Libraries alternate, so noise affects all
 * equally.
 */
export const latencyIdle: Benchmark = {
  name: "latency",
  title: "Enqueue to start, idle",
  async run(bench): Promise<ResultTable> {
    const pairs = [pair(bench, DEFAULT_ENTRY, GRAPHILE_DEFAULT)];
    const entries = entriesOf(bench, pairs, bench.entries(/^BullMQ on Redis/));
    const runs = entries.map((): LatencyStats[] => []);
    for (let round = 0; round < bench.rounds; round += 1) {
      const measured = await withDeployments(bench, entries, measureIdleLatency);
      for (const [index, stats] of measured.entries()) {
        runs[index]?.push(stats);
        bench.progress(
          `round ${round + 1}/${bench.rounds}  ${entries[index]?.name}: p50 ${stats.p50.toFixed(1)} ms, p99 ${stats.p99.toFixed(1)} ms`,
        );
      }
    }
    const table = {
      columns: LATENCY_COLUMNS,
      rows: entries.map(({ name }, index) => ({
        label: name,
        cells: latencyCells(runs[index] ?? []),
      })),
      notes: [
        "One process enqueues single jobs at random intervals, and another runs the worker.",
        `All workers stay up, and warm up with ${JOBS_PER_BURST} jobs. Each in turn then gets ${JOBS_PER_BURST} jobs at 8 per second, for a total of ${JOBS_PER_BURST * BURSTS} per round. Handlers are no-ops. Latency is measured from the enqueue call.`,
      ],
    };
    return withRatios(table, ["p50, ms"], GRAPHILE.name, pairs);
  },
};

const JOBS_PER_BURST = 10;
const BURSTS = 6;

/** Sends a few jobs to each idle worker in rotation, and returns each worker's latencies. */
async function measureIdleLatency(
  deployments: readonly Deployment[],
): Promise<readonly LatencyStats[]> {
  // Warm up, so that opening connections and first-run costs are not measured.
  await sleep(1_500);
  const warmUp = { count: JOBS_PER_BURST, first: JOBS_PER_BURST * BURSTS, perSecond: 1_000 };
  await Promise.all(deployments.map(({ producer }) => producer.call("produce", warmUp)));
  await sleep(1_500);
  const produced = deployments.map((): EnqueueTimes[] => []);
  await interleave([...deployments.entries()], BURSTS, async ([index, { producer }], burst) => {
    const task = { count: JOBS_PER_BURST, first: burst * JOBS_PER_BURST, perSecond: 8 };
    produced[index]?.push(...(await producer.call("produce", task)));
  });
  return Promise.all(
    deployments.map(async ({ worker }, index) => {
      await untilHandled(worker, JOBS_PER_BURST * (BURSTS + 1), 10_000);
      return startLatencies(produced[index] ?? [], await worker.call("startedAt"), "calledAt");
    }),
  );
}

/**
 * Measures latency for jobs whose transactions commit late, while an old snapshot blocks vacuum.
 */
export const lateCommits: Benchmark = {
  name: "late-commits",
  title: "Commit to start, transactions open 5–50 ms, 600,000 dead entries under a held snapshot",
  async run(bench): Promise<ResultTable> {
    const scenarios = bench
      .entries(/kept \(default\)/)
      .map((entry) => ({ entry, runs: [] as LatencyStats[] }));
    await interleave(scenarios, bench.rounds, async ({ entry, runs }, round) => {
      const measured = await measureLateCommits(bench, entry);
      runs.push(measured);
      bench.progress(`round ${round + 1}/${bench.rounds}: p99 ${measured.p99.toFixed(1)} ms`);
    });
    return {
      columns: LATENCY_COLUMNS,
      rows: scenarios.map(({ entry, runs }) => ({ label: entry.name, cells: latencyCells(runs) })),
      notes: [
        "3,500 jobs at 350 per second. A negative value means that the job started before the producer's commit was acknowledged.",
        "The jobs start 5 s after the rows are deleted. The first scan over the dead rows is slower than earlier scans, and delays claims once for its duration.",
      ],
    };
  },
};

function measureLateCommits(bench: BenchContext, entry: BenchEntry): Promise<LatencyStats> {
  return withDeployment(bench, entry, 1, async ({ worker, producer, database }) => {
    const { server } = bench;
    const other = await server.connect(database);
    await server.query(database, DEAD_ROWS_SQL);
    await other.query("begin isolation level repeatable read");
    await other.query("select count(*) from queue_jobs");
    await server.query(database, "delete from queue_jobs where name = 'dead'");
    await sleep(FIRST_SCAN_WAIT_MS);
    const load = { count: 3_500, perSecond: 350, openMs: 50 };
    const produced = await producer.call("produce", load);
    await untilHandled(worker, load.count, 10_000);
    const stats = startLatencies(produced, await worker.call("startedAt"), "committedAt");
    await other.end();
    return stats;
  });
}

/** Enough time for a worker, polling once a second, to scan the dead rows and time that scan. */
const FIRST_SCAN_WAIT_MS = 5_000;

/** Inserts jobs that no worker handles. Deleting them under an old snapshot leaves dead rows. */
const DEAD_ROWS_SQL = `
  insert into queue_jobs (queue, name, payload, available_at)
  select 'default', 'dead', '{}', now() - interval '1 hour' + number * interval '1 millisecond'
  from generate_series(1, 600000) as number`;

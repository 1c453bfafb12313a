import { cpus } from "node:os";
import type { EnqueueTimes } from "./bench-process.js";
import { type BenchContext, type Benchmark, type ResultTable, summarize } from "./benchmark.js";
import { clockMs } from "./clock.js";
import type { BenchEntry } from "./contender.js";
import { pinToCore } from "./cpu-time.js";
import {
  type Deployment,
  sleep,
  summarizeLatencies,
  untilHandled,
  withDeployment,
} from "./deployment.js";
import { holdSnapshot } from "./drain.js";
import { DEFAULT_ENTRY } from "./entries.js";

const SOAK_PER_SECOND = 800;
const SOAK_WINDOWS = 6;

/** Enqueueing one job per call would use most of two cores for a single library. */
const JOBS_PER_CALL = 20;

/** The jobs of the first seconds open connections and compile code, and are not counted. */
const WARM_UP_CALLS = 200;

/** Measures whether a worker sustains a steady load while an old snapshot blocks vacuum. */
export const soak: Benchmark = {
  name: "soak",
  title: `${SOAK_PER_SECOND} plain jobs a second while a snapshot is held`,
  async run(bench): Promise<ResultTable> {
    const ours = bench.entries().filter(({ name }) => name === DEFAULT_ENTRY.name);
    const peers = bench.entries(/tuned|batch/);
    const soaks = (
      await Promise.all([runSequentially(bench, ours, 0), runSequentially(bench, peers, 1)])
    ).flat();
    return {
      columns: ["p50, ms", "p99, ms", "backlog", "CPU, µs/job", "core busy, %"],
      rows: soaks.flatMap(({ rows }) => rows),
      notes: [
        `${bench.seconds} s in ${SOAK_WINDOWS} windows, after a warm-up. Jobs are enqueued ${JOBS_PER_CALL} at a time, at random moments; another session keeps a repeatable-read transaction open. Measured once.`,
        "Latency runs from the enqueue call to the job's start, or to the end of the run if the job never started. Backlog is the number of queued jobs at the end of the window. CPU is server plus worker time per job due.",
        "Each library's producer, worker and dedicated server are pinned to one core, so that an overloaded library cannot starve the others. The peers use the second core one after the other, so each runs only the first windows.",
        ...soaks.map(({ note }) => note),
      ],
    };
  },
};

interface SoakResult {
  readonly rows: ResultTable["rows"];
  readonly note: string;
}

/** The CPU core assigned to a library, and the number of time windows that it runs for. */
interface CoreAllocation {
  readonly core: number;
  readonly windows: number;
}

/** Runs libraries sequentially on one core, dividing the time windows among them. */
async function runSequentially(
  bench: BenchContext,
  entries: readonly BenchEntry[],
  core: number,
): Promise<SoakResult[]> {
  const allocation = { core, windows: Math.ceil(SOAK_WINDOWS / entries.length) };
  const soaks: SoakResult[] = [];
  for (const entry of entries)
    soaks.push(
      await bench.onOwnServer((own) =>
        withDeployment(own, entry, 0, (deployment) => soakOne(own, entry, deployment, allocation)),
      ),
    );
  return soaks;
}

/** Cumulative CPU and idle time at one instant, in milliseconds. */
interface CpuReading {
  readonly at: number;
  readonly cpuMs: number;
  readonly idleMs: number;
}

async function soakOne(
  bench: BenchContext,
  entry: BenchEntry,
  deployment: Deployment,
  allocation: CoreAllocation,
): Promise<SoakResult> {
  const { worker, producer, database } = deployment;
  for (const { pid } of [worker, producer, bench.server]) pinToCore(pid, allocation.core);
  const windowSeconds = bench.seconds / SOAK_WINDOWS;
  const read = async (): Promise<CpuReading> => ({
    cpuMs: (await bench.server.cost()).cpuMs + (await worker.call("usage")).cpuMs,
    idleMs: cpus()[allocation.core]?.times.idle ?? 0,
    at: clockMs(),
  });
  const stream = { perSecond: SOAK_PER_SECOND / JOBS_PER_CALL, jobsPerCall: JOBS_PER_CALL };
  const warmUp = await producer.call("produce", { ...stream, count: WARM_UP_CALLS });
  const release = await holdSnapshot(bench.server, database);
  const count = Math.round(stream.perSecond * windowSeconds * allocation.windows);
  const producing = producer.call("produce", { ...stream, count, first: WARM_UP_CALLS });
  const readings = [await read()];
  for (let window = 1; window <= allocation.windows; window += 1) {
    await sleep(windowSeconds * 1_000);
    readings.push(await read());
    bench.progress(`${entry.name}: window ${window}, ${await worker.call("handled")} jobs`);
  }
  const calls = [...warmUp, ...(await producing)];
  const jobs = calls.length * JOBS_PER_CALL;
  await untilHandled(worker, jobs, 10_000);
  await release();
  // Stop the worker before reading its counters, since it may still be working off a backlog.
  await worker.call("stop");
  const startedAt = await worker.call("startedAt");
  const started = startedAt.filter((at) => at !== null).length;
  const duplicateRuns = (await worker.call("handled")) - started;
  const endAt = clockMs();
  const rows = readings.slice(1).map((to, index) => ({
    label: `${entry.name}, window ${index + 1}`,
    cells: windowStats(calls, (job) => startedAt[job] ?? endAt, readings[index] ?? to, to).map(
      (value) => summarize([value]),
    ),
  }));
  return {
    rows,
    note: `${entry.name}: ${jobs - started} jobs never started, ${duplicateRuns} ran twice.`,
  };
}

/** Computes the table cells for the time window between two CPU readings. */
function windowStats(
  calls: readonly EnqueueTimes[],
  getStartTime: (job: number) => number,
  from: CpuReading,
  to: CpuReading,
): readonly number[] {
  const waitedMs: number[] = [];
  let backlog = 0;
  for (const [call, { calledAt }] of calls.entries()) {
    if (calledAt >= to.at) break;
    for (let job = call * JOBS_PER_CALL; job < (call + 1) * JOBS_PER_CALL; job += 1) {
      if (calledAt >= from.at) waitedMs.push(getStartTime(job) - calledAt);
      if (getStartTime(job) > to.at) backlog += 1;
    }
  }
  const { p50, p99 } = summarizeLatencies(waitedMs, 0);
  const cpuUs = ((to.cpuMs - from.cpuMs) * 1_000) / waitedMs.length;
  return [p50, p99, backlog, cpuUs, 100 * (1 - (to.idleMs - from.idleMs) / (to.at - from.at))];
}

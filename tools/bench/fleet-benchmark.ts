import { FLEET_DELAYED_JOBS, FLEET_JOB_NAMES, GRAPHILE, OURS, variant } from "./app-entries.js";
import type { EnqueueTimes } from "./bench-process.js";
import { type BenchContext, type Benchmark, interleave, type ResultTable } from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import { checkEachRanOnce, sleep, startLatencies } from "./deployment.js";
import { checkEffects } from "./effects.js";
import { GRAPHILE_DEFAULT } from "./entries.js";
import {
  CONCURRENCY,
  type Counters,
  type Fleet,
  type FleetUsage,
  readFleet,
  WORKERS,
  withFleets,
} from "./fleet.js";
import { createSamples, type Sample } from "./samples.js";
import { entriesOf, pair, withRatios } from "./setups.js";

const QUEUES = 20;
const JOBS_PER_SECOND = 20;

/** Longer than the pools' idle timeout, so that connections used only at startup are closed. */
const COOLDOWN_MS = 12_000;

/** Jobs before each measurement under load, which reopen the pools' connections. */
const WARM_UP_JOBS = 2 * JOBS_PER_SECOND;

const FINISH_TIMEOUT_MS = 70_000;

const IDLE = "idle";
const IDLE_AFTER_LOAD = "idle after the jobs";
const LOADED = `${JOBS_PER_SECOND} jobs/s`;
const SERVER_CPU_COLUMN = "server CPU, ms/s";
const NODE_CPU_COLUMN = "node CPU, ms/s";
export const SERVER_SHARE = "server CPU, % of a core";
export const NODE_SHARE = "node CPU, % of a core";
const MEMORY_COLUMN = "server memory, MiB/connection";

/** Measures the cost of many workers on many queues, idle and under light load. */
export const quietFleet: Benchmark = {
  name: "fleet",
  title: "A quiet fleet",
  async run(bench) {
    const inFleet = (entry: BenchEntry): BenchEntry => variant(entry, { queues: QUEUES });
    const pairs = [pair(bench, inFleet(OURS), inFleet(GRAPHILE))];
    const entries = entriesOf(bench, pairs, [variant(OURS, { queues: 100 }, "100 queues")]);
    const table = await withFleets(bench, entries, (fleets) => measure(bench, fleets));
    const rows = [IDLE, LOADED, IDLE_AFTER_LOAD].flatMap((phase) =>
      pairs.map(({ ours, peer, release }) => ({
        ours: { name: `${ours.name}, ${phase}` },
        peer: peer && { name: `${peer.name}, ${phase}` },
        release: release && { name: `${release.name}, ${phase}` },
      })),
    );
    return withRatios(table, [SERVER_CPU_COLUMN, MEMORY_COLUMN], GRAPHILE.name, rows);
  },
};

const GRAPHILE_WITH_SLOTS: BenchEntry = {
  ...GRAPHILE_DEFAULT,
  name: `${GRAPHILE.name} with ${CONCURRENCY} slots`,
};

/** Compares like with like: one queue, and each library's default settings. */
export const idleWorkers: Benchmark = {
  name: "idle",
  title: "Idle workers with default settings",
  async run(bench) {
    const untuned = (entry: BenchEntry): BenchEntry => variant(entry, { isUntuned: true });
    const pairs = [pair(bench, untuned(OURS), untuned(GRAPHILE))];
    const samples = createSamples(bench);
    await withFleets(bench, entriesOf(bench, pairs, [GRAPHILE_WITH_SLOTS]), async (fleets) => {
      await sleep(COOLDOWN_MS);
      const costs = await Promise.all(fleets.map((fleet) => measureIdle(fleet, bench.seconds)));
      for (const [index, { entry }] of fleets.entries())
        samples.add(entry.name, costs[index] ?? {});
    });
    const table = samples.result([
      `Each library has ${WORKERS} worker processes, one job name in one empty queue, and its default settings. drizzle-queue has ${CONCURRENCY} slots, and polls every second. graphile-worker has one slot unless its label says otherwise, and each slot polls every 2 s.`,
      `Each has its own server, without autovacuum. They are measured simultaneously, once, for ${bench.seconds} s. Server CPU is that of the workers' backends, including those that exit.`,
    ]);
    const columns = [SERVER_CPU_COLUMN, NODE_CPU_COLUMN];
    const withSlots = withRatios(table, columns, GRAPHILE_WITH_SLOTS.name, [
      { ours: OURS, peer: GRAPHILE_WITH_SLOTS },
    ]);
    return withRatios(withSlots, columns, GRAPHILE.name, pairs);
  },
};

async function measure(bench: BenchContext, fleets: readonly Fleet[]): Promise<ResultTable> {
  const samples = createSamples(bench);
  await sleep(COOLDOWN_MS);
  // One long window includes the tasks that run once a minute. Short rounds would hide them.
  const idle = await Promise.all(fleets.map((fleet) => measurePhase(fleet, bench.seconds, IDLE)));
  for (const [label, sample] of idle) samples.add(label, sample);

  const loaded = fleets.filter(({ entry }) => entry.settings["queues"] === QUEUES);
  for (const { workers } of fleets.filter((fleet) => !loaded.includes(fleet)))
    await Promise.all(workers.map((worker) => worker.kill()));
  const jobs = JOBS_PER_SECOND * Math.min(bench.seconds, 6);
  await Promise.all(loaded.map((fleet) => produce(fleet, 0, jobs)));
  const enqueuedBefore = (round: number): number => jobs + round * (WARM_UP_JOBS + jobs);
  await interleave(loaded, bench.rounds, async (fleet, round) => {
    await produce(fleet, enqueuedBefore(round), WARM_UP_JOBS);
    const sample = await measureLoaded(fleet, enqueuedBefore(round) + WARM_UP_JOBS, jobs);
    samples.add(`${fleet.entry.name}, ${LOADED}`, sample);
  });
  for (const fleet of loaded) await verify(fleet, enqueuedBefore(bench.rounds));

  // By now the connections have cached the plans of their claims, and the indexes have dead
  // entries.
  await sleep(COOLDOWN_MS);
  const again = await Promise.all(
    loaded.map((fleet) => measurePhase(fleet, bench.seconds / 4, IDLE_AFTER_LOAD)),
  );
  for (const [label, sample] of again) samples.add(label, sample);

  return samples.result([
    `${WORKERS} worker processes with concurrency ${CONCURRENCY}, ${FLEET_JOB_NAMES} job names, 3 priorities and ${QUEUES} queues. Each job is enqueued with a key, and commits one insert. The workers' pools close a connection after 10 idle seconds, as node-postgres does by default.`,
    `drizzle-queue has limits on a quarter of its queues, and ${FLEET_DELAYED_JOBS} jobs that are due next month. graphile-worker has neither. It has one queue, a local queue of ${CONCURRENCY + 1} and batched completions, and polls every 2 s. drizzle-queue polls every second.`,
    `Each fleet has its own server, without autovacuum, and stays up for all rounds. The idle fleets are measured simultaneously, once, for ${bench.seconds} s. In each round they then take turns at ${jobs} evenly spaced jobs, after a warm-up. Another ${bench.seconds / 4} idle seconds follow.`,
    "Server CPU is that of the workers' backends, including those that exit. The producer and the server's background processes are not counted. Memory is `RssAnon` at the end of a round. Latency runs from the start of the enqueuing transaction to the start of the handler.",
  ]);
}

async function measureIdle(fleet: Fleet, seconds: number): Promise<Sample> {
  const before = await readFleet(fleet);
  await sleep(seconds * 1_000);
  return costBetween(before, await readFleet(fleet));
}

const measurePhase = async (
  fleet: Fleet,
  seconds: number,
  phase: string,
): Promise<[label: string, Sample]> => [
  `${fleet.entry.name}, ${phase}`,
  await measureIdle(fleet, seconds),
];

/**
 * Enqueues at fixed intervals. With so few jobs, random arrivals would give each fleet a different
 * rate.
 */
const produce = (
  { producer }: Fleet,
  first: number,
  count: number,
): Promise<readonly EnqueueTimes[]> =>
  producer.call("produce", { first, count, perSecond: JOBS_PER_SECOND, isEvenlySpaced: true });

async function measureLoaded(fleet: Fleet, first: number, jobs: number): Promise<Sample> {
  const before = await readFleet(fleet);
  const produced = await produce(fleet, first, jobs);
  const cost = costBetween(before, await readFleet(fleet));
  await waitForEffects(fleet, first + jobs);
  const byWorker = await Promise.all(fleet.workers.map((worker) => worker.call("startedAt")));
  const startedAt = produced.map(
    (_, index) => byWorker.flatMap((times) => times[first + index] ?? [])[0] ?? null,
  );
  const { p50, p99 } = startLatencies(produced, startedAt, "calledAt");
  return { ...cost, "latency p50, ms": p50, "latency p99, ms": p99 };
}

function costBetween(before: FleetUsage, after: FleetUsage): Sample {
  const perSecond = (counter: keyof Counters): number =>
    ((after[counter] - before[counter]) * 1_000) / (after.atMs - before.atMs);
  const connections = after.backendsMiB.length;
  return {
    [SERVER_CPU_COLUMN]: perSecond("serverCpuMs"),
    [SERVER_SHARE]: perSecond("serverCpuMs") / 10,
    "statements/s": perSecond("statements"),
    "pages/s": perSecond("pages"),
    [NODE_CPU_COLUMN]: perSecond("nodeCpuMs"),
    [NODE_SHARE]: perSecond("nodeCpuMs") / 10,
    connections,
    [MEMORY_COLUMN]: after.backendsMiB.reduce((sum, each) => sum + each, 0) / connections,
  };
}

async function waitForEffects({ observer, entry }: Fleet, jobs: number): Promise<void> {
  const deadlineMs = performance.now() + FINISH_TIMEOUT_MS;
  while ((await observer.query("select count(*)::int from effects")).rows[0].count < jobs) {
    if (performance.now() > deadlineMs) throw new Error(`${entry.name}: some jobs have not run.`);
    await sleep(50);
  }
}

async function verify({ entry, workers, url }: Fleet, jobs: number): Promise<void> {
  await checkEachRanOnce(workers, jobs);
  await checkEffects(url, entry.name, jobs);
}

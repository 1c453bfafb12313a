import process from "node:process";
import type { BenchContext, Benchmark, ResultTable } from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import { measureAddedMs, startDelayProxy } from "./delay.js";
import { ENTRIES, REDIS_ENTRY } from "./entries.js";
import { createTemplateCache, installAndSeed, type TemplateCache } from "./seeds.js";
import { type BenchServer, connectTo } from "./server.js";
import type { DelayProxy, Store } from "./store.js";

/** The servers and options for one benchmark. */
export interface Setup
  extends Pick<
    BenchContext,
    "server" | "jobs" | "rounds" | "readmeRounds" | "seconds" | "concurrency" | "release"
  > {
  readonly redis: Store | undefined;
  readonly seeds: TemplateCache;
  /** Selects entries by name. */
  readonly only: RegExp;
  /** Latency added to each round trip. With 0, no proxy is started. */
  readonly delayMs: number;
  startServer(): Promise<BenchServer>;
}

/** Runs a benchmark. If latency is simulated, adds the measured latency to the notes. */
export const runBenchmark = (benchmark: Benchmark, setup: Setup): Promise<ResultTable> =>
  withBench(setup, async (bench) => {
    if (bench.delay === undefined) return benchmark.run(bench);
    const addedMs = await measureAddedMs(setup.server, bench.delay);
    const note = `A proxy delays each server response by ${setup.delayMs} ms. It added ${addedMs.toFixed(2)} ms per round trip (median of 100, idle).`;
    progress(note);
    const result = await benchmark.run(bench);
    return { ...result, notes: [...result.notes, note] };
  });

/** Calls `run` with a benchmark context, routed through delay proxies if latency is simulated. */
async function withBench<T>(setup: Setup, run: (bench: BenchContext) => Promise<T>): Promise<T> {
  if (setup.delayMs === 0) return run(openBench(setup));
  const delay = await startDelayProxy(setup.server, setup.delayMs);
  const redisDelay = setup.redis && (await startDelayProxy(setup.redis, setup.delayMs));
  const server = {
    ...setup.server,
    urlOf: delay.urlOf,
    connect: (database: string) => connectTo(delay.urlOf(database)),
  };
  const redis = setup.redis && redisDelay && { ...setup.redis, urlOf: redisDelay.urlOf };
  try {
    return await run(openBench({ ...setup, server, redis }, delay));
  } finally {
    await redisDelay?.dispose();
    await delay.dispose();
  }
}

const progress = (text: string): void =>
  void process.stderr.write(`${new Date().toISOString().slice(11, 19)}  ${text}\n`);

function openBench(setup: Setup, delay?: DelayProxy): BenchContext {
  const { server, redis, seeds, only } = setup;
  const all = [...ENTRIES, ...(redis === undefined ? [] : [REDIS_ENTRY])];
  const storeOf = ({ name, database, settings }: BenchEntry): Store => {
    if (database === "redis" && redis !== undefined) return redis;
    if (settings["isProxied"] !== true) return server;
    if (delay === undefined) throw new Error(`${name} requires a --delay above 0.`);
    return { ...server, urlOf: delay.hiddenPidUrlOf };
  };
  const isChosen = ({ name }: BenchEntry): boolean => only.test(name);
  return {
    ...setup,
    delay,
    storeOf,
    isChosen,
    progress,
    async onOwnServer(run) {
      const own = await setup.startServer();
      const alone = { ...setup, server: own, redis: undefined, seeds: createTemplateCache(own) };
      try {
        return await withBench(alone, run);
      } finally {
        await own.dispose();
      }
    },
    entries: (pattern = /./) => all.filter((entry) => pattern.test(entry.name) && isChosen(entry)),
    async seed(entry, database, jobs) {
      const store = storeOf(entry);
      await store.drop(database);
      if (store !== redis) await server.create(database, await seeds(entry, jobs));
      else await installAndSeed(store, entry, database, jobs);
    },
  };
}

import process from "node:process";
import type { Bench, Benchmark, Result } from "./benchmark.js";
import type { Entry } from "./contender.js";
import { type Delay, measureAddedMs, startDelay } from "./delay.js";
import { ENTRIES, OUR_MODULE, onRelease, REDIS_ENTRY } from "./entries.js";
import { fill, type Seeds } from "./seeds.js";
import { connectTo } from "./server.js";
import type { Store } from "./store.js";

/** The servers of a run, and what was asked of one benchmark. */
export interface Setup
  extends Pick<Bench, "server" | "jobs" | "rounds" | "seconds" | "concurrency" | "release"> {
  readonly redis: Store | undefined;
  readonly seeds: Seeds;
  /** The names of the entries that take part. */
  readonly only: RegExp;
  /** What `--delay` says, in place of the benchmark's own delay. */
  readonly delayMs: number | undefined;
}

/** Runs a benchmark. If it has a delay, all its contenders reach their server through that. */
export async function runBenchmark(benchmark: Benchmark, setup: Setup): Promise<Result> {
  const delayMs = setup.delayMs ?? benchmark.delayMs ?? 0;
  if (delayMs === 0) return benchmark.run(openBench(setup));
  const delay = await startDelay(setup.server, delayMs);
  const redisDelay = setup.redis && (await startDelay(setup.redis, delayMs));
  try {
    const addedMs = await measureAddedMs(setup.server, delay);
    const note = `A proxy holds back each answer of the server for ${delayMs} ms. It added ${addedMs.toFixed(2)} ms to a round trip (median of 100, idle).`;
    progress(note);
    const server = {
      ...setup.server,
      urlOf: delay.urlOf,
      connect: (database: string) => connectTo(delay.urlOf(database)),
    };
    const redis = setup.redis && redisDelay && { ...setup.redis, urlOf: redisDelay.urlOf };
    const result = await benchmark.run(openBench({ ...setup, server, redis }, delay));
    return { ...result, notes: [...result.notes, note] };
  } finally {
    await redisDelay?.dispose();
    await delay.dispose();
  }
}

const progress = (text: string): void =>
  void process.stderr.write(`${new Date().toISOString().slice(11, 19)}  ${text}\n`);

function openBench({ redis, seeds, only, ...given }: Setup, delay?: Delay): Bench {
  const all = [...ENTRIES, ...(redis === undefined ? [] : [REDIS_ENTRY])];
  const { server, release } = given;
  const storeOf = (entry: Entry): Store =>
    entry.database === "redis" && redis !== undefined ? redis : server;
  const isChosen = ({ name }: Entry): boolean => only.test(name);
  return {
    ...given,
    delay,
    storeOf,
    isChosen,
    progress,
    entries(pattern = /./) {
      const matching = all.filter((entry) => pattern.test(entry.name) && isChosen(entry));
      if (release === undefined) return matching;
      // 0.1.0 has no journal.
      const ours = matching.filter(
        ({ module, settings }) =>
          module === OUR_MODULE && (settings["done"] !== "journal" || release !== "0.1.0"),
      );
      return ours.flatMap((entry) => [entry, onRelease(entry, release)]);
    },
    async seed(entry, database, jobs) {
      const store = storeOf(entry);
      await store.drop(database);
      if (store === server) await server.create(database, await seeds(entry, jobs));
      else await fill(store, entry, database, jobs);
    },
  };
}

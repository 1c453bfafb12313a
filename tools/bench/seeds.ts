import type { Bench } from "./benchmark.js";
import { startChild } from "./child.js";
import type { Entry } from "./contender.js";
import { ENTRIES, OUR_MODULE, onRelease, REDIS_ENTRY, type Release } from "./entries.js";
import type { RedisServer } from "./redis-server.js";
import type { BenchServer } from "./server.js";
import type { Store } from "./store.js";

/** Gives the database with so many jobs in it that an entry starts from copies of. */
export type Seeds = (entry: Entry, jobs: number) => Promise<string>;

/** Fills each such database once for all benchmarks of a run. */
export function createSeeds(server: BenchServer): Seeds {
  const made = new Map<string, Promise<string>>();
  return (entry, jobs) => {
    const database = `seed_${entry.family}_${jobs}`;
    const seed = made.get(database) ?? makeSeed(server, entry, database, jobs);
    made.set(database, seed);
    return seed;
  };
}

async function makeSeed(
  server: BenchServer,
  entry: Entry,
  database: string,
  jobs: number,
): Promise<string> {
  await server.create(database);
  await fill(server, entry, database, jobs);
  await server.query(database, "vacuum analyze");
  return database;
}

async function fill(store: Store, entry: Entry, database: string, jobs: number): Promise<void> {
  const options = { settings: entry.settings, url: store.urlOf(database), concurrency: 2 };
  const child = await startChild(entry, options);
  await child.call("install");
  await child.call("seed", jobs);
  await child.call("stop");
  await child.kill();
}

/** What a benchmark works with, for one benchmark's sizes. */
export function openBench(
  options: Pick<Bench, "server" | "jobs" | "rounds" | "seconds" | "concurrency"> & {
    readonly redis: RedisServer | undefined;
    readonly seeds: Seeds;
    /** The names of the entries that take part. */
    readonly only: RegExp;
    /** The earlier release beside which each of our entries runs, in place of the peers. */
    readonly release: Release | undefined;
  },
): Bench {
  const { redis, seeds, only, release, ...sizes } = options;
  const all = [...ENTRIES, ...(redis === undefined ? [] : [REDIS_ENTRY])];
  const { server } = sizes;
  const storeOf = (entry: Entry): Store =>
    entry.database === "redis" && redis !== undefined ? redis : server;
  return {
    ...sizes,
    storeOf,
    release,
    entries(pattern = /./) {
      const matching = all.filter(({ name }) => pattern.test(name) && only.test(name));
      if (release === undefined) return matching;
      // 0.1.0 has no journal.
      const ours = matching.filter(
        ({ module, settings }) =>
          module === OUR_MODULE && (settings["done"] !== "journal" || release !== "0.1.0"),
      );
      return ours.flatMap((entry) => [entry, onRelease(entry, release)]);
    },
    progress: (text) =>
      void process.stderr.write(`${new Date().toISOString().slice(11, 19)}  ${text}\n`),
    async seed(entry, database, jobs) {
      const store = storeOf(entry);
      await store.drop(database);
      if (store === server) await server.create(database, await seeds(entry, jobs));
      else await fill(store, entry, database, jobs);
    },
  };
}

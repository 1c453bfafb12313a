import { startChild } from "./child.js";
import type { Entry } from "./contender.js";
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

/** Creates the tables of an entry, and enqueues so many jobs. */
export async function fill(
  store: Store,
  entry: Entry,
  database: string,
  jobs: number,
): Promise<void> {
  const options = { settings: entry.settings, url: store.urlOf(database), concurrency: 2 };
  const child = await startChild(entry, options);
  await child.call("install");
  await child.call("seed", jobs);
  await child.call("stop");
  await child.kill();
}

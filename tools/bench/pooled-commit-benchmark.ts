import { startPgBouncer, withoutPreparedStatements } from "../../test/support/pgbouncer.js";
import { OURS, POOL_SIZE, variant } from "./app-entries.js";
import { type BenchContext, type Benchmark, interleave } from "./benchmark.js";
import { startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { startDelayProxy } from "./delay.js";
import { checkEffects } from "./effects.js";
import { createSamples } from "./samples.js";
import { entriesOf, onEveryDriver, withReleaseRatio, withVersionRatio } from "./setups.js";

const JOBS = 200;
const BACKENDS = 20;
const TIME = "time, ms";

/** Compares the drivers in a worker whose connections all go through PgBouncer. */
export const commitsBehindPooler: Benchmark = {
  name: "commit-pooler",
  title: `${JOBS} jobs that commit one insert behind PgBouncer`,
  delayMs: 10,
  async run(bench) {
    const entries = entriesOf(bench, onEveryDriver(bench, variant(OURS, { prepare: false })));
    const samples = createSamples(bench);
    await interleave(entries, bench.rounds, async (entry) =>
      samples.add(entry.name, { [TIME]: await measureMs(bench, entry) }),
    );
    const table = samples.result([
      `A worker with a pool and a concurrency of ${POOL_SIZE} is timed from its start until the last effect. Every run checks that each effect was written once.`,
      `PgBouncer is next to the server, in transaction mode, with ${BACKENDS} backends and no prepared statements.`,
    ]);
    return withVersionRatio(withReleaseRatio(table, TIME), TIME);
  },
};

async function measureMs(bench: BenchContext, entry: BenchEntry): Promise<number> {
  const { server, delayMs } = bench;
  const database = "pooled";
  await bench.seed(entry, database, JOBS);
  const bouncer = await startPgBouncer(server.directUrl, BACKENDS, {
    settings: withoutPreparedStatements(),
  });
  const delay = await startDelayProxy(
    { urlOf: (name) => new URL(name, bouncer.url).href },
    delayMs,
  );
  try {
    const url = delay.urlOf(database);
    const child = await startChild(entry, {
      url,
      concurrency: POOL_SIZE,
      settings: entry.settings,
    });
    const { elapsedMs } = await child.call("drain", { jobs: JOBS, warmUp: 0, capMs: 60_000 });
    await child.kill();
    await checkEffects(server.urlOf(database), entry.name, JOBS);
    return elapsedMs;
  } finally {
    await delay.dispose();
    await bouncer.stop();
    await server.drop(database);
  }
}

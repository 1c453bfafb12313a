import { pgBouncerTracksStatements, startPgBouncer } from "../../test/support/pgbouncer.js";
import { OURS, variant } from "./app-entries.js";
import type { BenchContext, Benchmark, ResultTable } from "./benchmark.js";
import { type Child, startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { readProcFile } from "./cpu-time.js";
import { sleep } from "./deployment.js";
import { createSamples } from "./samples.js";
import { DIRECT_SETUPS, entriesOf, onSetup, type Pair, withRatios } from "./setups.js";

const WORKERS = 4;
const BACKENDS = 4;
const POLL_INTERVAL_MS = 250;
/** Long enough for every backend to plan the periodic statements. */
const WARM_UP_MS = 12_000;
const CPU_COLUMN = "server CPU, ms/s";

const databaseOf = (index: number): string => `pooler_${index}`;

/** Compares idle workers behind PgBouncer in transaction mode with directly connected ones. */
export const idleBehindPooler: Benchmark = {
  name: "pooler",
  title: "Idle workers behind PgBouncer",
  async run(bench) {
    if (!pgBouncerTracksStatements())
      throw new Error(
        "This benchmark needs PgBouncer 1.21 or later. Set TEST_PGBOUNCER to its path.",
      );
    const pairs = DIRECT_SETUPS.flatMap((setup): Pair[] => {
      const base = variant(onSetup(OURS, setup), { pollIntervalMs: POLL_INTERVAL_MS });
      const direct = variant(base, {}, "direct");
      const pooled = variant(base, { isProxied: true }, "pooled");
      return [
        { ours: pooled, peer: direct },
        { ours: variant(pooled, { alwaysPrepares: true }, "prepareBehindProxy"), peer: direct },
      ];
    });
    const entries = entriesOf(bench, pairs);
    const table = await bench.onOwnServer((own) => withWorkers(own, entries));
    return withRatios(table, [CPU_COLUMN], "direct", pairs);
  },
};

async function withWorkers(
  bench: BenchContext,
  entries: readonly BenchEntry[],
): Promise<ResultTable> {
  const { server } = bench;
  const bouncer = await startPgBouncer(server.urlOf("postgres"), BACKENDS, {
    settings: ["max_prepared_statements = 200", `min_pool_size = ${BACKENDS}`],
  });
  const children: Child[] = [];
  try {
    for (const [index, entry] of entries.entries()) {
      const { settings } = entry;
      const database = databaseOf(index);
      await server.create(database);
      const url = settings["isProxied"]
        ? new URL(database, bouncer.url).href
        : server.urlOf(database);
      const child = await startChild(entry, { url, concurrency: 10, settings });
      children.push(child);
      await child.call("install");
      await server.query(database, "vacuum analyze");
      for (let n = 0; n < WORKERS; n += 1) await child.call("work", { handlerMs: 0 });
    }
    await sleep(WARM_UP_MS);
    return await measure(bench, entries);
  } finally {
    await Promise.all(children.map((child) => child.kill()));
    await bouncer.stop();
  }
}

async function measure(bench: BenchContext, entries: readonly BenchEntry[]): Promise<ResultTable> {
  const samples = createSamples(bench);
  const readCpuMs = async (): Promise<readonly number[]> => {
    const backends = await bench.server.query<{ datname: string; pid: number }>(
      "postgres",
      "select datname, pid from pg_stat_activity where backend_type = 'client backend'",
    );
    return entries.map((_, index) =>
      backends
        .filter(({ datname }) => datname === databaseOf(index))
        .reduce(
          (sum, { pid }) => sum + Number.parseInt(readProcFile(pid, "schedstat") ?? "0", 10) / 1e6,
          0,
        ),
    );
  };
  for (let round = 0; round < bench.rounds; round += 1) {
    const before = await readCpuMs();
    await sleep(bench.seconds * 1_000);
    const after = await readCpuMs();
    for (const [index, { name }] of entries.entries())
      samples.add(name, {
        [CPU_COLUMN]: (Number(after[index]) - Number(before[index])) / bench.seconds,
      });
  }
  return samples.result([
    `Each row is ${WORKERS} workers on their own database, which poll one queue every ${POLL_INTERVAL_MS} ms. All rows are measured simultaneously.`,
    `PgBouncer is in transaction mode, and rotates through ${BACKENDS} backends for each database. Server CPU is that of the backends, without PgBouncer's.`,
  ]);
}

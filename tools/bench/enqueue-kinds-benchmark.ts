/** What each option and method of an enqueue costs the server, compared with a plain enqueue. */
import { OURS } from "./app-entries.js";
import { type BenchContext, type Benchmark, interleave, type ResultTable } from "./benchmark.js";
import { type Child, startChild } from "./child.js";
import { childrenCpuMs } from "./cpu-time.js";
import { countPoolRoundTrips } from "./delay.js";
import { sleep } from "./deployment.js";
import { ENQUEUE_KINDS, ORDERED, PLAIN } from "./enqueue-kinds.js";
import { createSamples, type Sample } from "./samples.js";
import { type AppSetup, DIRECT_SETUPS, withRatio } from "./setups.js";

const CPU = "server CPU, µs/call";
const MODULE = "contenders/enqueue-kinds.ts";
const OTHER_JOBS = 10_000;
/** After three seconds, the library plans its statements again (ADR 0064). */
const PAUSE_MS = 3_100;

interface Row {
  readonly kind: string;
  readonly child: Child;
  readonly setup: AppSetup;
}

const labelOf = (kind: string, { name }: AppSetup): string => `${kind}, ${name}`;

export const enqueueKinds: Benchmark = {
  name: "enqueue-kinds",
  title: "The kinds of enqueue",
  delayMs: 1,
  run: (outer) =>
    outer.onOwnServer(async (bench) => {
      await bench.server.query("postgres", "alter system set autovacuum = off");
      await bench.server.query("postgres", "select pg_reload_conf()");
      const rows: Row[] = [];
      try {
        for (const [index, setup] of DIRECT_SETUPS.entries())
          rows.push(...(await startRows(bench, setup, `kinds_${index}`)));
        return await measure(bench, rows);
      } finally {
        for (const child of new Set(rows.map((row) => row.child))) await child.kill();
      }
    }),
};

/** Starts one process for the kinds that `--entries` selects on a driver. */
async function startRows(
  { server, isChosen }: BenchContext,
  setup: AppSetup,
  database: string,
): Promise<readonly Row[]> {
  const kinds = Object.keys(ENQUEUE_KINDS).filter((kind) =>
    isChosen({ ...OURS, name: labelOf(kind, setup) }),
  );
  if (kinds.length === 0) return [];
  await server.create(database);
  const options = { url: server.urlOf(database), concurrency: 1, settings: { ...setup.settings } };
  const child = await startChild({ name: setup.name, module: MODULE }, options);
  await child.call("install");
  await child.call("seed", OTHER_JOBS);
  // Opens the connections, and inserts the jobs that later calls replace or repeat.
  for (const kind of kinds) await child.call("enqueueKind", { kind, count: 10 });
  return kinds.map((kind) => ({ kind, child, setup }));
}

async function measure(bench: BenchContext, rows: readonly Row[]): Promise<ResultTable> {
  const count = Math.ceil(bench.jobs / 1_000);
  const samples = createSamples(bench);
  await interleave(
    rows,
    bench.rounds,
    async (row) => samples.add(labelOf(row.kind, row.setup), await measureRow(bench, row, count)),
    () => sleep(PAUSE_MS),
  );
  const table = samples.result([
    `One connection makes ${count} calls in a row, beside ${OTHER_JOBS} other jobs. No worker runs. Each call has its own transaction, whose BEGIN and COMMIT are counted, except that \`enqueueNow\` and \`sendNow\` need neither.`,
    "Each round follows a pause, so it includes planning a prepared statement once. An app does that every 100 calls on a connection, or every three seconds if it is busier.",
    "Ordering keys, limit keys, duplicates and the debounced jobs that replace a job repeat ten keys. Server CPU covers all server processes, with autovacuum off.",
  ]);
  return [ORDERED, PLAIN].reduce((result, base) => {
    const divisors = rows.map(
      ({ kind, setup }) => [labelOf(kind, setup), labelOf(base, setup)] as const,
    );
    return withRatio(result, CPU, base, new Map(divisors));
  }, table);
}

async function measureRow(
  { server, delay }: BenchContext,
  { kind, child }: Row,
  count: number,
): Promise<Sample> {
  const tripsBefore = await countPoolRoundTrips(delay);
  const cpuBeforeMs = childrenCpuMs(server.pid, []);
  await child.call("enqueueKind", { kind, count });
  return {
    [CPU]: ((childrenCpuMs(server.pid, []) - cpuBeforeMs) * 1_000) / count,
    "round trips/call": ((await countPoolRoundTrips(delay)) - tripsBefore) / count,
  };
}

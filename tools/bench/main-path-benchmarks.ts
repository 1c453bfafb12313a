/**
 * Benchmarks of the typical job: enqueued with an idempotency key in the app's transaction, and
 * completed by `commit`.
 */
import { BATCH_SIZE, GRAPHILE, OURS, PG_BOSS, POOL_SIZE, variant } from "./app-entries.js";
import { type BenchContext, type Benchmark, interleave, type ResultTable } from "./benchmark.js";
import { type Child, startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { countPoolRoundTrips } from "./delay.js";
import { type DrainRun, drainOnce } from "./drain.js";
import { createSamples, type Sample } from "./samples.js";
import { costDelta } from "./server.js";
import {
  behindProxy,
  DIRECT_SETUPS,
  entriesOf,
  NODE_POSTGRES,
  onSetup,
  type Pair,
  pair,
  roundsByEntry,
  withoutOption,
  withRatios,
} from "./setups.js";

async function compare(
  bench: BenchContext,
  { pairs, extras }: { readonly pairs: readonly Pair[]; readonly extras?: readonly BenchEntry[] },
  measure: (entry: BenchEntry) => Promise<Sample>,
  notes: readonly string[],
): Promise<ResultTable> {
  const samples = createSamples(bench);
  await interleave(entriesOf(bench, pairs, extras), roundsByEntry(bench, pairs), async (entry) =>
    samples.add(entry.name, await measure(entry)),
  );
  return samples.result(notes);
}

const directPairs = (bench: BenchContext): readonly Pair[] =>
  DIRECT_SETUPS.map((setup) => pair(bench, onSetup(OURS, setup), onSetup(GRAPHILE, setup)));

/** graphile-worker does not look at the process id, so its direct row serves for these too. */
const proxiedPairs = (bench: BenchContext): readonly Pair[] =>
  [behindProxy(NODE_POSTGRES), withoutOption(NODE_POSTGRES)].map((setup) =>
    pair(bench, onSetup(OURS, setup), onSetup(GRAPHILE, NODE_POSTGRES)),
  );

const PROXY_NOTE =
  'Behind a proxy, the backend\'s process id is hidden and prepared statements work. drizzle-queue then has `prepareBehindProxy: true`, or its defaults with "no option". The hidden id does not affect graphile-worker.';
const DRIVER_NOTE =
  "graphile-worker's app uses the same driver through Drizzle, which prepares no statements.";

type Rate = Pick<
  DrainRun,
  "jobsPerSecond" | "poolRoundTrips" | "serverCpuUs" | "nodeCpuUs" | "walBytes"
>;

const SERVER_CPU = "server CPU, µs/job";
const NODE_CPU = "node CPU, µs/job";

const withPeerRatios = (table: ResultTable, pairs: readonly Pair[]): ResultTable =>
  withRatios(table, ["jobs/s", SERVER_CPU, NODE_CPU], GRAPHILE.name, pairs);

const toSample = (rate: Rate): Sample => ({
  "jobs/s": rate.jobsPerSecond,
  "round trips/job": rate.poolRoundTrips,
  [SERVER_CPU]: rate.serverCpuUs,
  [NODE_CPU]: rate.nodeCpuUs,
  "WAL, bytes/job": rate.walBytes,
});

const ENQUEUE_MS = 2_000;

/** The table in which to count each entry's enqueues, if it is not `queue_jobs`. */
const JOB_TABLES: ReadonlyMap<string, string> = new Map([
  [GRAPHILE.module, "graphile_worker.jobs"],
  [PG_BOSS.module, "pgboss.job"],
]);

export const keyedEnqueues: Benchmark = {
  name: "keyed-enqueue",
  title: "Transactions with one insert and one keyed enqueue",
  delayMs: 2,
  async run(bench) {
    const pairs = [...directPairs(bench), ...proxiedPairs(bench)];
    const table = await compare(
      bench,
      { pairs, extras: [onSetup(PG_BOSS, NODE_POSTGRES)] },
      (entry) =>
        withTables(bench, entry, (child, database) =>
          measureEnqueues(bench, entry, child, database),
        ),
      [
        `${bench.concurrency} callers share ${POOL_SIZE} connections for ${ENQUEUE_MS / 1_000} s, after a warm-up. Each Drizzle transaction inserts an order and enqueues a job with a new key. No worker runs.`,
        "graphile-worker: `add_job` with `unsafe_dedupe`. pg-boss: the key is the job's id.",
        PROXY_NOTE,
        DRIVER_NOTE,
      ],
    );
    return withPeerRatios(table, pairs);
  },
};

/** Calls `run` with a child process for the entry, connected to a freshly migrated database. */
async function withTables<T>(
  bench: BenchContext,
  entry: BenchEntry,
  run: (child: Child, database: string) => Promise<T>,
): Promise<T> {
  const store = bench.storeOf(entry);
  await store.drop("alone");
  await store.create("alone");
  const url = store.urlOf("alone");
  const child = await startChild(entry, { url, concurrency: 24, settings: entry.settings });
  try {
    await child.call("install");
    return await run(child, "alone");
  } finally {
    await child.kill();
    await store.drop("alone");
  }
}

async function measureEnqueues(
  { server, delay, concurrency: clients }: BenchContext,
  entry: BenchEntry,
  child: Child,
  database: string,
): Promise<Sample> {
  const warmUp = await child.call("enqueueFor", { clients, forMs: ENQUEUE_MS / 2 });
  const tripsBefore = await countPoolRoundTrips(delay);
  const before = await server.cost();
  const { count, elapsedMs, nodeCpuMs } = await child.call("enqueueFor", {
    clients,
    forMs: ENQUEUE_MS,
  });
  const cost = costDelta(before, await server.cost());
  const trips = (await countPoolRoundTrips(delay)) - tripsBefore;
  const [stored] = await server.query<{ count: number }>(
    database,
    `select count(*)::int from ${JOB_TABLES.get(entry.module) ?? "queue_jobs"}`,
  );
  if (stored?.count !== warmUp.count + count)
    throw new Error(`${entry.name}: ${warmUp.count + count} enqueues made ${stored?.count} jobs.`);
  return toSample({
    jobsPerSecond: (count * 1_000) / elapsedMs,
    poolRoundTrips: trips / count,
    serverCpuUs: (cost.cpuMs * 1_000) / count,
    nodeCpuUs: (nodeCpuMs * 1_000) / count,
    walBytes: cost.walBytes / count,
  });
}

const drain = (bench: BenchContext, entry: BenchEntry, jobs: number): Promise<DrainRun> =>
  drainOnce(bench, entry, {
    jobs,
    warmUp: Math.ceil(jobs / 3),
    capMs: 120_000,
    checksEffects: true,
  });

const ONE_STATEMENT = `${GRAPHILE.name} with one handwritten statement`;
const GRAPHILE_ONE_STATEMENT = variant(GRAPHILE, { isOneStatement: true }, "one statement");

const AWAITING_COMMITS: BenchEntry = variant(
  onSetup(OURS, NODE_POSTGRES),
  { awaitsInsert: true },
  "async callback",
);

/** On node-postgres, graphile-worker listens on a connection of the app's pool, so it gets one more. */
const withListener = (entry: BenchEntry): BenchEntry =>
  entry.module === GRAPHILE.module && entry.settings["driver"] === undefined
    ? variant(entry, { poolSize: POOL_SIZE + 1 })
    : entry;

/**
 * @param share The fraction of `--jobs` to drain, chosen to take a few seconds at this latency.
 * @param hasAllPeers Whether to add the proxy, pg-boss, and graphile-worker with one statement.
 */
const createCommitBenchmark = (
  delayMs: number,
  share: number,
  hasAllPeers: boolean,
): Benchmark => ({
  name: `commit-${delayMs}ms`,
  title: "Jobs that commit one insert",
  delayMs,
  async run(bench) {
    const jobs = Math.ceil(bench.jobs * share);
    const pairs = [
      ...directPairs(bench),
      pair(bench, AWAITING_COMMITS, onSetup(GRAPHILE, NODE_POSTGRES)),
      ...(hasAllPeers ? proxiedPairs(bench) : []),
    ];
    const oneStatement = onSetup(GRAPHILE_ONE_STATEMENT, NODE_POSTGRES);
    const handwritten: readonly Pair[] = [
      { ours: onSetup(OURS, NODE_POSTGRES), peer: oneStatement },
    ];
    const others = [oneStatement, onSetup(PG_BOSS, NODE_POSTGRES)];
    const table = await compare(
      bench,
      { pairs, extras: hasAllPeers ? others : [] },
      async (entry) => toSample(await drain(bench, withListener(entry), jobs)),
      [
        `${jobs} jobs with keys after a warm-up, concurrency ${bench.concurrency}, a pool of ${POOL_SIZE}. Every run checks that each effect was written once. Round trips leave out the dedicated connections of a drizzle-queue worker.`,
        'drizzle-queue\'s handler calls `commit((tx) => tx.insert(…))`, as the README does. With "async callback", the callback awaits the insert instead of returning it.',
        "graphile-worker cannot complete a job in the app's transaction, so the transaction also inserts the job's key into a table. It has a local queue of 500 and batched completions. On node-postgres it shares the app's pool, with one more connection to listen on. Beside postgres.js it has its own pool of 3.",
        DRIVER_NOTE,
        ...(hasAllPeers ? [PROXY_NOTE, OTHER_PEERS_NOTE] : []),
      ],
    );
    const withHandwritten = withRatios(table, ["jobs/s"], ONE_STATEMENT, handwritten);
    return withPeerRatios(withHandwritten, pairs);
  },
});

const OTHER_PEERS_NOTE =
  '"One statement" does both inserts in a handwritten CTE, without a transaction block. pg-boss fetches two batches of 100 over its own pool, and completes each job in the app\'s transaction.';

export const commitsAt2Ms = createCommitBenchmark(2, 0.024, true);
export const commitsAt10Ms = createCommitBenchmark(10, 0.006, false);
export const commitsAt30Ms = createCommitBenchmark(30, 0.004, false);

const OUR_BATCHES = variant(OURS, { batch: true, concurrency: 2 });

export const batchCommits: Benchmark = {
  name: "batches-2ms",
  title: `Batches of ${BATCH_SIZE} that commit one insert`,
  delayMs: 2,
  async run(bench) {
    const jobs = Math.ceil(bench.jobs * 0.2);
    const pairs = DIRECT_SETUPS.map((setup) =>
      pair(bench, onSetup(OUR_BATCHES, setup), onSetup(variant(PG_BOSS, { batch: true }), setup)),
    );
    const table = await compare(
      bench,
      { pairs },
      async (entry) => toSample(await drain(bench, entry, jobs)),
      [
        `${jobs} jobs with keys after a warm-up, two batches at a time. Every run checks that each effect was written once.`,
        "Both libraries run the same insert, with one array parameter, and complete the batch in the same Drizzle transaction on the app's driver. pg-boss calls `fetch` in two loops, over its own node-postgres pool.",
      ],
    );
    return withRatios(table, ["jobs/s"], PG_BOSS.name, pairs);
  },
};

/**
 * Benchmarks of the typical job: enqueued with an idempotency key in the app's transaction, and
 * completed by `commit`.
 */
import {
  BATCH_SIZE,
  GRAPHILE,
  NO_QUEUE,
  OURS,
  PG_BOSS,
  POOL_SIZE,
  variant,
} from "./app-entries.js";
import { type BenchContext, type Benchmark, interleave, type ResultTable } from "./benchmark.js";
import type { Child } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { countPoolRoundTrips } from "./delay.js";
import { type DrainRun, drainOnce } from "./drain.js";
import { withTables } from "./enqueue-benchmarks.js";
import { createSamples, type Sample } from "./samples.js";
import { costDelta } from "./server.js";
import {
  type AppSetup,
  against,
  behindProxy,
  DIRECT_SETUPS,
  entriesOf,
  NODE_POSTGRES,
  onSetup,
  type Pair,
  POSTGRES_JS,
  pair,
  withoutOption,
  withRatios,
} from "./setups.js";

async function compare(
  bench: BenchContext,
  entries: readonly BenchEntry[],
  measure: (entry: BenchEntry) => Promise<Sample>,
  notes: readonly string[],
): Promise<ResultTable> {
  const samples = createSamples(bench);
  await interleave(entries, bench.rounds, async (entry) =>
    samples.add(entry.name, await measure(entry)),
  );
  return samples.result(notes);
}

/** Pairs drizzle-queue with graphile-worker in each set-up. */
function pairsOnAllSetups(bench: BenchContext, graphile: BenchEntry): readonly Pair[] {
  const on = (setup: AppSetup, peerSetup = setup): Pair =>
    pair(bench, onSetup(OURS, setup), onSetup(graphile, peerSetup));
  return [
    on(NODE_POSTGRES),
    on(behindProxy(NODE_POSTGRES)),
    // On node-postgres, the option changes nothing for graphile-worker.
    on(withoutOption(NODE_POSTGRES), behindProxy(NODE_POSTGRES)),
    on(POSTGRES_JS),
    on(behindProxy(POSTGRES_JS)),
    on(withoutOption(POSTGRES_JS)),
  ];
}

const SETUP_NOTES = [
  'Behind a proxy, the backend\'s process id is hidden and prepared statements work. drizzle-queue then has `prepareBehindProxy: true`. With "no option" it has its defaults, and postgres.js has `prepare: false`.',
  "graphile-worker's app uses the same driver and proxy through Drizzle, which prepares no statements.",
];

type Rate = Pick<
  DrainRun,
  "jobsPerSecond" | "poolRoundTrips" | "serverCpuUs" | "nodeCpuUs" | "walBytes"
>;

export const SERVER_CPU = "server CPU, µs/job";
export const NODE_CPU = "node CPU, µs/job";

/** The heading of the ratios beside a CPU column. */
export const cpuAgainstPeer = (column: string, release?: string): string =>
  column.replace(", µs/job", ` ${against(GRAPHILE.name, release)}`);

const withPeerRatios = (
  { release }: BenchContext,
  table: ResultTable,
  pairs: readonly Pair[],
): ResultTable =>
  [SERVER_CPU, NODE_CPU].reduce(
    (result, column) => withRatios(result, column, cpuAgainstPeer(column, release), pairs),
    withRatios(table, "jobs/s", against(GRAPHILE.name, release), pairs),
  );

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
  [NO_QUEUE.module, "orders"],
]);

export const keyedEnqueues: Benchmark = {
  name: "keyed-enqueue",
  title: "Transactions with one insert and one keyed enqueue",
  delayMs: 2,
  async run(bench) {
    const pairs = pairsOnAllSetups(bench, GRAPHILE);
    const table = await compare(
      bench,
      entriesOf(
        bench,
        pairs,
        [PG_BOSS, NO_QUEUE].map((entry) => onSetup(entry, NODE_POSTGRES)),
      ),
      (entry) =>
        withTables(bench, entry, (child, database) =>
          measureEnqueues(bench, entry, child, database),
        ),
      [
        `${bench.concurrency} callers share ${POOL_SIZE} connections for ${ENQUEUE_MS / 1_000} s, after a warm-up. Each Drizzle transaction inserts an order and enqueues a job with a new key. No worker runs.`,
        "graphile-worker: `add_job` with `unsafe_dedupe`. pg-boss: the key is the job's id. The bare transaction only inserts the order.",
        ...SETUP_NOTES,
      ],
    );
    return withPeerRatios(bench, table, pairs);
  },
};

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
    handlerMs: 0,
    capMs: 120_000,
    checksEffects: true,
  });

export const ONE_STATEMENT = `${GRAPHILE.name} with one handwritten statement`;
const GRAPHILE_ONE_STATEMENT = variant(GRAPHILE, { isOneStatement: true }, "one statement");

export const SMALL_BATCHES = variant(
  OURS,
  { batch: "values", batchSize: 12, concurrency: POOL_SIZE },
  "batches of 12",
);

/** On node-postgres, graphile-worker listens on a connection of the app's pool, so it gets one more. */
const withListener = (entry: BenchEntry): BenchEntry =>
  entry.module === GRAPHILE.module && entry.settings["driver"] !== "postgres.js"
    ? variant(entry, { poolSize: POOL_SIZE + 1 })
    : entry;

/**
 * @param share The fraction of `--jobs` to drain, chosen to take a few seconds at this latency.
 * @param hasAllPeers Whether to add our batches, pg-boss, and graphile-worker with one statement.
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
    const batched = DIRECT_SETUPS.map((setup) =>
      pair(bench, onSetup(SMALL_BATCHES, setup), onSetup(GRAPHILE, setup)),
    );
    const pairs = [...pairsOnAllSetups(bench, GRAPHILE), ...(hasAllPeers ? batched : [])];
    const handwritten = DIRECT_SETUPS.map(
      (setup): Pair => [onSetup(OURS, setup), onSetup(GRAPHILE_ONE_STATEMENT, setup)],
    );
    const others = [...handwritten.map(([, peer]) => peer), onSetup(PG_BOSS, NODE_POSTGRES)];
    const table = await compare(
      bench,
      entriesOf(bench, pairs, hasAllPeers ? others : []),
      async (entry) => toSample(await drain(bench, withListener(entry), jobs)),
      [
        `${jobs} jobs with keys after a warm-up, concurrency ${bench.concurrency}, a pool of ${POOL_SIZE}. Every run checks that each effect was written once. Round trips leave out the dedicated connections of a drizzle-queue worker.`,
        "graphile-worker cannot complete a job in the app's transaction, so the transaction also inserts the job's key into a table. It has a local queue of 500 and batched completions. On node-postgres it shares the app's pool, with one more connection to listen on. Beside postgres.js it has its own pool of 3.",
        ...SETUP_NOTES,
        ...(hasAllPeers ? [OTHER_PEERS_NOTE] : []),
      ],
    );
    const withHandwritten = withRatios(table, "jobs/s", against(ONE_STATEMENT), handwritten);
    return withPeerRatios(bench, withHandwritten, pairs);
  },
});

const OTHER_PEERS_NOTE =
  '"Batches of 12" is a batch handler, with one batch for each connection of the pool. It is compared with graphile-worker\'s single jobs. "One statement" does both inserts in a handwritten CTE, without a transaction block. pg-boss fetches two batches of 100 over its own pool, and completes each job in the app\'s transaction.';

export const commitsAt2Ms = createCommitBenchmark(2, 0.024, true);
export const commitsAt10Ms = createCommitBenchmark(10, 0.006, false);

const OUR_BATCHES = variant(OURS, { batch: "array", concurrency: 2 });
const BATCHES_BY_VALUES = variant(OUR_BATCHES, { batch: "values" }, "`insert().values()`");

export const batchCommits: Benchmark = {
  name: "batches-2ms",
  title: `Batches of ${BATCH_SIZE} that commit one insert`,
  delayMs: 2,
  async run(bench) {
    const jobs = Math.ceil(bench.jobs * 0.2);
    const pairs = [
      ...DIRECT_SETUPS.map((setup) => onSetup(OUR_BATCHES, setup)),
      onSetup(BATCHES_BY_VALUES, NODE_POSTGRES),
    ].map((ours) => pair(bench, ours, variant(PG_BOSS, { batch: "array" })));
    const table = await compare(
      bench,
      entriesOf(bench, pairs),
      async (entry) => toSample(await drain(bench, entry, jobs)),
      [
        `${jobs} jobs with keys after a warm-up, two batches at a time. Every run checks that each effect was written once.`,
        "Both libraries run the same insert, with one array parameter. pg-boss runs it on its own node-postgres pool. With `insert().values()`, Drizzle builds a statement with a parameter for each job.",
      ],
    );
    return withRatios(table, "jobs/s", against(PG_BOSS.name, bench.release), pairs);
  },
};

const oneAtATime = (entry: BenchEntry, hasTenants: boolean): BenchEntry =>
  variant(entry, { hasTenants, concurrency: 1 }, hasTenants ? "tenant hook" : undefined);

const COUNTED_JOBS = 120;

export const commitRoundTrips: Benchmark = {
  name: "commit-trips",
  title: "Round trips of `commit` with one insert",
  delayMs: 2,
  run: (bench) =>
    compare(
      bench,
      DIRECT_SETUPS.flatMap((setup) =>
        [false, true].flatMap((hasTenants) =>
          [OURS, NO_QUEUE].map((entry) => oneAtATime(onSetup(entry, setup), hasTenants)),
        ),
      ).filter(bench.isChosen),
      async (entry) => {
        const { poolRoundTrips } = await drain(bench, entry, COUNTED_JOBS);
        return { "round trips": Math.round(poolRoundTrips * 10) / 10 };
      },
      [
        `Counted by the proxy on the app's pool: the mean of ${COUNTED_JOBS} jobs, one at a time, to one decimal. The tenant hook is one statement that sets the tenant and the role.`,
      ],
    ),
};

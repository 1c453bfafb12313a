/** What it costs to run the due jobs in one call, without a resident worker. */
import { GRAPHILE, OURS, PG_BOSS, POOL_SIZE, variant } from "./app-entries.js";
import { type BenchContext, type Benchmark, interleave, summarize } from "./benchmark.js";
import { type Child, startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { childrenCpuMs } from "./cpu-time.js";
import { sleep } from "./deployment.js";
import { checkEffects } from "./effects.js";
import { createSamples, type Sample, type Samples } from "./samples.js";
import { DIRECT_SETUPS, entriesOf, onSetup, pair } from "./setups.js";

export const ROUND_TRIPS = "round trips";
export const TIME_TO_START = "time to start, ms";
export const CALL_CPU = "server CPU, ms/call";

/** Lets a statement that a library does not await finish, and closed backends exit. */
const SETTLE_MS = 40;

interface Case {
  readonly isNew: boolean;
  readonly jobs: number;
}

const CASES: readonly Case[] = [false, true].flatMap((isNew) =>
  [0, 1, 100].map((jobs) => ({ isNew, jobs })),
);

/** Precedes an entry's name in the label of a row. */
export const casePrefix = ({ isNew, jobs }: Case): string =>
  `${isNew ? "new" : "warm"}, ${jobs} due: `;

interface App {
  readonly name: string;
  readonly url: string;
  readonly child: Child;
  enqueued: number;
}

interface Method {
  /** Calls per round of a warm case with at most one job. */
  readonly repeats: number;
  /** Whether both drivers are measured at once, which suits calls that mostly wait. */
  readonly isParallel: boolean;
}

const createBenchmark = (delayMs: number, method: Method): Benchmark => ({
  name: `serverless-${delayMs}ms`,
  title: "Serverless drains",
  delayMs,
  async run(bench) {
    const samples = createSamples(bench);
    const byDriver = DIRECT_SETUPS.map((setup) =>
      entriesOf(
        bench,
        [pair(bench, onSetup(OURS, setup), onSetup(GRAPHILE, setup))],
        [onSetup(PG_BOSS, setup)],
      ),
    );
    await Promise.all(
      (method.isParallel ? byDriver : [byDriver.flat()]).map((entries) =>
        bench.onOwnServer((own) => measureEntries(own, entries, method, samples)),
      ),
    );
    const table = samples.result(describeMethod(method));
    const labels = CASES.flatMap((each) =>
      byDriver.flat().map(({ name }) => casePrefix(each) + name),
    );
    return {
      ...table,
      rows: table.rows.toSorted((a, b) => labels.indexOf(a.label) - labels.indexOf(b.label)),
    };
  },
});

export const serverlessAt2Ms: Benchmark = createBenchmark(2, { repeats: 3, isParallel: false });
export const serverlessAt30Ms: Benchmark = createBenchmark(30, { repeats: 1, isParallel: true });

const describeMethod = ({ repeats, isParallel }: Method): readonly string[] => [
  `One call runs the due jobs and returns. Each job has a key and commits one insert, with a pool and a concurrency of ${POOL_SIZE}. The run checks that each effect was written once.`,
  '"Warm" reuses the drain and its pool straight after another call. "New" creates both, in a process that has already loaded the code.',
  "graphile-worker calls `runOnce`, with its default concurrency of 1 unless several jobs are due. Its transaction also inserts the job's key into a table. pg-boss fetches 100 jobs at a time until it finds none, and completes each in the app's transaction, with supervision, schedules and migrations off. Both claim over node-postgres, whichever driver the app uses.",
  "Round trips are summed over all connections, and include logins. The start is that of the first handler. Server CPU covers all server processes, with autovacuum off. It is only accurate to 10 ms if a connection closes during the call.",
  ...(repeats > 1 ? [`A warm round with at most one job is the median of ${repeats} calls.`] : []),
  ...(isParallel ? ["Both drivers are measured at the same time, each on its own server."] : []),
];

async function measureEntries(
  bench: BenchContext,
  entries: readonly BenchEntry[],
  { repeats }: Method,
  samples: Samples,
): Promise<void> {
  await bench.server.query("postgres", "alter system set autovacuum = off");
  await bench.server.query("postgres", "select pg_reload_conf()");
  const apps: App[] = [];
  try {
    for (const entry of entries) apps.push(await startApp(bench, entry, `calls_${apps.length}`));
    await Promise.all(apps.map(({ child }) => child.call("install")));
    await interleave(apps, bench.rounds, async (app) => {
      // Opens the pool's connections, and does the housekeeping that is due since the last round.
      await measureCall(bench, app, { isNew: false, jobs: POOL_SIZE });
      for (const each of CASES) {
        const calls: Sample[] = [];
        const count = each.isNew || each.jobs > 1 ? 1 : repeats;
        while (calls.length < count) calls.push(await measureCall(bench, app, each));
        samples.add(casePrefix(each) + app.name, medians(calls));
      }
    });
    for (const { url, name, enqueued } of apps) await checkEffects(url, name, enqueued);
  } finally {
    await Promise.all(apps.map(({ child }) => child.kill()));
  }
}

async function startApp(
  { server }: BenchContext,
  entry: BenchEntry,
  database: string,
): Promise<App> {
  await server.create(database);
  const url = server.urlOf(database);
  const { name, settings } = variant(entry, { peerPoolSize: POOL_SIZE });
  const child = await startChild(entry, { url, concurrency: POOL_SIZE, settings });
  return { name, url, child, enqueued: 0 };
}

async function measureCall(
  { server, delay }: BenchContext,
  app: App,
  { isNew, jobs }: Case,
): Promise<Sample> {
  if (delay === undefined) throw new Error("Counting round trips requires a --delay above 0.");
  await app.child.call("seedFrom", { count: jobs, from: app.enqueued });
  app.enqueued += jobs;
  const stopRecording = await delay.recordRoundTrips();
  const cpuBeforeMs = childrenCpuMs(server.pid, []);
  const { calledAt, startedAt, returnedAt } = await app.child.call("invoke", { isNew, jobs });
  await sleep(SETTLE_MS);
  const cpuMs = childrenCpuMs(server.pid, []) - cpuBeforeMs;
  const trips = await stopRecording();
  if (isNew) {
    await app.child.call("closeNew");
    await sleep(SETTLE_MS);
  }
  if (startedAt.length !== jobs)
    throw new Error(`${app.name}: a call ran ${startedAt.length} of ${jobs} jobs.`);
  const [firstAt] = startedAt;
  return {
    [ROUND_TRIPS]: trips.length,
    "time to return, ms": returnedAt - calledAt,
    [CALL_CPU]: cpuMs,
    ...(firstAt !== undefined && {
      "round trips to start": trips.filter((at) => at < firstAt).length,
      [TIME_TO_START]: firstAt - calledAt,
    }),
  };
}

const medians = (calls: readonly Sample[]): Sample =>
  Object.fromEntries(
    Object.keys(calls[0] ?? {}).map((column) => [
      column,
      summarize(calls.flatMap((call) => call[column] ?? [])).median,
    ]),
  );

/** What it costs to run the due jobs in one call, without a resident worker. */
import { pgBouncerTracksStatements } from "../../test/support/pgbouncer.js";
import { FLEET_JOB_NAMES, GRAPHILE, OURS, PG_BOSS, POOL_SIZE, variant } from "./app-entries.js";
import type { InvokeTask } from "./bench-process.js";
import {
  type BenchContext,
  type Benchmark,
  interleave,
  type ResultTable,
  summarize,
} from "./benchmark.js";
import { type Child, startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { childrenCpuMs } from "./cpu-time.js";
import { sleep } from "./deployment.js";
import { checkEffects } from "./effects.js";
import { behindPgBouncer, directly, overTls, type Route } from "./routes.js";
import { createSamples, type Sample } from "./samples.js";
import {
  type AppSetup,
  DIRECT_SETUPS,
  entriesOf,
  NODE_POSTGRES,
  onEveryDriver,
  onSetup,
  type Pair,
  POSTGRES_JS_3,
  pair,
  withRatios,
  withReleaseRatio,
  withVersionRatio,
} from "./setups.js";

export const ROUND_TRIPS = "round trips";
export const TIME_TO_RETURN = "time to return, ms";
export const CALL_CPU = "server CPU, ms/call";

/** Lets a statement that a library does not await finish, and closed backends exit. */
const SETTLE_MS = 40;

const CASES: readonly InvokeTask[] = [false, true].flatMap((isNew) =>
  [0, 1, 100].map((jobs) => ({ isNew, jobs })),
);

/** Precedes an entry's name in the label of a row. */
export const casePrefix = ({ isNew, jobs }: InvokeTask): string =>
  `${isNew ? "new" : "warm"}, ${jobs} due: `;

interface App {
  readonly name: string;
  readonly url: string;
  readonly child: Child;
  enqueued: number;
}

/** Calls per round of a warm case with at most one instant job. */
const REPEATS = 3;
const DELAYED_JOBS = 20_000;

const CALL_NOTES: readonly string[] = [
  `One call runs the due jobs and returns. Each job has a key and commits one insert, with a pool and a concurrency of ${POOL_SIZE}. The run checks that each effect was written once.`,
  "graphile-worker calls `runOnce`, with its default concurrency of 1 unless several jobs are due. Its transaction also inserts the job's key into a table. pg-boss fetches 100 jobs at a time until it finds none, and completes each in the app's transaction, with supervision, schedules, migrations, heartbeats and cache refreshes off. Both claim over node-postgres, and write through the app's driver.",
  "Round trips are summed over all connections, and a login counts as one. The times include a second trip for its password. The start is that of the first handler. Server CPU covers all server processes, with autovacuum off. It is only accurate to 10 ms if a connection closes during the call.",
];

const againstPgBoss = (bench: BenchContext, setup: AppSetup): Pair =>
  pair(bench, onSetup(OURS, setup), onSetup(PG_BOSS, setup));

const directPairs = (bench: BenchContext): readonly Pair[] =>
  DIRECT_SETUPS.map((setup) => againstPgBoss(bench, setup));

const allEntries = (bench: BenchContext): readonly BenchEntry[] =>
  DIRECT_SETUPS.flatMap((setup) =>
    entriesOf(bench, [againstPgBoss(bench, setup)], [onSetup(GRAPHILE, setup)]),
  );

/** By default, node-postgres closes a connection after ten idle seconds, and postgres.js does not. */
const withDefaultPool = (entry: BenchEntry): BenchEntry =>
  variant(entry, { idleTimeoutMillis: "default" });

/** The call that cron makes. It includes the logins and housekeeping that back-to-back calls skip. */
export const serverlessCron: Benchmark = {
  name: "serverless-cron",
  title: "A drain of one job, called by cron",
  delayMs: 2,
  run: (outer) =>
    withApps(outer, allEntries(outer).map(withDefaultPool), directly, async (bench, apps) => {
      const samples = createSamples(bench);
      const oneJob = { isNew: false, jobs: 1 };
      for (const app of apps) await enqueueAndCall(bench, app, oneJob);
      await interleave(
        apps,
        bench.readmeRounds,
        async (app) => samples.add(app.name, await measureCall(bench, app, oneJob)),
        async () => {
          // An enqueue just before the call would open the pool's connection for it.
          for (const app of apps) await enqueue(app, oneJob.jobs);
          await sleep(bench.seconds * 1_000);
        },
      );
      return samples.result([
        `In each round, all apps enqueue a job, wait for the same ${bench.seconds} s, and are then called in turn. Each keeps its process and its drain. Pools have their driver's default idle timeout: node-postgres closes a connection after 10 s, and postgres.js keeps it.`,
        ...CALL_NOTES,
      ]);
    }),
};

export const serverlessAt2Ms: Benchmark = {
  name: "serverless-2ms",
  title: "Serverless drains",
  delayMs: 2,
  async run(bench) {
    const table = await measureCases(bench, allEntries(bench), CASES);
    return withCpuRatios(table, directPairs(bench), CASES);
  },
};

export const serverlessAt10Ms: Benchmark = {
  name: "serverless-10ms",
  title: "A serverless drain of 100 jobs",
  delayMs: 10,
  async run(bench) {
    const table = await measureCases(bench, allEntries(bench), [{ isNew: false, jobs: 100 }]);
    return withVersionRatio(withReleaseRatio(table, TIME_TO_RETURN), TIME_TO_RETURN);
  },
};

export const serverlessIdle: Benchmark = {
  name: "serverless-idle",
  title: `An idle drain with ${FLEET_JOB_NAMES} job names and ${DELAYED_JOBS} delayed jobs`,
  delayMs: 2,
  async run(bench) {
    const pairs = onEveryDriver(bench, variant(OURS, { queues: 20, delayedJobs: DELAYED_JOBS }));
    const table = await measureCases(bench, entriesOf(bench, pairs), [{ isNew: false, jobs: 0 }]);
    const notes = [
      `The app has 20 queues, of which 5 have limits. The delayed jobs are in 10 of the others. A round is the median of ${REPEATS} calls.`,
    ];
    return withReleaseRatio({ ...table, notes }, CALL_CPU);
  },
};

const ONE_JOB_CASES: readonly InvokeTask[] = CASES.filter(({ jobs }) => jobs === 1);

/** A pooler that tracks prepared statements can keep a drain's plans between calls. */
export const serverlessBehindPooler: Benchmark = {
  name: "serverless-pooler",
  title: "A drain of one job behind PgBouncer",
  delayMs: 2,
  async run(bench) {
    const tracksStatements = pgBouncerTracksStatements();
    const plain = againstPgBoss(bench, NODE_POSTGRES);
    const preparing = variant(plain.ours, { alwaysPrepares: true }, "prepareBehindProxy");
    const pairs = [
      plain,
      ...(tracksStatements ? [pair(bench, preparing, plain.peer)] : []),
      againstPgBoss(bench, {
        ...POSTGRES_JS_3,
        settings: { ...POSTGRES_JS_3.settings, prepare: false },
      }),
    ];
    return comparePairs(bench, pairs, {
      cases: ONE_JOB_CASES,
      route: behindPgBouncer,
      notes: [
        "PgBouncer is next to the server, in transaction mode. As by default, it reuses the backend that was released last. Server CPU does not include PgBouncer's. postgres.js has `prepare: false`.",
        tracksStatements
          ? "PgBouncer has `max_prepared_statements = 200`."
          : "This PgBouncer does not support prepared statements. To measure `prepareBehindProxy`, set `TEST_PGBOUNCER` to version 1.21 or later.",
      ],
    });
  },
};

export const serverlessOverTls: Benchmark = {
  name: "serverless-tls",
  title: "A drain of one job over TLS",
  delayMs: 2,
  run: (bench) =>
    comparePairs(bench, [againstPgBoss(bench, NODE_POSTGRES)], {
      cases: ONE_JOB_CASES,
      route: overTls,
      notes: [
        "Connections verify the server's certificate and log in with SCRAM, as on most hosts. The proxy cannot read them, so here every trip of a login is counted.",
      ],
    }),
};

const LONG_JOB: InvokeTask = { isNew: false, jobs: 1, handlerMs: 2_000 };

/** A drain looks for more jobs while its handlers run, which an instant job does not show. */
export const serverlessLongJob: Benchmark = {
  name: "serverless-long",
  title: "A drain of one job that takes two seconds",
  delayMs: 2,
  run: (bench) =>
    comparePairs(bench, directPairs(bench), {
      cases: [LONG_JOB],
      route: directly,
      notes: [
        "The handler waits for two seconds before it commits. pg-boss does not look for other jobs in that time.",
      ],
    }),
};

interface Comparison {
  readonly cases: readonly InvokeTask[];
  readonly route: Route;
  readonly notes: readonly string[];
}

async function comparePairs(
  bench: BenchContext,
  pairs: readonly Pair[],
  { cases, route, notes }: Comparison,
): Promise<ResultTable> {
  const table = await measureCases(bench, entriesOf(bench, pairs), cases, route);
  return withCpuRatios({ ...table, notes: [...table.notes, ...notes] }, pairs, cases);
}

function withCpuRatios(
  table: ResultTable,
  pairs: readonly Pair[],
  cases: readonly InvokeTask[],
): ResultTable {
  const rowPairs = cases.flatMap((each) =>
    pairs.map(({ ours, peer, release }) => ({
      ours: { name: casePrefix(each) + ours.name },
      peer: peer && { name: casePrefix(each) + peer.name },
      release: release && { name: casePrefix(each) + release.name },
    })),
  );
  return withRatios(table, [CALL_CPU], PG_BOSS.name, rowPairs);
}

async function measureCases(
  outer: BenchContext,
  entries: readonly BenchEntry[],
  cases: readonly InvokeTask[],
  route: Route = directly,
): Promise<ResultTable> {
  const samples = createSamples(outer);
  const roundsOf = ({ name }: App): number =>
    route === directly && name.endsWith(NODE_POSTGRES.name) ? outer.readmeRounds : outer.rounds;
  await withApps(outer, entries, route, (bench, apps) =>
    interleave(apps, roundsOf, async (app) => {
      // Opens the pool's connections, and does the housekeeping that is due since the last round.
      await enqueueAndCall(bench, app, { isNew: false, jobs: POOL_SIZE });
      for (const each of cases) {
        const calls: Sample[] = [];
        const count = each.isNew || each.jobs > 1 || each.handlerMs ? 1 : REPEATS;
        while (calls.length < count) calls.push(await enqueueAndCall(bench, app, each));
        samples.add(casePrefix(each) + app.name, medians(calls));
      }
    }),
  );
  const table = samples.result([
    '"Warm" reuses the drain and its pool straight after another call. "New" creates both, in a process that has already loaded the code and defined its jobs. Each new drain does a full start, which it usually skips on Cloudflare Workers.',
    ...CALL_NOTES,
    `A warm round with at most one instant job is the median of ${REPEATS} calls.`,
  ]);
  const rows = cases.flatMap((each) =>
    table.rows.filter(({ label }) => label.startsWith(casePrefix(each))),
  );
  return { ...table, rows };
}

/** Calls `run` with an app for each entry, on a server that does nothing else. */
const withApps = <T>(
  outer: BenchContext,
  entries: readonly BenchEntry[],
  route: Route,
  run: (bench: BenchContext, apps: readonly App[]) => Promise<T>,
): Promise<T> =>
  outer.onOwnServer((own) =>
    route(own, async (bench) => {
      await bench.server.query("postgres", "alter system set autovacuum = off");
      await bench.server.query("postgres", "select pg_reload_conf()");
      const apps: App[] = [];
      try {
        for (const entry of entries)
          apps.push(await startApp(bench, entry, `calls_${apps.length}`));
        await Promise.all(apps.map(({ child }) => child.call("install")));
        const result = await run(bench, apps);
        for (const { url, name, enqueued } of apps) await checkEffects(url, name, enqueued);
        return result;
      } finally {
        await Promise.all(apps.map(({ child }) => child.kill()));
      }
    }),
  );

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

async function enqueue(app: App, count: number): Promise<void> {
  await app.child.call("seedFrom", { count, from: app.enqueued });
  app.enqueued += count;
}

async function enqueueAndCall(bench: BenchContext, app: App, each: InvokeTask): Promise<Sample> {
  await enqueue(app, each.jobs);
  return measureCall(bench, app, each);
}

async function measureCall(
  { server, delay }: BenchContext,
  app: App,
  task: InvokeTask,
): Promise<Sample> {
  const { isNew, jobs } = task;
  if (delay === undefined) throw new Error("Counting round trips requires a --delay above 0.");
  const stopRecording = await delay.recordRoundTrips();
  const cpuBeforeMs = childrenCpuMs(server.pid, []);
  const { calledAt, startedAt, returnedAt } = await app.child.call("invoke", task);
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
    [TIME_TO_RETURN]: returnedAt - calledAt,
    [CALL_CPU]: cpuMs,
    ...(firstAt !== undefined && {
      "round trips to start": trips.filter((at) => at < firstAt).length,
      "time to start, ms": firstAt - calledAt,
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

/** No fault, only pressure: the model's features on a healthy database that is short of connections. */
import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import type { Duration } from "drizzle-queue";
import postgres3 from "postgres-3";
import { expect, onTestFinished } from "vitest";
import { createRandom } from "../../tools/crash/plan/random.js";
import { createDatabase } from "../support/database.js";
import { type AppDatabase, DRIVERS, type DriverUnderTest } from "../support/drivers.js";
import { drizzle as drizzlePostgresJs } from "../support/matrix/postgres-js-drizzle.js";
import { startPgBouncer } from "../support/pgbouncer.js";
import { SEED } from "../support/seed.js";
import { waitUntil } from "../support/wait-until.js";
import { type App, CREATE_EFFECTS_TABLE_SQL, createApp, type Library } from "./app.js";
import { createChecker } from "./checker.js";
import type { Ledger } from "./ledger.js";
import { createOperator } from "./operator.js";
import { checkCallbacks, watchForRepeats } from "./repeats.js";
import { createRequests, REQUESTS, type RequestName } from "./requests.js";
import { finish } from "./scenario.js";
import { readUnfinishedJobs, runnableJobs } from "./unfinished-jobs.js";

const openPostgresJs3: DriverUnderTest["open"] = (url, { max = 5, throughPooler } = {}) => {
  const client = postgres3(url, { max, prepare: !throughPooler, onnotice: () => undefined });
  const db = drizzlePostgresJs({ client: client as never }) as unknown as AppDatabase["db"];
  return { db, close: () => client.end({ timeout: 1 }) };
};

interface Pressure {
  readonly pressure: string;
  readonly max: number;
  readonly lease?: Duration;
  readonly busyMs?: number;
  readonly backends?: number;
}

const PRESSURES: readonly Pressure[] = [
  { pressure: "a pool of one", max: 1 },
  {
    pressure: "a pool that is busy for three leases",
    max: 2,
    lease: { seconds: 4 },
    busyMs: 12_000,
  },
  { pressure: "PgBouncer with two backends", max: 20, backends: 2 },
];

export interface PressureCase extends Pressure {
  readonly open: DriverUnderTest["open"];
  readonly isolationLevel: "read committed" | "repeatable read";
}

/** Every combination of a driver, an isolation level and a pressure, by title. */
export const PRESSURE_CASES: ReadonlyMap<string, PressureCase> = new Map(
  [...DRIVERS, { driver: "postgres.js 3", open: openPostgresJs3 }].flatMap(({ driver, open }) =>
    (["read committed", "repeatable read"] as const).flatMap((isolationLevel) =>
      PRESSURES.map(
        (each) =>
          [
            `${driver}, ${isolationLevel}, ${each.pressure}`,
            { ...each, open, isolationLevel },
          ] as const,
      ),
    ),
  ),
);

/** Only a deadlock keeps all of the app's queries waiting for this long. */
const STALL_MS = 8_000;

/** Queues `count` slow queries at once, as an import does, and then sends one at a time. */
async function runAppQueries(
  { db, ledger }: App,
  count: number,
  signal: AbortSignal,
): Promise<void> {
  const fail = (why: unknown): void =>
    ledger.check("the app's queries keep moving", false, String(why));
  const stall = setTimeout(fail, STALL_MS, `none ended for ${STALL_MS} ms`);
  const query = (text: string) => db.execute(text).then(() => stall.refresh(), fail);
  await Promise.all(Array.from({ length: count }, () => query("select pg_sleep(0.1)")));
  while (!signal.aborted) await query("select 1").then(() => sleep(50));
  clearTimeout(stall);
}

function expectNoViolations({ violations, log }: Ledger): void {
  expect([...violations], log.join("\n")).toEqual([]);
}

async function runUntilIdle(observer: App) {
  const { db, ledger } = observer;
  const due =
    "select from queue_jobs where finished_at is null and blockers = 0 and available_at < now()";
  const readIfIdle = async () => {
    if (ledger.violations.size > 0) return [];
    if ((await db.execute(due)).rows.length > 0) return undefined;
    const jobs = await readUnfinishedJobs(observer);
    return runnableJobs(jobs).length === 0 ? jobs : undefined;
  };
  const unfinished = await waitUntil("no job can run", readIfIdle, { intervalMs: 100 });
  expectNoViolations(ledger);
  return unfinished;
}

/** Throws unless every job finishes, and `ledger` records no violation. */
export async function runUnderPressure(
  library: Library,
  setup: PressureCase,
  ledger: Ledger,
): Promise<void> {
  const { open, isolationLevel, max, lease, busyMs = 0, backends } = setup;
  const throughPooler = backends !== undefined;
  const database = await createDatabase();
  onTestFinished(database.drop);
  await database.pool.query(CREATE_EFFECTS_TABLE_SQL);
  const bouncer = throughPooler ? await startPgBouncer(database.url, backends) : undefined;
  onTestFinished(() => bouncer?.stop());
  const pool = open(bouncer?.url ?? database.url, { max, throughPooler });
  onTestFinished(() => pool.close());

  const app = createApp(library, pool.db as unknown as App["db"], ledger, {
    hasContext: true,
    lease,
  });
  const observer = createApp(library, drizzle(database.pool), ledger, { hasContext: true });
  const random = createRandom(SEED);
  const request = createRequests(app, random);
  const requests = Object.keys(REQUESTS) as RequestName[];
  for (const name of requests) await request(name);

  const ended = new AbortController();
  const appQueries = runAppQueries(app, (max * busyMs) / 100, ended.signal);
  const options = { queue: app.queue, db: app.db, handlers: watchForRepeats(app), ...app.hooks };
  const settings = {
    isolationLevel,
    throughPooler,
    concurrency: 6,
    pollInterval: { milliseconds: 100 },
  };
  const workers = [1, 2].map(() => library.worker.createWorker({ ...options, ...settings }));
  try {
    await Promise.all(workers.map((worker) => worker.start()));
    for (const name of random.shuffle(requests).slice(0, 4)) {
      await request(name);
      expectNoViolations(ledger);
    }
    await runUntilIdle(observer);
    const left = await finish(observer, createOperator(observer, random), () =>
      runUntilIdle(observer),
    );
    expect(left).toEqual([]);
    const checker = createChecker(observer, {});
    await checker.checkWhenIdle(left);
    await checker.checkWhenFinished();
    checkCallbacks(app);
    expectNoViolations(ledger);
  } finally {
    ended.abort();
    await Promise.all([appQueries, ...workers.map((worker) => worker.stop())]);
  }
}

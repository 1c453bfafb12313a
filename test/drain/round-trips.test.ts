import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable } from "drizzle-orm/pg-core";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import pg from "pg";
import postgres3 from "postgres-3";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../support/pgbouncer.js";
import { NEVER_MS, setTiming } from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";
import { countSequentialTrips } from "./sequential-trips.js";

const effects = pgTable("effects", { n: integer().notNull() });
const queue = createQueue({ jobs: { write: defineJob({ payload: z.null() }) } });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (n integer not null)");
});
beforeEach(() => {
  setTiming({ keptConnectionMs: NEVER_MS });
  // A worker also rolls up the statistics in one minute of five, which it draws. Draw a past one.
  const minute = (Math.floor(Date.now() / 60_000) + 3) % 5;
  vi.spyOn(Math, "random").mockReturnValue((minute + 0.5) / 5);
});
afterEach(async () => {
  vi.restoreAllMocks();
  vi.unstubAllGlobals();
  await fixture.clear();
});
afterAll(() => fixture.close());

/** Its handler awaits the insert, so its commit takes three trips on node-postgres. */
const createWriter = (db: Fixture["db"]) =>
  createDrain({
    queue,
    db,
    maxDuration: { minutes: 1 },
    instrumentation: fixture.spy.listener,
    handlers: {
      write: ({ commit }) => commit(async (tx) => void (await tx.insert(effects).values({ n: 1 }))),
    },
  });

async function openCounter(url = fixture.url) {
  const counter = await countSequentialTrips(url);
  onTestFinished(counter.close);
  const recordJob = async (call: () => Promise<{ readonly done: number }>) => {
    await queue.enqueueNow(fixture.db, "write", null);
    return counter.record(async () => expect((await call()).done).toBe(1));
  };
  /** The first call stores the retention, and the second reads it again since it has changed. */
  const warmUp = async (call: Parameters<typeof recordJob>[0]) => {
    for (let calls = 0; calls < 2; calls += 1) await recordJob(call);
    // On a busy machine, a call could last long enough for a poll.
    vi.spyOn(performance, "now").mockReturnValue(performance.now());
  };
  return { ...counter, recordJob, warmUp };
}

function openPool(url: string, config: pg.PoolConfig = {}) {
  const pool = new pg.Pool({ connectionString: url, ...config });
  onTestFinished(() => pool.end());
  return drizzle(pool);
}

async function openPgBouncer(): Promise<string> {
  const bouncer = await startPgBouncer(fixture.url, 3);
  onTestFinished(bouncer.stop);
  return bouncer.url;
}

test("a warm call runs one job in 6 trips, and finds no job in 1", async () => {
  const { url, warmUp, recordJob, record } = await openCounter();
  const { now } = createWriter(openPool(url));
  await warmUp(now);
  expect(await recordJob(now)).toHaveLength(6);
  expect(await record(now)).toHaveLength(1);
});

test("a warm call takes 5 trips if the job's commit returns its insert", async () => {
  const { url, warmUp, recordJob } = await openCounter();
  const { now } = createDrain({
    queue,
    db: openPool(url),
    maxDuration: { minutes: 1 },
    instrumentation: fixture.spy.listener,
    handlers: {
      async write({ commit }) {
        await commit((tx) => tx.insert(effects).values({ n: 1 }));
      },
    },
  });
  await warmUp(now);
  expect(await recordJob(now)).toHaveLength(5);
});

test.runIf(hasPgBouncer())("behind PgBouncer, a warm call runs one job in 7 trips", async () => {
  const { url, warmUp, recordJob } = await openCounter(await openPgBouncer());
  const { now } = createWriter(openPool(url));
  await warmUp(now);
  expect(await recordJob(now)).toHaveLength(7);
});

test.runIf(hasPgBouncer())("on postgres.js 3.4, that call takes 19 trips", async () => {
  vi.doMock("postgres", () => import("postgres-3"));
  onTestFinished(() => vi.doUnmock("postgres"));
  const { url, warmUp, recordJob } = await openCounter(await openPgBouncer());
  const client = postgres3(url, { prepare: false });
  onTestFinished(() => client.end({ timeout: 1 }));
  const { now } = createWriter(drizzlePostgresJs({ client: client as never }) as never);
  await warmUp(now);
  expect(await recordJob(now)).toHaveLength(19);
});

test("a call after all connections have closed runs one job in 10 trips", async () => {
  const { url, warmUp, recordJob, connections } = await openCounter();
  const db = openPool(url);
  const { now } = createWriter(db);
  await warmUp(now);
  while (db.$client.totalCount > 0) (await db.$client.connect()).release(true);
  await waitUntil("all connections have closed", () => connections() === 0);
  expect(await recordJob(now)).toHaveLength(10);
});

test("on Cloudflare, a new drain and pool run one job in 9 trips, and find no job in 2", async () => {
  vi.stubGlobal("navigator", { userAgent: "Cloudflare-Workers" });
  const { url, warmUp, recordJob, record } = await openCounter();
  const scheduled = async (connectionString = url) => {
    const pool = new pg.Pool({ connectionString, max: 5 });
    const result = await createWriter(drizzle(pool)).now();
    await pool.end();
    return result;
  };
  await warmUp(scheduled);
  expect(await recordJob(scheduled)).toHaveLength(9);
  expect(await record(scheduled)).toHaveLength(2);
  // Another address may be another database, which needs its own checks and pruning.
  vi.mocked(performance.now).mockRestore();
  expect(await record(() => scheduled(`${url}?tenant=2`))).toContain("find_missing_objects");
});

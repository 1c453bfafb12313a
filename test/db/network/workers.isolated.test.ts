import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createDatabaseOn } from "../../support/database.js";
import { createEventSpy } from "../../support/events.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { startPostgresServer } from "../../support/postgres-server.js";
import { createTcpProxy, type TcpProxy } from "../../support/tcp-proxy.js";
import { raceAgainstTimer } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";
import { spawnWorkerProcess } from "../../support/worker-process.js";
import { bareJobs } from "./bare-jobs.js";

const payload = z.object({ n: z.number() });
const jobs = defineJobs({ note: defineJob({ payload, lease: { milliseconds: 1_500 } }) });
const noteJobs = (count: number) =>
  Array.from({ length: count }, (_, n) => ({ name: "note" as const, payload: { n } }));

let fixture: Fixture;
let workers: Worker[] = [];

beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await Promise.all(workers.map((worker) => worker.stop({ gracePeriod: { seconds: 0 } })));
  workers = [];
  await fixture.clear();
});
afterAll(() => fixture.close());

describe.each(["node-postgres", "postgres.js"])(
  "a worker without error listeners on %s",
  (driver) => {
    test("survives 30 terminations of its sessions and commits each job once", {
      timeout: 60_000,
    }, async () => {
      await fixture.rows("drop table if exists effects");
      await fixture.rows("create table effects (n integer not null)");
      const worker = spawnWorkerProcess(new URL("./bare-worker-process.ts", import.meta.url), {
        env: { DATABASE_URL: fixture.url, DRIVER: driver },
      });
      await worker.waitFor("started");
      const queue = createQueue({ jobs: bareJobs });
      const items = Array.from({ length: 300 }, (_, n) => ({
        name: "effect" as const,
        payload: { n },
      }));
      await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
      const count = async () =>
        (await fixture.rows<{ count: number }>("select count(*)::int as count from effects"))[0]
          ?.count ?? 0;
      for (let round = 1; round <= 30; round += 1) {
        await fixture.rows(
          `select pg_terminate_backend(pid) from pg_stat_activity
           where datname = current_database() and pid <> pg_backend_pid() and application_name <> 'test'`,
        );
        const before = await count();
        await waitUntil(
          "the worker makes progress again",
          async () => (await count()) > before || before === 300,
        );
      }
      await waitUntil("all jobs are done", async () => (await count()) === 300, {
        timeoutMs: 30_000,
      });
      expect(
        await fixture.rows("select count(*)::int, count(distinct n)::int as jobs from effects"),
      ).toEqual([{ count: 300, jobs: 300 }]);
      worker.kill("SIGTERM");
      expect(await worker.exit).toEqual({ code: 0, signal: null });
      expect(worker.stderr()).toBe("");
    });
  },
);

describe("a worker in a network partition", () => {
  let proxy: TcpProxy;
  afterEach(() => proxy.close());

  test("aborts its handlers before their leases expire, and resumes when the network recovers", {
    timeout: 60_000,
  }, async () => {
    const { spy } = fixture;
    proxy = await createTcpProxy(fixture.url);
    const pool = new pg.Pool({ connectionString: proxy.url });
    const queue = createQueue({ jobs, instrumentation: spy.listener });
    const running = createGate();
    const reasons: unknown[] = [];
    workers.push(
      createWorker({
        queue,
        db: drizzle(pool),
        handlers: {
          note: ({ signal, payload: { n } }) =>
            n === 0
              ? new Promise((_, reject) => {
                  signal.addEventListener("abort", () => {
                    reasons.push((signal.reason as { code: string }).code);
                    reject(signal.reason as Error);
                  });
                  running.open();
                })
              : undefined,
        },
      }),
    );
    await workers[0]?.start();
    await queue.enqueueNow(fixture.db, "note", { n: 0 });
    await running.opened;
    await spy.next("leases.renewed");
    proxy.stall();
    // Renewals get no response, so the worker gives up the lease before it expires on the server.
    expect(await raceAgainstTimer(2_500, spy.next("lease.lost"))).toMatchObject({
      noticedBy: "deadline",
    });
    expect(reasons).toEqual(["LEASE_LOST"]);
    const lost = new Set<string>();
    while (lost.size < 2) lost.add((await spy.next("connection.lost", undefined, 25_000)).role);
    proxy.resume();
    const { id } = await queue.enqueueNow(fixture.db, "note", { n: 1 });
    await spy.next("job.done", ({ jobId }) => jobId === id, 15_000);
    await workers[0]?.stop({ gracePeriod: { seconds: 0 } });
    await pool.end();
  });
});

describe("a worker whose app has a pool of one connection", () => {
  test("renews leases and completes jobs while handlers wait for the connection", async () => {
    const { spy } = fixture;
    const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
    const db = drizzle(pool);
    const queue = createQueue({ jobs, instrumentation: spy.listener });
    workers.push(
      createWorker({
        queue,
        db,
        concurrency: 5,
        handlers: {
          note: ({ commit }) =>
            commit(async (tx) => {
              // Long enough for a renewal to become due. Five such commits in a row outlast a
              // lease.
              await tx.execute("select pg_sleep(0.4)");
            }),
        },
      }),
    );
    await workers[0]?.start();
    await fixture.db.transaction((tx) => queue.enqueueMany(tx, noteJobs(10)));
    await waitUntil("all jobs are done", () => spy.all("job.done").length === 10, {
      timeoutMs: 20_000,
    });
    expect(spy.all("lease.lost")).toEqual([]);
    expect(spy.all("leases.renewed").length).toBeGreaterThan(0);
    await workers[0]?.stop();
    await pool.end();
  });
});

describe("more workers than the server has connections for", () => {
  test("workers reconnect with backoff and complete all jobs", {
    timeout: 90_000,
  }, async () => {
    const server = await startPostgresServer({ settings: { max_connections: "20" } });
    const database = await createDatabaseOn(server.url);
    // Three connections are reserved for superusers such as this test. The workers share the other
    // 17.
    await database.pool.query("create role app login password 'app'");
    await database.pool.query(
      "grant select, insert, update, delete on all tables in schema public to app",
    );
    const appUrl = new URL(database.url);
    appUrl.username = "app";
    appUrl.password = "app";
    const spy = createEventSpy();
    const queue = createQueue({ jobs, instrumentation: spy.listener });
    const fleet = Array.from({ length: 10 }, () => {
      const db = drizzle(new pg.Pool({ connectionString: appUrl.href, max: 1 }));
      return createWorker({ queue, db, concurrency: 50, handlers: { note: () => undefined } });
    });
    await Promise.all(fleet.map((worker) => worker.start()));
    await waitUntil("the server has rejected a connection", () =>
      spy.all("connection.lost").some(({ error }) => error.code === "53300"),
    );
    await drizzle(database.pool).transaction((tx) => queue.enqueueMany(tx, noteJobs(2_000)));
    await waitUntil("all jobs are done", () => spy.all("job.done").length === 2_000, {
      timeoutMs: 30_000,
    });
    await server.restart("fast");
    await drizzle(database.pool).transaction((tx) => queue.enqueueMany(tx, noteJobs(500)));
    await waitUntil("all jobs are done again", () => spy.all("job.done").length === 2_500, {
      timeoutMs: 30_000,
    });
    // The bound allows for ten workers retrying for a few seconds, with a backoff of up to 2 s plus
    // 20%.
    expect(spy.all("statement.errored").length).toBeLessThan(300);
    await Promise.all(fleet.map((worker) => worker.stop()));
    await database.drop();
    await server.dispose();
  });
});

import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, type PgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({ effect: defineJob({ payload: z.object({ n: z.number() }) }) }),
});

let fixture: Fixture;
let bouncer: PgBouncer;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (n integer not null)");
});
afterEach(async () => {
  await bouncer.stop();
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

/**
 * Returns the leftover state of every PgBouncer server session, by occupying all of them at once.
 */
async function readSessionStates(poolSize: number): Promise<readonly unknown[]> {
  const clients = Array.from(
    { length: poolSize },
    () => new pg.Client({ connectionString: bouncer.url }),
  );
  const states = await Promise.all(
    clients.map(async (client) => {
      await client.connect();
      await client.query("begin");
      return (await client.query<{ pid: number; found: object }>(SESSION_STATE_SQL)).rows[0];
    }),
  );
  await Promise.all(clients.map((client) => client.end()));
  expect(new Set(states.map((session) => session?.pid)).size).toBe(poolSize);
  return states.map((session) => session?.found);
}

/** Selects a session's leftover state, except settings managed by PgBouncer or the transaction. */
const SESSION_STATE_SQL = `
  select pg_backend_pid() as pid, json_build_object(
    'settings', (select json_agg(name || ' = ' || setting) from pg_settings
      where source = 'session' and setting is distinct from reset_val and name !~ '^transaction_|^application_name$'),
    'channels', (select json_agg(channel) from pg_listening_channels() as channel),
    'statements', (select json_agg(statement) from pg_prepared_statements),
    'locks', (select json_agg(locktype) from pg_locks where pid = pg_backend_pid() and locktype = 'advisory')) as found`;
const CLEAN_SESSION = { settings: null, channels: null, statements: null, locks: null };

/**
 * Simulates an app that keeps querying an unqualified table name, which depends on `search_path`.
 */
function keepReading(db: AppDatabase["db"]) {
  let isStopped = false;
  let reads = 0;
  const read = async (): Promise<void> => {
    while (!isStopped) {
      await db.execute(sql`select n from effects limit 1`);
      reads += 1;
    }
  };
  const readers = Promise.all([read(), read(), read()]);
  readers.catch(() => undefined);
  return {
    reads: () => reads,
    /** @throws The first error of a read. */
    async stop(): Promise<void> {
      isStopped = true;
      await readers;
    },
  };
}

const createTestWorker = (db: AppDatabase["db"], pollIntervalMs: number) =>
  createWorker({
    queue,
    db,
    pollInterval: { milliseconds: pollIntervalMs },
    instrumentation: fixture.spy.listener,
    handlers: {
      effect: ({ payload: { n }, commit }) =>
        commit(async (tx) => {
          await tx.execute(sql`insert into effects (n) values (${n})`);
        }),
    },
  });

const skipNote = hasPgBouncer()
  ? ""
  : " (skipped: PgBouncer is missing, apt-get install pgbouncer)";

describe.skipIf(!hasPgBouncer()).each(DRIVERS)(
  `a worker behind PgBouncer without throughPooler, on $driver${skipNote}`,
  ({ open }) => {
    test.each([1, 3])(
      "a worker leaves no session state on the connections of a transaction pooler (pool size %i)",
      async (poolSize) => {
        bouncer = await startPgBouncer(fixture.url, poolSize);
        const app = open(bouncer.url, { max: 4, throughPooler: true });
        const reading = keepReading(app.db);
        const worker = createTestWorker(app.db, 50);
        await worker.start();
        for (let n = 0; n < 30; n += 1) await queue.enqueueNow(app.db, "effect", { n });
        await waitUntil("all jobs are done", () => fixture.spy.all("job.done").length === 30);
        await worker.stop();
        const readsBefore = reading.reads();
        await waitUntil(
          "the app has run more queries",
          () => reading.reads() > readsBefore + 10 * poolSize,
        );
        await reading.stop();
        await app.close();
        expect(await readSessionStates(poolSize)).toEqual(
          Array.from({ length: poolSize }, () => CLEAN_SESSION),
        );
        expect(fixture.spy.all("pooler.found")).toHaveLength(1);
        expect(fixture.spy.all("statement.errored")).toEqual([]);
        expect(fixture.spy.all("connection.lost")).toEqual([]);
      },
    );

    test("the scheduler and admin functions leave no session state behind", async () => {
      bouncer = await startPgBouncer(fixture.url, 2);
      const app = open(bouncer.url, { max: 4, throughPooler: true });
      const scheduler = createScheduler({
        queue,
        db: app.db,
        instrumentation: fixture.spy.listener,
        schedules: { often: { job: "effect", cron: "* * * * * *", payload: () => ({ n: 1 }) } },
      });
      await scheduler.start();
      await fixture.spy.next("schedule.enqueued");
      await scheduler.stop();
      const admin = createAdmin({ queue });
      await admin.pauseQueue(app.db, "default");
      await admin.countJobs(app.db);
      await admin.resumeQueue(app.db, "default");
      const { jobs } = await admin.listJobs(app.db, { status: "queued" });
      await admin.cancelMany(
        app.db,
        jobs.map(({ id }) => id),
      );
      await app.close();
      expect(jobs).not.toEqual([]);
      expect(await readSessionStates(2)).toEqual([CLEAN_SESSION, CLEAN_SESSION]);
    });

    test("behind PgBouncer in session mode, a worker uses LISTEN and registers in queue_workers", async () => {
      bouncer = await startPgBouncer(fixture.url, 12, { mode: "session" });
      const app = open(bouncer.url, { max: 4 });
      const reading = keepReading(app.db);
      const worker = createTestWorker(app.db, 60_000);
      await worker.start();
      // The worker sets `waiting` only after it has confirmed that its session is listening.
      await waitUntil("the worker is waiting for notifications", async () => {
        const [row] = await fixture.rows<{ waiting: boolean }>("select waiting from queue_workers");
        return row?.waiting;
      });
      await queue.enqueueNow(app.db, "effect", { n: 1 });
      await fixture.spy.next("job.done");
      await worker.stop();
      await reading.stop();
      await app.close();
      expect(fixture.spy.all("pooler.found")).toEqual([]);
      expect(fixture.spy.all("statement.errored")).toEqual([]);
      expect(await readSessionStates(12)).toEqual(Array.from({ length: 12 }, () => CLEAN_SESSION));
    });

    test("detects that the pooler has restarted in transaction mode", async () => {
      bouncer = await startPgBouncer(fixture.url, 12, { mode: "session" });
      const app = open(bouncer.url, { max: 4, throughPooler: true });
      const worker = createTestWorker(app.db, 50);
      await worker.start();
      await queue.enqueueNow(fixture.db, "effect", { n: 1 });
      await fixture.spy.next("job.done");
      expect(fixture.spy.all("pooler.found")).toEqual([]);
      await bouncer.stop();
      bouncer = await startPgBouncer(fixture.url, 3, { port: Number(new URL(bouncer.url).port) });
      await queue.enqueueNow(fixture.db, "effect", { n: 2 });
      await fixture.spy.next("job.done");
      await worker.stop();
      await app.close();
      expect(fixture.spy.all("pooler.found")).toHaveLength(1);
      expect(await readSessionStates(3)).toEqual(Array.from({ length: 3 }, () => CLEAN_SESSION));
    });
  },
);

import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { random } from "../support/seed.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { effectJobs } from "./processes/effect-jobs.js";

const JOBS = 800;
const MAX_DURATION_MS = 6_000;
/** How many drains are killed. */
const KILLS = 8;

const queue = createQueue({ jobs: effectJobs });

async function databaseWithJobs(): Promise<TestDatabase> {
  const database = await createDatabase();
  await database.pool.query("create table effects (n integer not null)");
  const items = Array.from({ length: JOBS }, (_, n) => ({
    name: "effect" as const,
    payload: { n },
  }));
  await drizzle(database.pool).transaction((tx) => queue.enqueueMany(tx, items));
  return database;
}

const runnerOptions = (database: TestDatabase) => {
  const db = drizzle(database.pool);
  const handlers = defineHandlers(queue, db, {
    effect: async ({ payload: { n }, commit }) => {
      await commit((tx) => tx.execute(sql`insert into effects (n) values (${n})`));
    },
  });
  return { queue, db, handlers, instrumentation: [] };
};

async function expectEachEffectOnce({ pool }: TestDatabase): Promise<void> {
  const { rows } = await pool.query(
    "select count(*)::int as effects, count(distinct n)::int as jobs from effects",
  );
  expect(rows).toEqual([{ effects: JOBS, jobs: JOBS }]);
  const { rows: states } = await pool.query(
    "select status, count(*)::int from queue_jobs group by 1",
  );
  expect(states).toEqual([{ status: "done", count: JOBS }]);
}

test("drains killed near their deadline lose no job and commit no effect twice", async () => {
  const database = await databaseWithJobs();
  const env = { DATABASE_URL: database.url, MAX_DURATION_MS: String(MAX_DURATION_MS) };
  const killAfter = async (ms: number) => {
    const drain = spawnWorkerProcess(new URL("./processes/draining-process.ts", import.meta.url), {
      env,
    });
    await drain.waitFor("called");
    await sleep(ms);
    drain.kill("SIGKILL");
    await drain.exit;
  };
  // Run two drains concurrently, as a serverless platform may. The second is killed during
  // shutdown.
  for (let n = 0; n < KILLS; n += 2)
    await Promise.all([
      killAfter(MAX_DURATION_MS - 5_000 * random()),
      killAfter(MAX_DURATION_MS - 3_200 + 600 * random()),
    ]);
  const { rows } = await database.pool.query(
    "select count(*)::int as left from queue_jobs where status <> 'done'",
  );
  expect(rows[0]?.left).toBeGreaterThan(0);

  const drain = createDrain({ ...runnerOptions(database), maxDuration: { seconds: 20 } });
  await waitUntil(
    "a drain finds no remaining jobs",
    async () => (await drain.now()).nextDueAt === null,
    {
      timeoutMs: 30_000,
      intervalMs: 200,
    },
  );
  await expectEachEffectOnce(database);
  await database.drop();
});

test("several drains and a worker process the same queue, running each job once", async () => {
  const database = await databaseWithJobs();
  const worker = createWorker({ ...runnerOptions(database), concurrency: 2 });
  const drains = [1, 2].map(() =>
    createDrain({ ...runnerOptions(database), maxDuration: { seconds: 20 }, concurrency: 2 }),
  );
  await worker.start();
  const results = await Promise.all(drains.map((drain) => drain.now()));
  for (const { done } of results) expect(done).toBeGreaterThan(0);
  await waitUntil("all jobs are done", async () => {
    const { rows } = await database.pool.query("select from queue_jobs where status <> 'done'");
    return rows.length === 0;
  });
  await worker.stop();
  await expectEachEffectOnce(database);
  await database.drop();
});

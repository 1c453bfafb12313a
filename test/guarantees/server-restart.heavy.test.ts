import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue } from "drizzle-queue";
import pg from "pg";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { createDatabaseOn, type TestDatabase } from "../support/database.js";
import { type PostgresServer, startPostgresServer } from "../support/postgres-server.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess, type WorkerProcess } from "../support/worker-process.js";
import { effectJobs } from "./processes/effect-jobs.js";

let server: PostgresServer;
let database: TestDatabase;
let processes: WorkerProcess[];
let producerPool: pg.Pool;
let isProducing: boolean;

beforeEach(async () => {
  server = await startPostgresServer();
  database = await createDatabaseOn(server.url);
  // A restart can close a producer's connection between statements. The pool is large because
  // Drizzle leaks a connection that fails during BEGIN.
  producerPool = new pg.Pool({ connectionString: database.url, max: 50 });
  producerPool.on("error", () => undefined);
  producerPool.on("connect", (client) => client.on("error", () => undefined));
  isProducing = true;
  await database.pool.query("create table orders (n integer primary key)");
  await database.pool.query("create table effects (n integer not null)");
  processes = [1, 2].map(() =>
    spawnWorkerProcess(new URL("./processes/effect-worker-process.ts", import.meta.url), {
      // Use long leases to show that work resumes after a restart without waiting for lease expiry.
      env: { DATABASE_URL: database.url, LEASE_MS: "600000" },
    }),
  );
  await Promise.all(processes.map((process) => process.waitFor("started")));
});

afterEach(async () => {
  isProducing = false;
  for (const process of processes) process.kill("SIGTERM");
  await Promise.all(processes.map(({ exit }) => exit));
  // Not awaited, because `end` would wait forever for the leaked connections.
  void producerPool.end();
  await database.drop();
  await server.dispose();
});

async function count(query: string): Promise<number> {
  const { rows } = await database.pool.query<{ count: string }>(query);
  return Number(rows[0]?.count);
}

describe("PostgreSQL restarts under load", () => {
  test("workers resume after a restart, lose no committed job and commit each effect once", async () => {
    const db = drizzle(producerPool);
    const queue = createQueue({ jobs: effectJobs });
    const acknowledged = new Set<number>();

    /**
     * Inserts each order and its job in one transaction. After an error the outcome is unknown, so
     * the order is not counted as acknowledged.
     */
    const produce = async (first: number): Promise<void> => {
      for (let n = first; isProducing; n += 4) {
        await db
          .transaction(async (tx) => {
            await tx.execute(sql`insert into orders (n) values (${n})`);
            await queue.enqueue(tx, "effect", { n });
          })
          .then(
            () => acknowledged.add(n),
            () => new Promise((resolve) => setImmediate(resolve)),
          );
      }
    };
    const producers = [1, 2, 3, 4].map(produce);
    for (const mode of ["immediate", "fast", "immediate"] as const) {
      const before = await count("select count(*) from effects");
      await waitUntil(
        "workers are completing jobs",
        async () => (await count("select count(*) from effects")) > before + 100,
      );
      await server.restart(mode);
      const after = await waitUntil("the server responds", () =>
        count("select count(*) + 1 as count from effects"),
      );
      await waitUntil(
        "a job has completed since the restart",
        async () => (await count("select count(*) + 1 as count from effects")) > after,
      );
    }
    isProducing = false;
    await Promise.all(producers);
    await database.pool.query("update queue_jobs set lease_until = now() where status = 'running'");
    await waitUntil(
      "all jobs have finished",
      async () => (await count("select count(*) from queue_jobs where finished_at is null")) === 0,
      { timeoutMs: 30_000 },
    );

    const { rows: orders } = await database.pool.query<{ n: number }>(
      "select n from orders order by n",
    );
    const { rows: effects } = await database.pool.query<{ n: number }>(
      "select n from effects order by n",
    );
    expect(effects).toEqual(orders);
    expect(await count("select count(*) from queue_jobs where status = 'done'")).toBe(
      orders.length,
    );
    const kept = new Set(orders.map(({ n }) => n));
    expect([...acknowledged].filter((n) => !kept.has(n))).toEqual([]);
    expect(processes.map((process) => process.stderr())).toEqual(["", ""]);
  });
});

import { execFileSync } from "node:child_process";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createDatabaseOn } from "../../support/database.js";
import { DRIVERS } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { type PostgresServer, startPostgresServer } from "../../support/postgres-server.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({ work: defineJob({ payload: z.object({}), maxAttempts: 1 }) }),
});

async function getDataDirectory(url: string): Promise<string> {
  const client = new pg.Client({ connectionString: url });
  await client.connect();
  const { rows } = await client.query<{ data_directory: string }>("show data_directory");
  await client.end();
  return rows[0]?.data_directory ?? "";
}

/** Stops `from`, starts `to` on a copy of its data, and restarts `from` as a standby. */
async function failOver(from: PostgresServer, to: PostgresServer): Promise<void> {
  const [old, next] = [await getDataDirectory(from.url), await getDataDirectory(to.url)];
  await Promise.all([from.stop("fast"), to.stop("fast")]);
  rmSync(next, { recursive: true });
  // `-a` preserves the files' owner, which may differ from the test's user.
  execFileSync("cp", ["-a", old, next]);
  writeFileSync(join(old, "standby.signal"), "");
  // Not awaited: `start()` waits until the server accepts writes, which a standby never does.
  from.start().catch(() => undefined);
  await to.start();
}

test("an enqueue on drizzle-orm/node-postgres is prepared again after a failover", async () => {
  const [old, next] = await Promise.all([startPostgresServer(), startPostgresServer()]);
  const database = await createDatabaseOn(old.url);
  await database.pool.end();
  const endpoint = await createTcpProxy(database.url);
  const pool = new pg.Pool({ connectionString: endpoint.url, max: 1 }).on("error", () => undefined);
  onTestFinished(async () => {
    await pool.end();
    await endpoint.close();
    await Promise.all([old.dispose(), next.dispose()]);
  });
  const db = drizzle({ client: pool });
  const enqueue = async (...keys: string[]) => {
    const clock = vi.spyOn(performance, "now").mockReturnValue(0);
    try {
      for (const idempotencyKey of keys)
        await db.transaction((tx) => queue.enqueue(tx, "work", {}, { idempotencyKey }));
    } finally {
      clock.mockRestore();
    }
    const { rows } = await pool.query(`select (select count(*)::int from queue_jobs) as jobs,
      sum(generic_plans + custom_plans)::int as prepared from pg_prepared_statements`);
    return rows[0];
  };
  expect(await enqueue("a", "b", "c")).toEqual({ jobs: 3, prepared: 2 });
  await failOver(old, next);
  endpoint.pointTo(next.port);
  expect(await enqueue("d", "e", "c")).toEqual({ jobs: 5, prepared: 2 });
});

test.each(DRIVERS)(
  "on $driver, the first commit after a failover moves the pool from the standby to the new primary",
  async ({ open }) => {
    const [old, next] = await Promise.all([startPostgresServer(), startPostgresServer()]);
    const database = await createDatabaseOn(old.url);
    await database.pool.query("create table effects (job_id bigint not null)");
    await database.pool.end();
    const endpoint = await createTcpProxy(database.url);
    const app = open(endpoint.url, { max: 1 });
    const spy = createEventSpy();
    const worker = createWorker({
      queue,
      db: app.db,
      pollInterval: { milliseconds: 200 },
      instrumentation: spy.listener,
      handlers: {
        work: ({ job: { id }, commit }) =>
          commit(async (tx) => {
            await tx.execute(sql`insert into effects values (${id})`);
          }),
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(app.db, "work", {}, { delay: { seconds: 1 } });
    await failOver(old, next);
    expect(await spy.next("server.read_only", undefined, 20_000)).toMatchObject({
      reason: "standby",
    });
    await waitUntil("the pool has a session on the old server", () =>
      app.db.execute(sql`select 1`).then(() => true),
    );

    endpoint.pointTo(next.port);
    await spy.next("job.done", ({ jobId }) => jobId === id, 10_000);
    const effects = await app.db.execute(sql`select job_id from effects`);
    expect("rows" in effects ? effects.rows : effects).toHaveLength(1);
    await worker.stop();
    await app.close();
    await endpoint.close();
    await Promise.all([old.dispose(), next.dispose()]);
  },
);

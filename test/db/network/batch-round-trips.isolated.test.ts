import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({ jobs: { work: defineJob({ payload: z.int() }) } });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (n int)");
});
afterAll(() => fixture.close());

/**
 * Commits the batches [1, 2] and [3, 4] on one connection. Injects `fault` into the second commit
 * and counts its round trips.
 */
async function run(fault?: "lost lease" | "cut") {
  await fixture.rows(`delete from effects; delete from queue_jobs;
    insert into queue_jobs (queue, name, payload, max_attempts)
    select 'default', 'work', to_jsonb(n), 3 from generate_series(1, 4) as n`);
  const proxy = await createTcpProxy(fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url, max: 1 });
  const counts = { roundTrips: 0, batches: 0, commits: 0 };
  let appConnection = 0;
  let lastDirection = "";
  proxy.intercept((chunk, direction, connection) => {
    if (chunk.includes("begin isolation level read committed\0")) appConnection = connection.id;
    if (connection.id !== appConnection || counts.batches !== 2) return "pass";
    if (direction === "toServer" && lastDirection !== direction) counts.roundTrips += 1;
    const isCut = fault === "cut" && lastDirection === "";
    lastDirection = direction;
    if (isCut) connection.cut();
    return isCut ? "drop" : "pass";
  });
  const worker = createWorker({
    queue,
    db: drizzle({ client: pool }),
    concurrency: 1,
    instrumentation: fixture.spy.listener,
    handlers: {
      work: {
        batch: { max: 2 },
        async run({ commit }) {
          counts.batches += 1;
          if (counts.batches === 2 && fault === "lost lease")
            await fixture.rows("update queue_jobs set lease_version = 9 where payload = '3'");
          await commit(async (tx, jobs) => {
            const payloads = sql.param(jobs.map(({ payload }) => payload));
            await tx.execute(sql`insert into effects select unnest(${payloads}::int[])`);
          });
          counts.commits += 1;
        },
      },
    },
  });
  onTestFinished(async () => {
    await worker.stop();
    await pool.end();
    await proxy.close();
  });
  await worker.start();
  await waitUntil("two batches have committed", () => counts.commits >= 2);
  const rows = await fixture.rows<{ n: number }>("select n from effects order by n");
  return { ...counts, effects: rows.map(({ n }) => n) };
}

describe("a batch commit on drizzle-orm/node-postgres", () => {
  test("commits in 4 round trips", async () => {
    expect(await run()).toMatchObject({ roundTrips: 4, effects: [1, 2, 3, 4] });
  });

  test("commits the other jobs if one job's lease was lost", async () => {
    expect(await run("lost lease")).toMatchObject({ roundTrips: 4, effects: [1, 2, 4] });
  });

  test("retries the transaction if the connection breaks", async () => {
    expect(await run("cut")).toMatchObject({ batches: 2, effects: [1, 2, 3, 4] });
  });
});

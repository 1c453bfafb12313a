import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({ note: defineJob({ payload: z.object({ n: z.number() }) }) }),
});
const buildNoteJobs = (count: number) =>
  Array.from({ length: count }, (_, n) => ({ name: "note" as const, payload: { n } }));

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

// Through a pooler, query plans are neither cached nor forced to be generic.
test.each([
  ["on direct connections", false],
  ["through a pooler", true],
])(
  "%s, a worker with five slots claims exactly five jobs despite stale table statistics",
  async (_where, throughPooler) => {
    await fixture.rows("alter table queue_jobs set (autovacuum_enabled = off)");
    await queue.enqueueNow(fixture.db, "note", { n: 0 });
    await fixture.rows("analyze queue_jobs");
    await fixture.db.transaction((tx) => queue.enqueueMany(tx, buildNoteJobs(100)));
    const gate = createGate();
    const worker = createWorker({
      queue,
      db: fixture.db,
      concurrency: 5,
      throughPooler,
      instrumentation: fixture.spy.listener,
      handlers: { note: () => gate.opened },
    });
    await worker.start();
    for (let n = 0; n < 5; n += 1) await fixture.spy.next("job.started");
    expect(
      await fixture.rows("select attempts, count(*)::int from queue_jobs group by 1 order by 1"),
    ).toEqual([
      { attempts: 0, count: 96 },
      { attempts: 1, count: 5 },
    ]);
    expect(fixture.spy.all("job.claimed")).toHaveLength(5);
    const stopping = worker.stop();
    gate.open();
    await stopping;
  },
);

test("a worker with no free slots sends no claims, even though jobs are due", async () => {
  const proxy = await createTcpProxy(fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  let claims = 0;
  proxy.intercept((chunk, direction) => {
    // Match the prepared statement's name, because its SQL is only sent the first time.
    // An idle worker sends polls, and claims only while its polls are slow.
    const isClaim = /drizzle_queue_\w*(claim|scan|poll)/.test(chunk.toString("latin1"));
    if (direction === "toServer" && isClaim) claims += 1;
    return "pass";
  });
  const gate = createGate();
  const pollIntervalMs = 20;
  const worker = createWorker({
    queue,
    db: drizzle(pool),
    concurrency: 2,
    pollInterval: { milliseconds: pollIntervalMs },
    instrumentation: fixture.spy.listener,
    handlers: { note: () => gate.opened },
  });
  await worker.start();
  await waitUntil("the idle worker is polling", () => claims > 20);
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, buildNoteJobs(50)));
  for (let n = 0; n < 2; n += 1) await fixture.spy.next("job.started");
  const before = claims;
  const since = performance.now();
  await waitUntil("fifty poll intervals have passed", () => performance.now() - since > 1_000);
  expect(claims).toBe(before);
  const stopping = worker.stop();
  gate.open();
  await stopping;
  await pool.end();
  await proxy.close();
});

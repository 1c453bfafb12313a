import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, type Worker, type WorkerHealth } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import {
  createGate,
  type Fixture,
  forEveryJob,
  type Gate,
  openFixture,
} from "../support/fixture.js";
import { createTcpProxy, type TcpProxy } from "../support/tcp-proxy.js";
import { NEVER_MS, setTiming } from "../support/timing.js";

const payload = z.object({});
const queue = createQueue({
  jobs: defineJobs({
    long: defineJob({ payload }),
    deaf: defineJob({ payload, timeout: { milliseconds: 50 }, maxAttempts: 1 }),
    rare: defineJob({ payload, queue: "rare" }),
  }),
  limits: { rare: { starts: { count: 1, perMs: 3_600_000 } } },
});

let fixture: Fixture;
let proxy: TcpProxy;
let pool: pg.Pool;
let gate: Gate;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(async () => {
  proxy = await createTcpProxy(fixture.url);
  pool = new pg.Pool({ connectionString: proxy.url });
  gate = createGate();
});
afterEach(async () => {
  await pool.end();
  await proxy.close();
  await fixture.clear();
});
afterAll(() => fixture.close());

/**
 * Creates a one-slot worker that connects through the proxy. Its handlers wait for `gate` and
 * ignore their abort signal.
 */
const createTestWorker = (options: object = {}): Worker =>
  createWorker({
    queue,
    db: drizzle(pool),
    handlers: forEveryJob(queue, () => gate.opened),
    concurrency: 1,
    pollInterval: { milliseconds: 100 },
    instrumentation: fixture.spy.listener,
    ...options,
  });

const waitForHealth = (worker: Worker, health: Partial<WorkerHealth>): Promise<void> =>
  expect.poll(() => worker.health()).toMatchObject(health);

const HEALTHY = { isAlive: true, isReady: true, problem: null };

function disconnectDatabase(): void {
  proxy.refuse();
  proxy.cut();
}

test("a worker is alive until it has stopped, and ready only while it runs", async () => {
  await using worker = createTestWorker();
  const waiting = { isAlive: true, isReady: false };
  expect(worker.health()).toMatchObject({ ...waiting, status: "new", lastClaimAt: null });
  const started = worker.start();
  expect(worker.health()).toMatchObject({ ...waiting, status: "starting" });
  await started;
  await queue.enqueueNow(fixture.db, "long", {});
  await fixture.spy.next("job.started");
  expect(worker.health()).toEqual({
    ...HEALTHY,
    status: "running",
    isConnected: true,
    lastClaimAt: expect.any(Date),
    runningHandlers: 1,
    stuckHandlers: 0,
  });
  const stopped = worker.stop();
  expect(worker.health()).toMatchObject({ ...waiting, status: "stopping", runningHandlers: 1 });
  gate.open();
  await stopped;
  expect(worker.health()).toMatchObject({ isAlive: false, isReady: false, status: "stopped" });
  await worker.start();
  await waitForHealth(worker, HEALTHY);
});

test("a worker stays healthy while fully busy, rate-limited, paused or in idle mode", async () => {
  // Any overdue statement marks the worker as stalled immediately.
  setTiming({ wedgedMs: 0 });
  const jobs = (["long", "long", "rare", "rare"] as const).map((name) => ({ name, payload: {} }));
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, jobs));
  await using worker = createTestWorker({ letDatabaseSleep: { seconds: 4 } });
  await worker.start();
  await waitForHealth(worker, { ...HEALTHY, runningHandlers: 1 });
  await createAdmin({ queue }).pauseQueue(fixture.db, "default");
  gate.open();
  await fixture.spy.next("job.done", ({ jobName }) => jobName === "rare");
  await waitForHealth(worker, { ...HEALTHY, runningHandlers: 0 });
  await waitForHealth(worker, { ...HEALTHY, status: "resting", isConnected: true });
  expect(await fixture.rows("select from queue_jobs where name = 'rare' and attempts = 0")).toEqual(
    [{}],
  );
});

test("a worker stays alive while its database is unreachable, even if it never connected", async () => {
  setTiming({ wedgedMs: 100 });
  disconnectDatabase();
  await using worker = createTestWorker();
  await worker.start();
  const disconnected = { isAlive: true, isReady: false, isConnected: false, lastClaimAt: null };
  expect(worker.health()).toMatchObject(disconnected);
  // This error occurs at least 150 ms after the first, which exceeds the stall threshold.
  await fixture.spy.next(
    "statement.errored",
    ({ statement, retryInMs }) => statement === "claim" && retryInMs >= 200,
  );
  await sleep(0);
  expect(worker.health()).toMatchObject(disconnected);
  proxy.resume();
  await waitForHealth(worker, HEALTHY);
});

test.each([
  ["claiming jobs", 0],
  ["writing outcomes", 1],
])("a worker reports itself dead if it hangs while %s", async (activity, jobs) => {
  // Disable the response timeout, so that a statement with no response stalls its loop.
  setTiming({ wedgedMs: 100, responseTimeoutMs: NEVER_MS });
  if (jobs > 0) await queue.enqueueNow(fixture.db, "long", {});
  await using worker = createTestWorker({ only: ["long"], handlers: { long: () => gate.opened } });
  await worker.start();
  await waitForHealth(worker, { ...HEALTHY, runningHandlers: jobs });
  proxy.stall("toClient");
  gate.open();
  await waitForHealth(worker, {
    isAlive: false,
    isReady: false,
    problem: expect.stringContaining(activity),
  });
  proxy.resume();
  await waitForHealth(worker, HEALTHY);
});

test("a worker reports itself dead if it has as many stuck handlers as slots, unless the database is unreachable", async () => {
  await using worker = createTestWorker();
  await worker.start();
  await queue.enqueueNow(fixture.db, "deaf", {});
  await fixture.spy.next("handler.stuck");
  expect(worker.health()).toMatchObject({ ...HEALTHY, runningHandlers: 0, stuckHandlers: 1 });
  setTiming({ wedgedMs: 500 });
  await waitForHealth(worker, {
    isAlive: false,
    problem: expect.stringContaining("their abort signal"),
  });
  disconnectDatabase();
  await waitForHealth(worker, { isAlive: true, isConnected: false, stuckHandlers: 1 });
  proxy.resume();
  gate.open();
  await waitForHealth(worker, { ...HEALTHY, stuckHandlers: 0 });
});

test.each([
  ["claim", 0],
  ["outcome", 1],
])("a worker is not ready while every %s statement fails", async (activity, jobs) => {
  if (jobs > 0) await queue.enqueueNow(fixture.db, "long", {});
  await using worker = createTestWorker();
  await worker.start();
  await waitForHealth(worker, { ...HEALTHY, runningHandlers: jobs });
  await fixture.rows("alter table queue_jobs rename lease_version to renamed");
  try {
    gate.open();
    const problem = expect.stringContaining(activity);
    await waitForHealth(worker, { isAlive: true, isReady: false, isConnected: true, problem });
  } finally {
    await fixture.rows("alter table queue_jobs rename renamed to lease_version");
  }
  await waitForHealth(worker, HEALTHY);
});

test.each([
  ["rejects", "raise exception 'no'"],
  ["fails on", "perform from missing"],
])(
  "a worker is not ready while a database trigger %s every write of a job's outcome",
  async (_, body) => {
    await fixture.rows(`
    create or replace function refuse() returns trigger language plpgsql as $$ begin ${body}; end $$;
    create trigger refuse before update on queue_jobs for each row when (new.status <> 'running') execute function refuse()`);
    await using worker = createTestWorker();
    try {
      gate.open();
      await queue.enqueueNow(fixture.db, "long", {});
      await worker.start();
      await waitForHealth(worker, {
        isAlive: true,
        isReady: false,
        problem: expect.stringContaining("rejected"),
      });
    } finally {
      await fixture.rows("drop trigger refuse on queue_jobs");
    }
    await queue.enqueueNow(fixture.db, "long", {});
    await waitForHealth(worker, HEALTHY);
  },
);

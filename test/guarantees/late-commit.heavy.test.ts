import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import type pg from "pg";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
} from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy, type EventSpy } from "../support/events.js";

/** How long the transaction stays open after its enqueue, in milliseconds. */
const COMMIT_DELAY_MS = 3_000;
/**
 * Enqueued in batches so that even a slow machine exceeds 20 jobs per second, the rate at which a
 * worker switches to frequent polling.
 */
const OTHER_JOBS = Array.from({ length: 5 }, () => ({ name: "other" as const, payload: {} }));

const jobs = defineJobs({
  late: defineJob({ payload: z.object({}) }),
  other: defineJob({ payload: z.object({}) }),
});

let database: TestDatabase;
let db: ReturnType<typeof drizzle>;
let spy: EventSpy;
let queue: ReturnType<typeof createQueue<typeof jobs>>;
let worker: Worker;

beforeAll(async () => {
  database = await createDatabase();
  db = drizzle(database.pool);
});

beforeEach(async () => {
  spy = createEventSpy();
  queue = createQueue({ jobs, instrumentation: spy.listener });
  worker = createWorker({
    queue,
    db,
    // This also postpones full scans, which would otherwise find the late job.
    pollInterval: { minutes: 10 },
    handlers: { late: () => undefined, other: () => undefined },
  });
  await worker.start();
});

afterEach(() => worker.stop({ gracePeriod: { seconds: 0 } }));
afterAll(() => database.drop());

/** Enqueues a job and commits 3 s later, while other transactions keep enqueueing. */
async function commitLate(): Promise<void> {
  await db.transaction(async (tx) => {
    await queue.enqueue(tx, "late", {});
    const until = performance.now() + COMMIT_DELAY_MS;
    while (performance.now() < until) {
      await db.transaction((other) => queue.enqueueMany(other, OTHER_JOBS));
      for (const _ of OTHER_JOBS) await spy.next("job.done", ({ jobName }) => jobName === "other");
    }
  });
  await spy.next("job.started", ({ jobName }) => jobName === "late", 20_000);
}

describe("jobs enqueued in a long transaction", () => {
  test("starts a job soon after its commit, even if newer jobs have already run", async () => {
    await commitLate();
    // The late job started without a periodic poll or a later enqueue.
    expect(spy.all("job.started").at(-1)).toMatchObject({ jobName: "late", attempt: 1 });
  });

  // Latency depends on how fast the server skips dead index entries. The `late-commits` benchmark
  // measures that, and the claim tests cover a scan's reads and cooldown.
  test("a job starts promptly after its commit, even with 600,000 dead index entries", async () => {
    const snapshot = await holdSnapshot();
    onTestFinished(() => snapshot.release(true));
    // The due times straddle the current time, so the dead entries are in the range that claims
    // scan.
    await db.transaction(async (tx) => {
      await tx.execute(
        `insert into queue_jobs (queue, name, payload, available_at)
           select 'default', 'late', '{}', statement_timestamp() + interval '15 s' - n * interval '0.1 ms'
           from generate_series(1, 600000) as n`,
      );
      await tx.execute("delete from queue_jobs where finished_at is null");
    });
    await commitLate();
    expect(await spy.next("job.done", ({ jobName }) => jobName === "late")).toMatchObject({
      attempt: 1,
    });
    const stats = "select pg_relation_size('queue_jobs_ready_idx') > 15 * 1024 * 1024 as is_large";
    expect((await database.pool.query(stats)).rows).toEqual([{ is_large: true }]);
  }, 180_000);
});

/** Keeps a snapshot open, as pg_dump does, which prevents vacuum from removing dead rows. */
async function holdSnapshot(): Promise<pg.PoolClient> {
  const client = await database.pool.connect();
  await client.query("begin isolation level repeatable read");
  await client.query("select count(*) from queue_jobs");
  return client;
}

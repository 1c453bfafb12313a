import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, isAttemptError } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { NEVER_MS, setTiming } from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";

const later = defineJob({ payload: z.object({}), queue: "later" });
const queueWithLease = (leaseMs: number, doneOnReturn?: boolean) =>
  createQueue({
    jobs: defineJobs({
      work: defineJob({ payload: z.object({}), lease: { milliseconds: leaseMs }, doneOnReturn }),
      later,
    }),
  });
/**
 * Short leases are for testing expiry. Tests that must not lose a lease on a slow machine use
 * `longLeaseQueue`.
 */
const queue = queueWithLease(1_000);
const longLeaseQueue = queueWithLease(30_000);
type WorkHandler = HandlerFor<typeof queue, "work", Fixture["db"]>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createTestWorker = (
  work: WorkHandler,
  concurrency = 4,
  db = fixture.db,
  workerQueue = queue,
) =>
  createWorker({
    queue: workerQueue,
    db,
    only: ["work"],
    concurrency,
    handlers: { work },
    pollInterval: { milliseconds: 20 },
    instrumentation: fixture.spy.listener,
  });

const enqueue = (count: number) => {
  const jobs = Array.from({ length: count }, () => ({ name: "work" as const, payload: {} }));
  return fixture.db.transaction((tx) => queue.enqueueMany(tx, jobs));
};

const countByStatus = () =>
  fixture.rows(
    "select status, attempts, count(*)::int from queue_jobs group by 1, 2 order by 1, 2",
  );

const listWorkerSessions = () =>
  fixture.rows(
    "select pid from pg_stat_activity where datname = current_database() and application_name like 'drizzle-queue %'",
  );

/** Asserts that a stopped worker left no worker row, running jobs or sessions behind. */
async function expectCleanShutdown(): Promise<void> {
  expect(await fixture.rows("select id from queue_workers")).toEqual([]);
  expect(await fixture.rows("select id from queue_jobs where status = 'running'")).toEqual([]);
  // A backend exits shortly after its client disconnects.
  await waitUntil(
    "the worker's sessions have ended",
    async () => (await listWorkerSessions()).length === 0,
  );
}

describe("stop", () => {
  test("waits for running handlers and writes their outcomes", async () => {
    const gate = createGate();
    const worker = createTestWorker(() => gate.opened);
    await worker.start();
    await enqueue(3);
    for (const _ of [1, 2, 3]) await fixture.spy.next("job.started");
    const stopping = worker.stop();
    gate.open();
    expect(await stopping).toEqual({ released: 0, abandoned: [] });
    expect(await countByStatus()).toEqual([{ status: "done", attempts: 1, count: 3 }]);
    await expectCleanShutdown();
  });

  test("keeps renewing leases during the grace period", async () => {
    const gate = createGate();
    const worker = createTestWorker(() => gate.opened);
    await worker.start();
    const [job] = await enqueue(1);
    await fixture.spy.next("job.started");
    const stopping = worker.stop({ gracePeriod: { seconds: 20 } });
    const startedAt = performance.now();
    await waitUntil("two lease durations have passed", () => performance.now() - startedAt > 2_000);
    expect(await fixture.job(job?.id ?? 0)).toMatchObject({ status: "running", leaseVersion: 1 });
    gate.open();
    await stopping;
    expect(await countByStatus()).toEqual([{ status: "done", attempts: 1, count: 1 }]);
    expect(fixture.spy.all("lease.lost")).toEqual([]);
  });

  test("releases prefetched jobs without using an attempt", async () => {
    const gate = createGate();
    let isBlocking = false;
    const worker = createTestWorker(() => (isBlocking ? gate.opened : undefined), 2);
    await worker.start();
    // Run short jobs first, so that the worker starts prefetching.
    await enqueue(200);
    await waitUntil("the short jobs are done", () => fixture.spy.all("job.done").length === 200);
    isBlocking = true;
    await enqueue(40);
    await waitUntil("both slots are busy", () => fixture.spy.all("job.started").length === 202);
    await waitUntil(
      "the worker has prefetched jobs",
      async () =>
        (await fixture.rows("select from queue_jobs where status = 'running'")).length > 2,
    );
    const stopping = worker.stop();
    const released = await waitUntil(
      "the prefetched jobs are released",
      () => fixture.spy.all("job.released").length,
    );
    gate.open();
    const report = await stopping;
    expect(report.abandoned).toEqual([]);
    expect(report.released).toBeGreaterThanOrEqual(released);
    const releasedIds = new Set(fixture.spy.all("job.released").map(({ jobId }) => jobId));
    expect(report.released).toBe(releasedIds.size);
    expect(await countByStatus()).toEqual([
      { status: "done", attempts: 1, count: 202 },
      { status: "queued", attempts: 0, count: 38 },
    ]);
    await expectCleanShutdown();
  });

  test("aborts handlers after the grace period and releases their jobs", async () => {
    const reasons: unknown[] = [];
    const worker = createTestWorker(
      ({ signal }) =>
        new Promise((_, reject) => {
          signal.addEventListener("abort", () => {
            reasons.push(signal.reason);
            reject(signal.reason);
          });
        }),
    );
    await worker.start();
    await enqueue(2);
    for (const _ of [1, 2]) await fixture.spy.next("job.started");
    expect(await worker.stop({ gracePeriod: { milliseconds: 30 } })).toEqual({
      released: 0,
      abandoned: [],
    });
    expect(reasons.map((reason) => isAttemptError(reason, "WORKER_STOPPING"))).toEqual([
      true,
      true,
    ]);
    expect(await countByStatus()).toEqual([{ status: "queued", attempts: 0, count: 2 }]);
    await expectCleanShutdown();
  });

  test("allows a handler with doneOnReturn to commit after shutdown has aborted its signal", async () => {
    setTiming({ poolPauseMs: NEVER_MS, afterAbortMs: NEVER_MS });
    const work: WorkHandler = async ({ signal, commit }) => {
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
      await commit(async (tx) => {
        await tx.execute(sql`select 1`);
      });
    };
    const worker = createTestWorker(work, 4, fixture.db, queueWithLease(30_000, true));
    await worker.start();
    await enqueue(1);
    await fixture.spy.next("job.started");
    expect(await worker.stop({ gracePeriod: { seconds: 0 } })).toEqual({
      released: 0,
      abandoned: [],
    });
    expect(await countByStatus()).toEqual([{ status: "done", attempts: 1, count: 1 }]);
  });

  test("reports a job as abandoned if its handler ignores the abort, and another worker recovers it", async () => {
    const gate = createGate();
    const worker = createTestWorker(() => gate.opened);
    await worker.start();
    const [job] = await enqueue(1);
    await fixture.spy.next("job.started");
    const report = await worker.stop({ gracePeriod: { milliseconds: 20 } });
    expect(report).toEqual({ released: 0, abandoned: [job?.id] });
    expect(await fixture.spy.next("worker.stopped")).toMatchObject({ abandoned: [job?.id] });
    expect(await countByStatus()).toEqual([{ status: "running", attempts: 1, count: 1 }]);

    await using other = createTestWorker(() => {});
    await other.start();
    await fixture.spy.next("job.done");
    gate.open();
    expect(await countByStatus()).toEqual([{ status: "done", attempts: 2, count: 1 }]);
  });

  test("reports a job as abandoned if its handler has returned but its outcome is not written", async () => {
    setTiming({ finalWriteMs: 20 });
    const gate = createGate();
    const worker = createTestWorker(() => gate.opened, 4, fixture.db, longLeaseQueue);
    await worker.start();
    const [job] = await enqueue(1);
    await fixture.spy.next("job.started");
    const report = await fixture.db.transaction(async (tx) => {
      await tx.execute(sql`select from queue_jobs for update`);
      gate.open();
      return worker.stop({ gracePeriod: { milliseconds: 20 } });
    });
    expect(report).toEqual({ released: 0, abandoned: [job?.id] });
  });

  test("stops only once if called repeatedly or concurrently", async () => {
    const worker = createTestWorker(() => {});
    await worker.start();
    const [first, second] = await Promise.all([
      worker.stop(),
      worker.stop({ gracePeriod: { seconds: 0 } }),
    ]);
    expect(first).toEqual({ released: 0, abandoned: [] });
    expect(second).toBe(first);
    expect(await worker.stop()).toEqual({ released: 0, abandoned: [] });
    expect(fixture.spy.all("worker.stopped")).toHaveLength(1);
  });

  test("does nothing before start(), and the worker can still be started", async () => {
    await using worker = createTestWorker(() => {});
    expect(await worker.stop()).toEqual({ released: 0, abandoned: [] });
    await worker.start();
    await enqueue(1);
    await fixture.spy.next("job.done");
    expect(await countByStatus()).toEqual([{ status: "done", attempts: 1, count: 1 }]);
  });

  test("cleans up fully if called 0 to 50 ms after an unawaited start()", async () => {
    await enqueue(300);
    for (let delayMs = 0; delayMs <= 50; delayMs += 2) {
      const worker = createTestWorker(() => {});
      const starting = worker.start();
      const startCalledAt = performance.now();
      if (delayMs > 0) {
        await waitUntil(
          "the delay has passed",
          () => performance.now() - startCalledAt >= delayMs,
          {
            intervalMs: 1,
          },
        );
      }
      await worker.stop();
      await starting;
      await expectCleanShutdown();
    }
    const attempts = await fixture.rows("select distinct status, attempts from queue_jobs");
    for (const row of attempts) {
      expect([
        { status: "done", attempts: 1 },
        { status: "queued", attempts: 0 },
      ]).toContainEqual(row);
    }
  });

  test("repeated stops under load neither lose nor duplicate jobs", async () => {
    const runs = new Map<number, number>();
    const work: WorkHandler = ({ job }) => {
      runs.set(job.id, (runs.get(job.id) ?? 0) + 1);
    };
    await enqueue(1_500);
    for (let round = 1; round <= 10; round += 1) {
      const before = runs.size;
      const worker = createTestWorker(work, 4, fixture.db, longLeaseQueue);
      await worker.start();
      // Stop each worker as soon as it is busy. The last worker finishes the remaining jobs.
      const targetRuns = round === 10 ? 1_500 : Math.min(before + 20, 1_500);
      await waitUntil("enough jobs have run", () => runs.size >= targetRuns, { intervalMs: 1 });
      await worker.stop();
      await expectCleanShutdown();
    }
    expect(await countByStatus()).toEqual([{ status: "done", attempts: 1, count: 1_500 }]);
    expect([...runs.values()].every((count) => count === 1)).toBe(true);
  });

  test("returns within the grace period plus 3 s even if the network drops all traffic", async () => {
    setTiming({ responseTimeoutMs: NEVER_MS });
    const proxy = await createTcpProxy(fixture.url);
    const pool = new pg.Pool({ connectionString: proxy.url });
    const gate = createGate();
    const worker = createTestWorker(() => gate.opened, 4, drizzle(pool));
    await worker.start();
    const [job] = await enqueue(1);
    await fixture.spy.next("job.started");
    proxy.stall();
    // Advance the clock by exactly the documented limit: the grace period plus three seconds.
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance"] });
    onTestFinished(() => void vi.useRealTimers());
    const stopped = worker.stop({ gracePeriod: { milliseconds: 500 } });
    await vi.advanceTimersByTimeAsync(500 + 3_000);
    expect((await stopped).abandoned).toEqual([job?.id]);
    vi.useRealTimers();
    gate.open();
    proxy.cut();
    await pool.end();
    await proxy.close();
  });
});

describe("a worker that was stopped", () => {
  test("can be started again", async () => {
    await using worker = createTestWorker(() => {});
    for (const round of [1, 2, 3]) {
      await worker.start();
      await enqueue(5);
      await waitUntil("the jobs are done", () => fixture.spy.all("job.done").length === 5 * round);
      await worker.stop();
      await expectCleanShutdown();
    }
    expect(await countByStatus()).toEqual([{ status: "done", attempts: 1, count: 15 }]);
  });

  test("leaves the app's pool open", async () => {
    const worker = createTestWorker(() => {});
    await worker.start();
    await worker.stop();
    expect(fixture.pool.ended).toBe(false);
    const { id } = await queue.enqueueNow(fixture.db, "later", {});
    expect(await fixture.job(id)).toMatchObject({ status: "queued" });
  });
});

test("a handler can enqueue while the worker is stopping", async () => {
  const gate = createGate();
  const worker = createTestWorker(async ({ commit }) => {
    await gate.opened;
    await queue.enqueueNow(fixture.db, "later", {});
    await commit(async (tx) => {
      await queue.enqueue(tx, "later", {});
    });
  });
  await worker.start();
  await enqueue(1);
  await fixture.spy.next("job.started");
  const stopping = worker.stop();
  gate.open();
  await stopping;
  expect(await fixture.rows("select name, status from queue_jobs order by id")).toEqual([
    { name: "work", status: "done" },
    { name: "later", status: "queued" },
    { name: "later", status: "queued" },
  ]);
});

test("await using stops the worker at the end of the block", async () => {
  let id = "";
  {
    await using worker = createTestWorker(() => {});
    await worker.start();
    id = worker.id;
  }
  expect(fixture.spy.all("worker.stopped")).toMatchObject([{ workerId: id }]);
  await expectCleanShutdown();
});

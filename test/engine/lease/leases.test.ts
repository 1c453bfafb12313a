import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, isAttemptError } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../../support/events.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({ work: defineJob({ payload: z.object({}), lease: { seconds: 1 } }) }),
});
const withLongLease = createQueue({
  jobs: defineJobs({ work: defineJob({ payload: z.object({}) }) }),
});
type WorkHandler = HandlerFor<typeof queue, "work", Fixture["db"]>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (job_id bigint, attempt int)");
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

const createTestWorker = (work: WorkHandler, spy = fixture.spy, db = fixture.db, served = queue) =>
  createWorker({
    queue: served,
    db,
    pollInterval: { milliseconds: 50 },
    instrumentation: spy.listener,
    handlers: { work },
  });

test("lease renewals let a handler run for five lease durations without the job being retried", async () => {
  const gate = createGate();
  const otherSpy = createEventSpy();
  await using worker = createTestWorker(() => gate.opened);
  await using other = createTestWorker(() => {}, otherSpy);
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "work", {});
  await fixture.spy.next("job.started");
  await other.start();
  const startedAt = performance.now();
  await waitUntil("five lease durations have passed", () => performance.now() - startedAt > 5_000);
  gate.open();
  await fixture.spy.next("job.done");
  expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1, leaseVersion: 1 });
  expect(otherSpy.all("job.claimed")).toEqual([]);
});

test("a worker that cannot renew aborts its handler before another worker takes over, and cannot commit", async () => {
  const proxy = await createTcpProxy(fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  const errors: unknown[] = [];
  let abortedAt = 0;
  const partitionedWorker = createTestWorker(
    async ({ job, signal, commit }) => {
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
      abortedAt = Date.now();
      expect(isAttemptError(signal.reason, "LEASE_LOST")).toBe(true);
      await commit(async (tx) => {
        await tx.execute(sql`insert into effects values (${job.id}, ${job.attempt})`);
      }).catch((error: unknown) => errors.push(error));
    },
    fixture.spy,
    drizzle(pool),
  );
  await partitionedWorker.start();
  const { id } = await queue.enqueueNow(fixture.db, "work", {});
  await fixture.spy.next("leases.renewed");
  // Renewals fall back to the main connection, so only the pool, which commits, stays reachable.
  proxy.intercept((_chunk, _direction, each) => (each.isDedicated() ? "drop" : "pass"));
  const otherSpy = createEventSpy();
  await using other = createTestWorker(async ({ job, commit }) => {
    await commit(async (tx) => {
      await tx.execute(sql`insert into effects values (${job.id}, ${job.attempt})`);
    });
  }, otherSpy);
  await other.start();

  expect(await fixture.spy.next("lease.lost")).toMatchObject({ jobId: id, noticedBy: "deadline" });
  await waitUntil("the late commit is rejected", () => errors.length === 1);
  expect(isAttemptError(errors[0], "LEASE_LOST")).toBe(true);
  proxy.intercept(undefined);
  for (const each of proxy.connections) if (each.isDedicated()) each.cut();
  // Either worker may claim the job again. Both cases count as a new attempt.
  await partitionedWorker.stop({ gracePeriod: { seconds: 0 } });
  await waitUntil("the job is done", async () => (await fixture.job(id))?.status === "done");
  const job = await fixture.job(id);
  expect(job?.startedMs).toBeGreaterThanOrEqual(abortedAt - 50);
  expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: job?.attempts }]);
  await pool.end();
  await proxy.close();
});

test("a job that finishes during a database outage longer than its lease completes without a rerun", async () => {
  const proxy = await createTcpProxy(fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  const gate = createGate();
  // The handler ignores its abort signal, as most handlers do.
  const worker = createTestWorker(() => gate.opened, fixture.spy, drizzle(pool));
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "work", {}, { maxAttempts: 1 });
  await fixture.spy.next("job.started");
  proxy.refuse();
  proxy.cut();
  await fixture.spy.next("lease.lost");
  gate.open();
  await waitUntil("the lease has expired on the server", async () => {
    const [job] = await fixture.rows("select from queue_jobs where lease_until < now()");
    return job !== undefined;
  });
  proxy.resume();
  await fixture.spy.next("job.done");
  expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1, leaseVersion: 1 });
  expect(fixture.spy.all("lease.lost")).toHaveLength(1);
  await worker.stop();
  await pool.end();
  await proxy.close();
});

test.each([
  ["after the server has executed it", "toClient", 1],
  ["before it reaches the server", "toServer", 2],
] as const)(
  "writes exactly once if the connection drops during COMMIT, %s",
  async (_, direction, attempts) => {
    const proxy = await createTcpProxy(fixture.url);
    const pool = new pg.Pool({ connectionString: proxy.url });
    let isArmed = true;
    let committing: number | undefined;
    proxy.intercept((chunk, chunkDirection, connection) => {
      if (!isArmed) return "pass";
      if (chunkDirection === "toServer" && /\bcommit\b/i.test(chunk.toString("latin1")))
        committing = connection.id;
      if (connection.id !== committing || chunkDirection !== direction) return "pass";
      isArmed = false;
      connection.cut();
      return "drop";
    });
    const errors: unknown[] = [];
    const worker = createTestWorker(
      async ({ job, commit }) => {
        await commit(async (tx) => {
          await tx.execute(sql`insert into effects values (${job.id}, ${job.attempt})`);
        }).catch((error: unknown) => {
          errors.push(error);
          throw error;
        });
      },
      fixture.spy,
      drizzle(pool),
      withLongLease,
    );
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "work", {});
    if (attempts === 2) {
      await fixture.spy.next("attempt.errored");
      await fixture.rows("update queue_jobs set available_at = now()");
    }
    await fixture.spy.next("job.done");
    await worker.stop();

    expect(isArmed).toBe(false);
    expect(errors).toHaveLength(attempts - 1);
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts });
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: attempts }]);
    await pool.end();
    await proxy.close();
  },
);

import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { isAttemptError } from "drizzle-queue";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import type { Fixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import {
  type CommitHandlers,
  createCommitWorker,
  effects,
  openCommitFixture,
  queue,
  shortLeaseQueue,
} from "./commit-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openCommitFixture();
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

const createTestWorker = (handlers: CommitHandlers, db = fixture.db) =>
  createCommitWorker(fixture, handlers, db);
const createShortLeaseWorker = (handlers: CommitHandlers) =>
  createCommitWorker(fixture, handlers, fixture.db, shortLeaseQueue);

describe("commit", () => {
  test("writes the app's rows, enqueued jobs, idempotency key and job completion in one transaction", async () => {
    await using worker = createTestWorker({
      report: async ({ payload, job, commit }) => {
        await commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
          await queue.enqueue(tx, "email", { reportId: payload.reportId });
        });
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });

    await fixture.spy.next("job.done");

    const written = await fixture.rows<{ what: string; transaction: string }>(
      `select 'effect' as what, xmin::text as transaction from effects where job_id = $1
       union all select name || ' ' || status, xmin::text from queue_jobs
       union all select 'key ' || idempotency_key, xmin::text from queue_processed_keys where job_id = $1
       order by 1`,
      [id],
    );
    expect(written.map(({ what }) => what)).toEqual([
      "effect",
      "email queued",
      "key r1",
      "report done",
    ]);
    expect(new Set(written.map(({ transaction }) => transaction)).size).toBe(1);
  });

  test("executes an unawaited query returned by the callback in the same transaction", async () => {
    await using worker = createTestWorker({
      report: ({ job, commit }) =>
        commit((tx) => tx.insert(effects).values({ jobId: job.id, attempt: job.attempt })),
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });

    await fixture.spy.next("job.done");

    expect(
      await fixture.rows(
        `select effects.xmin::text = queue_jobs.xmin::text as together, result
         from effects join queue_jobs on queue_jobs.id = job_id where job_id = $1`,
        [id],
      ),
    ).toEqual([{ together: true, result: null }]);
  });

  test("rolls back if the callback throws, and the next attempt can succeed", async () => {
    await using worker = createTestWorker({
      report: async ({ payload, job, commit }) => {
        await commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
          await queue.enqueue(tx, "email", { reportId: payload.reportId });
          if (job.attempt === 1) throw new Error("half-way");
        });
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });

    await fixture.spy.next("attempt.errored");
    await fixture.spy.next("job.done");

    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 2 }]);
    expect(await fixture.rows("select name from queue_jobs where id <> $1", [id])).toHaveLength(1);
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 2 });
  });

  test("can be called again in the same attempt after the callback threw", async () => {
    await using worker = createTestWorker({
      report: async ({ job, commit }) => {
        const failing = commit(() => {
          throw new Error("not this time");
        });
        await expect(failing).rejects.toThrow("not this time");
        await commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
        });
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await fixture.spy.next("job.done");
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 1 }]);
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1, errors: [] });
    expect(fixture.spy.all("handler.errored_after_commit")).toEqual([]);
  });

  test("throws COMMITTED_TWICE on a second call and keeps the first commit", async () => {
    const errors: unknown[] = [];
    await using worker = createTestWorker({
      report: async ({ job, commit }) => {
        const insert = async (tx: Parameters<Parameters<typeof commit>[0]>[0]) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
        };
        await commit(insert);
        await commit(insert).catch((error: unknown) => errors.push(error));
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await fixture.spy.next("job.done");
    expect(errors.map((error) => isAttemptError(error, "COMMITTED_TWICE"))).toEqual([true]);
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 1 }]);
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1 });
  });

  test("keeps the job done and reports the error if the handler throws after committing", async () => {
    await using worker = createTestWorker({
      report: async ({ job, commit }) => {
        await commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
        });
        throw new Error("too late");
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await fixture.spy.next("job.done");
    expect(await fixture.spy.next("handler.errored_after_commit")).toMatchObject({
      jobId: id,
      error: { message: "too late" },
    });
    expect(fixture.spy.all("attempt.errored")).toEqual([]);
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1, errors: [] });
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 1 }]);
  });

  test("rolls back with LEASE_LOST if another worker has claimed the job", async () => {
    const errors: unknown[] = [];
    await using worker = createShortLeaseWorker({
      report: async ({ job, commit }) => {
        if (job.attempt > 1) return;
        const committing = commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
          await fixture.rows(
            "update queue_jobs set lease_version = lease_version + 1 where id = $1",
            [job.id],
          );
        });
        await committing.catch((error: unknown) => errors.push(error));
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await waitUntil("the commit is rejected", () => errors.length === 1);
    expect(isAttemptError(errors[0], "LEASE_LOST")).toBe(true);
    expect(await fixture.rows("select * from effects")).toEqual([]);
    expect(await fixture.rows("select * from queue_processed_keys")).toEqual([]);
    expect(await fixture.job(id)).toMatchObject({ status: "running", leaseVersion: 2 });
    // No worker owns the new lease version, so the lease expires and the job is claimed again.
    await fixture.spy.next("job.done");
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 2, leaseVersion: 3 });
  });

  test("keeps renewing the lease while a long commit runs", async () => {
    await using worker = createShortLeaseWorker({
      report: async ({ job, commit }) => {
        await commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
          const startedAt = performance.now();
          // Keep sending queries, because the transaction must not be idle for longer than the
          // lease.
          await waitUntil("two lease durations have passed", async () => {
            await tx.execute(sql`select 1`);
            return performance.now() - startedAt > 1_200;
          });
        });
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await fixture.spy.next("job.done");
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1, leaseVersion: 1 });
    expect(fixture.spy.all("lease.lost")).toEqual([]);
  });

  test("works when the app's pool has a single connection", async () => {
    const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
    await using worker = createTestWorker(
      {
        report: async ({ payload, job, commit }) => {
          await commit(async (tx) => {
            await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
            await queue.enqueue(tx, "email", { reportId: payload.reportId });
          });
        },
      },
      drizzle(pool),
    );
    await worker.start();
    await fixture.db.transaction((tx) =>
      queue.enqueueMany(
        tx,
        Array.from({ length: 25 }, (_, n) => ({
          name: "report" as const,
          payload: { reportId: `r${n}` },
        })),
      ),
    );
    await waitUntil("all jobs are done", () => fixture.spy.all("job.done").length === 25);
    expect(
      await fixture.rows(
        "select count(distinct job_id)::int as jobs, count(*)::int as effects from effects",
      ),
    ).toEqual([{ jobs: 25, effects: 25 }]);
    await worker.stop();
    await pool.end();
  });

  test("retries the job without crashing if the connection dies mid-transaction", async () => {
    await using worker = createTestWorker({
      report: async ({ job, commit }) => {
        await commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
          if (job.attempt > 1) return;
          const { rows } = await tx.execute<{ pid: number }>(sql`select pg_backend_pid() as pid`);
          await fixture.rows("select pg_terminate_backend($1, 5000)", [rows[0]?.pid]);
        });
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await fixture.spy.next("job.done");
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 2 });
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 2 }]);
  });
});

describe("commit with a result", () => {
  test("stores and returns the callback's return value", async () => {
    const results: unknown[] = [];
    await using worker = createTestWorker({
      measure: async ({ commit }) => {
        const result = await commit(() => ({ pages: 12 }));
        results.push(result);
        return result;
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "measure", {});
    await fixture.spy.next("job.done");
    expect(results).toEqual([{ pages: 12 }]);
    expect(await fixture.job(id)).toMatchObject({ status: "done", result: { pages: 12 } });
  });

  test("rolls back and fails the attempt if the result does not match its schema", async () => {
    await using worker = createTestWorker({
      measure: ({ job, commit }) =>
        commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
          return { pages: 1.5 };
        }),
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "measure", {});
    await fixture.spy.next("job.failed");
    const job = await fixture.job(id);
    expect(job).toMatchObject({ status: "failed", attempts: 2, result: null });
    expect(job?.errors.map(({ code }) => code)).toEqual(["RESULT_INVALID", "RESULT_INVALID"]);
    expect(await fixture.rows("select * from effects")).toEqual([]);
  });
});

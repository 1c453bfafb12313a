import { isAttemptError } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { admin, insertJobsSql, queue } from "../fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

async function insert(status: Parameters<typeof insertJobsSql>[0], count = 1): Promise<number[]> {
  const rows = await fixture.rows<{ id: number }>(insertJobsSql(status), [count]);
  return rows.map(({ id }) => id);
}

/** Locks the job's row in a separate transaction. Returns a function that releases the lock. */
async function lock(id: number): Promise<() => Promise<void>> {
  const client = await fixture.pool.connect();
  await client.query("begin");
  await client.query("select from queue_jobs where id = $1 for no key update", [id]);
  return async () => {
    await client.query("rollback");
    client.release();
  };
}

describe("admin.cancel", () => {
  test("cancels a queued job immediately", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "watched", {}, { delay: { minutes: 1 } });
    expect(await admin.cancel(fixture.db, id)).toBe("cancelled");
    expect(await admin.getJob(fixture.db, id)).toMatchObject({
      status: "cancelled",
      finishedAt: expect.any(Date),
      cancelRequestedAt: expect.any(Date),
    });
    expect(await admin.cancel(fixture.db, id)).toBe("ended");
  });

  test("aborts the handler of a running job, and does not retry the job", async () => {
    const reasons: unknown[] = [];
    await using worker = createWorker({
      queue,
      db: fixture.db,
      only: ["watched"],
      instrumentation: fixture.spy.listener,
      handlers: {
        watched: async ({ signal }) => {
          await new Promise((resolve) => signal.addEventListener("abort", resolve));
          reasons.push(signal.reason);
          throw new Error("what an aborted request throws");
        },
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "watched", {});
    await fixture.spy.next("job.started");
    await fixture.db.transaction(async (tx) => {
      expect(await admin.cancel(tx, id)).toBe("requested");
      expect(await admin.cancel(tx, id)).toBe("requested");
    });
    await fixture.spy.next("job.cancelled");
    expect(reasons.map((reason) => isAttemptError(reason, "JOB_CANCELLED"))).toEqual([true]);
    expect(await admin.getJob(fixture.db, id)).toMatchObject({ status: "cancelled", attempts: 1 });
  });

  test("cancels a job with an expired lease immediately, and fences off its former worker", async () => {
    const [id = 0] = await insert("running");
    await fixture.rows(
      "update queue_jobs set lease_until = now() - interval '1 s', lease_version = 4",
    );
    expect(await admin.cancel(fixture.db, id)).toBe("cancelled");
    expect(await fixture.job(id)).toMatchObject({ status: "cancelled", leaseVersion: 5 });
  });

  test.each(["done", "failed", "cancelled"] as const)(
    "does not change a job that is already %s",
    async (status) => {
      const [id = 0] = await insert(status);
      const before = await admin.getJob(fixture.db, id);
      expect(await admin.cancel(fixture.db, id)).toBe("ended");
      expect(await admin.getJob(fixture.db, id)).toEqual(before);
    },
  );

  test("returns 'missing' for an unknown job id", async () => {
    expect(await admin.cancel(fixture.db, 4_711)).toBe("missing");
  });

  test("commits or rolls back with the caller's transaction", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "watched", {}, { delay: { minutes: 1 } });
    let answer = "";
    const cancelled = fixture.db.transaction(async (tx) => {
      answer = await admin.cancel(tx, id);
      tx.rollback();
    });
    await expect(cancelled).rejects.toThrow("Rollback");
    expect(answer).toBe("cancelled");
    expect(await fixture.job(id)).toMatchObject({ status: "queued" });
    await fixture.db.transaction((tx) => admin.cancel(tx, id));
    expect(await fixture.job(id)).toMatchObject({ status: "cancelled" });
  });
});

describe("cancelling a job whose row is locked", () => {
  test("returns 'busy' for the locked job, and cancels the other jobs", async () => {
    const [first = 0, locked = 0, last = 0] = await insert("queued", 3);
    const unlock = await lock(locked);
    const answers = await admin.cancelMany(fixture.db, [last, locked, first, 4_711]);
    await unlock();
    expect(answers).toEqual([
      { id: last, answer: "cancelled" },
      { id: locked, answer: "busy" },
      { id: first, answer: "cancelled" },
      { id: 4_711, answer: "missing" },
    ]);
    expect(await fixture.job(locked)).toMatchObject({ status: "queued" });
  });

  test("cancels the job if the lock is released quickly", async () => {
    const [id = 0] = await insert("queued");
    const unlock = await lock(id);
    const answer = admin.cancel(fixture.db, id);
    await unlock();
    expect(await answer).toBe("cancelled");
  });

  test("cancels the job despite the KEY SHARE lock that a foreign key takes", async () => {
    const [id = 0] = await insert("queued");
    const client = await fixture.pool.connect();
    await client.query("begin");
    await client.query("select from queue_jobs where id = $1 for key share", [id]);
    const answer = await admin.cancel(fixture.db, id);
    await client.query("rollback");
    client.release();
    expect(answer).toBe("cancelled");
  });
});

test("when cancel races with workers, its result matches each job's final state and no job runs twice", async () => {
  const runCounts = new Map<number, number>();
  const gate = createGate();
  const workers = [1, 2].map(() =>
    createWorker({
      queue,
      db: fixture.db,
      only: ["letter"],
      instrumentation: fixture.spy.listener,
      handlers: {
        letter: async ({ job }) => {
          runCounts.set(job.id, (runCounts.get(job.id) ?? 0) + 1);
          await gate.opened;
        },
      },
    }),
  );
  const items = Array.from({ length: 1_000 }, () => ({ name: "letter" as const, payload: {} }));
  const jobs = await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
  await Promise.all(workers.map((worker) => worker.start()));
  const { jobId: first } = await fixture.spy.next("job.started");
  // Cancel one running and one queued job, then all the others while the workers claim them.
  const early = [first, jobs.at(-1)?.id ?? 0];
  const answers = new Map<number, string>();
  const cancel = async (id: number) => answers.set(id, await admin.cancel(fixture.db, id));
  for (const id of early) await cancel(id);
  expect(early.map((id) => answers.get(id))).toEqual(["requested", "cancelled"]);
  gate.open();
  await Promise.all(jobs.filter(({ id }) => !early.includes(id)).map(({ id }) => cancel(id)));

  const unfinishedJobs = () => fixture.rows("select id from queue_jobs where finished_at is null");
  await expect.poll(unfinishedJobs).toEqual([]);
  await Promise.all(workers.map((worker) => worker.stop()));
  const rows = await fixture.rows<{ id: string; status: string }>(
    "select id, status from queue_jobs",
  );
  for (const { id, status } of rows) {
    const cancelResult = answers.get(Number(id));
    const runs = runCounts.get(Number(id)) ?? 0;
    const allowed = {
      cancelled: status === "cancelled" && runs === 0,
      requested: runs === 1,
      ended: status === "done" && runs === 1,
      busy: status === "done" && runs === 1,
    };
    expect({
      id,
      cancelResult,
      status,
      runs,
      isAllowed: allowed[cancelResult as keyof typeof allowed],
    }).toMatchObject({
      isAllowed: true,
    });
  }
});

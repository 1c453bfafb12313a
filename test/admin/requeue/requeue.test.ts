import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { admin, insertJobsSql, queue } from "../fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

async function insert(status: Parameters<typeof insertJobsSql>[0]): Promise<number> {
  const [row] = await fixture.rows<{ id: number }>(insertJobsSql(status), [1]);
  return row?.id ?? 0;
}

/** The worker polls so rarely that only a notification can wake it. */
const createReportWorker = (handler: () => Promise<void>) =>
  createWorker({
    queue,
    db: fixture.db,
    only: ["report"],
    pollInterval: { minutes: 1 },
    instrumentation: fixture.spy.listener,
    handlers: { report: handler },
  });

describe("admin.requeue", () => {
  test("resets a failed job's attempts, and keeps its errors and idempotency key", async () => {
    let fails = true;
    await using worker = createReportWorker(async () => {
      if (fails) throw new Error("no luck");
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: 1 });
    await fixture.spy.next("job.failed");
    const failed = await admin.getJob(fixture.db, id);
    expect(failed).toMatchObject({ status: "failed", attempts: 2 });
    expect(failed?.errors.map(({ attempt, message }) => [attempt, message])).toEqual([
      [1, "no luck"],
      [2, "no luck"],
    ]);

    fails = false;
    expect(await admin.requeue(fixture.db, id)).toBe("requeued");
    expect(await fixture.spy.next("job.done")).toMatchObject({
      jobId: id,
      attempt: 1,
      leaseVersion: 3,
    });
    expect(await admin.getJob(fixture.db, id)).toMatchObject({
      status: "done",
      attempts: 1,
      idempotencyKey: "report 1",
      errors: failed?.errors ?? [],
    });
    expect(await queue.enqueueNow(fixture.db, "report", { reportId: 1 })).toMatchObject({
      id,
      created: false,
    });
  });

  test("wakes an idle worker when the transaction commits", async () => {
    const id = await insert("cancelled");
    await fixture.rows("update queue_jobs set name = 'report', payload = '{\"reportId\": 1}'");
    await using worker = createReportWorker(async () => {});
    await worker.start();
    await expect
      .poll(() => fixture.rows("select from queue_workers where waiting"))
      .toHaveLength(1);
    await fixture.db.transaction(async (tx) => {
      expect(await admin.requeue(tx, id)).toBe("requeued");
      expect(fixture.spy.all("job.started")).toEqual([]);
    });
    await fixture.spy.next("job.done");
  });

  test("resets a job's attempt count and timestamps, but not its fencing token (lease_version)", async () => {
    const id = await insert("failed");
    await fixture.rows(
      `update queue_jobs set lease_version = 7, expired_leases = 3, locked_by = 'host:1:a', started_at = now(),
        cancel_requested_at = now(), available_at = now() - interval '1 day'`,
    );
    const before = Date.now();
    expect(await admin.requeue(fixture.db, id)).toBe("requeued");
    const job = await admin.getJob(fixture.db, id);
    expect(job).toMatchObject({
      status: "queued",
      attempts: 0,
      expiredLeases: 0,
      lockedBy: null,
      startedAt: null,
      finishedAt: null,
      leaseUntil: null,
      cancelRequestedAt: null,
    });
    expect(Number(job?.availableAt)).toBeGreaterThan(before - 10_000);
    expect(await fixture.job(id)).toMatchObject({ leaseVersion: 7 });
  });

  test.each([
    ["queued", "open"],
    ["running", "open"],
    ["done", "done"],
  ] as const)("does not change a %s job, and returns %s", async (status, answer) => {
    const id = await insert(status);
    const before = await admin.getJob(fixture.db, id);
    expect(await admin.requeue(fixture.db, id)).toBe(answer);
    expect(await admin.getJob(fixture.db, id)).toEqual(before);
  });

  test("requeues the other jobs if one is locked or missing", async () => {
    const [locked, free] = [await insert("failed"), await insert("failed")];
    const client = await fixture.pool.connect();
    await client.query("begin");
    await client.query("select from queue_jobs where id = $1 for update", [locked]);
    const answers = await admin.requeueMany(fixture.db, [4_711, locked, free]);
    await client.query("rollback");
    client.release();
    expect(answers).toEqual([
      { id: 4_711, answer: "missing" },
      { id: locked, answer: "busy" },
      { id: free, answer: "requeued" },
    ]);
  });

  test("requeues each job once if two calls race", async () => {
    const ids = await Promise.all(Array.from({ length: 50 }, () => insert("failed")));
    const [one, other] = await Promise.all([
      admin.requeueMany(fixture.db, ids),
      admin.requeueMany(fixture.db, ids.toReversed()),
    ]);
    const both = [...one, ...other].map(({ answer }) => answer);
    expect(both.filter((answer) => answer === "requeued")).toHaveLength(50);
    expect(both.filter((answer) => answer === "open")).toHaveLength(50);
  });

  test("returns results in the order of the given ids, even if it needs several SQL statements", async () => {
    const rows = await fixture.rows<{ id: number }>(insertJobsSql("failed"), [2_500]);
    const ids = rows.map(({ id }) => id).toReversed();
    const answers = await admin.requeueMany(fixture.db, ids);
    expect(answers).toEqual(ids.map((id) => ({ id, answer: "requeued" })));
    expect(await fixture.rows("select from queue_jobs where status = 'queued'")).toHaveLength(
      2_500,
    );
  });
});

import { createAdmin } from "drizzle-queue/admin";
import type { DrainResult } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { NEVER_MS } from "../support/timing.js";
import { createTestDrain, EMPTY_RESULT, handlerLog, handlers, queue } from "./fixture.js";

const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  handlerLog.length = 0;
  await fixture.clear();
});
afterAll(() => fixture.close());

const msUntilDue = ({ nextDueAt }: { readonly nextDueAt: Date | null }): number =>
  (nextDueAt?.getTime() ?? Number.NaN) - Date.now();

describe("a drain call", () => {
  test("runs due jobs and the jobs that they enqueue, then stops", async () => {
    await queue.enqueueNow(fixture.db, "chain", { n: 3 });
    const drain = createTestDrain(fixture);
    expect(await drain.now()).toEqual({ ...EMPTY_RESULT, done: 4 });
    expect(handlerLog).toEqual(["chain 3", "chain 2", "chain 1", "chain 0"]);
    expect(await drain.now()).toEqual(EMPTY_RESULT);
    expect(fixture.spy.all("worker.started")).toHaveLength(1);
  });

  test("runs each job once and returns counts by outcome", async () => {
    for (const does of ["error", "fail", "snooze"] as const)
      await queue.enqueueNow(fixture.db, "odd", { does });
    const result = await createTestDrain(fixture).now();
    expect(result).toMatchObject({ done: 0, failed: 1, retrying: 1, cutOff: 0 });
    // The retry is due in about an hour, and the snoozed job in two.
    expect(msUntilDue(result)).toBeGreaterThan(2_000_000);
    expect(msUntilDue(result)).toBeLessThan(6_000_000);
  });

  test("retries a job in the same call if its backoff is short", async () => {
    await queue.enqueueNow(fixture.db, "flaky", {});
    expect(await createTestDrain(fixture).now()).toEqual({ ...EMPTY_RESULT, done: 1, retrying: 2 });
  });

  test("returns when its only running job is cancelled", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "endless", {});
    const call = createTestDrain(fixture).now();
    await fixture.spy.next("job.started");
    await admin.cancel(fixture.db, id);
    expect(await call).toEqual(EMPTY_RESULT);
    expect(await fixture.job(id)).toMatchObject({ status: "cancelled" });
  });

  test("runs jobs with the same ordering key in order", async () => {
    for (let n = 0; n < 5; n += 1) await queue.enqueueNow(fixture.db, "ordered", { n });
    expect(await createTestDrain(fixture).now()).toEqual({ ...EMPTY_RESULT, done: 5 });
    expect(handlerLog).toEqual([0, 1, 2, 3, 4].map((n) => `ordered ${n}`));
  });

  test("respects a queue's rate limit", async () => {
    for (let n = 0; n < 5; n += 1) await queue.enqueueNow(fixture.db, "limited", { n });
    expect(await createTestDrain(fixture).now()).toEqual({ ...EMPTY_RESULT, done: 5 });
    const rows = await fixture.rows<{ ms: number }>(
      "select (extract(epoch from max(started_at) - min(started_at)) * 1000)::float8 as ms from queue_jobs",
    );
    expect(rows[0]?.ms).toBeGreaterThanOrEqual(1_000);
  });

  test("runs a durable function and its child jobs to completion", async () => {
    await queue.enqueueNow(fixture.db, "parent", { n: 4 });
    expect(await createTestDrain(fixture).now()).toEqual({ ...EMPTY_RESULT, done: 5 });
    expect(handlerLog).toEqual(["note 0", "note 1", "note 2", "note 3", "parent"]);
  });

  test("resumes a waiting job once its message has been sent", async () => {
    await queue.enqueueNow(fixture.db, "asking", {});
    const drain = createTestDrain(fixture);
    expect(await drain.now()).toEqual(EMPTY_RESULT);
    await fixture.db.transaction((tx) => queue.send(tx, "approved", "a", { by: "ben" }));
    expect(await drain.now()).toEqual({ ...EMPTY_RESULT, done: 1 });
    expect(handlerLog).toEqual(["approved by ben"]);
  });

  test("recovers a job whose worker has died", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "note", {});
    const drain = createTestDrain(fixture);
    await fixture.rows(
      "update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'dead', lease_until = now() + interval '1 hour'",
    );
    const result = await drain.now();
    expect(result.done).toBe(0);
    expect(msUntilDue(result) / 3_600_000).toBeCloseTo(1, 1);
    await fixture.rows("update queue_jobs set lease_until = now()");
    await expect.poll(async () => (await drain.now()).done).toBe(1);
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 2 });
  });

  test("skips a paused queue and excludes it from nextDueAt", async () => {
    await queue.enqueueNow(fixture.db, "note", {});
    await admin.pauseQueue(fixture.db, "default");
    expect(await createTestDrain(fixture).now()).toEqual(EMPTY_RESULT);
    await admin.resumeQueue(fixture.db, "default");
    expect((await createTestDrain(fixture).now()).done).toBe(1);
  });

  test("runs just the jobs listed in the `only` option", async () => {
    await queue.enqueueNow(fixture.db, "note", {});
    await queue.enqueueNow(fixture.db, "limited", {});
    const drain = createTestDrain(fixture, { only: ["limited"] });
    expect(await drain.now()).toEqual({ ...EMPTY_RESULT, done: 1 });
    expect(handlerLog).toEqual(["limited 0"]);
  });
});

describe("maintenance during a drain", () => {
  test("prunes old rows on the first call in a process", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
       select 'default', 'note', '{}', 'done', 'done', now() - interval '8 days' from generate_series(1, 2000)`,
    );
    expect(
      await createTestDrain(fixture, { maxDuration: { milliseconds: NEVER_MS } }).now(),
    ).toEqual(EMPTY_RESULT);
    expect(await fixture.rows("select id from queue_jobs")).toEqual([]);
  });

  test("unblocks an ordering key whose first job was deleted manually", async () => {
    const { id } = await queue.enqueueNow(
      fixture.db,
      "ordered",
      { n: 1 },
      { delay: { minutes: 1 } },
    );
    await queue.enqueueNow(fixture.db, "ordered", { n: 2 });
    await fixture.rows("delete from queue_jobs where id = $1", [id]);
    expect(await createTestDrain(fixture).now()).toEqual({ ...EMPTY_RESULT, done: 1 });
    expect(handlerLog).toEqual(["ordered 2"]);
  });

  test("wakes a parent whose child job was deleted manually", async () => {
    await queue.enqueueNow(fixture.db, "parent", { n: 1 });
    await createTestDrain(fixture, { only: ["parent"] }).now();
    await fixture.rows("delete from queue_jobs where name = 'note'");
    // The deleted child counts as unsuccessful, and the parent does not catch the error.
    expect(await createTestDrain(fixture).now()).toEqual({ ...EMPTY_RESULT, failed: 1 });
  });
});

describe("due jobs that cannot start", () => {
  /**
   * True if the drain ran no jobs and `nextDueAt` is between 20 seconds and about 5 minutes away.
   */
  const hasBackedOff = (result: DrainResult): boolean =>
    result.done + result.cutOff === 0 &&
    msUntilDue(result) > 20_000 &&
    msUntilDue(result) < 310_000;

  test("the drain postpones nextDueAt if the job's row is locked", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "note", {});
    await fixture.db.transaction(async (tx) => {
      await tx.execute(`select from queue_jobs where id = ${id} for update`);
      expect(
        await createTestDrain(fixture, { maxDuration: { milliseconds: NEVER_MS } }).now(),
      ).toSatisfy(hasBackedOff);
    });
  });

  test("the drain postpones nextDueAt if it cannot parse the job's payload", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload) values ('default', 'note', '{"n":"one"}')`,
    );
    expect(await createTestDrain(fixture).now()).toSatisfy(hasBackedOff);
    expect(fixture.spy.all("job.unreadable")).toHaveLength(1);
  });

  test("the drain postpones nextDueAt if other workers have reached the queue's concurrency limit", async () => {
    const limited = { queue: { ...queue, limits: { limited: { running: 1 } } } };
    const gate = createGate();
    const worker = createWorker({
      ...limited,
      db: fixture.db,
      only: ["limited"],
      handlers: { ...handlers, limited: () => gate.opened },
      instrumentation: fixture.spy.listener,
    });
    await queue.enqueueNow(fixture.db, "limited", {});
    await worker.start();
    await fixture.spy.next("job.started");
    await queue.enqueueNow(fixture.db, "limited", {});
    expect(await createTestDrain(fixture, limited).now()).toSatisfy(hasBackedOff);
    gate.open();
    await worker.stop();
  });
});

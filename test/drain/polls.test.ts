import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { NEVER_MS, setTiming } from "../support/timing.js";
import { createTestDrain, handlers, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  vi.restoreAllMocks();
  await fixture.clear();
});
afterAll(() => fixture.close());

/** Starts a call whose only job runs until `finish`, and records its polls and claims. */
async function startLongJob() {
  const pool = new pg.Pool({ connectionString: fixture.url });
  onTestFinished(() => pool.end());
  const gate = createGate();
  const statements: string[] = [];
  const drain = createTestDrain(
    { db: drizzle(pool), spy: fixture.spy },
    {
      only: ["note", "chain", "ordered", "endless"],
      maxDuration: { minutes: 1 },
      handlers: { ...handlers, endless: () => gate.opened },
      addInstrumentation: {
        event() {},
        claimTimed: ({ statement }) => void statements.push(statement),
      },
    },
  );
  await queue.enqueueNow(fixture.db, "endless", {});
  const started = fixture.spy.next("job.started");
  const call = drain.now();
  await started;
  const finish = () => {
    gate.open();
    return call;
  };
  return { drain, statements, finish };
}

test("while a job runs, a drain looks for others at most once a second", async () => {
  const startedAtMs = performance.now();
  const { statements, finish } = await startLongJob();
  await sleep(1_500);
  await finish();
  const [claim, ...polls] = statements;
  expect(claim).toBe("claim_by_id");
  expect(polls.length).toBeLessThanOrEqual((performance.now() - startedAtMs) / 1_000);
});

test("a call that joins claims its job without waiting for a poll", async () => {
  const { drain, statements, finish } = await startLongJob();
  const { id } = await queue.enqueueNow(fixture.db, "note", {});
  statements.length = 0;
  const joined = drain.now();
  await fixture.spy.next("job.done");
  expect(statements[0]).not.toBe("poll");
  expect(await fixture.job(id)).toMatchObject({ status: "done" });
  await Promise.all([finish(), joined]);
});

test("a job that another has enqueued does not wait for a poll", async () => {
  setTiming({ drainPollMs: NEVER_MS });
  const { drain, finish } = await startLongJob();
  await queue.enqueueNow(fixture.db, "chain", { n: 3 });
  const joined = drain.now();
  await expect.poll(() => fixture.spy.all("job.done")).toHaveLength(4);
  await Promise.all([finish(), joined]);
});

test("a job whose predecessor has ended during its enqueue does not wait for a poll", async () => {
  setTiming({ drainPollMs: NEVER_MS });
  const { finish } = await startLongJob();
  await fixture.db.transaction(async (tx) => {
    const first = await queue.enqueue(tx, "ordered", { n: 1 });
    await queue.enqueue(tx, "ordered", { n: 2 });
    await tx.execute(`delete from queue_jobs where id = ${first.id}`);
  });
  await expect.poll(() => fixture.spy.all("job.done")).toHaveLength(1);
  await finish();
});

test("the first claim is not by id if a delayed job is due before the first poll", async () => {
  await queue.enqueueNow(fixture.db, "note", {}, { delay: { milliseconds: 1_900 } });
  const { statements, finish } = await startLongJob();
  expect(statements[0]).toBe("scan");
  await finish();
});

test("the first claim takes a schedule's job, which the check has not seen", async () => {
  const claimed: number[] = [];
  const drain = createTestDrain(fixture, {
    only: ["note"],
    schedules: { yearly: { job: "note", cron: "0 0 1 1 *", payload: {} } },
    handlers: { ...handlers, note: () => void claimed.push(fixture.spy.all("job.claimed").length) },
  });
  await drain.now();
  const past = "now() - interval '400 days'";
  await fixture.rows(`update queue_schedules set last_due_at = ${past}, next_due_at = ${past}`);
  await queue.enqueueNow(fixture.db, "note", {});
  await drain.now();
  expect(claimed).toEqual([2, 2]);
});

import { sql } from "drizzle-orm";
import type { ClaimTiming, QueueEvent, TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { queueLimits } from "drizzle-queue/schema";
import { drainJobs } from "drizzle-queue/testing";
import { type CommitOptions, createWorker, type IsolationLevel } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../../../support/fixture.js";
import { DAY, handlers, queue, timeout } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const INVOICE = { id: "INV-7", vat: 7 };
const maxDuration = { minutes: 1 };

function createLevelRecorder() {
  const levels: unknown[] = [];
  const record = async (tx: TxOf<typeof db>): Promise<void> => {
    const { rows } = await tx.execute<{ level: string }>(
      sql`select current_setting('transaction_isolation') as level`,
    );
    levels.push(rows[0]?.level);
  };
  return { levels, record };
}

test.for<IsolationLevel>(["read uncommitted", "read committed", "repeatable read", "serializable"])(
  "a step and a job commit at %s",
  async (isolationLevel) => {
    const { levels, record } = createLevelRecorder();
    const options: CommitOptions = { isolationLevel };
    await queue.enqueueNow(db, "mail", 7);
    await drainJobs({
      queue,
      db,
      timeout,
      handlers: {
        ...handlers,
        async mail({ step, commit }) {
          await step.commit("first", record, options);
          await commit(record, options);
        },
      },
    });
    // PostgreSQL has no dirty reads.
    const level = isolationLevel === "read uncommitted" ? "read committed" : isolationLevel;
    expect(levels).toEqual([level, level]);
  },
);

test("a batch commits at its own isolation level", async () => {
  const { levels, record } = createLevelRecorder();
  await queue.enqueueNow(db, "mail", 7);
  await drainJobs({
    queue,
    db,
    timeout,
    isolationLevel: "repeatable read",
    handlers: {
      ...handlers,
      mail: {
        batch: { max: 10 },
        run: ({ commit }) => commit(record, { isolationLevel: "serializable" }),
      },
    },
  });
  expect(levels).toEqual(["serializable"]);
});

const STATEMENTS: readonly ClaimTiming["statement"][] = [
  "claim",
  "claim_by_id",
  "claim_late",
  "poll",
  "scan",
  "settle_and_claim",
];

test("a worker has a default isolation level, and times its claims", async () => {
  const { levels, record } = createLevelRecorder();
  const timings: ClaimTiming[] = [];
  await queue.enqueueNow(db, "mail", 7);
  await using worker = createWorker({
    queue,
    db,
    isolationLevel: "repeatable read",
    handlers: { ...handlers, mail: ({ commit }) => commit(record) },
    instrumentation: { ...fixture.spy.listener, claimTimed: (timing) => void timings.push(timing) },
  });
  await worker.start();
  await fixture.spy.next("job.done");
  expect(levels).toEqual(["repeatable read"]);
  const timing = timings.find(
    ({ statement, hasErrored }) => STATEMENTS.includes(statement) && !hasErrored,
  );
  expect(timing?.durationMs).toBeGreaterThan(0);
});

test("a job's own retention overrides that of the drain", async () => {
  expect(queue.jobs.invoice.retention?.done).toBe("keep");
  await queue.enqueueNow(db, "invoice", INVOICE);
  await queue.enqueueNow(db, "mail", 7);
  await createDrain({ queue, db, handlers, maxDuration, retention: { done: 0 } }).now();
  expect(await fixture.rows("select name, status from queue_jobs")).toEqual([
    { name: "invoice", status: "done" },
  ]);
  const rows = await db.select().from(queueLimits);
  expect(rows.some((row) => row.retention !== null)).toBe(true);
});

test("a backlog's ready age ignores jobs that are due later", async () => {
  await queue.enqueueNow(db, "mail", 7, { delay: DAY });
  await fixture.rows("update queue_jobs set created_at = now() - interval '1 hour'");
  const [backlog] = await createAdmin({ queue }).listBacklogs(db);
  expect(backlog?.readyAgeMs).toBe(0);
});

/** An app's alerts. Most of these events need a fault, so they are only type-checked. */
function toAlert(event: QueueEvent): readonly (string | number)[] {
  if (event.type === "retention.differs") return [event.workerId, event.advice];
  if (event.type === "queue.unserved")
    return [event.workerId, event.queue, event.jobName, event.advice];
  if (event.type === "transaction.terminated") return [event.pid, event.stalledMs];
  if (event.type === "transaction.stuck") return [event.pid, event.stalledMs, event.error.message];
  if (event.type === "isolation_level.ignored") return [event.remedy];
  if (event.type === "pool.unavailable") return [event.workerId, event.error.message];
  if (event.type === "pool.available") return [event.workerId, event.afterMs];
  return [];
}

test("a worker warns if it sets a shorter retention than another process", async () => {
  await createDrain({ queue, db, handlers, maxDuration, retention: { done: "keep" } }).now();
  await using worker = createWorker({
    queue,
    db,
    handlers,
    retention: { done: DAY },
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  expect(toAlert(await fixture.spy.next("retention.differs"))).toEqual([
    worker.id,
    expect.any(String),
  ]);
});

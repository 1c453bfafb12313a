import { asc, eq, sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs, FailJob, SnoozeJob } from "drizzle-queue";
import { queueJobs } from "drizzle-queue/schema";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../support/events.js";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";

const payload = z.object({
  does: z
    .enum(["nothing", "chain", "error", "flaky", "fail", "snooze", "repeat"])
    .default("nothing"),
  n: z.number().default(0),
});
const spy = createEventSpy();
const queue = createQueue({
  jobs: defineJobs({
    work: defineJob({ payload, backoff: { minutes: 1 }, maxAttempts: 3 }),
    other: defineJob({ payload, queue: "others" }),
  }),
  instrumentation: spy.listener,
});

let fixture: Fixture;
let ran: string[] = [];
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  ran = [];
  await fixture.clear();
});
afterAll(() => fixture.close());

const handlers = defineHandlers(queue, {
  async work({ payload: { does, n }, job, commit }) {
    ran.push(`work ${n}`);
    switch (does) {
      case "nothing":
        return;
      case "chain":
        return commit(async (tx) => {
          if (n > 0) await queue.enqueue(tx, "work", { does, n: n - 1 });
          else await queue.enqueue(tx, "other", {});
        });
      case "error":
        throw new Error(`attempt ${job.attempt}`);
      case "flaky":
        if (!job.isLastAttempt) throw new Error(`attempt ${job.attempt}`);
        return;
      case "fail":
        throw new FailJob("never");
      case "snooze":
        throw new SnoozeJob({ delay: { minutes: 1 } });
      case "repeat":
        return commit((tx) => queue.enqueue(tx, "work", { does }, { delay: { minutes: 1 } }));
    }
  },
  other: ({ payload: { n } }) => void ran.push(`other ${n}`),
});

type Work = z.input<typeof payload>;
const enqueue = (fields: Work = {}, options = {}) =>
  queue.enqueueNow(fixture.db, "work", fields, options);
const drain = (overrides: object = {}) =>
  drainJobs({ queue, db: fixture.db, handlers, ...overrides });
const EMPTY_REPORT = {
  done: [],
  failed: [],
  retrying: [],
  snoozed: [],
  cancelled: [],
  lost: [],
  errors: [],
};

describe("drainJobs with due jobs", () => {
  test("runs due jobs and the jobs that they enqueue, until none remain", async () => {
    const { id } = await enqueue({ does: "chain", n: 3 });
    const report = await drain();
    expect(ran).toEqual(["work 3", "work 2", "work 1", "work 0", "other 0"]);
    expect(report.done).toHaveLength(5);
    expect(report.done[0]).toEqual({ id, name: "work", queue: "default", attempt: 1 });
    expect({ ...report, done: [] }).toEqual(EMPTY_REPORT);
  });

  test("returns an empty report for an empty queue", async () => {
    expect(await drain()).toEqual(EMPTY_REPORT);
  });

  test("runs jobs sequentially, by priority and then FIFO", async () => {
    await enqueue({ n: 1 });
    await enqueue({ n: 2 });
    await enqueue({ n: 3 }, { priority: 0 });
    await drain();
    expect(ran).toEqual(["work 3", "work 1", "work 2"]);
  });

  test("runs jobs in parallel if concurrency is set", async () => {
    const both = createGate();
    for (const n of [1, 2]) await enqueue({ n });
    const report = await drain({
      concurrency: 2,
      only: ["work"],
      handlers: {
        work: async ({ payload: { n } }: { payload: { n: number } }) => {
          if (n === 2) both.open();
          await both.opened;
        },
      },
    });
    expect(report.done).toHaveLength(2);
  });

  test("runs 500 jobs in order", async () => {
    const items = Array.from({ length: 500 }, (_, n) => ({
      name: "work" as const,
      payload: { n },
    }));
    await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    const report = await drain();
    expect(report.done).toHaveLength(500);
    expect(ran).toEqual(items.map(({ payload: { n } }) => `work ${n}`));
  });

  test("runs a dead worker's job once its lease has expired", async () => {
    const { id } = await enqueue();
    await fixture.rows(
      "update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'dead', lease_until = now() - interval '1 second'",
    );
    expect((await drain()).done).toEqual([{ id, name: "work", queue: "default", attempt: 2 }]);
  });

  test("runs jobs that a handler enqueues after its commit", async () => {
    await enqueue();
    const report = await drain({
      handlers: {
        ...handlers,
        work: async ({ commit }: { commit: (effect: () => void) => Promise<void> }) => {
          await commit(() => undefined);
          // The database already shows the job as done, although its handler is still running.
          for (let n = 0; n < 3; n += 1) await fixture.rows("select pg_sleep(0.02)");
          await queue.enqueueNow(fixture.db, "other", { n: 1 });
        },
      },
    });
    expect(report.done.map(({ name }) => name)).toEqual(["work", "other"]);
    expect(ran).toEqual(["other 1"]);
  });
});

describe("the drainJobs report", () => {
  test("groups jobs by outcome, and includes their errors", async () => {
    const errored = await enqueue({ does: "error" });
    const failed = await enqueue({ does: "fail" });
    const snoozed = await enqueue({ does: "snooze" });
    const report = await drain();
    const fields = { name: "work", queue: "default", attempt: 1 };
    expect(report).toMatchObject({
      done: [],
      failed: [{ ...fields, id: failed.id, error: { name: "FailJob", message: "never" } }],
      retrying: [{ ...fields, id: errored.id, error: { message: "attempt 1" } }],
      snoozed: [{ ...fields, id: snoozed.id, delayMs: 60_000 }],
      cancelled: [],
      errors: [{ id: errored.id }, { id: failed.id }],
    });
    expect(report.retrying[0]?.retryInMs).toBeGreaterThan(40_000);
    const rows = await fixture.db.select().from(queueJobs).orderBy(asc(queueJobs.id));
    expect(rows.map(({ status }) => status)).toEqual(["queued", "failed", "queued"]);
  });

  test("reports a job as cancelled if a cancel was requested while it ran", async () => {
    const { id } = await enqueue();
    const report = await drain({
      only: ["work"],
      handlers: {
        work: async () => {
          await fixture.rows("update queue_jobs set cancel_requested_at = now() where id = $1", [
            id,
          ]);
          throw new Error("too late");
        },
      },
    });
    expect(report).toMatchObject({ ...EMPTY_REPORT, cancelled: [{ id }] });
  });

  test("includes an error that a handler throws after its commit", async () => {
    const { id } = await enqueue();
    const report = await drain({
      only: ["work"],
      handlers: {
        work: async ({ commit }: { commit: (effect: () => void) => Promise<void> }) => {
          await commit(() => undefined);
          throw new Error("after all");
        },
      },
    });
    expect(report).toMatchObject({
      done: [{ id }],
      errors: [{ id, error: { message: "after all" } }],
    });
  });

  test("also emits events to the queue's instrumentation, and tolerates its errors", async () => {
    const warn = vi.spyOn(console, "warn").mockImplementation(() => undefined);
    const rejecting = { event: () => Promise.reject(new Error("no log today")) };
    await enqueue();
    const faultyQueue = createQueue({ jobs: queue.jobs, instrumentation: rejecting });
    expect((await drainJobs({ queue: faultyQueue, db: fixture.db, handlers })).done).toHaveLength(
      1,
    );
    expect(warn).toHaveBeenCalledOnce();
    warn.mockRestore();

    const { id } = await enqueue();
    await drain();
    expect(await spy.next("job.done", ({ jobId }) => jobId === id)).toMatchObject({ attempt: 1 });
  });
});

describe("jobs outside the scope of drainJobs", () => {
  test("ignores delayed jobs, other job names, other queues and jobs leased by other workers", async () => {
    await enqueue({ n: 1 }, { delay: { minutes: 1 } });
    await enqueue({ n: 2 }, { queue: "elsewhere" });
    await queue.enqueueNow(fixture.db, "other", { n: 3 });
    await enqueue({ n: 4 });
    await fixture.rows(
      `update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'alive',
         lease_until = now() + interval '1 minute'
       where payload->>'n' = '4'`,
    );
    expect(await drain({ only: ["work"] })).toEqual(EMPTY_REPORT);
    expect(ran).toEqual([]);
  });

  test("runs the jobs of another queue if the queues option lists it", async () => {
    await enqueue({ n: 2 }, { queue: "elsewhere" });
    expect((await drain({ queues: ["elsewhere"] })).done).toMatchObject([{ queue: "elsewhere" }]);
  });
});

describe("drainJobs with runsScheduled", () => {
  test("runs delayed jobs immediately, in order of their due times", async () => {
    await enqueue({ n: 1 }, { delay: { minutes: 50 } });
    await enqueue({ n: 2 }, { delay: { minutes: 1 } });
    await enqueue({ n: 3 }, { delay: { minutes: 1_000 } });
    expect((await drain({ runsScheduled: true })).done).toHaveLength(3);
    expect(ran).toEqual(["work 2", "work 1", "work 3"]);
  });

  test("retries jobs until they complete or fail permanently", async () => {
    const flaky = await enqueue({ does: "flaky", n: 1 });
    const error = await enqueue({ does: "error", n: 2 });
    const report = await drain({ runsScheduled: true });
    expect(report).toMatchObject({
      done: [{ id: flaky.id, attempt: 3 }],
      failed: [{ id: error.id, attempt: 3, error: { message: "attempt 3" } }],
      retrying: [],
    });
    expect(report.errors.map(({ error: { message } }) => message)).toEqual([
      "attempt 1",
      "attempt 1",
      "attempt 2",
      "attempt 2",
      "attempt 3",
    ]);
  });

  test("a job that is snoozed or delayed during one call does not run until the next call", async () => {
    await enqueue({ does: "snooze", n: 1 });
    await enqueue({ does: "repeat", n: 2 });
    const first = await drain({ runsScheduled: true });
    expect(first).toMatchObject({ snoozed: [{ attempt: 1 }], done: [{ attempt: 1 }] });
    expect(ran).toEqual(["work 1", "work 2"]);
    expect(await drain()).toEqual(EMPTY_REPORT);
    expect(await drain({ runsScheduled: true })).toMatchObject({ snoozed: [{}], done: [{}] });
  });

  test("ignores other job names, other queues and jobs with an infinite due time", async () => {
    await queue.enqueueNow(fixture.db, "other", {}, { delay: { minutes: 1 } });
    await enqueue({}, { delay: { minutes: 1 }, queue: "elsewhere" });
    await enqueue({ n: 5 });
    await fixture.db
      .update(queueJobs)
      .set({ availableAt: sql`'infinity'` })
      .where(eq(queueJobs.queue, "default"));
    expect(await drain({ runsScheduled: true, only: ["work"] })).toEqual(EMPTY_REPORT);
  });
});

import { TransactionRollbackError } from "drizzle-orm";
import { createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { createGate, forEveryJob, openFixture } from "../../support/fixture.js";

const payload = z.string();
const key = (text: string): string => text;
const jobs = {
  plain: defineJob({ payload, backoff: () => ({ hours: 1 }) }),
  unique: defineJob({ payload, idempotencyKey: key, keepKey: "while open" }),
  ordered: defineJob({ payload, orderingKey: key }),
  expiring: defineJob({ payload, startWithin: { minutes: 5 } }),
  debounced: defineJob({
    payload,
    debounce: { key, delay: { minutes: 1 }, maxDelay: { minutes: 2 } },
  }),
};
const queue = createQueue({ jobs });
const admin = createAdmin({ queue });
const handlers = forEveryJob(queue, () => undefined);

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const NOW = { delay: { seconds: 0 } };
const TOMORROW = { delay: { days: 1 } };
const runAt = new Date("2090-01-01T08:00:00.123Z");

const enqueue = async (name: keyof typeof jobs, options = {}): Promise<number> =>
  (await queue.enqueueNow(db, name as "plain", "a", options)).id;
const dueAt = async (id: number) => (await admin.getJob(db, id))?.availableAt;
const drain = async (): Promise<number[]> =>
  (await drainJobs({ queue, db, handlers })).done.map(({ id }) => id);

async function expectUnchanged(id: number, result: string): Promise<void> {
  const before = await fixture.job(id);
  expect(await admin.reschedule(db, id, { runAt })).toBe(result);
  expect(await fixture.job(id)).toEqual(before);
}

test("moves a job when the transaction commits, and not if it rolls back", async () => {
  const id = await enqueue("plain");
  const before = await dueAt(id);
  const rolledBack = db.transaction(async (tx) => {
    expect(await admin.reschedule(tx, id, { runAt })).toBe("rescheduled");
    await expectUnchanged(id, "busy");
    tx.rollback();
  });
  await expect(rolledBack).rejects.toThrow(TransactionRollbackError);
  expect(await dueAt(id)).toEqual(before);
  await db.transaction((tx) => admin.reschedule(tx, id, { runAt }));
  expect(await dueAt(id)).toEqual(runAt);
});

test("a past time neither overtakes due jobs nor costs a due job its position", async () => {
  const moved = await enqueue("plain", TOMORROW);
  const [first, second] = [await enqueue("plain"), await enqueue("plain")];
  for (const id of [moved, first]) await admin.reschedule(db, id, { runAt: new Date(0) });
  const { jobs } = await admin.listJobs(db, { status: "queued" });
  expect(jobs.map(({ id }) => id)).toEqual([first, second, moved]);
});

test("reports finished and unknown jobs, and finds the latest job of a reused key", async () => {
  const job = { name: "unique", idempotencyKey: "a" } as const;
  expect(await admin.reschedule(db, job, NOW)).toBe("missing");
  expect(await admin.reschedule(db, 4_711, NOW)).toBe("missing");
  const cancelled = await enqueue("unique");
  await admin.cancel(db, cancelled);
  await expectUnchanged(cancelled, "ended");
  const latest = await enqueue("unique");
  expect(await admin.reschedule(db, job, { runAt })).toBe("rescheduled");
  expect(await dueAt(latest)).toEqual(runAt);
});

test("moves only the given tenant's job", async () => {
  const queue = createQueue({ jobs, context: { schema: z.string(), tenant: key } });
  const admin = createAdmin({ queue });
  const own = await queue.enqueueNow(db, "unique", "7", { context: "acme" });
  const { id } = await queue.enqueueNow(db, "unique", "7", { context: "other" });
  const job = { name: "unique", idempotencyKey: 7 } as const;
  await expect(admin.reschedule(db, job, { runAt })).rejects.toThrow("scoped by tenant");
  expect(await admin.reschedule(db, { id, tenant: "acme" }, { runAt })).toBe("missing");
  expect(await admin.reschedule(db, { ...job, tenant: "acme" }, { runAt })).toBe("rescheduled");
  expect(await dueAt(own.id)).toEqual(runAt);
  expect(await dueAt(id)).not.toEqual(runAt);
});

test("does not move a job that is running, in backoff, snoozed, suspended or woken", async () => {
  const add = async (text: string) => (await queue.enqueueNow(db, "plain", text)).id;
  const running = await add("run");
  const [retrying, snoozed, asleep] = [await add("throw"), await add("snooze"), await add("sleep")];
  const gate = createGate();
  const worker = createWorker({
    queue,
    db,
    instrumentation: fixture.spy.listener,
    handlers: {
      ...handlers,
      async plain({ payload, step }) {
        if (payload === "throw") throw new Error("Down.");
        if (payload === "snooze") throw new SnoozeJob(TOMORROW);
        await (payload === "sleep" ? step.sleep("nap", { hours: 1 }) : gate.opened);
      },
    },
  });
  await worker.start();
  await expect
    .poll(() => fixture.rows("select from queue_jobs where waits_for is not null"))
    .toHaveLength(3);
  for (const id of [running, retrying, snoozed, asleep]) await expectUnchanged(id, "started");
  gate.open();
  await worker.stop();
  await expectUnchanged(running, "ended");
  await admin.runNowMany(db, [retrying, asleep]);
  for (const id of [retrying, asleep]) await expectUnchanged(id, "started");
});

test("moves a job whose snooze runNow has ended, since a snooze uses no attempt", async () => {
  const id = await enqueue("plain");
  const snooze = () => Promise.reject(new SnoozeJob(TOMORROW));
  await drainJobs({ queue, db, handlers: { ...handlers, plain: snooze } });
  await expectUnchanged(id, "started");
  await admin.runNow(db, id);
  expect(await admin.reschedule(db, id, { runAt })).toBe("rescheduled");
  expect(await dueAt(id)).toEqual(runAt);
});

test("moves a job that a worker prefetched and released, to any year", async () => {
  const id = await enqueue("plain");
  await fixture.rows("update queue_jobs set lease_version = 1, started_at = now()");
  // In rows written by 0.2.0, this year marks a job with steps.
  const runAt = new Date("2200-01-01T00:00Z");
  expect(await admin.reschedule(db, id, { runAt })).toBe("rescheduled");
  expect(await dueAt(id)).toEqual(runAt);
});

test("keeps the order of an ordering key, whether the head or a blocked job moves", async () => {
  const head = await enqueue("ordered");
  const [second, third] = [await enqueue("ordered"), await enqueue("ordered", TOMORROW)];
  await admin.reschedule(db, head, TOMORROW);
  await admin.reschedule(db, third, NOW);
  expect(await drain()).toEqual([]);
  await admin.reschedule(db, second, { runAt });
  await admin.reschedule(db, head, NOW);
  expect(await drain()).toEqual([head]);
  expect(await dueAt(second)).toEqual(runAt);
  await admin.reschedule(db, second, NOW);
  expect(await drain()).toEqual([second, third]);
});

test("a debounced job may move beyond maxDelay, until the next enqueue replaces it", async () => {
  const id = await enqueue("debounced");
  await admin.reschedule(db, id, { runAt });
  expect(await dueAt(id)).toEqual(runAt);
  expect(await enqueue("debounced", NOW)).toBe(id);
  expect(await drain()).toEqual([id]);
});

test("the startWithin deadline follows the due time, and a past time does not miss it", async () => {
  const id = await enqueue("expiring");
  for (const time of [{ runAt }, TOMORROW, { runAt: new Date(0) }]) {
    await admin.reschedule(db, id, time);
    const rows = await fixture.rows(
      "select (start_by - available_at)::text as gap from queue_jobs",
    );
    expect(rows).toEqual([{ gap: "00:05:00" }]);
  }
  expect(await drain()).toEqual([id]);
});

test.for(["runAt", "delay"])("in drainJobs, a handler's %s uses the test clock", async (option) => {
  const DAY_MS = 86_400_000;
  const id = await enqueue("unique", { delay: { days: 30 } });
  await enqueue("plain", { delay: { days: 10 } });
  const startMs = Date.now();
  const days: number[] = [];
  await drainJobs({
    queue,
    db,
    runsScheduled: true,
    handlers: {
      ...handlers,
      async plain() {
        const time = option === "runAt" ? { runAt: new Date(Date.now() + DAY_MS) } : TOMORROW;
        await admin.reschedule(db, id, time);
      },
      unique: () => void days.push(Math.round((Date.now() - startMs) / DAY_MS)),
    },
  });
  expect(days).toEqual([11]);
});

test.for<[unknown, string]>([
  [undefined, "pass the new time"],
  [runAt, "{ runAt: date }"],
  [null, "must be an object"],
  [{ runAt, ...NOW }, "mutually exclusive"],
  [{ runAt: new Date(Number.NaN) }, "a valid Date"],
  [{ runAt: "tomorrow" }, "a valid Date"],
  [{ delay: 5 }, "a duration"],
  [{ delay: { hours: Number.NaN } }, "a finite number"],
  [{ hours: 1 }, "unknown option"],
])("rejects the time %o", async ([time, message]) => {
  await expect(admin.reschedule(db, 1, time as never)).rejects.toMatchObject({
    code: "INVALID_OPTION",
    message: expect.stringContaining(message),
  });
});

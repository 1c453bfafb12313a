import { once } from "node:events";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

/** The lease is long enough that no test reaches a renewal. */
const longLeaseOptions = { payload: z.object({ chat: z.string() }), lease: { hours: 1 } };
const queue = createQueue({
  jobs: defineJobs({
    answer: defineJob({ ...longLeaseOptions, tags: ({ chat }) => ({ chat }) }),
    parent: defineJob(longLeaseOptions),
    latest: defineJob({
      ...longLeaseOptions,
      orderingKey: ({ chat }) => chat,
      debounce: { cancelsRunning: true },
    }),
  }),
});
const admin = createAdmin({ queue });

async function untilAborted({ signal }: { readonly signal: AbortSignal }): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
  signal.throwIfAborted();
}

const handlers = defineHandlers(queue, {
  answer: untilAborted,
  latest: untilAborted,
  parent: async ({ payload, step }) => void (await step.job("answer", payload)),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const options = () => ({ queue, db: fixture.db, handlers, instrumentation: fixture.spy.listener });

const startAnswerJob = async (chat: string): Promise<number> => {
  const { id } = await queue.enqueueNow(fixture.db, "answer", { chat });
  await fixture.spy.next("job.started", ({ jobId }) => jobId === id);
  return id;
};

/** Asserts that the job is cancelled without the help of a lease renewal. */
async function expectCancelled(id: number): Promise<void> {
  await fixture.spy.next("job.cancelled", ({ jobId }) => jobId === id);
  expect(await fixture.job(id)).toMatchObject({ status: "cancelled", attempts: 1 });
  expect(fixture.spy.all("leases.renewed")).toEqual([]);
}

const cancelMethods: readonly ((id: number) => Promise<unknown>)[] = [
  (id) => admin.cancel(fixture.db, id),
  () => admin.cancelMany(fixture.db, { tags: { chat: "a" } }),
  (id) => fixture.db.transaction((tx) => admin.cancelMany(tx, [id])),
];

test.each([
  ["a worker that listens", false],
  ["a worker behind a pooler", true],
])("cancel aborts only the targeted handler on %s, even with no free slots", async (_, pooled) => {
  const worker = createWorker({
    ...options(),
    concurrency: 2,
    throughPooler: pooled,
    pollInterval: { milliseconds: 50 },
  });
  const other = await queue.enqueueNow(fixture.db, "answer", { chat: "b" });
  let next = await queue.enqueueNow(fixture.db, "answer", { chat: "a" });
  await worker.start();
  try {
    for (const cancel of cancelMethods) {
      const { id } = next;
      await fixture.spy.next("job.started", ({ jobId }) => jobId === id);
      await cancel(id);
      await expectCancelled(id);
      next = await queue.enqueueNow(fixture.db, "answer", { chat: "a" });
    }
    expect(await fixture.job(other.id)).toMatchObject({ status: "running" });
  } finally {
    await worker.stop({ gracePeriod: { seconds: 0 } });
  }
});

test("a handler in a drain is aborted by admin.cancel and by cancelsRunning", async () => {
  const answer = await queue.enqueueNow(fixture.db, "answer", { chat: "a" });
  const older = await queue.enqueueNow(fixture.db, "latest", { chat: "a" });
  const drained = createDrain({ ...options(), maxDuration: { minutes: 1 } }).now();
  await waitUntil("both jobs are running", async () => fixture.spy.all("job.started").length === 2);
  await admin.cancel(fixture.db, answer.id);
  await expectCancelled(answer.id);
  const newer = await queue.enqueueNow(fixture.db, "latest", { chat: "a" });
  await expectCancelled(older.id);
  await admin.cancel(fixture.db, newer.id);
  expect(await drained).toMatchObject({ done: 0, nextDueAt: null });
});

test("cancelling a parent together with its children aborts the running child", async () => {
  await using worker = createWorker(options());
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "parent", { chat: "a" });
  const child = await fixture.spy.next("job.started", ({ jobName }) => jobName === "answer");
  await admin.cancelMany(fixture.db, [id, ...(await admin.listOpenChildren(fixture.db, [id]))]);
  await expectCancelled(child.jobId);
  await expect.poll(() => fixture.job(id)).toMatchObject({ status: "cancelled" });
});

test("a cancel that is rolled back aborts nothing", async () => {
  await using worker = createWorker(options());
  await worker.start();
  const [kept, stopped] = [await startAnswerJob("a"), await startAnswerJob("b")];
  const rolledBack = fixture.db.transaction(async (tx) => {
    await admin.cancel(tx, kept);
    tx.rollback();
  });
  await expect(rolledBack).rejects.toThrow("Rollback");
  await admin.cancel(fixture.db, stopped);
  await expectCancelled(stopped);
  expect(await fixture.job(kept)).toMatchObject({ status: "running" });
  await admin.cancel(fixture.db, kept);
  await expectCancelled(kept);
});

import { createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";

const queue = createQueue({ jobs: { work: defineJob({ payload: z.string(), maxAttempts: 1 }) } });
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueue = async (text: string) => (await queue.enqueueNow(db, "work", text)).id;
const waitForDone = (id: number) => fixture.spy.next("job.done", ({ jobId }) => jobId === id);

const startWorker = () =>
  createWorker({
    queue,
    db,
    concurrency: 2,
    instrumentation: fixture.spy.listener,
    handlers: {
      async work({ payload, signal }) {
        if (payload === "throws") throw new Error("No.");
        if (payload === "snoozes")
          throw Object.assign(new SnoozeJob({ delay: { hours: 1 } }), { delayMs: 60_000n });
        if (payload === "hangs") await new Promise((end) => signal.addEventListener("abort", end));
      },
    },
  }).start();

test("skips a queued job whose row is locked, and runs it after the lock is released", async () => {
  const [locked, other] = [await enqueue("first"), await enqueue("second")];
  await db.transaction(async (tx) => {
    await tx.execute(`select from queue_jobs where id = ${locked} for update`);
    await startWorker();
    await waitForDone(other);
    expect(await fixture.job(locked)).toMatchObject({ status: "queued", attempts: 0 });
  });
  await waitForDone(locked);
});

test("jobs that hang, throw or cannot be parsed do not stop the jobs behind them", async () => {
  const ids = [await enqueue("hangs"), await enqueue("throws"), await enqueue("unreadable")];
  await fixture.rows("update queue_jobs set payload = '7' where id = $1", [ids[2]]);
  const healthy = await enqueue("returns");
  await startWorker();
  await waitForDone(healthy);
  await expect
    .poll(() => Promise.all(ids.map((id) => fixture.job(id))))
    .toMatchObject([
      { status: "running" },
      { status: "failed" },
      { status: "queued", lastError: expect.stringContaining("STORED_PAYLOAD_INVALID") },
    ]);
});

test("a snooze whose delay was replaced by a BigInt does not keep other outcomes unwritten", async () => {
  const [snoozed, healthy] = [await enqueue("snoozes"), await enqueue("returns")];
  await startWorker();
  await waitForDone(healthy);
  await fixture.spy.next("job.snoozed", ({ jobId }) => jobId === snoozed);
  expect(await fixture.job(snoozed)).toMatchObject({ status: "queued" });
});

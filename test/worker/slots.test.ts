/** A job takes a slot of its own queue's pool, and gives it back however its run ends. */
import { once } from "node:events";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { createGate, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const HOUR = { hours: 1 };

/** Each way in which a run can end, with the event that reports it. */
const ENDINGS = {
  returns: "job.done",
  commits: "job.done",
  throws: "attempt.errored",
  fails: "job.failed",
  snoozes: "job.snoozed",
  "is cancelled": "job.cancelled",
  sleeps: "job.waits",
  "sleeps with a cleanup": "job.waits",
  "waits for a message": "job.waits",
  "waits for a child": "job.waits",
  "snoozes in a step": "job.snoozed",
} as const;

const ERRORS: Readonly<Record<string, Error>> = {
  throws: new Error("No."),
  fails: new FailJob("No."),
  snoozes: new SnoozeJob({ delay: HOUR }),
};

const payload = z.string();
const queue = createQueue({
  jobs: {
    run: defineJob({ payload, backoff: () => 3_600_000 }),
    child: defineJob({ payload, queue: "unserved" }),
  },
  messages: { go: z.string() },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const handlers = defineHandlers(queue, db, {
  async run({ payload: ending, job, step, signal, commit, defer }) {
    if (ending === "commits") await commit(() => {});
    const error = ERRORS[ending];
    if (error !== undefined) throw error;
    if (ending === "is cancelled") {
      await Promise.all([once(signal, "abort"), admin.cancel(db, job.id)]);
      signal.throwIfAborted();
    }
    if (ending === "sleeps with a cleanup") defer(() => new Promise(setImmediate));
    if (ending.startsWith("sleeps")) await step.sleep("nap", HOUR);
    if (ending === "waits for a message") await step.waitFor("go", "never");
    if (ending === "waits for a child") await step.job("child", "");
    if (ending === "snoozes in a step")
      await step("call", () => Promise.reject(new SnoozeJob({ delay: HOUR })));
  },
  child() {},
});

test.each(["default", "own"])("every ending frees the only slot of the queue %s", async (name) => {
  const worker = createWorker({
    queue,
    db,
    handlers,
    queues: ["default", "own"],
    concurrency: 1,
    queueConcurrency: { own: 1 },
    pollInterval: { milliseconds: 20 },
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  for (const [ending, event] of Object.entries(ENDINGS)) {
    const { id } = await queue.enqueueNow(db, "run", ending, { queue: name });
    await fixture.spy.next(event, ({ jobId }) => jobId === id);
    // A leaked slot may be reclaimed after five seconds, but its handler then counts as stuck.
    await expect
      .poll(() => worker.health(), { message: `A handler that ${ending} keeps its slot.` })
      .toMatchObject({ runningHandlers: 0, stuckHandlers: 0 });
  }
  expect(fixture.spy.all("handler.stuck")).toEqual([]);
});

test.each([
  ["one transaction each", [["small"], ["large"], ["default"], ["other"]]],
  ["one transaction for all", [["small", "large", "default", "other"]]],
])("jobs that reach an idle worker in %s fill their own pools", async (_, transactions) => {
  const gate = createGate();
  const running = { small: 0, large: 0, shared: 0 };
  const peaks = { ...running };
  const worker = createWorker({
    queue,
    db,
    only: ["run"],
    queues: ["small", "large", "default", "other"],
    concurrency: 2,
    queueConcurrency: { small: 1, large: 3 },
    instrumentation: fixture.spy.listener,
    handlers: {
      async run({ payload: name }) {
        const pool = name === "small" || name === "large" ? name : "shared";
        running[pool] += 1;
        peaks[pool] = Math.max(peaks[pool], running[pool]);
        await gate.opened;
        await new Promise(setImmediate);
        running[pool] -= 1;
      },
    },
  });
  await worker.start();
  await waitUntil(
    "the worker waits for notifications",
    async () => (await fixture.rows("select from queue_workers where waiting")).length,
  );
  for (const names of transactions)
    await db.transaction(async (tx) => {
      for (const name of names)
        for (let n = 0; n < 4; n += 1) await queue.enqueue(tx, "run", name, { queue: name });
    });

  const full = { small: 1, large: 3, shared: 2 };
  await expect.poll(() => running).toEqual(full);
  gate.open();
  for (let n = 0; n < 16; n += 1) await fixture.spy.next("job.done");
  expect(peaks).toEqual(full);
});

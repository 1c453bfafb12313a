import { once } from "node:events";
import { cancelledJob, createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { createGate, openFixture } from "../../support/fixture.js";

const payload = z.string();
const queue = createQueue({
  jobs: {
    book: defineJob({
      payload,
      debounce: { key: () => "trip", cancelsRunning: true },
      whenCancelled: "undo",
    }),
    undo: defineJob({ payload: cancelledJob(payload) }),
  },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test.each([
  ["an operator", false],
  ["a newer job with cancelsRunning", true],
])("a running job that %s cancels gets one follow-up, with its steps", async (_, isReplaced) => {
  const booked = createGate();
  const undone: unknown[] = [];
  await using worker = createWorker({
    queue,
    db,
    pollInterval: { milliseconds: 20 },
    instrumentation: fixture.spy.listener,
    handlers: {
      async book({ payload: city, step, signal }) {
        if (city === "Rome") return;
        await step("hotel", () => 7);
        booked.open();
        await once(signal, "abort");
        signal.throwIfAborted();
      },
      undo: ({ payload: cancelled }) => void undone.push(cancelled),
    },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(db, "book", "Oslo");
  await booked.opened;
  await (isReplaced ? queue.enqueueNow(db, "book", "Rome") : admin.cancel(db, id));

  await expect
    .poll(() => fixture.rows("select name, status from queue_jobs order by name, id"))
    .toEqual([
      { name: "book", status: "cancelled" },
      ...(isReplaced ? [{ name: "book", status: "done" }] : []),
      { name: "undo", status: "done" },
    ]);
  expect(undone).toMatchObject([
    { id, payload: "Oslo", isReplaced, steps: [{ name: "hotel", value: 7 }] },
  ]);
});

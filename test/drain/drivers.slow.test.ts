import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { z } from "zod";
import { DATABASES } from "../support/drivers.js";

const payload = z.object({ n: z.number() });
const queue = createQueue({ jobs: defineJobs({ count: defineJob({ payload }) }) });

test.each(DATABASES)("a drain runs due jobs on $driver and returns nextDueAt", async ({ open }) => {
  const { db, close } = await open();
  const handlers = defineHandlers(queue, db, {
    count: async ({ payload: { n }, commit }) => {
      await commit(async (tx) => {
        if (n > 0) await queue.enqueue(tx, "count", { n: n - 1 });
        else await queue.enqueue(tx, "count", { n }, { delay: { hours: 1 } });
      });
    },
  });
  const drain = createDrain({ queue, db, handlers, maxDuration: { seconds: 20 } });
  await queue.enqueueNow(db, "count", { n: 3 });
  const { nextDueAt, ...counts } = await drain.now();
  expect(counts).toEqual({ done: 4, failed: 0, retrying: 0, cutOff: 0 });
  expect(nextDueAt?.getTime()).toBeGreaterThan(Date.now() + 3_500_000);
  expect(await drain.now()).toEqual({ ...counts, done: 0, nextDueAt });
  await close();
});

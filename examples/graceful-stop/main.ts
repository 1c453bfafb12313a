/**
 * Graceful shutdown: running jobs get time to finish, and unstarted jobs stay queued.
 *
 * In production, `runUntilSignal(worker)` calls `worker.stop` on SIGINT or SIGTERM.
 * Avoid `process.once`: with no listener left, a second signal would kill the process.
 */
import { once } from "node:events";
import { createQueue, defineJob } from "drizzle-queue";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { nextEvent } from "../support/next-event.js";
import { openExample } from "../support/open-example.js";

const jobs = {
  polite: defineJob({ payload: z.object({}) }),
  stubborn: defineJob({ payload: z.object({}), maxAttempts: 2 }),
};
const queue = createQueue({ jobs });

await using example = await openExample(queueSchema);
const { db } = example;
const events = nextEvent();
const finish = new AbortController();

const worker = createWorker({
  queue,
  db,
  concurrency: 2,
  instrumentation: events.instrumentation,
  handlers: {
    // Finishes within the grace period.
    polite: async () => {
      await once(finish.signal, "abort");
    },
    // Runs until aborted, then throws the abort reason.
    stubborn: async ({ signal }) => {
      await once(signal, "abort");
      throw signal.reason;
    },
  },
});

await worker.start();
await queue.enqueueNow(db, "polite", {});
await queue.enqueueNow(db, "stubborn", {});
await events.next("job.started");
await events.next("job.started");
await queue.enqueueNow(db, "polite", {});
console.log("Two jobs are running, one is queued.");

const startedAt = performance.now();
const stopped = worker.stop({ gracePeriod: { milliseconds: 300 } });
finish.abort();
const done = await events.next("job.done");
console.log(`${done.jobName}: finished within the grace period`);
const report = await stopped;
const tookMs = performance.now() - startedAt;
console.log(`stop() resolved within its grace period and 2 s: ${tookMs < 2_300}`);
console.log(`Abandoned: ${report.abandoned.length}`);

const { queueJobs } = queueSchema;
for (const job of await db.select().from(queueJobs).orderBy(queueJobs.id)) {
  console.log(`${job.name}: ${job.status}, attempts used: ${job.attempts}`);
}

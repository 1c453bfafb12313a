/**
 * One customer's backlog does not delay other customers.
 *
 * Acme enqueues 1,000 documents, and its server hangs. Two other customers then enqueue one each.
 * Acme is limited to two of the worker's five slots, so their jobs run immediately.
 */

import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { nextEvent } from "../support/next-event.js";
import { openExample } from "../support/open-example.js";

const sync = defineJob({
  payload: z.object({ tenant: z.string(), doc: z.int() }),
  queue: "sync",
  limitKey: ({ tenant }) => tenant,
});
const queue = createQueue({
  jobs: { sync },
  limits: { sync: { perKey: { running: 2 } } },
});

await using example = await openExample(queueSchema);
const { db } = example;

/** Simulates a request that never gets a response. */
const hang = (signal: AbortSignal): Promise<never> =>
  new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));

const events = nextEvent();
const worker = createWorker({
  queue,
  db,
  concurrency: 5,
  instrumentation: events.instrumentation,
  handlers: {
    sync: async ({ payload: { tenant }, signal }) => {
      if (tenant === "acme") await hang(signal);
      console.log(`Synced for ${tenant}`);
    },
  },
});

await db.transaction((tx) =>
  queue.enqueueMany(
    tx,
    Array.from({ length: 1_000 }, (_, doc) => ({ name: "sync", payload: { tenant: "acme", doc } })),
  ),
);
await worker.start();
await events.next("job.started");

for (const tenant of ["bakery", "florist"]) {
  await queue.enqueueNow(db, "sync", { tenant, doc: 0 });
  await events.next("job.done");
}

for (const { key, running, waiting } of await createAdmin({ queue }).listSaturatedKeys(db))
  console.log(`${key}: ${running} jobs running, ${waiting} waiting`);
await worker.stop({ gracePeriod: { seconds: 0 } });

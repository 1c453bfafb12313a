/** Two workers share a schedule and one stops. Every second still gets exactly one job. */

import { asc } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { nextEvent } from "../support/next-event.js";
import { openExample } from "../support/open-example.js";

const measure = defineJob({
  payload: z.object({ second: z.iso.datetime() }),
  // Deduplicates scheduled and manually enqueued measurements.
  idempotencyKey: ({ second }) => second,
});
const queue = createQueue({ jobs: { measure } });

await using example = await openExample(queueSchema);
const { db } = example;

const events = nextEvent();
const copyOfTheApp = () =>
  createWorker({
    queue,
    db,
    handlers: { measure: () => undefined },
    instrumentation: events.instrumentation,
    schedules: {
      everySecond: {
        job: "measure",
        cron: "* * * * * *",
        timeZone: "Europe/Berlin",
        payload: ({ dueAt }) => ({ second: dueAt.toISOString() }),
      },
    },
  });
const [first, second] = [copyOfTheApp(), copyOfTheApp()];
await first.start();
await second.start();

for (let count = 0; count < 2; count++) await events.next("schedule.enqueued");
await first.stop();
console.log("One worker has stopped.");
for (let count = 0; count < 2; count++) await events.next("schedule.enqueued");
await second.stop();

const { queueJobs } = queueSchema;
const rows = await db.select().from(queueJobs).orderBy(asc(queueJobs.id));
const seconds = rows.map((row) => (row.payload as { second: string }).second);
const [from = ""] = seconds;
const expected = seconds.map((_, index) =>
  new Date(Date.parse(from) + index * 1_000).toISOString(),
);
console.log(`A job for each of ${seconds.length} seconds: ${String(seconds) === String(expected)}`);

const again = await db.transaction((tx) => queue.enqueue(tx, "measure", { second: from }));
console.log(`First second enqueued again: ${again.created ? "a new job" : "duplicate"}`);

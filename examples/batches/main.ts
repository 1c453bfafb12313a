/**
 * A batch handler processes many jobs in one call, but each job has its own outcome.
 *
 * A service translates up to 50 texts per call, and one bad text fails the whole call. The batch is
 * retried and then split, so only the bad job fails. Each translation is written in the
 * transaction that completes its job.
 */

import { integer, pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob } from "drizzle-queue";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { nextEvent } from "../support/next-event.js";
import { openExample } from "../support/open-example.js";

const translations = pgTable("translations", {
  id: integer("id").primaryKey(),
  text: text("text").notNull(),
});

const translate = defineJob({
  payload: z.object({ id: z.int(), text: z.string() }),
  backoff: { milliseconds: 50 },
  maxAttempts: 2,
});
const queue = createQueue({ jobs: { translate } });

/** Simulates a service that rejects the whole request if any text is invalid. */
async function callService(texts: readonly string[]): Promise<string[]> {
  if (texts.includes("???")) throw new Error("422 Unprocessable Content");
  return texts.map((text) => text.toUpperCase());
}

await using example = await openExample({ ...queueSchema, translations });
const { db } = example;

const events = nextEvent();
const calls: number[] = [];
const worker = createWorker({
  queue,
  db,
  concurrency: 1,
  instrumentation: events.instrumentation,
  handlers: {
    translate: {
      batch: { max: 50 },
      run: async ({ jobs, commit }) => {
        calls.push(jobs.length);
        const translated = await callService(jobs.map(({ payload }) => payload.text));
        await commit((tx, held) =>
          tx
            .insert(translations)
            .values(
              held.map(({ payload, index }) => ({ id: payload.id, text: translated[index] ?? "" })),
            ),
        );
      },
    },
  },
});

const texts = ["tea", "???", "honey"];
await db.transaction((tx) =>
  queue.enqueueMany(
    tx,
    texts.map((text, id) => ({ name: "translate", payload: { id, text } })),
  ),
);
await worker.start();
const { attempt, error } = await events.next("job.failed");
console.log(`One job failed after ${attempt} attempts: ${error.message}`);
for (let done = 0; done < 2; done += 1) await events.next("job.done");
const rows = await db.select().from(translations).orderBy(translations.id);
console.log(`Translated: ${rows.map((row) => row.text).join(", ")}`);
console.log(`Texts in each call: ${calls.join(", ")}`);
await worker.stop();

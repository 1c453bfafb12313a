/**
 * A queue in each shard, with id ranges that keep their keys apart.
 *
 * A step's key derives from its job's id and enqueue time, and every database counts ids from 1.
 * A payment service that all shards share would take one customer's charge for another's retry.
 */
import { readFileSync } from "node:fs";
import { eq, sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { openExample } from "../support/open-example.js";

const queue = createQueue({ jobs: { bill: defineJob({ payload: z.string() }) } });

// Mock services that ignore a request whose key they have seen.
const charges = new Set<string>();
const receipts = new Set<string>();
const handlers = defineHandlers(queue, {
  bill: async ({ job, step }) => {
    await step("charge", (key) => void charges.add(key));
    receipts.add(`${job.name}:${job.id}`);
  },
});

await using europe = await openExample(queueSchema);
await using america = await openExample(queueSchema);
// The app decides which shard has a customer. A shard's number never changes.
const shards = [
  { number: 1, db: europe.db, customer: "Ada" },
  { number: 2, db: america.db, customer: "Ben" },
];

// The definitions and handlers are shared. Each shard has its own worker.
const workers = shards.map(({ db }) => createWorker({ queue, db, handlers }));
await Promise.all(workers.map((worker) => worker.start()));

async function billEveryone(label: string): Promise<void> {
  const { queueJobs } = queueSchema;
  const createdAt = new Date();
  const bills = shards.map(async ({ db, customer }) => {
    const job = await db.transaction(async (tx) => {
      const enqueued = await queue.enqueue(tx, "bill", customer);
      // Simulates enqueues in the same millisecond, as when a schedule is due in every shard.
      await tx.update(queueJobs).set({ createdAt }).where(eq(queueJobs.id, enqueued.id));
      return enqueued;
    });
    await queue.waitForJob(db, job);
    return job.id;
  });
  console.log(`${label}: job ids ${(await Promise.all(bills)).join(", ")}`);
  console.log(`Customers: ${shards.length}, charges: ${charges.size}, receipts: ${receipts.size}`);
  charges.clear();
  receipts.clear();
}

await billEveryone("Without ranges");

const migration = readFileSync(new URL("id-range.sql", import.meta.url), "utf8");
for (const { number, db } of shards) {
  await db.execute(sql.raw(migration)); // in a real app, a custom migration
  await db.execute(sql`select set_job_id_range(${number})`);
}
await billEveryone("With ranges");

await Promise.all(workers.map((worker) => worker.stop()));

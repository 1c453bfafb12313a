/** `enqueue` joins the app's transaction, so a job commits or rolls back with the app's rows. */

import { bigint, pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob, isQueueError } from "drizzle-queue";
import * as queueSchema from "drizzle-queue/schema";
import { z } from "zod";
import { openExample } from "../support/open-example.js";

const orders = pgTable("orders", {
  id: bigint("id", { mode: "number" }).primaryKey(),
  item: text("item").notNull(),
});

const jobs = {
  confirmOrder: defineJob({
    payload: z.object({ orderId: z.number().int() }),
    idempotencyKey: ({ orderId }) => String(orderId),
  }),
};
const { enqueue } = createQueue({ jobs });

await using example = await openExample({ ...queueSchema, orders });
const { db } = example;

async function show(what: string): Promise<void> {
  const jobCount = await db.$count(queueSchema.queueJobs);
  console.log(`${what}: orders ${await db.$count(orders)}, jobs ${jobCount}`);
}

// Both rows are written, or neither.
await db.transaction(async (tx) => {
  await tx.insert(orders).values({ id: 1, item: "a lamp" });
  await enqueue(tx, "confirmOrder", { orderId: 1 });
});
await show("Committed");

await db
  .transaction(async (tx) => {
    await tx.insert(orders).values({ id: 2, item: "a chair" });
    await enqueue(tx, "confirmOrder", { orderId: 2 });
    throw new Error("The card was declined");
  })
  .catch((error: Error) => console.log(`${error.message}.`));
await show("Rolled back");

// A duplicate idempotency key returns the existing job.
await db.transaction(async (tx) => {
  const job = await enqueue(tx, "confirmOrder", { orderId: 1 });
  console.log(`Enqueued again: created ${job.created}, it is ${job.status} already`);
});
await show("After the second enqueue");

// An invalid payload is rejected before any SQL runs, so the transaction stays usable.
await db.transaction(async (tx) => {
  await enqueue(tx, "confirmOrder", { orderId: 0.5 }).catch((error: unknown) => {
    if (!isQueueError(error, "INVALID_PAYLOAD")) throw error;
    console.log(`Rejected: ${error.code} at ${error.issues[0]?.path.join(".")}`);
  });
  await tx.insert(orders).values({ id: 3, item: "a table" });
});
await show("After the invalid payload");

/** Cancels a job and its children unless it finishes within an hour of its enqueue. */
import { cancelledJob, createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

const payload = z.object({ order: z.string() });
export const queue = createQueue({
  messages: { packed: z.boolean() },
  jobs: {
    ship: defineJob({ payload, idempotencyKey: ({ order }) => order, whenCancelled: "notShipped" }),
    pack: defineJob({ payload }),
    notShipped: defineJob({ payload: cancelledJob(payload) }),
    deadline: defineJob({ payload: z.int(), queue: "deadlines" }),
  },
});
const admin = createAdmin({ queue });

export const handlers = defineHandlers(queue, db, {
  ship: async ({ payload, step }) => {
    await step.job("pack", payload);
  },
  pack: async ({ payload, step }) => {
    await step.waitFor("packed", payload.order);
  },
  // A job can run twice, so pass an idempotency key to any service that you call here.
  notShipped: ({ payload: { payload } }) => console.log(`${payload?.order} was not shipped`),
  // Cancelling a failed job would unblock its ordering key. A running job can start more children
  // before it stops, so this handler repeats until nothing is left.
  deadline: async ({ payload: id }) => {
    const job = await admin.getJob(db, id);
    if (!job || job.status === "done" || job.status === "failed") return;
    const checkAgain = new SnoozeJob({ delay: { seconds: 1 } });
    const answer = await admin.cancel(db, id);
    if (answer === "busy") throw checkAgain;
    const children = await admin.listOpenChildren(db, [id]);
    await admin.cancelMany(db, children);
    if (answer === "requested" || children.length > 0) throw checkAgain;
  },
});

/** For `createWorker` or `createDrain`. Without slots of its own, a deadline waits for late jobs. */
export const options = { queue, db, handlers, queueConcurrency: { deadlines: 2 } };

export const shipOrder = (order: string): Promise<number> =>
  db.transaction(async (tx) => {
    const { id, created } = await queue.enqueue(tx, "ship", { order });
    if (created) await queue.enqueue(tx, "deadline", id, { delay: { hours: 1 } });
    return id;
  });

// Demo only: delete from here on when you copy this file.
await shipOrder("A7");

// A worker with these handlers prints:
// A7 was not shipped

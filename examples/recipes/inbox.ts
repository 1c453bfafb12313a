/** A function that runs forever, and reads each of its messages once. */
import { createQueue, defineJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

const inbox = defineJob({ payload: z.object({ user: z.string(), read: z.int().default(0) }) });
export const queue = createQueue({ jobs: { inbox }, messages: { mail: z.string() } });
export const handlers = defineHandlers(queue, db, {
  // A crash can repeat a step, so pass the step's key to any service that you call in it.
  inbox: async ({ payload: { user, read }, step }) => {
    const text = await step.waitFor("mail", user);
    await step("show", () => console.log(`${read + 1}. ${text}`));
    return step.restart({ user, read: read + 1 });
  },
});

// Demo only: delete from here on when you copy this file.
await queue.enqueueNow(db, "inbox", { user: "ada" });
for (const text of ["Hello", "Goodbye"])
  await db.transaction((tx) => queue.send(tx, "mail", "ada", text));

// A worker with these handlers prints:
// 1. Hello
// 2. Goodbye

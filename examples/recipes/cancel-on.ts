/** Cancels a workflow in the transaction that sends a message, so that a later sign-up runs. */
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

const payload = z.object({ user: z.string(), plan: z.string() });
export const queue = createQueue({
  messages: { signedUp: payload, deleted: z.object({ user: z.string() }) },
  jobs: {
    onboard: defineJob({ on: "signedUp", payload, tags: ({ user }) => ({ onboarding: user }) }),
    setUp: defineJob({ payload, tags: ({ user }) => ({ onboarding: user }) }),
  },
});
export const handlers = defineHandlers(queue, db, {
  onboard: async ({ payload, step }) => {
    await step.job("setUp", payload);
  },
  // A job can run twice, so pass an idempotency key to any service that you call here.
  setUp: ({ payload }) => console.log(`Set up ${payload.user} on ${payload.plan}`),
});

const admin = createAdmin({ queue });
const signUp = (user: string, plan: string) =>
  db.transaction((tx) => queue.send(tx, "signedUp", user, { user, plan }));
const deleteUser = (user: string) =>
  db.transaction(async (tx) => {
    await queue.send(tx, "deleted", user, { user });
    const results = await admin.cancelMany(tx, { tags: { onboarding: user } });
    if (results.some(({ answer }) => answer === "busy"))
      throw new Error("A job is locked. Try again.");
  });

// Demo only: delete from here on when you copy this file.
await signUp("ada", "free");
await deleteUser("ada");
await signUp("ada", "pro");

// A worker with these handlers prints:
// Set up ada on pro

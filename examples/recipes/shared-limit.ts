/** Jobs of several queues share one provider's limit of 100 calls a minute. */
import { createQueue, defineJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

/** Replace these with your own code. */
export const services = {
  lookUp: async (address: string, _signal: AbortSignal): Promise<string> => address,
  save: async (address: string, answer: string): Promise<void> => console.log(address, answer),
};

const address = { payload: z.string(), idempotencyKey: (payload: string) => payload };
export const queue = createQueue({
  jobs: {
    verify: defineJob({ ...address, queue: "signups", priority: 1 }),
    backfill: defineJob({ ...address, queue: "bulk", priority: 9 }),
    lookUp: defineJob({ payload: z.string(), result: z.string(), queue: "provider" }),
  },
  limits: { provider: { starts: { count: 100, per: { minutes: 1 } } } },
});

export const handlers = defineHandlers(queue, db, {
  lookUp: ({ payload, signal }) => services.lookUp(payload, signal),
  verify: async ({ payload, job, step }) => {
    const answer = await step.job("lookUp", payload, { priority: job.priority });
    await step("save", () => services.save(payload, answer));
  },
  backfill: async ({ payload, job, step }) => {
    const answer = await step.job("lookUp", payload, { priority: job.priority });
    await step("save", () => services.save(payload, answer));
  },
});

import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

/** The jobs of each account must commit in enqueue order. */
export const orderingQueue = createQueue({
  jobs: defineJobs({
    step: defineJob({
      payload: z.object({ account: z.string(), n: z.number() }),
      orderingKey: ({ account }) => account,
      lease: { seconds: 1 },
      maxAttempts: 50,
      backoff: { milliseconds: 20 },
    }),
  }),
});

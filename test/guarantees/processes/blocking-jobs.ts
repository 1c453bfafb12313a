import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

/** "neighbour" jobs have a single attempt, so losing a lease fails them. */
export const queue = createQueue({
  jobs: defineJobs({
    neighbour: defineJob({
      payload: z.object({ commits: z.boolean() }),
      lease: { seconds: 1 },
      maxAttempts: 1,
    }),
    /**
     * Lets the "neighbour" handlers finish, then blocks the event loop for three times their lease.
     */
    busy: defineJob({ payload: z.object({}), lease: { seconds: 30 } }),
  }),
});

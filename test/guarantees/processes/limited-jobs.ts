import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

export const limitedQueue = createQueue({
  jobs: defineJobs({
    /** Hangs on its first attempt if `hangs` is true. */
    call: defineJob({
      payload: z.object({ hangs: z.boolean() }),
      queue: "calls",
      lease: { seconds: 1 },
    }),
  }),
  limits: { calls: { running: 3, starts: { count: 30, perMs: 500 } } },
});

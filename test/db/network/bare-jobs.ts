import { defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

/** Job definitions for bare-worker-process.ts, whose sessions the test repeatedly terminates. */
export const bareJobs = defineJobs({
  effect: defineJob({
    payload: z.object({ n: z.number() }),
    lease: { seconds: 2 },
    maxAttempts: 100,
    backoff: { milliseconds: 20 },
  }),
});

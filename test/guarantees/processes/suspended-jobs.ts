import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

/**
 * A job that runs until aborted. Its lease is so long that no regular renewal occurs during a test.
 */
export const queue = createQueue({
  jobs: defineJobs({ long: defineJob({ payload: z.object({}), lease: { minutes: 10 } }) }),
});

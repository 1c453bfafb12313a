import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

/** A job that runs for as long as it may. No renewal of its lease falls into a test. */
export const queue = createQueue({
  jobs: defineJobs({ long: defineJob({ payload: z.object({}), leaseMs: 600_000 }) }),
});

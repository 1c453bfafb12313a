/** The imports of an enqueue-only web process. `npm run size` prints its bundle size. */
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import * as z from "zod/mini";

const jobs = defineJobs({
  report: defineJob({ payload: z.object({ reportId: z.string() }) }),
});

export const { enqueue } = createQueue({ jobs });

import { createQueue, defineJob, defineJobs, failedJob } from "drizzle-queue";
import { z } from "zod";

const payload = z.object({ n: z.number() });
const defaults = { payload, lease: { milliseconds: 500 }, maxAttempts: 2, backoff: { seconds: 0 } };

/** The jobs that the test and its worker processes share. */
export const failingJobs = createQueue({
  jobs: defineJobs({
    /** Throws at each attempt. */
    hopeless: defineJob({ ...defaults, whenFailed: "followUp" }),
    /** Kills the process that runs it. */
    deadly: defineJob({ ...defaults, maxAttempts: 1, whenFailed: "followUp" }),
    followUp: defineJob({
      payload: failedJob(payload),
      lease: { milliseconds: 500 },
      maxAttempts: 100,
    }),
  }),
});

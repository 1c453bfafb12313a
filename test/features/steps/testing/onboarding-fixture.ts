import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import type { HandlerFor } from "drizzle-queue/worker";
import { z } from "zod";

const user = z.object({ userId: z.string() });
/** The queue shared by the tests of `createTestSteps`. */
export const queue = createQueue({
  jobs: defineJobs({
    onboard: defineJob({
      payload: user,
      result: z.string(),
      maxAttempts: 3,
      backoff: { seconds: 1 },
    }),
    charge: defineJob({ payload: user, result: z.object({ receipt: z.string() }) }),
    refund: defineJob({ payload: user }),
    page: defineJob({
      payload: z.object({ url: z.string() }),
      result: z.number(),
      idempotencyKey: ({ url }) => url,
    }),
  }),
  messages: { approved: z.object({ by: z.string() }) },
});
export const payload = { userId: "ada" };

export type Onboard = HandlerFor<typeof queue, "onboard", never>;

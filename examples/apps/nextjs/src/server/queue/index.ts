import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";

const welcome = defineJob({
  payload: z.object({ userId: z.uuid() }),
  idempotencyKey: ({ userId }) => userId, // one letter per user
});
const countUsers = defineJob({ payload: z.object({}) });

export const queue = createQueue({ jobs: { welcome, countUsers } });

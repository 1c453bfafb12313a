import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";

const welcome = defineJob({ payload: z.object({ userId: z.uuid() }) });

export const queue = createQueue({ jobs: { welcome } });

// An app written for 0.9.0. These programs run on that release and on the source: never adapt them
// to a later release.
import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";

export const queue = createQueue({
  jobs: { book: defineJob({ payload: z.string(), backoff: { hours: 1 } }) },
});

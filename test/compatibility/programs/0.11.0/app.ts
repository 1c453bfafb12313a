// An app written for 0.11.0. These programs run on that release and on the source: never adapt them
// to a later release.
import { createQueue, defineJob, failedJob } from "drizzle-queue";
import { z } from "zod";

const payload = z.string();

export const queue = createQueue({
  jobs: {
    book: defineJob({ payload, maxAttempts: 1, whenFailed: "refund" }),
    refund: defineJob({ payload: failedJob(payload) }),
    ship: defineJob({
      payload,
      queue: "orders",
      orderingKey: (order) => order,
      holdKeyWhenFailed: true,
      maxAttempts: 1,
    }),
    import: defineJob({ payload, queue: "imports" }),
  },
});

export const idle = { book(): void {}, refund(): void {}, ship(): void {}, import(): void {} };

// An app written for 0.12.0. These programs run on that release and on the source: never adapt them
// to a later release.
import { createQueue, defineJob, fixed } from "drizzle-queue";
import { z } from "zod";

const payload = z.string();

export const queue = createQueue({
  jobs: {
    deliver: defineJob({ payload, queue: "webhooks", maxAttempts: 1 }),
    redeliver: defineJob({ payload, queue: "webhooks", backoff: fixed({ delayMs: 600_000 }) }),
    report: defineJob({ payload: z.number(), lease: { days: 1 }, timeout: null }),
  },
});

export const idle = { deliver(): void {}, redeliver(): void {}, report(): void {} };

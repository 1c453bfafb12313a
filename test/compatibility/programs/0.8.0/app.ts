// An app written for 0.8.0. These programs run on that release and on the source: never adapt them
// to a later release.
import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";

const payload = z.string();

export const jobs = {
  hook: defineJob({
    payload: z.object({ id: z.string(), delivery: z.number() }),
    idempotencyKey: ({ id }) => id,
    comparePayloads: false,
  }),
  mail: defineJob({ payload, doneOnReturn: true }),
  sync: defineJob({ payload, tags: (tenant) => ({ tenant }), backoff: { hours: 1 } }),
  charge: defineJob({ payload, maxAttempts: 1 }),
  call: defineJob({ payload, queue: "api", limitKey: (tenant) => tenant }),
};
export const queue = createQueue({
  jobs,
  limits: { api: { perKey: { starts: { count: 10_000, per: { hours: 1 } } } } },
});
export const handlers = {
  hook(): void {},
  mail(): void {},
  sync(): void {},
  charge(): void {},
  call(): void {},
};

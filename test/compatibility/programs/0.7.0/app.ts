// An app written for 0.7.0. These programs run on that release and on the source: never adapt them
// to a later release.
import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";

export const backoff = (_attempt: number, error: unknown) => ({
  seconds: error instanceof Error ? Number(error.cause) : 1,
});

export const jobs = {
  invoice: defineJob({
    payload: z.object({ customer: z.object({ id: z.number() }) }),
    idempotencyKey: ({ customer }) => String(customer.id),
  }),
  mail: defineJob({ payload: z.number(), backoff }),
};
export const queue = createQueue({ jobs });
export const handlers = { invoice(): void {}, mail(): void {} };

export const ADA = { customer: { id: 1 } };
export const BOB = { customer: { id: 2 } };

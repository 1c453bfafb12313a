// An app written for 0.5.0. These programs run on that release and on the source: never adapt them
// to a later release.
import {
  createQueue,
  defineJob,
  type ExponentialBackoff,
  FailJob,
  migratePayload,
  type TableOptions,
} from "drizzle-queue";
import { z } from "zod";

export const DAY = { days: 1 };
/** For `drainJobs`, whose default is too short on a busy machine. */
export const timeout = { minutes: 1 };
const payload = z.number();
const backoff: ExponentialBackoff = { base: DAY, max: { days: 7 }, factor: 3, jitter: 0 };
const tables: TableOptions = { prefix: "queue_" };

export const queue = createQueue({
  jobs: {
    invoice: defineJob({
      payload: z.object({ id: z.string(), vat: z.number() }),
      idempotencyKey: ({ id }) => id,
      result: z.number(),
    }),
    mail: defineJob({ payload, backoff }),
    post: defineJob({
      payload,
      orderingKey: () => "ledger",
      holdKeyWhenFailed: true,
      maxAttempts: 1,
    }),
    sync: defineJob({ payload, queue: "syncs", limitKey: () => "acme" }),
    greet: defineJob({
      payload: migratePayload({
        from: z.string(),
        to: z.object({ name: z.string() }),
        migrate: (name) => ({ name }),
      }),
    }),
  },
  limits: { syncs: { perKey: { running: 1 } } },
  tables,
  prepareBehindProxy: true,
});

export type Jobs = typeof queue.jobs;

/** The cron step has no range. */
export const schedules = {
  digest: { job: "mail", payload: 7, cron: "0 8 1 1/6 *", timeZone: "Europe/Berlin" },
} as const;

const ignore = (): undefined => undefined;
export const handlers = {
  invoice({ payload: { vat } }: { readonly payload: { readonly vat: number } }): number {
    if (vat < 0) throw new FailJob("Invalid VAT.");
    return vat;
  },
  mail: ignore,
  post: ignore,
  sync: ignore,
  greet: ignore,
};

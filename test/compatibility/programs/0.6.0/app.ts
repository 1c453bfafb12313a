// An app written for 0.6.0. These programs run on that release and on the source: never adapt them
// to a later release.
import { createQueue, defineJob, type JobRetention } from "drizzle-queue";
import type { AnySchedules, IntervalScheduleSettings } from "drizzle-queue/scheduler";
import { z } from "zod";

export const DAY = { days: 1 };
/** For `drainJobs`, whose default is too short on a busy machine. */
export const timeout = { minutes: 1 };
export const startAt = new Date("2060-01-01Z");
export const endAt = new Date("2061-01-01Z");
const retention: JobRetention = { done: "keep", failed: { days: 365 }, cancelled: 0 };

export const queue = createQueue({
  jobs: {
    invoice: defineJob({
      payload: z.object({ id: z.string(), vat: z.number() }),
      idempotencyKey: ({ id }) => id,
      retention,
    }),
    mail: defineJob({ payload: z.number(), backoff: DAY }),
  },
});

export type Jobs = typeof queue.jobs;

const daily: IntervalScheduleSettings<"mail"> = { job: "mail", every: DAY, startAt, endAt };
export const schedules: AnySchedules<Jobs> = {
  digest: { ...daily, payload: 7 },
  campaign: { job: "mail", payload: 8, cron: "0 0 * * *", startAt, endAt: null },
};

export const handlers = { invoice(): void {}, mail(): void {} };

import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";

export const REPORT_KINDS = ["delay-by-hour", "routes", "punctuality", "week"] as const;

/** Both the HTTP request body and the job payload. */
export const reportRequest = z.object({
  airport: z.string().regex(/^[A-Z0-9]{3}$/),
  kind: z.enum(REPORT_KINDS),
});

export type ReportRequest = z.infer<typeof reportRequest>;

/** The result of `publish`: which workers started and finished it, and who approved. */
export const publication = z.object({
  begunBy: z.string(),
  approvedBy: z.string(),
  endedBy: z.string(),
});

export const jobs = {
  report: defineJob({
    payload: reportRequest,
    // Two people who ask for the same report get one job.
    idempotencyKey: ({ airport, kind }) => [airport, kind],
    // Short, so that a killed worker's jobs are recovered quickly.
    lease: { seconds: 3 },
    timeout: { seconds: 30 },
    maxAttempts: 5,
    backoff: { base: { milliseconds: 500 }, max: { seconds: 10 } },
  }),
  publish: defineJob({
    payload: z.void(),
    result: publication,
    priority: 0,
    lease: { seconds: 3 },
  }),
};

export const queue = createQueue({
  jobs,
  messages: { approved: z.object({ by: z.string() }) },
});
export const { enqueue } = queue;

import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

/** The reports that one can ask for. */
export const REPORT_KINDS = ["delay-by-hour", "routes", "punctuality", "week"] as const;

/** What a report is about: the body of a request and the payload of its job. */
export const reportRequest = z.object({
  airport: z.string().regex(/^[A-Z0-9]{3}$/),
  kind: z.enum(REPORT_KINDS),
});

/** What a report is about. */
export type ReportRequest = z.infer<typeof reportRequest>;

/** Which workers a durable function has had, and who has approved. */
export const publication = z.object({
  begunBy: z.string(),
  approvedBy: z.string(),
  endedBy: z.string(),
});

export const jobs = defineJobs({
  report: defineJob({
    payload: reportRequest,
    // Two people who ask for the same report get one job.
    idempotencyKey: ({ airport, kind }) => [airport, kind],
    // Short, so that one need not wait long to see a killed worker's jobs come back.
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
});

export const queue = createQueue({
  jobs,
  messages: { approved: z.object({ by: z.string() }) },
});
export const { enqueue } = queue;

import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { z } from "zod";

const backoff = { seconds: 0 };

/** Job definitions shared by the admin tests. */
export const queue = createQueue({
  jobs: defineJobs({
    report: defineJob({
      payload: z.object({ reportId: z.number() }),
      idempotencyKey: ({ reportId }) => `report ${reportId}`,
      maxAttempts: 2,
      backoff,
    }),
    /** The lease is renewed about every 300 ms, so the worker notices a cancel request quickly. */
    watched: defineJob({ payload: z.object({}), lease: { milliseconds: 900 }, backoff }),
    /** Uses the default lease, which outlasts a test even on a slow machine. */
    letter: defineJob({ payload: z.object({}), backoff }),
    mail: defineJob({
      payload: z.object({}),
      result: z.object({ messageId: z.string() }),
      queue: "mails",
    }),
  }),
});

export const admin = createAdmin({ queue });

/** SQL that inserts $1 jobs with the given status, bypassing the library, and returns their ids. */
export const insertJobsSql = (
  status: "queued" | "running" | "done" | "failed" | "cancelled",
): string => `
  insert into queue_jobs (queue, name, payload, attempts, status, outcome, finished_at, lease_until)
  select 'default', 'watched', '{}', 1, '${status}',
    case when '${status}' in ('done', 'failed', 'cancelled') then '${status}' end,
    case when '${status}' in ('done', 'failed', 'cancelled') then now() end,
    case when '${status}' = 'running' then now() + interval '1 minute' end
  from generate_series(1, $1::int) returning id::int as id`;

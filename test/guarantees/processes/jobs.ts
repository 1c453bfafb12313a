import process from "node:process";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

const LEASE_MS = Number(process.env["LEASE_MS"] ?? 500);

/** The jobs that the tests and their worker processes share. */
export const queue = createQueue({
  jobs: defineJobs({
    /** A job whose effect must happen exactly once. */
    work: defineJob({
      payload: z.object({ n: z.number() }),
      idempotencyKey: ({ n }) => `work-${n}`,
      lease: { seconds: 2 },
      maxAttempts: 3,
      backoff: { seconds: 0 },
    }),
    /** Has the highest priority and finishes immediately. */
    quick: defineJob({ payload: z.object({}), priority: 0 }),
    /** Kills the process that runs it. */
    poison: defineJob({
      payload: z.object({}),
      lease: { milliseconds: LEASE_MS },
      maxAttempts: 3,
      backoff: { seconds: 0 },
    }),
    /** A healthy job that shares a worker with a poison job and must still complete. */
    innocent: defineJob({
      payload: z.object({}),
      lease: { milliseconds: LEASE_MS },
      maxAttempts: 3,
      backoff: { seconds: 0 },
    }),
  }),
});

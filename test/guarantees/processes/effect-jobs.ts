import process from "node:process";
import { defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

/** Each job writes one row of `effects` in its commit. */
export const effectJobs = defineJobs({
  effect: defineJob({
    payload: z.object({ n: z.number() }),
    lease: { milliseconds: Number(process.env["LEASE_MS"] ?? 3_000) },
    maxAttempts: 50,
    backoff: { milliseconds: 100 },
  }),
});

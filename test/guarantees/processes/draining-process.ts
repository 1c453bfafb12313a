/**
 * Simulates a serverless function that is killed during a drain. Each job inserts a row into
 * `effects`.
 */
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import pg from "pg";
import { report } from "../../support/report.js";
import { effectJobs } from "./effect-jobs.js";

const drain = createDrain({
  queue: createQueue({ jobs: effectJobs }),
  db: drizzle(new pg.Pool({ connectionString: process.env["DATABASE_URL"], max: 3 })),
  maxDuration: { milliseconds: Number(process.env["MAX_DURATION_MS"]) },
  instrumentation: [],
  handlers: {
    effect: async ({ payload: { n }, commit, signal }) => {
      // Half of the jobs ignore their abort signal.
      await sleep((n * 373) % 1_000, undefined, n % 2 === 0 ? { signal } : {});
      await commit(async (tx) => {
        await tx.execute(sql`insert into effects (n) values (${n})`);
      });
    },
  },
});
report({ type: "called" });
const result = await drain.now();
report({ type: "answered", ...result });
process.exit(0);

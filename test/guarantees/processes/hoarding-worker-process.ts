/** A worker with two slots. A poison job kills the process once ten other jobs are prefetched. */
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { report } from "../../support/report.js";
import { queue } from "./jobs.js";

const SLOTS = 2;
const pool = new pg.Pool({ connectionString: process.env["DATABASE_URL"] });

async function countLeasedJobs(): Promise<number> {
  const { rowCount } = await pool.query(
    "select from queue_jobs where status = 'running' and locked_by = $1",
    [worker.id],
  );
  return rowCount ?? 0;
}

const worker = createWorker({
  instrumentation: [],
  queue,
  db: drizzle(pool),
  only: ["quick", "poison", "innocent"],
  concurrency: SLOTS,
  pollInterval: { milliseconds: 50 },
  handlers: {
    // The shorter the jobs are, the more of them are prefetched.
    quick: () => undefined,
    poison: async () => {
      report({ type: "poisoned" });
      while ((await countLeasedJobs()) < SLOTS + 10) await sleep(20);
      process.kill(process.pid, "SIGKILL");
    },
    innocent: ({ job }) => {
      report({ type: "innocent", id: job.id, attempt: job.attempt });
      return new Promise<void>(() => {});
    },
  },
});
await worker.start();

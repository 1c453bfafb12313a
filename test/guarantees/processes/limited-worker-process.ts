/** A worker with ten slots for a queue that has concurrency and rate limits. */
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { report } from "../../support/report.js";
import { limitedQueue } from "./limited-jobs.js";

const pool = new pg.Pool({ connectionString: process.env["DATABASE_URL"] });
const worker = createWorker({
  instrumentation: [],
  queue: limitedQueue,
  db: drizzle(pool),
  pollInterval: { milliseconds: 100 },
  handlers: {
    call: async ({ payload, job }) => {
      if (!payload.hangs || job.attempt > 1) return sleep(10);
      report({ type: "hangs", jobId: job.id });
      await new Promise(() => undefined);
    },
  },
});
process.once("SIGTERM", () => {
  void worker.stop({ gracePeriod: { milliseconds: 500 } }).then(() => process.exit(0));
});
await worker.start();
report({ type: "started" });

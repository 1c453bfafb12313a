/** A worker that runs failing jobs until it is killed. */
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { report } from "../../support/report.js";
import { failingJobs } from "./failing-jobs.js";

const worker = createWorker({
  queue: failingJobs,
  db: drizzle(new pg.Pool({ connectionString: process.env["DATABASE_URL"] })),
  concurrency: 5,
  pollInterval: { milliseconds: 50 },
  handlers: {
    hopeless: () => {
      report({ type: "failing" });
      throw new Error("no luck");
    },
    deadly: () => void process.kill(process.pid, "SIGKILL"),
    followUp: () => undefined,
  },
});
await worker.start();
report({ type: "started" });

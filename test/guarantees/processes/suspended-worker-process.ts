/**
 * Runs a job until it is told to end, on a machine whose monotonic clock stands still while the process
 * is frozen: so a test suspends the machine, as far as the worker can tell.
 */
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { report } from "../../support/report.js";
import { queue } from "./suspended-jobs.js";

/** The clock is looked at every 50 ms: a longer gap was none of the process's doing. */
const FROZEN_MS = 1_000;
const runningMs = performance.now.bind(performance);
let lastMs = runningMs();
let stoodStillMs = 0;
Object.defineProperty(performance, "now", {
  value: () => {
    const nowMs = runningMs();
    if (nowMs - lastMs > FROZEN_MS) stoodStillMs += nowMs - lastMs;
    lastMs = nowMs;
    return nowMs - stoodStillMs;
  },
});
setInterval(() => performance.now(), 50);

const worker = createWorker({
  queue,
  db: drizzle(new pg.Pool({ connectionString: process.env["DATABASE_URL"] })),
  instrumentation: {
    event(event) {
      if (event.type === "job.started") report({ ...event });
    },
  },
  handlers: {
    long: ({ signal }) =>
      new Promise<void>((resolve) => {
        signal.addEventListener("abort", () => {
          report({ type: "aborted", code: signal.reason.code });
          resolve();
        });
      }),
  },
});
await worker.start();
report({ type: "started" });

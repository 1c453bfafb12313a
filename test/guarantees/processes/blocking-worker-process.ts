/**
 * Runs single-attempt jobs alongside a job that blocks the event loop until their leases expire.
 */
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { report } from "../../support/report.js";
import { queue } from "./blocking-jobs.js";

/** The number of jobs that run alongside the blocking job. */
const neighbours = Number(process.env["NEIGHBOURS"]);

let release = (): void => {};
const released = new Promise<void>((resolve) => {
  release = resolve;
});
let waiting = 0;
let resolveReady = (): void => {};
const ready = new Promise<void>((resolve) => {
  resolveReady = resolve;
});

const worker = createWorker({
  queue,
  db: drizzle(new pg.Pool({ connectionString: process.env["DATABASE_URL"] })),
  concurrency: neighbours + 1,
  pollInterval: { milliseconds: 50 },
  instrumentation: {
    event(event) {
      if (event.type === "job.failed" || event.type === "event_loop.blocked") report({ ...event });
    },
  },
  handlers: {
    neighbour: async ({ payload, commit }) => {
      waiting += 1;
      if (waiting === neighbours) resolveReady();
      await released;
      // When the event loop blocks, this handler has either returned or is about to commit.
      if (payload.commits) await commit(async () => undefined);
    },
    busy: async () => {
      await ready;
      release();
      // Yield only to microtasks, so that the other handlers finish but no statement is sent.
      for (let turn = 0; turn < 50; turn += 1) await Promise.resolve();
      const until = performance.now() + 3_000;
      while (performance.now() < until);
    },
  },
});
await worker.start();
report({ type: "started" });

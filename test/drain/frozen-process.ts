/** A serverless function that calls its drain at each SIGUSR2, until SIGHUP. */
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import pg from "pg";
import { z } from "zod";
import { timing } from "../../src/base/time.js";
import { report } from "../support/report.js";

// A busy machine must not make a connection look dead.
timing.keptConnectionMs = 2_000;
const pool = new pg.Pool({
  connectionString: process.env["DATABASE_URL"],
  idleTimeoutMillis: Number(process.env["IDLE_MS"]),
  allowExitOnIdle: true,
});
const drain = createDrain({
  queue: createQueue({ jobs: { note: defineJob({ payload: z.object({}) }) } }),
  db: drizzle(pool),
  maxDuration: { seconds: 8 },
  instrumentation: { event: ({ type }) => report({ type }) },
  handlers: { note() {} },
});
const server = setInterval(() => {}, 60_000);
process.on("SIGHUP", () => clearInterval(server));
process.on(
  "SIGUSR2",
  () => void drain.now().then(({ done }) => report({ type: "answered", done })),
);
process.on("exit", () => report({ type: "exit", poolSize: pool.totalCount }));
report({ type: "ready" });

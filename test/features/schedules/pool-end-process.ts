/** Runs a schedule until SIGTERM, and then ends the pool. Arguments: the driver and the layout. */
import process from "node:process";
import { drizzle as onPg } from "drizzle-orm/node-postgres";
import { drizzle as onPostgresJs } from "drizzle-orm/postgres-js";
import { createQueue, defineJob, type PgDatabase } from "drizzle-queue";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker, runUntilSignal } from "drizzle-queue/worker";
import pg from "pg";
import postgres from "postgres";
import { z } from "zod";
import { report } from "../../support/report.js";

const [driver, layout] = process.argv.slice(2);
const url = process.env["DATABASE_URL"] ?? "";
// Idle connections close at once, so that they do not keep the process alive.
const pool =
  driver === "pg"
    ? new pg.Pool({ connectionString: url, idleTimeoutMillis: 1 })
    : postgres(url, { idle_timeout: 0.05 });
const db: PgDatabase = pool instanceof pg.Pool ? onPg(pool) : onPostgresJs(pool);
const savedEnd = pool.end.bind(pool) as () => Promise<void>;

const queue = createQueue({ jobs: { tick: defineJob({ payload: z.object({}) }) } });
const ticks = layout === "alone" || layout === "saved end";
const options = {
  queue,
  db,
  schedules: { tick: { job: "tick", cron: ticks ? "* * * * * *" : "@yearly", payload: {} } },
  // The next poll is too late to notice the end of the pool.
  letDatabaseSleep: { days: 1 },
  instrumentation: { event: ({ type }: { readonly type: string }) => report({ type }) },
} as const;
const handlers = { tick() {} };

if (layout !== "in the worker") await createScheduler(options).start();
if (ticks) process.once("SIGTERM", () => void (layout === "alone" ? pool.end() : savedEnd()));
else {
  const schedules = layout === "in the worker" ? options.schedules : {};
  await runUntilSignal(createWorker({ ...options, schedules, handlers }));
  await pool.end();
}

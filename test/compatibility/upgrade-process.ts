/** Uses the previous release to leave a done, a suspended and a queued job, and exits. */
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import type * as entry from "drizzle-queue";
import type * as workerEntry from "drizzle-queue/worker";
import pg from "pg";
import { createEventSpy } from "../support/events.js";
import { createUpgradeApp } from "./upgrade-app.js";
import { PREVIOUS_VERSION } from "./versions.js";

const name = `drizzle-queue-${PREVIOUS_VERSION}`;
const release: typeof entry = await import(name);
const { createWorker }: typeof workerEntry = await import(`${name}/worker`);

const pool = new pg.Pool({ connectionString: process.env["DATABASE_URL"] });
const db = drizzle(pool);
const queue = createUpgradeApp(release);
const spy = createEventSpy();
await queue.enqueueNow(db, "charge", "a");
await queue.enqueueNow(db, "order", "a");
await queue.enqueueNow(db, "sync", "a");

const worker = createWorker({
  queue,
  db,
  only: ["charge", "order"],
  instrumentation: spy.listener,
  handlers: {
    charge: () => "old",
    async order({ step }) {
      return `${await step("reserve", () => "old")} ${await step.waitFor("approved", "a")}`;
    },
  },
});
await worker.start();
await spy.next("job.done");
await spy.next("job.waits");
await worker.stop();
await pool.end();

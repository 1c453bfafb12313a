import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { z } from "zod";
import { createEventSpy } from "../support/events.js";
import { createDatabase030 } from "./database-0.3.0.js";
import { importRelease, type Release, type Version } from "./releases.js";

const DAY = { days: 1 };
export const LARGE = "x".repeat(2 ** 20 - 2);

/** An app that uses the features added in 0.4.0, on that release or a later one. */
export function createBillingApp({
  queue: { cancelledJob, createQueue, defineJob, failedJob },
}: Release) {
  const options = { payload: z.number(), queue: "billing", maxAttempts: 1 };
  const key = (n: number): number => n;
  const jobs = {
    invoice: defineJob({ ...options, idempotencyKey: key, result: z.number() }),
    deliver: defineJob({ ...options, whenFailed: { job: "refund", compensates: true } }),
    refund: defineJob({ ...options, payload: failedJob(z.number()) }),
    total: defineJob({ ...options, debounce: { key, delay: DAY, maxDelay: DAY } }),
    preview: defineJob({
      ...options,
      debounce: { key, cancelsRunning: true },
      whenCancelled: "discard",
    }),
    discard: defineJob({ ...options, payload: cancelledJob(z.number()), result: z.boolean() }),
    archive: defineJob({ ...options, payload: z.string(), result: z.string() }),
  };
  return createQueue({ jobs });
}

/** Starts a worker whose jobs fail if their payload is negative. */
export async function startBilling(release: Release, db: NodePgDatabase) {
  const spy = createEventSpy();
  const check = ({ payload }: { readonly payload: number }): undefined => {
    if (payload < 0) throw new Error("Negative.");
  };
  const worker = release.worker.createWorker({
    queue: createBillingApp(release),
    db,
    instrumentation: spy.listener,
    pollInterval: { milliseconds: 20 },
    handlers: {
      invoice: (job) => check(job) ?? job.payload,
      deliver: check,
      refund: () => undefined,
      total: check,
      preview: ({ step }) => step.sleep("render", DAY),
      discard: ({ payload }) => payload.isReplaced === true,
      async archive({ payload, step }) {
        const copy = await step("copy", () => payload);
        await step.sleep("settle", DAY);
        return copy;
      },
    },
  });
  await worker.start();
  return { worker, spy };
}

/** Populates a database using 0.4.0 or later: the earlier kinds of row, plus those new in 0.4.0. */
export async function createDatabase040(version: Version = "0.4.0") {
  const database = await createDatabase030(version);
  return { ...database, ids: await addBillingJobs(version, database.db) };
}

async function addBillingJobs(version: Version, db: NodePgDatabase) {
  const release = await importRelease(version);
  const app = createBillingApp(release);
  const admin = release.admin.createAdmin({ queue: app });
  const add = async (name: "invoice" | "deliver" | "total" | "preview", n: number) =>
    (await app.enqueueNow(db, name as "invoice", n)).id;
  const ids = {
    done: await add("invoice", 1),
    failed: await add("invoice", -1),
    cancelled: await add("invoice", 2),
    rescheduled: await add("invoice", 3),
    compensated: await add("deliver", -1),
    debounced: await add("total", 1),
    failedDebounced: await add("total", -1),
    replaced: await add("preview", 1),
    large: (await app.enqueueNow(db, "archive", LARGE)).id,
  };
  await admin.cancel(db, ids.cancelled);
  await admin.reschedule(db, ids.rescheduled, { delay: DAY });
  await admin.runNow(db, ids.failedDebounced);

  const { worker, spy } = await startBilling(release, db);
  await spy.next("job.done", ({ jobId }) => jobId === ids.done);
  for (const id of [ids.failed, ids.compensated, ids.failedDebounced])
    await spy.next("job.failed", ({ jobId }) => jobId === id);
  for (const id of [ids.replaced, ids.large])
    await spy.next("job.waits", ({ jobId }) => jobId === id);
  await worker.stop();

  await add("preview", 1);
  for (const id of [ids.done, ids.failed, ids.cancelled]) await admin.deleteJob(db, id);
  return ids;
}

// Covers the rows that 0.4.0 added. The tests of 0.2.0 and 0.3.0 also run on a database of 0.4.0,
// and cover the others, including the step keys of unfinished functions.
import { createDrain } from "drizzle-queue/drain";
import { afterAll, expect, test, vi } from "vitest";
import { createBillingApp, createDatabase040, LARGE, startBilling } from "./database-0.4.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const app = createBillingApp(currentRelease);
const admin = currentRelease.admin.createAdmin({ queue: app });

const database = await createDatabase040();
afterAll(() => database.drop());
await upgradeTables(database);
const { db, ids } = database;

test.for([
  ["done", 1, { code: "JOB_DELETED" }],
  ["failed", -1, { status: "failed" }],
  ["cancelled", 2, { status: "cancelled" }],
] as const)("keeps the key of a %s job that 0.4.0 deleted", async ([status, key, outcome]) => {
  expect(await admin.getJob(db, ids[status])).toBeUndefined();
  const job = await app.enqueueNow(db, "invoice", key);
  expect(job).toMatchObject({ id: ids[status], created: false, status });
  expect(await app.waitForJob(db, job).catch((error: unknown) => error)).toMatchObject(outcome);
});

test("merges a job into the one that 0.4.0 stored under the same debounce.key", async () => {
  expect(await app.enqueueNow(db, "total", 1)).toMatchObject({ id: ids.debounced, created: false });
});

test("a bulk requeue uses the follow-up and retention that 0.4.0 stored with a failure", async () => {
  expect(await admin.requeueMany(db, [ids.compensated, ids.failedDebounced])).toMatchObject([
    { answer: "gave_up" },
    { answer: "requeued" },
  ]);
});

test("finishes the rescheduled, debounced, replaced and 1 MiB jobs that 0.4.0 left", async () => {
  const delayed = [ids.rescheduled, ids.debounced, ids.large];
  await admin.runNowMany(db, delayed);
  const { spy } = await startBilling(currentRelease, db);
  for (const id of delayed) await spy.next("job.done", ({ jobId }) => jobId === id);
  expect((await admin.getJob(db, ids.large))?.result).toBe(LARGE);
  const followUp = await spy.next("job.done", ({ jobName }) => jobName === "discard");
  expect((await admin.getJob(db, followUp.jobId))?.result).toBe(true);
});

test("the keys of the failed and cancelled jobs that 0.4.0 deleted end with their retention", async () => {
  await db.execute("update queue_processed_keys set processed_at = now() - interval '31 days'");
  const options = { queue: app, db, maxDuration: { minutes: 1 } };
  await createDrain({ ...options, only: ["refund"], handlers: { refund: () => undefined } }).now();
  const jobs = await Promise.all([1, -1, 2].map((key) => app.enqueueNow(db, "invoice", key)));
  expect(jobs.map(({ created }) => created)).toEqual([false, true, true]);
});

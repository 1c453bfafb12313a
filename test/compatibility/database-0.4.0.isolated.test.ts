// Covers the rows that 0.4.0 added. The tests of 0.2.0 and 0.3.0 also run on a database of 0.4.0,
// and cover the others, including the step keys of unfinished functions.
import { createDrain } from "drizzle-queue/drain";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { createBillingApp, createDatabase040, LARGE, startBilling } from "./database-0.4.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const app = createBillingApp(currentRelease);
const admin = currentRelease.admin.createAdmin({ queue: app });

describe.for(listWriters("0.4.0"))("a database populated by %s", (version) => {
  let database: Awaited<ReturnType<typeof createDatabase040>>;
  beforeAll(async () => {
    database = await createDatabase040(version);
    await upgradeTables(database);
  });
  afterAll(() => database.drop());

  test.for([
    ["done", 1, { code: "JOB_DELETED" }],
    ["failed", -1, { status: "failed" }],
    ["cancelled", 2, { status: "cancelled" }],
  ] as const)("keeps the key of a %s job that it deleted", async ([status, key, outcome]) => {
    const { db, ids } = database;
    expect(await admin.getJob(db, ids[status])).toBeUndefined();
    const job = await app.enqueueNow(db, "invoice", key);
    expect(job).toMatchObject({ id: ids[status], created: false, status });
    expect(await app.waitForJob(db, job).catch((error: unknown) => error)).toMatchObject(outcome);
  });

  test("merges a job into the one that it stored under the same debounce.key", async () => {
    const { db, ids } = database;
    expect(await app.enqueueNow(db, "total", 1)).toMatchObject({
      id: ids.debounced,
      created: false,
    });
  });

  test("a bulk requeue uses the follow-up and retention that it stored with a failure", async () => {
    const { db, ids } = database;
    expect(await admin.requeueMany(db, [ids.compensated, ids.failedDebounced])).toMatchObject([
      { answer: "gave_up" },
      { answer: "requeued" },
    ]);
  });

  test("finishes the rescheduled, debounced, replaced and 1 MiB jobs that it left", async () => {
    const { db, ids } = database;
    const delayed = [ids.rescheduled, ids.debounced, ids.large];
    await admin.runNowMany(db, delayed);
    const { spy } = await startBilling(currentRelease, db);
    for (const id of delayed) await spy.next("job.done", ({ jobId }) => jobId === id);
    expect((await admin.getJob(db, ids.large))?.result).toBe(LARGE);
    const followUp = await spy.next("job.done", ({ jobName }) => jobName === "discard");
    expect((await admin.getJob(db, followUp.jobId))?.result).toBe(true);
  });

  test("the keys of the failed and cancelled jobs that it deleted end with their retention", async () => {
    const { db } = database;
    await db.execute("update queue_processed_keys set processed_at = now() - interval '31 days'");
    const options = { queue: app, db, maxDuration: { minutes: 1 } };
    await createDrain({
      ...options,
      only: ["refund"],
      handlers: { refund: () => undefined },
    }).now();
    const jobs = await Promise.all([1, -1, 2].map((key) => app.enqueueNow(db, "invoice", key)));
    expect(jobs.map(({ created }) => created)).toEqual([false, true, true]);
  });
});

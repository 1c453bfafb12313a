import {
  type CancelResult,
  createAdmin,
  type DeleteOptions,
  type DeleteResult,
  type JobResult,
  type PauseResult,
  type QueueAdmin,
  type RequeueOneOptions,
  type RequeueResult,
  type RescheduleResult,
  type RunNowResult,
  type SkipResult,
} from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createScheduler } from "drizzle-queue/scheduler";
import {
  type QueueJobRow,
  type QueueProcessedKeyRow,
  queueJobs,
  queueProcessedKeys,
  queueSchedules,
} from "drizzle-queue/schema";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../../../support/fixture.js";
import { like } from "../0.3.0/app.js";
import { DAY, handlers, queue, schedules, timeout } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const admin: QueueAdmin = createAdmin({ queue });
const CORRECTED = { id: "INV-7", vat: 19 };

/** An invoice's result is the VAT that its first step saw. */
const drain = () =>
  drainJobs({
    queue,
    db,
    timeout,
    handlers: {
      ...handlers,
      async invoice({ payload, step }) {
        const vat = await step("read", () => payload.vat);
        handlers.invoice({ payload });
        return vat;
      },
    },
  });

async function addFailedInvoice(): Promise<number> {
  const { id } = await queue.enqueueNow(db, "invoice", { ...CORRECTED, vat: -1 });
  await drain();
  return id;
}

test("the admin's results have named types, and a mock picks its methods", async () => {
  const { id } = await queue.enqueueNow(db, "mail", 7);
  const results: [RescheduleResult, RunNowResult, SkipResult, PauseResult] = [
    await admin.reschedule(db, id, { delay: DAY }),
    await admin.runNow(db, id),
    await admin.skip(db, id),
    await admin.pauseQueue(db, "default"),
  ];
  expect(results).toEqual(["rescheduled", "due", "not_holding", "paused"]);
  const cancelled: JobResult<CancelResult>[] = [{ id, answer: "cancelled" }];
  const mock: Pick<QueueAdmin, "cancelMany"> = { cancelMany: () => Promise.resolve(cancelled) };
  expect(await admin.cancelMany(db, [id])).toMatchObject(await mock.cancelMany(db, [id]));
});

test.for<[string, RequeueOneOptions, number]>([
  ["keeps", { payload: CORRECTED, keepSteps: true }, -1],
  ["discards", { payload: CORRECTED, fromStart: true }, 19],
])("a requeue corrects the payload, and %s the steps", async ([, options, vat]) => {
  const id = await addFailedInvoice();
  expect(JSON.stringify(await admin.listFailures(db, { scanLimit: 10 }))).toContain("Invalid VAT.");
  const result: RequeueResult = await admin.requeue(db, id, options);
  await drain();
  const job = await admin.getJob(db, id);
  expect([result, job?.result, job?.payloadEditedAt]).toEqual(["requeued", vat, expect.any(Date)]);
  const [row] = await db.select().from(queueJobs);
  expect(row).toMatchObject(
    like<QueueJobRow>({ payloadEditedAt: expect.any(Date), supersededAt: null }),
  );
});

test("a deleted job's key keeps its outcome until it is freed", async () => {
  const id = await addFailedInvoice();
  await admin.deleteJob(db, id);
  const [row] = await db.select().from(queueProcessedKeys);
  expect(row).toMatchObject(
    like<QueueProcessedKeyRow>({ deletedJobId: id, deletedOutcome: "failed" }),
  );
  const options: DeleteOptions = { freeKey: true };
  const result: DeleteResult = await admin.deleteJob(db, id, options);
  expect(result).toBe("deleted");
  expect(await queue.enqueueNow(db, "invoice", CORRECTED)).toMatchObject({ created: true });
});

const origin = "https://app.example";
const dashboard = createDashboard({
  queue,
  db,
  basePath: "/queue",
  authorize: () => true,
  showPayloads: true,
  allow: ["delete", "edit-payload", "run-schedule"],
  schedules: { digest: { ...schedules.digest, job: "mail", cron: schedules.digest.cron } },
});

async function open(path: string): Promise<string> {
  const page = await dashboard(new Request(`${origin}/queue${path}`));
  expect([path, page.status]).toEqual([path, 200]);
  return page.text();
}

/** Opens a page and submits one of its forms. */
async function submit(path: string, fields: Record<string, string>): Promise<void> {
  await open(path);
  const init = { method: "POST", headers: { origin }, body: new URLSearchParams(fields) };
  const { status } = await dashboard(new Request(`${origin}/queue${path}`, init));
  expect([path, status]).toEqual([path, 303]);
}

test("the dashboard finds a job and corrects its payload", async () => {
  const id = await addFailedInvoice();
  for (const path of ["/search?q=INV-7", "/recent?name=invoice"])
    expect(await open(path)).toContain(`jobs/${id}`);
  await submit(`/edit-payload?job=${id}&name=invoice`, {
    payload: JSON.stringify(CORRECTED),
    steps: "discard",
  });
  await drain();
  expect(await fixture.job(id)).toMatchObject({ result: 19 });
});

test("the dashboard frees a key when it deletes the job, or later", async () => {
  const first = await addFailedInvoice();
  await submit(`/jobs/${first}`, {
    action: "delete",
    job: `${first}`,
    freeKey: "on",
    confirmed: "yes",
  });
  const second = await addFailedInvoice();
  expect(second).not.toBe(first);
  await admin.deleteJob(db, second);
  await submit("/search?q=INV-7", { action: "free-key", job: `${second}`, confirmed: "yes" });
  expect(await queue.enqueueNow(db, "invoice", CORRECTED)).toMatchObject({ created: true });
});

test("the dashboard runs a schedule now", async () => {
  await using scheduler = createScheduler({ queue, db, schedules });
  await scheduler.start();
  const [row] = await db.select().from(queueSchedules);
  expect([row?.cron, row?.timeZone]).toEqual([schedules.digest.cron, "Europe/Berlin"]);
  await submit("/schedules", { action: "run-schedule", name: "digest" });
  expect(await fixture.rows("select name, payload from queue_jobs")).toEqual([
    { name: "mail", payload: 7 },
  ]);
});

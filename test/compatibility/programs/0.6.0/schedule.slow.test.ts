import type { IntervalUserScheduleOptions } from "drizzle-queue";
import {
  createAdmin,
  type RemoveScheduleResult,
  type RunScheduleOptions,
  type RunScheduleResult,
  type RunUserScheduleOptions,
} from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import {
  type QueueUserScheduleRow,
  queueSchedules,
  queueUserSchedules,
} from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../../../support/fixture.js";
import { like } from "../0.3.0/app.js";
import { DAY, endAt, handlers, queue, schedules, startAt } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const admin = createAdmin({ queue });
const readJobs = () => fixture.rows("select id::int, payload from queue_jobs");

function getJobId(result: RunScheduleResult): number | undefined {
  switch (result.outcome) {
    case "enqueued":
    case "debounced":
    case "duplicate":
    case "overlap":
      return result.jobId;
    case "reserved":
    case "repeated":
    case "busy":
    case "missing":
      return undefined;
  }
}

async function storeSchedules(): Promise<void> {
  await using scheduler = createScheduler({ queue, db, schedules });
  await scheduler.start();
}

test("a worker runs intervals from the code and from users", async () => {
  const every = { seconds: 1 };
  await db.transaction((tx) => queue.schedule(tx, "mail", 1, { key: "ada", every }));
  const seen = new Set<number>();
  await using worker = createWorker({
    queue,
    db,
    handlers: { ...handlers, mail: ({ payload }) => void seen.add(payload) },
    schedules: { tick: { job: "mail", payload: 2, every } },
    userSchedules: true,
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  await expect.poll(() => seen).toEqual(new Set([1, 2]));
});

test("a drain waits for a schedule's start", async () => {
  const drain = createDrain({ queue, db, handlers, schedules, maxDuration: { minutes: 1 } });
  expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: startAt });
  const digest = (await admin.listSchedules(db)).find(({ name }) => name === "digest");
  expect([digest?.everyMs, digest?.startAt, digest?.endAt]).toEqual([86_400_000, startAt, endAt]);
});

test("the admin runs a schedule once per request, and removes it", async () => {
  await storeSchedules();
  const options: RunScheduleOptions = { schedules, requestedAt: new Date() };
  const id = getJobId(await admin.runSchedule(db, "digest", options));
  expect(await admin.runSchedule(db, "digest", options)).toMatchObject({ outcome: "repeated" });
  expect(await readJobs()).toEqual([{ id, payload: 7 }]);
  const results: RemoveScheduleResult[] = [
    await admin.removeSchedule(db, "campaign"),
    await admin.removeSchedule(db, "campaign"),
  ];
  expect(results).toEqual(["removed", "missing"]);
  const rows = await db.select().from(queueSchedules);
  expect(rows.map((row) => row.lastManualRunAt)).toEqual([expect.any(Date)]);
});

test("the admin finds, runs and removes a user's schedule", async () => {
  const timing: IntervalUserScheduleOptions = { key: "ada", every: DAY, startAt, endAt };
  await db.transaction((tx) => queue.schedule(tx, "mail", 9, timing));
  const user = { name: "mail", key: "ada" };
  expect(await admin.listUserSchedules(db, { ...user, anyTenant: true })).toMatchObject([
    { nextDueAt: startAt, endAt },
  ]);
  const options: RunUserScheduleOptions = { requestedAt: new Date() };
  const id = getJobId(await admin.runUserSchedule(db, user, options));
  expect(await readJobs()).toEqual([{ id, payload: 9 }]);
  const [row] = await db.select().from(queueUserSchedules);
  expect(row).toMatchObject(
    like<QueueUserScheduleRow>({ extendedDueAt: startAt, lastManualRunAt: expect.any(Date) }),
  );
  expect(await admin.removeUserSchedule(db, user)).toBe("removed");
});

test("the dashboard runs an interval schedule once per confirmation", async () => {
  await storeSchedules();
  const dashboard = createDashboard({
    queue,
    db,
    schedules,
    basePath: "/queue",
    authorize: () => true,
    allow: ["run-schedule"],
  });
  const origin = "https://app.example";
  const fields = { action: "run-schedule", name: "digest", dueAt: new Date().toISOString() };
  const init = { method: "POST", headers: { origin }, body: new URLSearchParams(fields) };
  for (const _click of [1, 2]) await dashboard(new Request(`${origin}/queue/schedules`, init));
  expect(await readJobs()).toMatchObject([{ payload: 7 }]);
});

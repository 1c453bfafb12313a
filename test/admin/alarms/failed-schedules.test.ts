import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: { backUp: defineJob({ payload: z.object({}), queue: "ops", retryIf: () => false }) },
  instrumentation: [],
});
const admin = createAdmin({ queue });

const runJobs = (backUp: () => void) => drainJobs({ queue, db, handlers: { backUp } });
const succeed = (): void => {};
const fail = (): void => {
  throw new Error("s3cret");
};

/** Enqueues the schedule's latest occurrence. Its next one is at least an hour away. */
async function enqueueOccurrence(hours: number): Promise<number> {
  const startAt = new Date(Math.floor(Date.now() / 1_000) * 1_000 - 60_000);
  await fixture.rows(`insert into queue_schedules (name, last_due_at) values ('nightly', now() - interval '1 year')
    on conflict (name) do update set last_due_at = excluded.last_due_at, cron = null, time_zone = null`);
  const nightly = { job: "backUp", every: { hours }, startAt, payload: {} } as const;
  await using scheduler = createScheduler({ queue, db, schedules: { nightly } });
  await scheduler.start();
  const [schedule] = await admin.listSchedules(db);
  return Number(schedule?.lastJobId);
}

test.each(DRIVERS)("a daily job that has failed is a problem on $driver", async ({ open }) => {
  const app = open(fixture.url);
  onTestFinished(app.close);
  const id = await enqueueOccurrence(24);
  await runJobs(fail);
  expect(await admin.listProblems(app.db)).toEqual([
    {
      kind: "failing",
      queue: "ops",
      jobName: "backUp",
      schedule: "nightly",
      text: `Job ${id} ("backUp"), the latest of schedule "nightly", has failed. Fix the cause and requeue it, or delete it to go on without it. Run: drizzle-queue requeue ${id} or drizzle-queue delete ${id}; for details: drizzle-queue job ${id}`,
    },
  ]);
});

test.each([
  [8, 0],
  [9, 1],
  [168, 1],
])("with runs %i hours apart, one failure makes %i problems", async (hours, count) => {
  await enqueueOccurrence(hours);
  await runJobs(fail);
  expect(await admin.listProblems(db)).toHaveLength(count);
});

test.each<[string, (id: number) => Promise<unknown>]>([
  ["a requeue", (id) => runInProcess(["requeue", String(id)], fixture.url)],
  ["deleting the job", (id) => runInProcess(["delete", String(id), "--yes"], fixture.url)],
  ["pausing the schedule", () => admin.pauseSchedule(db, "nightly")],
  ["a later run that succeeds", () => enqueueOccurrence(24).then(() => runJobs(succeed))],
])("%s ends the problem", async (_, end) => {
  const id = await enqueueOccurrence(24);
  await runJobs(fail);
  expect(await admin.listProblems(db)).toHaveLength(1);
  await end(id);
  expect(await admin.listProblems(db)).toEqual([]);
});

test("a cancelled run, or a failure of the name outside the schedule, is no problem", async () => {
  await admin.cancel(db, await enqueueOccurrence(24));
  await queue.enqueueNow(db, "backUp", {});
  await runJobs(fail);
  expect(await admin.listProblems(db)).toEqual([]);
});

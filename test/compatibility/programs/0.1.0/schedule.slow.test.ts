import type { EventOccurrence } from "drizzle-queue";
import {
  createAdmin,
  type PauseScheduleAnswer,
  type ResumeScheduleAnswer,
  type StoredSchedule,
} from "drizzle-queue/admin";
import {
  createScheduler,
  type Occurrence,
  type OccurrenceOptions,
  type ScheduleOf,
  type Scheduler,
  type SchedulerOptions,
  type ScheduleSettings,
  type Schedules,
} from "drizzle-queue/scheduler";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../../../support/fixture.js";
import { type EventOf, type jobs, queue } from "./app.js";

type Jobs = typeof jobs;
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const options: OccurrenceOptions = {
  priority: 9,
  maxAttempts: 1,
  queue: "nightly",
  idempotencyKey: null,
};
const everySecond: ScheduleSettings<"add"> = { job: "add", cron: "* * * * * *", options };
const sums: ScheduleOf<Jobs, "add"> = {
  ...everySecond,
  payload: ({ schedule, dueAt }: Occurrence) => ({ label: schedule, numbers: [dueAt.getTime()] }),
};
const yearly: ScheduleSettings<"call"> = {
  job: "call",
  cron: "30 2 1 1 *",
  timeZone: "Europe/Berlin",
  overlap: "allow",
};

const schedulerOf = (schedules: Schedules<Jobs>): Scheduler => {
  const given: SchedulerOptions<Jobs> = {
    queue,
    db: fixture.db,
    schedules,
    instrumentation: fixture.spy.listener,
  };
  return createScheduler(given);
};

test("each occurrence becomes a job, with the payload and the options of its schedule", async () => {
  const scheduler = schedulerOf({ sums });
  await scheduler.start();
  const started: Partial<EventOf<"scheduler.started">> = { schedules: ["sums"] };
  expect(await fixture.spy.next("scheduler.started")).toMatchObject(started);
  const { jobId, dueAt } = await fixture.spy.next("schedule.enqueued");
  await expect(scheduler.start()).rejects.toMatchObject({ code: "SCHEDULER_STATE" });
  await scheduler.stop();
  await fixture.spy.next("scheduler.stopped");
  expect(await admin.getJob(fixture.db, jobId)).toMatchObject({
    name: "add",
    queue: "nightly",
    priority: 9,
    maxAttempts: 1,
    idempotencyKey: null,
    payload: { label: "sums", numbers: [dueAt.getTime()] },
  });
});

/** Starts a scheduler after simulating two years of downtime. */
async function startAfterYears(schedules: Schedules<Jobs>): Promise<Scheduler> {
  await using first = schedulerOf(schedules);
  await first.start();
  await fixture.rows(
    "update queue_schedules set last_due_at = now() - interval '2 years', next_due_at = null",
  );
  await first.stop();
  const scheduler = schedulerOf(schedules);
  await scheduler.start();
  return scheduler;
}

test("after downtime, a schedule enqueues one catch-up job, unless overlap: 'skip' finds its last job unfinished", async () => {
  const schedules: Schedules<Jobs> = { yearly: { ...yearly, overlap: "skip" } };
  await (await startAfterYears(schedules)).stop();
  const occurrence: EventOccurrence = {
    schedule: "yearly",
    jobName: "call",
    dueAt: expect.any(Date),
  };
  const enqueued: Partial<EventOf<"schedule.enqueued">> = {
    ...occurrence,
    jobId: expect.any(Number),
    created: true,
    missed: 1,
  };
  expect(await fixture.spy.next("schedule.enqueued")).toMatchObject(enqueued);
  await (await startAfterYears(schedules)).stop();
  const skipped: Partial<EventOf<"schedule.skipped">> = { reason: "overlap", missed: 1 };
  expect(await fixture.spy.next("schedule.skipped")).toMatchObject(skipped);
});

test("a schedule skips a run that is overdue by more than maxLateMs", async () => {
  await (await startAfterYears({ yearly: { ...yearly, maxLateMs: 1_000 } })).stop();
  expect(await fixture.spy.next("schedule.skipped")).toMatchObject({ reason: "late" });
  expect(await fixture.rows("select from queue_jobs")).toHaveLength(0);
});

test("a schedule skips a run if a job with a different payload already has its idempotency key", async () => {
  const payload = ({ dueAt }: Occurrence) => ({ label: dueAt.toISOString(), numbers: [1] });
  const schedules: Schedules<Jobs> = { yearly: { ...yearly, job: "add", payload } };
  const year = new Date().getUTCFullYear();
  for (const of of [year, year - 1]) {
    const other = { label: `${of}-01-01T01:30:00.000Z`, numbers: [2] };
    await queue.enqueueNow(fixture.db, "add", other);
  }
  await (await startAfterYears(schedules)).stop();
  expect(await fixture.spy.next("schedule.skipped")).toMatchObject({ reason: "conflict" });
});

test("emits schedule.errored with a retry delay if the payload function throws", async () => {
  let isBroken = false;
  const payload = (): undefined => {
    if (isBroken) throw new Error("no payload");
  };
  const scheduler = schedulerOf({ broken: { job: "call", cron: "* * * * * *", payload } });
  isBroken = true;
  await scheduler.start();
  await using _ = scheduler;
  const errored: Partial<EventOf<"schedule.errored">> = {
    schedule: "broken",
    error: { name: "Error", message: "no payload" },
    retryInMs: expect.any(Number),
  };
  expect(await fixture.spy.next("schedule.errored")).toMatchObject(errored);
});

test("schedules are listed, paused and resumed", async () => {
  await (await startAfterYears({ yearly })).stop();
  const paused: PauseScheduleAnswer[] = [
    await admin.pauseSchedule(fixture.db, "yearly"),
    await admin.pauseSchedule(fixture.db, "yearly"),
    await admin.pauseSchedule(fixture.db, "other"),
  ];
  expect(paused).toEqual(["paused", "unchanged", "missing"]);
  expect(await admin.listSchedules(fixture.db)).toMatchObject<Partial<StoredSchedule>[]>([
    {
      name: "yearly",
      lastDueAt: expect.any(Date),
      nextDueAt: expect.any(Date),
      lastJobId: expect.any(Number),
      pausedAt: expect.any(Date),
    },
  ]);
  const resumed: ResumeScheduleAnswer[] = [
    await admin.resumeSchedule(fixture.db, "yearly"),
    await admin.resumeSchedule(fixture.db, "yearly"),
    await admin.resumeSchedule(fixture.db, "other"),
  ];
  expect(resumed).toEqual(["resumed", "unchanged", "missing"]);
});

test("createScheduler rejects an invalid cron expression", () => {
  const create = () => schedulerOf({ wrong: { job: "call", cron: "61 * * * *" } });
  expect(create).toThrow(expect.objectContaining({ code: "INVALID_OPTION" }));
});

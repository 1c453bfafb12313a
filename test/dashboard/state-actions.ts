/** Every action of the dashboard that sets a state, for the tests with and without a browser. */
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { z } from "zod";
import type { Fixture } from "../support/fixture.js";

export const queue = createQueue({
  jobs: { charge: defineJob({ payload: z.string(), queue: "pay", limitKey: (key) => key }) },
  limits: { pay: { running: 5, perKey: { running: 2 } } },
});
const admin = createAdmin({ queue });

export interface StateAction {
  readonly title: string;
  readonly action: string;
  readonly path: string;
  readonly typed: Readonly<Record<string, string>>;
  /** Makes the state in which the page offers the action, and which the action ends. */
  readonly arrange: () => Promise<unknown>;
  /** What a colleague does after the page was opened. */
  readonly interfere: () => Promise<unknown>;
  readonly hasActed: () => Promise<boolean>;
}

interface Switch {
  readonly title: string;
  readonly path: string;
  readonly actions: readonly [on: string, off: string];
  readonly typed?: Readonly<Record<string, string>>;
  /** Each call sets another value or time. */
  readonly on: () => Promise<unknown>;
  readonly off: () => Promise<unknown>;
  readonly isOn: () => Promise<boolean>;
}

function toActions({ title, path, actions, typed = {}, on, off, isOn }: Switch): StateAction[] {
  const renew = () => off().then(on);
  const isOff = async () => !(await isOn());
  return [
    { title, path, action: actions[0], typed, arrange: off, interfere: on, hasActed: isOn },
    {
      title,
      path,
      action: actions[1],
      typed: {},
      arrange: renew,
      interfere: renew,
      hasActed: isOff,
    },
  ];
}

export function listStateActions({ db }: Fixture): readonly StateAction[] {
  let calls = 10;
  const ada = { name: "charge", key: "ada" };
  const limits = [{ queue: "pay" }, { queue: "pay", limitKey: "acme" }].flatMap((target) => {
    const title = "limitKey" in target ? "a key" : "a queue";
    const path = `/limits?change=pay${"limitKey" in target ? "&key=acme" : ""}`;
    return [
      {
        title,
        path,
        actions: ["set-throttle", "clear-throttle"],
        typed: { for: "5" },
        on: () => admin.setThrottle(db, target, { duration: { hours: ++calls } }),
        off: () => admin.clearThrottle(db, target),
        isOn: async () => (await admin.listThrottles(db, target)).length > 0,
      },
      {
        title,
        path,
        actions: ["set-limit", "reset-limit"],
        typed: { running: "10" },
        on: () => admin.setLimit(db, target, { running: ++calls }),
        off: () => admin.setLimit(db, target, null),
        isOn: async () => (await admin.listOverrides(db, target)).length > 0,
      },
    ] satisfies Switch[];
  });
  const pauses: Switch[] = [
    {
      title: "a queue",
      path: "/all-queues",
      actions: ["pause-queue", "resume-queue"],
      on: () => admin.pauseQueue(db, "pay"),
      off: () => admin.resumeQueue(db, "pay"),
      isOn: async () => (await admin.listPausedQueues(db)).length > 0,
    },
    {
      title: "a job name",
      path: "/jobs/1",
      actions: ["pause-jobs", "resume-jobs"],
      on: () => admin.pauseJobs(db, "charge"),
      off: () => admin.resumeJobs(db, "charge"),
      isOn: async () => (await admin.listPausedJobs(db)).length > 0,
    },
    {
      title: "a schedule",
      path: "/schedules?key=none",
      actions: ["pause-schedule", "resume-schedule"],
      on: () => admin.pauseSchedule(db, "yearly"),
      off: () => admin.resumeSchedule(db, "yearly"),
      isOn: async () => (await admin.listSchedules(db))[0]?.pausedAt !== null,
    },
    {
      title: "a user schedule",
      path: "/schedules?key=ada",
      actions: ["pause-schedule", "resume-schedule"],
      on: () => admin.pauseUserSchedule(db, ada),
      off: () => admin.resumeUserSchedule(db, ada),
      isOn: async () => (await admin.listUserSchedules(db))[0]?.pausedAt !== null,
    },
  ];
  const later = (days: number) => admin.reschedule(db, 1, { delay: { days } });
  const ofJob = { title: "a job", path: "/jobs/1" };
  return [
    ...[...pauses, ...limits].flatMap(toActions),
    {
      ...ofJob,
      action: "cancel",
      typed: {},
      arrange: () => admin.requeue(db, 1),
      interfere: () => admin.cancel(db, 1),
      hasActed: async () => (await admin.getJob(db, 1))?.status === "cancelled",
    },
    {
      ...ofJob,
      action: "reschedule",
      typed: { runAt: "2090-01-01 10:00" },
      arrange: () => admin.reschedule(db, 1, { runAt: new Date("2080-01-01Z") }),
      interfere: () => later(++calls),
      hasActed: async () => (await admin.getJob(db, 1))?.availableAt.getUTCFullYear() === 2090,
    },
  ];
}

/** Leaves only job 1, a schedule and a user schedule. */
export async function resetState(fixture: Fixture): Promise<void> {
  const { db } = fixture;
  await fixture.clear();
  await fixture.rows(`delete from queue_limits; delete from queue_controls;
    alter table queue_jobs alter id restart`);
  await queue.enqueueNow(db, "charge", "acme", { delay: { days: 1 } });
  const cron = "0 0 1 1 *";
  const schedules = { yearly: { job: "charge", cron, payload: "acme" } } as const;
  await using scheduler = createScheduler({ queue, db, schedules, instrumentation: [] });
  await scheduler.start();
  await db.transaction((tx) => queue.schedule(tx, "charge", "acme", { key: "ada", cron }));
}

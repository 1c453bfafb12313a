import type { JobRetention } from "drizzle-queue";
import { expect, vi } from "vitest";
import { z } from "zod";
import { readTables } from "../../released-tables.js";
import { type Deployment, defineTopic } from "../topic.js";

const ORIGIN = "https://app.example";
const ORIGINAL = { key: "ada", price: 1 };
const UPDATED = { key: "ada", price: 2 };
const PERIOD = { startAt: new Date("2060-01-01Z"), endAt: new Date("2061-06-01Z") };
const TIMINGS = {
  interval: { every: { days: 366 }, ...PERIOD },
  bounded: { cron: "0 0 1 1 *", ...PERIOD },
};
const schedules = {
  interval: { job: "statement", payload: ORIGINAL, ...TIMINGS.interval },
  bounded: { job: "statement", payload: ORIGINAL, ...TIMINGS.bounded },
} as const;

const handlers = {
  renewal: ({ payload }: { readonly payload: typeof ORIGINAL }): number => payload.price,
  contract(): void {},
  statement(): void {},
};

function open({ release, db }: Deployment) {
  const { createQueue, defineJob } = release.queue;
  const options = { payload: z.object({ key: z.string(), price: z.number() }), queue: "plans" };
  const retention: JobRetention = { done: { days: 365 }, failed: "keep", cancelled: 0 };
  const jobs = {
    renewal: defineJob({ ...options, idempotencyKey: ({ key }) => key, result: z.number() }),
    contract: defineJob({ ...options, retention }),
    statement: defineJob(options),
  };
  const queue = createQueue({ jobs });
  const authorize = (): boolean => true;
  const dashboard = release.dashboard.createDashboard({ queue, db, basePath: "/q", authorize });
  return {
    queue,
    admin: release.admin.createAdmin({ queue }),
    dashboard,
    /** Submits the form that pauses the queue. `once` is the token of the page that showed it. */
    submitPause(once: string): Promise<Response> {
      const body = new URLSearchParams({ action: "pause-queue", name: "plans", once });
      const init = { method: "POST", headers: { origin: ORIGIN }, body };
      return dashboard(new Request(`${ORIGIN}/q`, init));
    },
  };
}

async function addJobs(writer: Deployment) {
  const { release, db } = writer;
  const { queue, admin } = open(writer);
  const kept = await queue.enqueueNow(db, "contract", ORIGINAL);
  const ordinary = await queue.enqueueNow(db, "statement", ORIGINAL);
  // Unlike the test kit, a drain stores the retention periods.
  await release.drain.createDrain({ queue, db, handlers, maxDuration: { minutes: 1 } }).now();
  const updated = await queue.enqueueNow(db, "renewal", ORIGINAL);
  await admin.updateJob(db, updated.id, { payload: UPDATED, priority: 1 });
  return { kept: kept.id, ordinary: ordinary.id, updated: updated.id };
}

/** Stores each timing in code and for a user, and runs two by hand. Returns the time of the runs. */
async function addSchedules(writer: Deployment): Promise<string> {
  const { release, db } = writer;
  const { queue, admin } = open(writer);
  const scheduler = release.scheduler.createScheduler({ queue, db, schedules });
  await scheduler.start();
  await scheduler.stop();
  for (const [key, timing] of Object.entries(TIMINGS))
    await db.transaction((tx) => queue.schedule(tx, "statement", ORIGINAL, { key, ...timing }));
  const requestedAt = new Date();
  await admin.runSchedule(db, "interval", { schedules, requestedAt });
  await admin.runUserSchedule(db, { name: "statement", key: "interval" }, { requestedAt });
  return requestedAt.toISOString();
}

/** Pauses the queue in the dashboard, and resumes it. Returns the form's token. */
async function addFormReceipt(writer: Deployment): Promise<string> {
  const { admin, dashboard, submitPause } = open(writer);
  const page = await dashboard(new Request(`${ORIGIN}/q`));
  const [, token = ""] = /name="once" value="([^"]+)"/.exec(await page.text()) ?? [];
  await submitPause(token);
  await admin.resumeQueue(writer.db, "plans");
  return token;
}

export const plans = defineTopic({
  title: "updated jobs, retention, intervals and forms",
  since: "0.6.0",
  write: async (writer) => ({
    ids: await addJobs(writer),
    requestedAt: await addSchedules(writer),
    formToken: await addFormReceipt(writer),
  }),
  tests: {
    async "a drain that does not know a job obeys its stored retention"(upgraded, { ids }) {
      const { release, db, pool } = upgraded;
      const { queue, admin } = open(upgraded);
      await pool.query(
        "update queue_jobs set finished_at = now() - interval '100 days' where id = any($1)",
        [[ids.kept, ids.ordinary]],
      );
      const drain = release.drain.createDrain({
        queue: release.queue.createQueue({ jobs: { statement: queue.jobs.statement } }),
        db,
        handlers: { statement() {} },
        retention: { done: { days: 30 } },
        maxDuration: { minutes: 1 },
      });
      await drain.now();
      expect(await admin.getJob(db, ids.ordinary)).toBeUndefined();
      expect(await admin.getJob(db, ids.kept)).toMatchObject({ status: "done" });
    },

    async "an updated job runs, and both its payloads are duplicates"(upgraded, { ids }) {
      const { release, db } = upgraded;
      const { queue, admin } = open(upgraded);
      for (const payload of [ORIGINAL, UPDATED])
        expect(await queue.enqueueNow(db, "renewal", payload)).toMatchObject({
          id: ids.updated,
          created: false,
        });
      await release.testing.drainJobs({ queue, db, handlers });
      expect(await admin.getJob(db, ids.updated)).toMatchObject({
        result: UPDATED.price,
        priority: 1,
      });
    },

    async "schedules have their interval or pattern, their period and their due time"(upgraded) {
      const { db } = upgraded;
      const { admin } = open(upgraded);
      for (const [name, pattern] of [
        ["interval", { everyMs: 366 * 86_400_000 }],
        ["bounded", { cron: TIMINGS.bounded.cron }],
      ] as const) {
        const timing = { ...pattern, ...PERIOD, nextDueAt: PERIOD.startAt };
        expect(await admin.listSchedules(db)).toContainEqual(
          expect.objectContaining({ name, ...timing }),
        );
        const filter = { name: "statement", key: name };
        expect(await admin.listUserSchedules(db, filter)).toMatchObject([timing]);
      }
    },

    async "a scheduler with the same schedules changes no row"(upgraded) {
      const { release, db, pool } = upgraded;
      const before = await readTables(pool);
      const options = { queue: open(upgraded).queue, db, schedules, userSchedules: true };
      const scheduler = release.scheduler.createScheduler(options);
      await scheduler.start();
      await scheduler.stop();
      expect(await readTables(pool)).toEqual(before);
    },

    async "a schedule's manual run is not repeated"(upgraded, notes) {
      const { db } = upgraded;
      const { admin } = open(upgraded);
      const requestedAt = new Date(notes.requestedAt);
      expect([
        await admin.runSchedule(db, "interval", { schedules, requestedAt }),
        await admin.runUserSchedule(db, { name: "statement", key: "interval" }, { requestedAt }),
      ]).toEqual([{ outcome: "repeated" }, { outcome: "repeated" }]);
    },

    async "a form that was submitted before the upgrade does not act again"(upgraded, notes) {
      const { admin, submitPause } = open(upgraded);
      // A form expires after a week.
      using _clock = vi.spyOn(Date, "now").mockReturnValue(Date.parse(notes.requestedAt));
      await submitPause(notes.formToken);
      expect(await admin.resumeQueue(upgraded.db, "plans")).toBe(false);
      await submitPause(`${notes.formToken}-another`);
      expect(await admin.resumeQueue(upgraded.db, "plans")).toBe(true);
    },
  },
});

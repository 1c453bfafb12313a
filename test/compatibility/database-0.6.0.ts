import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type { JobRetention } from "drizzle-queue";
import { z } from "zod";
import { createDatabase050 } from "./database-0.5.0.js";
import { importDrain, importRelease, type Release, type Version } from "./releases.js";

const ORIGIN = "https://app.example";
const payload = z.object({ key: z.string(), price: z.number() });

export const ORIGINAL = { key: "ada", price: 1 };
export const UPDATED = { key: "ada", price: 2 };
export const PERIOD = { startAt: new Date("2060-01-01Z"), endAt: new Date("2061-06-01Z") };
export const TIMINGS = {
  interval: { every: { days: 366 }, ...PERIOD },
  bounded: { cron: "0 0 1 1 *", ...PERIOD },
};
export const schedules = {
  interval: { job: "statement", payload: ORIGINAL, ...TIMINGS.interval },
  bounded: { job: "statement", payload: ORIGINAL, ...TIMINGS.bounded },
} as const;

/** An app that uses the features added in 0.6.0, on that release or a later one. */
export function createPlanApp({ queue: { createQueue, defineJob } }: Release) {
  const options = { payload, queue: "plans" };
  const retention: JobRetention = { done: { days: 365 }, failed: "keep", cancelled: 0 };
  const jobs = {
    renewal: defineJob({ ...options, idempotencyKey: ({ key }) => key, result: z.number() }),
    contract: defineJob({ ...options, retention }),
    statement: defineJob(options),
  };
  return createQueue({ jobs });
}

const createPlanDashboard = (release: Release, db: NodePgDatabase) =>
  release.dashboard.createDashboard({
    queue: createPlanApp(release),
    db,
    basePath: "/q",
    authorize: () => true,
  });

/** Submits the form that pauses the app's queue. `once` is the token of the page that showed it. */
export function submitPause(release: Release, db: NodePgDatabase, once: string): Promise<Response> {
  const body = new URLSearchParams({ action: "pause-queue", name: "plans", once });
  const init = { method: "POST", headers: { origin: ORIGIN }, body };
  return createPlanDashboard(release, db)(new Request(`${ORIGIN}/q`, init));
}

/** Populates a database with the rows of earlier releases, plus every kind that 0.6.0 added. */
export async function createDatabase060(version: Version = "0.6.0") {
  const database = await createDatabase050(version);
  const release = await importRelease(version);
  return {
    ...database,
    ids: await addPlanJobs(version, database.db),
    requestedAt: await addSchedules(release, database.db),
    formToken: await addFormReceipt(release, database.db),
  };
}

async function addPlanJobs(version: Version, db: NodePgDatabase) {
  const release = await importRelease(version);
  const { createDrain } = await importDrain(version);
  const queue = createPlanApp(release);
  const kept = await queue.enqueueNow(db, "contract", ORIGINAL);
  const ordinary = await queue.enqueueNow(db, "statement", ORIGINAL);
  const handlers = { renewal: () => 0, contract() {}, statement() {} };
  // Unlike the test kit, a drain stores the retention periods.
  await createDrain({ queue, db, handlers, maxDuration: { minutes: 1 } }).now();

  const updated = await queue.enqueueNow(db, "renewal", ORIGINAL);
  const admin = release.admin.createAdmin({ queue });
  await admin.updateJob(db, updated.id, { payload: UPDATED, priority: 1 });
  return { kept: kept.id, ordinary: ordinary.id, updated: updated.id };
}

/** Stores each timing in code and for a user, and runs two by hand. Returns the time of the runs. */
async function addSchedules(release: Release, db: NodePgDatabase): Promise<Date> {
  const queue = createPlanApp(release);
  const scheduler = release.scheduler.createScheduler({ queue, db, schedules });
  await scheduler.start();
  await scheduler.stop();
  for (const [key, timing] of Object.entries(TIMINGS))
    await db.transaction((tx) => queue.schedule(tx, "statement", ORIGINAL, { key, ...timing }));

  const admin = release.admin.createAdmin({ queue });
  const requestedAt = new Date();
  await admin.runSchedule(db, "interval", { schedules, requestedAt });
  await admin.runUserSchedule(db, { name: "statement", key: "interval" }, { requestedAt });
  return requestedAt;
}

/** Pauses the queue in the dashboard, and resumes it. Returns the form's token. */
async function addFormReceipt(release: Release, db: NodePgDatabase): Promise<string> {
  const page = await createPlanDashboard(release, db)(new Request(`${ORIGIN}/q`));
  const [, token = ""] = /name="once" value="([^"]+)"/.exec(await page.text()) ?? [];
  await submitPause(release, db, token);
  await release.admin.createAdmin({ queue: createPlanApp(release) }).resumeQueue(db, "plans");
  return token;
}

import type { PgExecutor } from "drizzle-queue";
import type { QueueAdmin } from "drizzle-queue/admin";
import { createTenantApp } from "../tenant-app.js";
import type { Deployment } from "./topic.js";

const YEAR_MS = 365 * 86_400_000;

/** Keeps what is the same on every day: no times, and none of the empty fields. */
const withoutTimes = (value: unknown): unknown =>
  JSON.parse(
    JSON.stringify(value, function (this: Record<string, unknown>, key: string, part: unknown) {
      const isTime = this[key] instanceof Date;
      return !Array.isArray(this) && (isTime || part === null) ? undefined : part;
    }),
  );

type Reader = Pick<QueueAdmin, "getJob" | "listSteps" | "readOutput">;

async function readJob(admin: Reader, db: PgExecutor, id: number, nowMs: number): Promise<unknown> {
  const job = await admin.getJob(db, id);
  if (job === undefined) return "missing";
  const dueInMs = Number(job.availableAt) - nowMs;
  const { steps } = await admin.listSteps(db, id);
  const { chunks } = await admin.readOutput(db, id);
  return {
    name: job.name,
    status: job.status,
    attempts: job.attempts,
    // Releases name different times for a wait without a timeout.
    dueInMs: job.status === "queued" ? (dueInMs > 10 * YEAR_MS ? "distant" : dueInMs) : null,
    limitKey: job.limitKey,
    progress: job.progress,
    tags: job.tags,
    error: job.lastError?.split("\n")[0],
    steps: steps.length > 0 ? steps.map(({ kind, name }) => `${kind} ${name}`) : null,
    output: chunks.length > 0 ? chunks : null,
  };
}

/**
 * Reads the database through a release's admin API.
 *
 * @param nowMs The time from which due times are counted.
 */
export async function takeReadings(
  { release, db, pool }: Deployment,
  nowMs: number,
): Promise<Record<string, unknown>> {
  const admin = release.admin.createAdmin({ queue: createTenantApp(release) });
  const readings: Record<string, unknown> = {};
  const { rows } = await pool.query<{ id: number }>("select id::int from queue_jobs order by id");
  for (const { id } of rows) readings[`job ${id}`] = await readJob(admin, db, id, nowMs);
  const activity = await admin.activity(db, { period: "day" });
  const tagged = await admin.findJobs(db, { tags: { tenant: "acme" } });
  const failures = await admin.listFailures(db);
  return withoutTimes({
    ...readings,
    activity: Object.fromEntries(
      activity.map(({ name, done, failed, retried }) => [name, { done, failed, retried }]),
    ),
    tagged: tagged.map(({ id }) => id),
    failures: failures.groups.map(({ jobs, latest }) => ({ jobs, latest: latest.id })),
    journal: (await admin.listJournal(db)).entries,
    blockedKeys: await admin.listBlockedKeys(db),
    throttles: await admin.listThrottles(db),
    overrides: await admin.listOverrides(db),
    schedules: await admin.listSchedules(db),
    userSchedules: await admin.listUserSchedules(db),
  }) as Record<string, unknown>;
}

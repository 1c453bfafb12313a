import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterEach, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";

// Row-level security hides rows without an error, so an affected worker would silently never find a
// job.

const queue = createQueue({ jobs: defineJobs({ report: defineJob({ payload: z.object({}) }) }) });
const role = uniqueRole("worker");
let fixture: Fixture;
let pool: pg.Pool;

beforeEach(async () => {
  fixture = await openFixture();
  await fixture.rows(`create role ${role} login password 'secret';
    grant all on all tables in schema public to ${role}; alter table queue_jobs enable row level security`);
  await queue.enqueueNow(fixture.db, "report", {});
  const url = Object.assign(new URL(fixture.url), { username: role, password: "secret" });
  pool = new pg.Pool({ connectionString: url.href });
});
afterEach(async () => {
  await pool.end();
  await fixture.close();
  await dropRoles(role);
});

const options = (db = drizzle(pool)) => ({ queue, db, handlers: { report: () => {} } });
const createTestWorker = (db?: Fixture["db"]) =>
  createWorker({
    ...options(db as never),
    pollInterval: { milliseconds: 20 },
    instrumentation: fixture.spy.listener,
  });
const extractSql = (remedy: string): string => remedy.split("run: ")[1] ?? "";

test("workers throw TABLES_HIDDEN with a suggested fix if row-level security hides all jobs", async () => {
  const expectedError = { code: "TABLES_HIDDEN", message: expect.stringContaining(role) };
  await using worker = createTestWorker();
  const error = await worker.start().catch((thrown: unknown) => thrown);
  expect(error).toMatchObject(expectedError);
  await expect(
    createDrain({ ...options(), maxDuration: { seconds: 20 } }).now(),
  ).rejects.toMatchObject(expectedError);
  await expect(drainJobs({ ...options() })).rejects.toMatchObject(expectedError);
  await fixture.rows(extractSql((error as Error).message));
  await worker.start();
  await fixture.spy.next("job.done");
});

test("waitForJob tells a job hidden by row-level security from a deleted one, even with column-level grants", async () => {
  await fixture.rows(`revoke all on queue_jobs from ${role};
    grant select (id, name, status, idempotency_key, available_at, started_at, lease_version, result, last_error, error_history, progress, created_at) on queue_jobs to ${role}`);
  const job = await queue.enqueueNow(fixture.db, "report", {});
  await expect(queue.waitForJob(drizzle(pool), job)).rejects.toMatchObject({
    code: "TABLES_HIDDEN",
  });
});

test("row-level security does not affect a worker that owns the tables", async () => {
  await using worker = createTestWorker(fixture.db);
  await worker.start();
  await fixture.spy.next("storage.set");
  await fixture.spy.next("job.done");
  expect(fixture.spy.all("row_security.found")).toEqual([]);
});

test("a worker starts with a warning if a row-level security policy may hide some jobs from it", async () => {
  await fixture.rows(
    "create policy tenants on queue_jobs using (payload ->> 'tenant' = current_user)",
  );
  await using worker = createTestWorker();
  await worker.start();
  const { remedy } = await fixture.spy.next("row_security.found");
  expect(fixture.spy.all("job.done")).toEqual([]);
  // If the web server shares the role, such a policy would show it every tenant's jobs.
  expect(remedy).not.toContain("using (true)");
  expect(remedy).toContain("connect as another role");
  await using owner = createTestWorker(fixture.db);
  await owner.start();
  await fixture.spy.next("job.done");
});

test("a scheduler and unschedule throw TABLES_HIDDEN if row-level security hides all schedules", async () => {
  await fixture.rows("alter table queue_user_schedules enable row level security");
  const unschedule = (db: Fixture["db"]) =>
    db.transaction((tx) => queue.unschedule(tx, "report", { key: "ada" }));
  await expect(unschedule(drizzle(pool))).rejects.toMatchObject({
    code: "TABLES_HIDDEN",
    message: expect.stringContaining(" Call it before"),
  });
  expect(await unschedule(fixture.db)).toBe(false);
  await using scheduler = createScheduler({ queue, db: drizzle(pool), userSchedules: true });
  await expect(scheduler.start()).rejects.toMatchObject({ code: "TABLES_HIDDEN" });
});

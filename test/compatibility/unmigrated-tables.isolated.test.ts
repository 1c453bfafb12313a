import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { runDoctorChecks } from "../../src/operator/doctor/run-checks.js";
import { createReleasedTables, type ReleasedTables, upgradeTables } from "./released-tables.js";
import { currentRelease } from "./releases.js";
import { createShop } from "./shop.js";
import { isAtLeast } from "./versions.js";

vi.setConfig({ testTimeout: 120_000 });

const queue = createShop(currentRelease);
const admin = createAdmin({ queue });
const payload = { key: "a" };
const REMEDY = "run drizzle-kit generate and migrate";

// 0.3.0 has the tables of 0.4.0.
describe.for(["0.1.0", "0.2.0", "0.4.0", "0.5.0", "0.13.0"] as const)(
  "unmigrated tables of %s",
  (version) => {
    let database: ReleasedTables;
    beforeAll(async () => {
      database = await createReleasedTables(version);
    });
    afterAll(() => database.drop());

    const options = () => ({
      queue,
      db: database.db,
      only: ["digest"] as const,
      handlers: { digest: () => undefined },
    });
    const schedules = { tick: { job: "digest", payload, cron: "0 8 * * *" } } as const;

    test.for<[string, () => Promise<unknown>]>([
      ["a worker", () => createWorker(options()).start()],
      ["a drain", () => createDrain({ ...options(), maxDuration: { seconds: 20 } }).now()],
      ["drainJobs", () => drainJobs(options())],
      ["a scheduler", () => createScheduler({ queue, db: database.db, schedules }).start()],
    ])("%s throws an error that names the migration commands", async ([, call]) => {
      await expect(call()).rejects.toMatchObject({
        code: "TABLES_MISSING",
        message: expect.stringContaining(REMEDY),
      });
    });

    test("an enqueue with a limit key needs the columns of 0.3.0", async () => {
      const missing = { code: "TABLES_MISSING", message: expect.stringContaining(REMEDY) };
      expect(
        await queue.enqueueNow(database.db, "sync", payload).catch((e: unknown) => e),
      ).toMatchObject(isAtLeast(version, "0.4.0") ? { created: true } : missing);
    });

    test("an enqueue finds a processed key", async () => {
      const { id } = await queue.enqueueNow(database.db, "charge", payload);
      await database.pool.query(`with job as (delete from queue_jobs where id = ${id} returning *)
      insert into queue_processed_keys (job_id, name, idempotency_key) select id, name, idempotency_key from job`);
      expect(await queue.enqueueNow(database.db, "charge", payload)).toMatchObject({
        id,
        status: "done",
      });
    });

    test("deleting a job needs the columns of 0.5.0", async () => {
      const { db } = database;
      const missing = expect.objectContaining({
        code: "TABLES_MISSING",
        message: expect.stringContaining(REMEDY),
      });
      expect(await admin.deleteJob(db, 1_000).catch((e: unknown) => e)).toEqual(
        isAtLeast(version, "0.5.0") ? "missing" : missing,
      );
    });

    test("the dashboard's overview names the migration commands, as listProblems does", async () => {
      const { db } = database;
      await expect(admin.listProblems(db)).rejects.toThrow(REMEDY);
      const dashboard = createDashboard({ queue, db, basePath: "/q", authorize: () => true });
      const page = await (await dashboard(new Request("http://localhost/q"))).text();
      expect(page).toContain(REMEDY);
    });

    test("doctor names the migration commands", async () => {
      const { db } = database;
      const { findings } = await runDoctorChecks(db, {
        tables: queue.tables,
        isPooled: false,
      });
      expect(findings[0]).toMatchObject({
        check: "tables",
        remedy: expect.stringContaining("run drizzle-kit generate and drizzle-kit migrate"),
      });
    });

    test("an enqueue without options succeeds before the migration, and its job runs afterwards", async () => {
      await using own = await createReleasedTables(version);
      await own.db.transaction((tx) => queue.enqueue(tx, "digest", payload));
      await upgradeTables(own);
      const drain = createDrain({ ...options(), db: own.db, maxDuration: { seconds: 20 } });
      expect(await drain.now()).toMatchObject({ done: 1 });
    });
  },
);

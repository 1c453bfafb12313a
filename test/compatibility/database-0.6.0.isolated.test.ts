// Covers the rows that 0.6.0 added. The tests of 0.2.0 to 0.5.0 also run on a database of 0.6.0,
// and cover the others.
import { createQueue } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import {
  createDatabase060,
  createPlanApp,
  ORIGINAL,
  PERIOD,
  schedules,
  submitPause,
  TIMINGS,
  UPDATED,
} from "./database-0.6.0.js";
import { dumpTables, upgradeTables } from "./released-tables.js";
import { currentRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000, hookTimeout: 120_000 });

const queue = createPlanApp(currentRelease);
const admin = createAdmin({ queue });

describe.for(listWriters("0.6.0"))("a database populated by %s", (version) => {
  let database: Awaited<ReturnType<typeof createDatabase060>>;
  beforeAll(async () => {
    database = await createDatabase060(version);
    await upgradeTables(database);
  });
  afterAll(() => database.drop());

  test("a drain that does not know a job honours its stored retention", async () => {
    const { db, pool, ids } = database;
    await pool.query(
      "update queue_jobs set finished_at = now() - interval '100 days' where id = any($1)",
      [[ids.kept, ids.ordinary]],
    );
    await createDrain({
      queue: createQueue({ jobs: { statement: queue.jobs.statement } }),
      db,
      handlers: { statement() {} },
      retention: { done: { days: 30 } },
      maxDuration: { minutes: 1 },
    }).now();
    expect(await admin.getJob(db, ids.ordinary)).toBeUndefined();
    expect(await admin.getJob(db, ids.kept)).toMatchObject({ status: "done" });
  });

  test("runs an updated job, and takes both payloads as duplicates", async () => {
    const { db, ids } = database;
    for (const payload of [ORIGINAL, UPDATED])
      expect(await queue.enqueueNow(db, "renewal", payload)).toMatchObject({
        id: ids.updated,
        created: false,
      });
    await drainJobs({
      queue,
      db,
      timeout: { minutes: 1 },
      handlers: { renewal: ({ payload }) => payload.price, contract() {}, statement() {} },
    });
    expect(await admin.getJob(db, ids.updated)).toMatchObject({
      result: UPDATED.price,
      priority: 1,
    });
  });

  test.for([
    ["interval", { everyMs: 366 * 86_400_000 }],
    ["bounded", { cron: TIMINGS.bounded.cron }],
  ] as const)("reads the timing of the %s schedules", async ([name, pattern]) => {
    const { db } = database;
    const timing = { ...pattern, ...PERIOD, nextDueAt: PERIOD.startAt };
    expect(await admin.listSchedules(db)).toContainEqual(
      expect.objectContaining({ name, ...timing }),
    );
    expect(await admin.listUserSchedules(db, { name: "statement", key: name })).toMatchObject([
      timing,
    ]);
  });

  test("a scheduler with the same schedules changes no row", async () => {
    const before = await dumpTables(database);
    const scheduler = createScheduler({ queue, db: database.db, schedules, userSchedules: true });
    await scheduler.start();
    await scheduler.stop();
    expect(await dumpTables(database)).toEqual(before);
  });

  test("does not repeat a schedule's manual run", async () => {
    const { db, requestedAt } = database;
    expect([
      await admin.runSchedule(db, "interval", { schedules, requestedAt }),
      await admin.runUserSchedule(db, { name: "statement", key: "interval" }, { requestedAt }),
    ]).toEqual([{ outcome: "repeated" }, { outcome: "repeated" }]);
  });

  test("does not act again on a form that was submitted before the upgrade", async () => {
    const { db, formToken } = database;
    await submitPause(currentRelease, db, formToken);
    expect(await admin.resumeQueue(db, "plans")).toBe(false);
    await submitPause(currentRelease, db, `${formToken}-another`);
    expect(await admin.resumeQueue(db, "plans")).toBe(true);
  });
});

import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../support/drivers.js";
import { createReleasedTables } from "./released-tables.js";

const database = await createReleasedTables("0.14.0");
afterAll(() => database.drop());

const queue = createQueue({ jobs: { mail: defineJob({ payload: z.null() }) } });
const schedules = { daily: { job: "mail", cron: "0 8 * * *", payload: null } } as const;

describe.each(DRIVERS)("on the unmigrated tables of 0.14.0, with $driver", ({ open }) => {
  const { db, close } = open(database.url);
  afterAll(close);
  const options = { queue, db, handlers: { mail() {} } };

  test.each<[string, () => Promise<unknown>]>([
    ["a worker", () => createWorker(options).start()],
    ["drainJobs", () => drainJobs(options)],
    ["a scheduler", () => createScheduler({ queue, db, schedules }).start()],
  ])("%s names the missing columns", async (_, start) => {
    await expect(start()).rejects.toMatchObject({
      code: "TABLES_MISSING",
      message: expect.stringContaining(
        '"queue_jobs" (finish_by), "public"."queue_workers" (table_format), "public"."queue_controls" (paused_job, job_paused_at)',
      ),
    });
  });

  // These begin with a statement that fails, and so learn of only one column.
  test.each<[string, () => Promise<unknown>]>([
    ["a drain", () => createDrain({ ...options, maxDuration: { seconds: 20 } }).now()],
    ["the health route", () => createAdmin({ queue }).listProblems(db)],
  ])("%s names a missing column, and the remedy", async (_, call) => {
    await expect(call()).rejects.toMatchObject({
      code: "TABLES_MISSING",
      message: expect.stringMatching(/paused_job.* run drizzle-kit generate and migrate/),
    });
  });

  test("an enqueue succeeds", async () => {
    expect(await queue.enqueueNow(db, "mail", null)).toMatchObject({ created: true });
  });
});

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

const database = await createReleasedTables("0.13.0");
afterAll(() => database.drop());

const queue = createQueue({ jobs: { mail: defineJob({ payload: z.null() }) } });
const schedules = { daily: { job: "mail", cron: "0 8 * * *", payload: null } } as const;

describe.each(DRIVERS)("on the unmigrated tables of 0.13.0, with $driver", ({ open }) => {
  const { db, close } = open(database.url);
  afterAll(close);
  const options = { queue, db, handlers: { mail() {} } };

  test.each<[string, () => Promise<unknown>]>([
    ["a worker", () => createWorker(options).start()],
    ["a drain", () => createDrain({ ...options, maxDuration: { seconds: 20 } }).now()],
    ["drainJobs", () => drainJobs(options)],
    ["a scheduler", () => createScheduler({ queue, db, schedules }).start()],
  ])("%s names the missing columns", async (_, start) => {
    await expect(start()).rejects.toMatchObject({
      code: "TABLES_MISSING",
      message: expect.stringContaining(
        '"queue_jobs" (first_due_at, released_at, cut_off_at, finish_by)',
      ),
    });
  });

  test("the health route names a missing column, and the remedy", async () => {
    await expect(createAdmin({ queue }).listProblems(db)).rejects.toMatchObject({
      code: "TABLES_MISSING",
      message: expect.stringMatching(/released_at.* run drizzle-kit generate and migrate/),
    });
  });

  test("an enqueue succeeds", async () => {
    expect(await queue.enqueueNow(db, "mail", null)).toMatchObject({ created: true });
  });
});

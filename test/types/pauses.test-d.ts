import { createQueue, defineJob, type PgExecutor } from "drizzle-queue";
import { createAdmin, type PauseResult, type QueueAdmin } from "drizzle-queue/admin";
import { assertType, expectTypeOf, test } from "vitest";
import { z } from "zod";

declare const db: PgExecutor;
const admin = createAdmin({
  queue: createQueue({ jobs: { mail: defineJob({ payload: z.null() }) } }),
});

test("pauseJobs takes only a job's name, and resumeJobs any name that is listed", async () => {
  expectTypeOf(await admin.pauseJobs(db, "mail")).toEqualTypeOf<{
    readonly result: PauseResult;
    readonly ignoredBy: readonly string[];
  }>();
  // @ts-expect-error This is the job's queue.
  await admin.pauseJobs(db, "default");
  for (const { name } of await admin.listPausedJobs(db))
    expectTypeOf(await admin.resumeJobs(db, name)).toEqualTypeOf<boolean>();
  assertType<QueueAdmin>(admin);
});

import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

test("deleteJob by key deletes the result of a pruned job whose key is free again", async () => {
  const text = z.string();
  const queue = createQueue({
    jobs: {
      report: defineJob({
        payload: text,
        result: text,
        idempotencyKey: (key) => key,
        keepKey: "while open",
      }),
    },
  });
  const job = await queue.enqueueNow(db, "report", "a");
  const other = await queue.enqueueNow(db, "report", "ab");
  await drainJobs({ queue, db, handlers: { report: ({ payload }) => payload } });
  await fixture.rows("delete from queue_jobs");
  const key = { name: "report", idempotencyKey: "a" } as const;
  expect(await createAdmin({ queue }).deleteJob(db, key)).toBe("deleted");
  await expect(queue.waitForJob(db, job)).rejects.toMatchObject({ code: "JOB_DELETED" });
  expect(await queue.waitForJob(db, other)).toMatchObject({ result: "ab" });
});

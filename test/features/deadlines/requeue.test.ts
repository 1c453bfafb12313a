import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: { code: defineJob({ payload: z.void(), startWithin: { minutes: 5 } }) },
});
const fixture = await openFixture();
const { db, spy } = fixture;
afterAll(() => fixture.close());

test("a job that missed its start deadline runs when it is requeued", async () => {
  const runAt = new Date(Date.now() - 600_000);
  const { id } = await queue.enqueueNow(db, "code", undefined, { runAt });
  const handlers = { code() {} };
  await using worker = createWorker({ queue, db, handlers, instrumentation: spy.listener });
  await worker.start();
  expect((await spy.next("job.failed")).error.code).toBe("START_DEADLINE_MISSED");

  await createAdmin({ queue }).requeue(db, id);
  await expect.poll(async () => (await fixture.job(id))?.outcome).not.toBeNull();
  expect(await fixture.job(id)).toMatchObject({ status: "done" });
});

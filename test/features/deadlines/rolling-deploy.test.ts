import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const payload = z.object({});
const newQueue = createQueue({
  jobs: { code: defineJob({ payload, startWithin: { minutes: 5 } }) },
});
const oldQueue = createQueue({ jobs: { code: defineJob({ payload }) } });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createOldWorker = () =>
  createWorker({
    queue: oldQueue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: { code: ({ step }) => step.sleep("a day", { days: 1 }) },
  });

test("starting a job clears its start deadline, even on a worker whose job definition has no startWithin", async () => {
  await newQueue.enqueueNow(fixture.db, "code", {});
  await using worker = createOldWorker();
  await worker.start();
  await fixture.spy.next("job.waits");
  expect(await fixture.rows("select start_by from queue_jobs")).toEqual([{ start_by: null }]);
});

test("a job past its start deadline fails even on a worker whose job definition has no startWithin", async () => {
  await newQueue.enqueueNow(fixture.db, "code", {}, { runAt: new Date(Date.now() - 600_000) });
  await using worker = createOldWorker();
  await worker.start();
  expect((await fixture.spy.next("job.failed")).error.code).toBe("START_DEADLINE_MISSED");
});

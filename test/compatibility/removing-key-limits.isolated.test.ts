import { readFileSync } from "node:fs";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

vi.setConfig({ testTimeout: 120_000 });

const payload = z.object({ tenant: z.string() });
const tenant = { tenant: "acme" };

const withoutKeys = createQueue({ jobs: { sync: defineJob({ payload, queue: "sync" }) } });
const withKeys = createQueue({
  jobs: { sync: defineJob({ payload, queue: "sync", limitKey: (job) => job.tenant }) },
  limits: { sync: { running: 5, perKey: { running: 2 } } },
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const workerWithoutKeys = () =>
  createWorker({
    queue: withoutKeys,
    db: fixture.db,
    pollInterval: { milliseconds: 20 },
    instrumentation: fixture.spy.listener,
    handlers: { sync: () => undefined },
  });

/** Runs a job on a worker with `perKey` limits until the job sleeps. */
async function createSleepingJob(): Promise<number> {
  const { id } = await withKeys.enqueueNow(fixture.db, "sync", tenant);
  await using worker = createWorker({
    queue: withKeys,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: { sync: ({ step }) => step.sleep("nap", { days: 1 }) },
  });
  await worker.start();
  await fixture.spy.next("job.waits");
  return id;
}

test("runs the remaining jobs after an app removes its per-key limits", async () => {
  await createSleepingJob();
  const { id } = await withKeys.enqueueNow(fixture.db, "sync", tenant);
  await using worker = workerWithoutKeys();
  await worker.start();
  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: id });
});

test("the documented SQL lets a worker without per-key limits claim jobs that were enqueued with them", async () => {
  const { db } = fixture;
  const asleep = await createSleepingJob();
  await fixture.rows("delete from queue_limits");
  await using worker = workerWithoutKeys();
  await worker.start();
  const later = await withKeys.enqueueNow(db, "sync", tenant, { delay: { hours: 1 } });
  const due = await withKeys.enqueueNow(db, "sync", tenant);
  const admin = createAdmin({ queue: withKeys });
  const dueTimes = () =>
    Promise.all([asleep, later.id].map(async (id) => (await admin.getJob(db, id))?.availableAt));
  const times = await dueTimes();

  const page = readFileSync("docs/reference/queue-limits.md", "utf8");
  const [, statement = ""] = /## Remove per-key limits.*?```sql(.*?)```/s.exec(page) ?? [];
  expect((await fixture.pool.query(statement)).rowCount).toBe(3);
  expect(await dueTimes()).toEqual(times);
  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: due.id });
});

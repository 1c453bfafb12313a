import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { NEVER_MS } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const jobs = defineJobs({ note: defineJob({ payload: z.object({}) }) });

let fixture: Fixture;
let worker: Worker | undefined;

beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await worker?.stop({ gracePeriod: { seconds: 0 } });
  await fixture.clear();
});
afterAll(() => fixture.close());

/** Returns each done job's delay from due time to claim, in milliseconds on the database clock. */
async function readStartDelays(): Promise<readonly number[]> {
  const rows = await fixture.rows<{ late: number }>(
    `select (extract(epoch from started_at - available_at) * 1000)::float8 as late
       from queue_jobs where status = 'done' order by 1`,
  );
  return rows.map(({ late }) => late);
}

// strategy.test.ts covers when claims are sent.
test("an idle worker starts delayed jobs when they are due, without polling", async () => {
  const { spy } = fixture;
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: NEVER_MS },
    handlers: { note: () => undefined },
  });
  await worker.start();
  await waitUntil(
    "the worker is waiting for notifications",
    async () => (await fixture.rows("select from queue_workers where waiting")).length === 1,
  );
  const delays = Array.from({ length: 21 }, (_, n) => 1_500 + n * 97);
  for (const delayMs of delays)
    await queue.enqueueNow(fixture.db, "note", {}, { delay: { milliseconds: delayMs } });
  await waitUntil("all jobs are done", () => spy.all("job.done").length === delays.length);
  const late = await readStartDelays();
  expect(late).toHaveLength(delays.length);
  expect(Math.min(...late)).toBeGreaterThanOrEqual(0);
});

test("a new worker claims overdue jobs, then sleeps until the next job is due", async () => {
  const { spy } = fixture;
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const due = await queue.enqueueNow(
    fixture.db,
    "note",
    {},
    { runAt: new Date(Date.now() - 60_000) },
  );
  const next = await queue.enqueueNow(fixture.db, "note", {}, { delay: { seconds: 2 } });
  await queue.enqueueNow(fixture.db, "note", {}, { delay: { milliseconds: 2_147_483_647 } });
  worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { hours: 1 },
    handlers: { note: () => undefined },
  });
  await worker.start();
  expect((await spy.next("job.started")).jobId).toBe(due.id);
  expect((await spy.next("job.started")).jobId).toBe(next.id);
  expect(spy.all("job.claimed")).toHaveLength(2);
});

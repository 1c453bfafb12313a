import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({ work: defineJob({ payload: z.object({}) }) }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/**
 * Column values of jobs that are never prefetched, because a crash caused by another job could cost
 * them an attempt.
 */
const NEVER_PREFETCHED_JOBS = {
  "with a single attempt": "'queued', 0, null, 1, 0",
  "that were tried before": "'queued', 1, null, 10, 0",
  "whose lease ran out": "'running', 1, now() - interval '1 second', 10, 0",
  "that may have killed their workers": "'queued', 2, null, 10, 2",
};

test.each(Object.entries(NEVER_PREFETCHED_JOBS))(
  "a worker refills a free slot without waiting for its next poll, for jobs %s",
  async (_, values) => {
    await using worker = createWorker({
      queue,
      db: fixture.db,
      concurrency: 2,
      pollInterval: { seconds: 2 },
      instrumentation: fixture.spy.listener,
      handlers: { work: () => {} },
    });
    await worker.start();
    // A worker polls more often right after startup.
    await waitUntil("the worker is idle", async () => {
      const rows = await fixture.rows(
        "select from queue_workers where waiting and started_at < now() - interval '2 seconds'",
      );
      return rows.length === 1;
    });
    // Insert directly to avoid a notification, since crash recovery sends none either.
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, attempts, lease_until, max_attempts, expired_leases)
       select 'default', 'work', '{}', ${values} from generate_series(1, 50)`,
    );
    // This takes 25 claims. At one claim per poll interval, the wait would time out.
    await waitUntil("all jobs are done", () => fixture.spy.all("job.done").length === 50, {
      timeoutMs: 30_000,
    });
    expect(await fixture.rows("select distinct status from queue_jobs")).toEqual([
      { status: "done" },
    ]);
  },
);

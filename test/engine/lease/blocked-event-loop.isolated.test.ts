import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const LEASE_MS = 1_000;
const JOB_COUNT = 200;

const options = { payload: z.number(), lease: { milliseconds: LEASE_MS } };
const queue = createQueue({
  jobs: {
    plain: defineJob(options),
    batched: defineJob(options),
    ordered: defineJob({ ...options, orderingKey: (n) => n % 20 }),
    limited: defineJob({ ...options, queue: "limited" }),
    urgent: defineJob({ ...options, startWithin: { hours: 1 } }),
  },
  limits: { limited: { running: 10 } },
});

const fixture = await openFixture();
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const listAttempts = (type: "job.claimed" | "job.started" | "job.released"): string[] =>
  fixture.spy.all(type).map(({ jobId, leaseVersion }) => `${jobId}/${leaseVersion}`);

test.for([
  { runner: "worker", name: "plain", concurrency: 1 },
  { runner: "worker", name: "batched", concurrency: 2 },
  { runner: "worker", name: "ordered", concurrency: 4 },
  { runner: "worker", name: "limited", concurrency: 4 },
  { runner: "worker", name: "urgent", concurrency: 4 },
  { runner: "drain", name: "plain", concurrency: 4 },
] as const)(
  "a $runner does not start $name jobs whose leases expired while the event loop was blocked",
  async ({ runner, name, concurrency }) => {
    const { db, spy } = fixture;
    const items = Array.from({ length: JOB_COUNT }, (_, payload) => ({ name, payload }));
    await db.transaction((tx) => queue.enqueueMany(tx, items));
    let expired: string[] = [];
    const run = (): undefined => {
      const past = [...listAttempts("job.started"), ...listAttempts("job.released")];
      // Let the first job of each ordering key pass, so that the waiting jobs are successors.
      if (expired.length > 0 || past.length <= 20) return;
      expired = listAttempts("job.claimed").filter((attempt) => !past.includes(attempt));
      if (expired.length > 0)
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, LEASE_MS + 10);
    };
    const batched = { batch: { max: 5 }, run };
    const handlers = { plain: run, batched, ordered: run, limited: run, urgent: run };
    const setup = { queue, db, handlers, concurrency, instrumentation: spy.listener };

    if (runner === "drain") await createDrain({ ...setup, maxDuration: { minutes: 1 } }).now();
    else await createWorker(setup).start();
    await waitUntil(
      "all jobs are done",
      async () =>
        (await fixture.rows("select from queue_jobs where status <> 'done'")).length === 0,
    );

    expect(expired).not.toEqual([]);
    expect(listAttempts("job.started").filter((attempt) => expired.includes(attempt))).toEqual([]);
  },
);

test("jobs whose deadlines one statement has cleared do not start after the first has blocked", async () => {
  const { db, spy } = fixture;
  const items = [1, 2, 3].map((payload) => ({ name: "urgent" as const, payload }));
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  const urgent = (): undefined => {
    if (spy.all("job.started").length === 1)
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, LEASE_MS + 10);
  };
  const handlers = { urgent };
  await createWorker({
    queue,
    db,
    handlers,
    only: ["urgent"],
    instrumentation: spy.listener,
  }).start();
  await waitUntil("all jobs are done", () => spy.all("job.done").length === items.length);
  const [, ...later] = spy.all("job.started");
  expect(later.filter(({ leaseVersion }) => leaseVersion === 1)).toEqual([]);
});

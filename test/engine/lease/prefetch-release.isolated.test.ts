import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ isLong: z.boolean() });
const queue = createQueue({ jobs: defineJobs({ note: defineJob({ payload }) }) });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const buildNoteJobs = (count: number, isLong: boolean) =>
  Array.from({ length: count }, () => ({ name: "note" as const, payload: { isLong } }));

const countLeasedJobs = () =>
  fixture.rows("select id from queue_jobs where status = 'running'").then((rows) => rows.length);

test("releases prefetched jobs to other workers when long handlers fill every slot", async () => {
  const { db, spy } = fixture;
  const gate = createGate();
  const options = { queue, db, concurrency: 4, pollInterval: { milliseconds: 500 } };
  // The four long jobs fill the slots while the prefetch is still sized for short jobs.
  await db.transaction((tx) =>
    queue.enqueueMany(tx, [
      ...buildNoteJobs(2_000, false),
      ...buildNoteJobs(4, true),
      ...buildNoteJobs(100, false),
    ]),
  );
  const first = createWorker({
    ...options,
    instrumentation: spy.listener,
    handlers: { note: ({ payload: { isLong } }) => (isLong ? gate.opened : undefined) },
  });
  await first.start();
  // Wait for a release first, because the very first claim also leaves exactly four jobs leased.
  await spy.next("job.released");
  await waitUntil("only the long jobs are leased", async () => (await countLeasedJobs()) === 4);
  const second = createWorker({ ...options, handlers: { note: () => undefined } });
  await second.start();
  await waitUntil("the second worker has run the released jobs", async () => {
    const [remaining] = await fixture.rows<{ count: number }>(
      "select count(*)::int as count from queue_jobs where status <> 'done'",
    );
    return remaining?.count === 4;
  });
  expect(await fixture.rows("select id from queue_jobs where attempts > 1")).toEqual([]);
  gate.open();
  await Promise.all([first.stop(), second.stop()]);
});

test("stops prefetching while long handlers occupy every slot", async () => {
  const { db, spy } = fixture;
  const gate = createGate();
  await db.transaction((tx) =>
    queue.enqueueMany(tx, [
      ...buildNoteJobs(2_000, false),
      ...buildNoteJobs(40, true),
      ...buildNoteJobs(100, false),
    ]),
  );
  const worker = createWorker({
    queue,
    db,
    concurrency: 40,
    instrumentation: spy.listener,
    handlers: { note: ({ payload: { isLong } }) => (isLong ? gate.opened : undefined) },
  });
  await worker.start();
  await spy.next("job.released");
  await waitUntil("only the long jobs are leased", async () => (await countLeasedJobs()) === 40);
  const claimed = spy.all("job.claimed").length;
  const since = performance.now();
  await waitUntil("a second has passed", () => performance.now() - since > 1_000);
  expect(spy.all("job.claimed")).toHaveLength(claimed);
  gate.open();
  await worker.stop();
});

test("shrinks the prefetch buffer when handlers slow down but keep finishing", async () => {
  const { db, spy } = fixture;
  await db.transaction((tx) =>
    queue.enqueueMany(tx, [...buildNoteJobs(3_000, false), ...buildNoteJobs(1_000, true)]),
  );
  const worker = createWorker({
    queue,
    db,
    instrumentation: spy.listener,
    handlers: {
      note: ({ payload: { isLong } }) =>
        isLong ? new Promise<void>((resolve) => setTimeout(resolve, 200)) : undefined,
    },
  });
  await worker.start();
  await waitUntil("the short jobs are done", () => spy.all("job.done").length >= 3_000);
  await waitUntil(
    "the prefetch buffer is nearly empty",
    async () => (await countLeasedJobs()) <= 20,
  );
  expect(spy.all("job.done").length).toBeLessThan(3_100);
  await worker.stop();
});

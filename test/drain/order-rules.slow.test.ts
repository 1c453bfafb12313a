import { createDrain } from "drizzle-queue/drain";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import {
  admin,
  createRecordingHandlers,
  enqueue,
  type Payload,
  queue,
} from "../features/ordering/order-rules-fixture.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { quickSingleAttempts } from "../support/longest-run.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const options = () => ({
  queue,
  db: fixture.db,
  maxDuration: { seconds: 25 },
  longestRun: quickSingleAttempts(queue),
  instrumentation: fixture.spy.listener,
});

test("a drain runs jobs by sequence number, even if the update that reorders them is slow", async () => {
  await fixture.pool.query(`
    create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(0.5); return new; end';
    create trigger slow before update on queue_jobs for each row when (new.blockers > old.blockers) execute function slow()`);
  onTestFinished(async () => void (await fixture.rows("drop function slow cascade")));
  const { ran, handlers } = createRecordingHandlers();
  const drain = createDrain({ ...options(), handlers });
  // Warm up: the first call always takes longer, because it prunes old rows.
  await drain.now();
  for (const n of [2, 1]) await enqueue(fixture.db, "numbered", { n });
  expect(await drain.now()).toMatchObject({ done: 2, nextDueAt: null });
  expect(ran).toEqual([1, 2]);
});

test("a drain runs no later jobs of an ordering key until its failed job is requeued", async () => {
  const { ran, handlers: baseHandlers } = createRecordingHandlers(1, 1);
  const run = ({ jobs }: { readonly jobs: readonly { readonly payload: Payload }[] }): void => {
    for (const job of jobs) baseHandlers.plain(job);
  };
  const handlers = { ...baseHandlers, retried: { batch: { max: 10 }, run } };
  const drain = () => createDrain({ ...options(), handlers, retention: { done: "journal" } }).now();
  await enqueue(fixture.db, "retried", { n: 3 });
  const blockingJob = await enqueue(fixture.db, "retried", { n: 1 });
  await enqueue(fixture.db, "retried", { n: 2 });
  expect(await drain()).toMatchObject({ done: 0, failed: 1, nextDueAt: null });
  await admin.requeue(fixture.db, blockingJob.id);
  expect(await drain()).toMatchObject({ done: 3, nextDueAt: null });
  expect(ran).toEqual([1, 1, 1, 2, 3]);
  expect(await fixture.rows("select sum(attempts)::int from queue_journal")).toEqual([{ sum: 3 }]);
});

test("emits job.cancelled for a job cancelled while it waits for a lower sequence number", async () => {
  await fixture.pool.query(`
    create function asks() returns trigger language plpgsql as 'begin new.cancel_requested_at = now(); return new; end';
    create trigger asks before update on queue_jobs for each row
      when (new.status = 'running' and new.sequence_number = 2) execute function asks()`);
  onTestFinished(async () => void (await fixture.rows("drop function asks cascade")));
  const { ran, handlers } = createRecordingHandlers();
  const { id } = await enqueue(fixture.db, "numbered", { n: 2 });
  await enqueue(fixture.db, "numbered", { n: 1 });
  expect(await createDrain({ ...options(), handlers }).now()).toMatchObject({ nextDueAt: null });
  expect(ran).toEqual([1]);
  expect(fixture.spy.all("job.cancelled")).toMatchObject([{ jobId: id }]);
});

/** Jobs share their statements, since a distant connection answers only a few dozen per second. */
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../src/db/executor.js";
import { BATCH_FULL, MAX_BATCH_CHARS, ROW_LOCKED } from "../../src/db/statements/batcher.js";
import { clearDeadlines } from "../../src/features/deadlines/sql.js";
import { loadOutput } from "../../src/features/output/sql.js";
import { type Attempt, epochMicrosSql } from "../../src/row/fence.js";
import { createGate, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const JOBS = 40;
const queue = createQueue({
  jobs: { code: defineJob({ payload: z.int(), startWithin: { hours: 1 } }) },
});
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueue = (length: number) =>
  db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length }, (_, payload) => ({ name: "code" as const, payload })),
    ),
  );

async function leaseJobs(count: number): Promise<readonly Attempt[]> {
  await enqueue(count);
  const rows = await fixture.rows(`
    with leased as (
      update queue_jobs set status = 'running', lease_version = 2, started_at = now(), locked_by = 'w',
        lease_until = now() + interval '1 hour'
      returning id, started_at
    )
    select id, ${epochMicrosSql("started_at")} as us from leased order by id`);
  return rows.map(({ id, us }) => ({ id: Number(id), leaseVersion: 2, claimedUs: Number(us) }));
}

test("jobs that start and log together share each statement", async () => {
  await enqueue(JOBS);
  // As after a retry, or after a worker has prefetched and released them.
  await fixture.rows("update queue_jobs set lease_version = 1");
  const query = vi.spyOn(pg.Client.prototype, "query");
  onTestFinished(() => query.mockRestore());
  const gate = createGate();
  await using worker = createWorker({
    queue,
    db,
    concurrency: JOBS,
    instrumentation: fixture.spy.listener,
    handlers: { code: ({ log }) => gate.opened.then(() => log.info("Sent.")) },
  });
  await worker.start();
  await waitUntil("all jobs have started", () => fixture.spy.all("job.started").length === JOBS);
  gate.open();
  await waitUntil("all jobs are done", () => fixture.spy.all("job.done").length === JOBS);
  const count = (label: string): number =>
    query.mock.calls.filter(([sent]) => Object(sent).text?.includes(`:${label} `)).length;
  expect(["clear_deadlines", "load_output", "write_output"].map(count)).toEqual([1, 1, 1]);
  expect(await fixture.rows("select from queue_output where log is not null")).toHaveLength(JOBS);
});

test("each job loads its own output, and those that do not fit wait for the next statement", async () => {
  const attempts = await leaseJobs(5);
  await fixture.rows(`
    insert into queue_output (job_id, job_created_at, written_at, lease_version, number, chunk_count, is_cut, log)
    select id, created_at, now(), 1, 0, 0, false, repeat(payload::text, case payload when '3' then ${MAX_BATCH_CHARS} else 1 end)
    from queue_jobs where payload <> '1'`);
  await fixture.rows("update queue_jobs set lease_version = 3 where payload = '2'");
  const loads = attempts.map((attempt) => ({ attempt }));
  const loaded = await loadOutput(drizzleExecutor(db), queue.tables, loads);
  const logs = loaded.map((each) =>
    typeof each === "symbol" ? each : each.rows.map(({ log }) => log?.[0]),
  );
  expect(logs).toEqual([["0"], [], [], ["3"], BATCH_FULL]);
});

test("a locked job does not keep the deadlines of the others from being cleared", async () => {
  const attempts = await leaseJobs(2);
  const cleared = await db.transaction(async (tx) => {
    await tx.execute("select from queue_jobs where payload = '0' for update");
    return clearDeadlines(drizzleExecutor(db), queue.tables, attempts);
  });
  expect(cleared).toEqual([ROW_LOCKED, expect.objectContaining({ hasPassed: false })]);
  expect(await fixture.rows("select payload from queue_jobs where start_by is not null")).toEqual([
    { payload: 0 },
  ]);
});

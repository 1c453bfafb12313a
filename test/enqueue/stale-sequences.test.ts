import { createQueue, defineJob, defineJobs, FailJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { withPatientShutdown } from "../support/timing.js";

const queue = createQueue({
  jobs: defineJobs({
    pay: defineJob({
      payload: z.string(),
      idempotencyKey: (key) => key,
      retryIf: () => false,
      whenFailed: "undo",
    }),
    undo: defineJob({ payload: failedJob(z.string()) }),
    child: defineJob({ payload: z.string() }),
  }),
});
type PayHandler = HandlerFor<typeof queue, "pay", Fixture["db"]>;

/** For each table, an insert fragment for rows that occupy the next 1,000 ids of its sequence. */
const COLLIDING_ROWS_SQL = {
  queue_processed_keys: `(id, job_id, name, idempotency_key) overriding system value select n, 0, 'old', n`,
  queue_steps: `(id, job_id, kind, name) overriding system value select n, -1, 'step', n`,
  queue_jobs: `(id, queue, name, payload) overriding system value select n, 'elsewhere', 'old', '{}'`,
};
type Table = keyof typeof COLLIDING_ROWS_SQL;
const SEQUENCE_ERROR = { code: "SEQUENCE_BEHIND", message: expect.stringContaining("doctor") };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(async () => {
  await fixture.clear();
  // The colliding step rows need a job, or workers would prune them.
  await fixture.rows(`insert into queue_jobs (id, queue, name, payload) overriding system value
    values (-1, 'elsewhere', 'old', '{}')`);
});
afterAll(() => fixture.close());

const makeSequenceStale = (table: Table) =>
  fixture.rows(`insert into ${table} ${COLLIDING_ROWS_SQL[table]}
    from nextval('${table}_id_seq') as last, generate_series(last + 1, last + 1000) as n`);
const fixSequence = (table: Table) =>
  fixture.rows(`select setval('${table}_id_seq', max(id)) from ${table}`);

/** Starts a worker on one job while the id sequence of `table` lags behind its rows. */
async function startWithStaleSequence(table: Table, pay: PayHandler, maxAttempts?: number) {
  const { id } = await queue.enqueueNow(fixture.db, "pay", "a", { maxAttempts });
  await makeSequenceStale(table);
  const undo = vi.fn<() => void>();
  const worker = createWorker({
    queue,
    db: fixture.db,
    handlers: { pay, undo, child: () => {} },
    instrumentation: fixture.spy.listener,
    pollInterval: { milliseconds: 50 },
  });
  await worker.start();
  return {
    id,
    undo,
    [Symbol.asyncDispose]: async () => void (await worker.stop({ gracePeriod: { seconds: 0 } })),
  };
}

const nextStatementError = (statement: string) =>
  fixture.spy.next("statement.errored", (event) => event.statement === statement);

test("enqueue throws SEQUENCE_BEHIND if the id sequence returns an id that is in use", async () => {
  await makeSequenceStale("queue_jobs");
  await expect(queue.enqueueNow(fixture.db, "child", "a")).rejects.toMatchObject(SEQUENCE_ERROR);
});

test("a job runs only once even if an out-of-sync id sequence delays marking it done", async () => {
  const pay = vi.fn<() => void>();
  await using run = await startWithStaleSequence("queue_processed_keys", pay);
  expect((await nextStatementError("settle")).error).toMatchObject(SEQUENCE_ERROR);
  await fixSequence("queue_processed_keys");
  // The worker retries postponed outcomes every five seconds, and when it stops.
  await withPatientShutdown(run[Symbol.asyncDispose]);
  expect(await fixture.job(run.id)).toMatchObject({ status: "done" });
  expect(pay).toHaveBeenCalledOnce();
});

test.for([
  ["its processed key", "queue_processed_keys", () => {}],
  ["its follow-up", "queue_jobs", () => Promise.reject(new FailJob("no"))],
] as const)(
  "a stopping worker releases a job without counting the attempt if %s cannot be inserted",
  async ([, table, pay]) => {
    await using run = await startWithStaleSequence(table, pay);
    await nextStatementError("settle");
    await withPatientShutdown(run[Symbol.asyncDispose]);
    expect(await fixture.job(run.id)).toMatchObject({
      status: "queued",
      attempts: 0,
      errors: [SEQUENCE_ERROR],
    });
  },
);

test("a stopping worker does not release such a job if it has a single attempt", async () => {
  await using run = await startWithStaleSequence("queue_processed_keys", () => {}, 1);
  await nextStatementError("settle");
  await run[Symbol.asyncDispose]();
  expect(await fixture.job(run.id)).toMatchObject({ status: "running", attempts: 1 });
});

test("a step runs only once even if an out-of-sync id sequence delays saving its result", async () => {
  const call = vi.fn<() => void>();
  await using run = await startWithStaleSequence("queue_steps", ({ step }) => step("call", call));
  expect((await nextStatementError("step")).error).toMatchObject(SEQUENCE_ERROR);
  await nextStatementError("step");
  await fixSequence("queue_steps");
  await fixture.spy.next("job.done");
  expect(call).toHaveBeenCalledOnce();
  expect(run.undo).not.toHaveBeenCalled();
});

const fallback = vi.fn<() => void>();
const runFallbackStep = (step: Parameters<PayHandler>[0]["step"]) => () =>
  step("fallback", fallback);
const transactions: Record<string, readonly [Table, PayHandler]> = {
  commit: ["queue_processed_keys", ({ commit }) => commit(() => {})],
  "step.commit": [
    "queue_steps",
    ({ step }) => step.commit("a", () => {}).catch(runFallbackStep(step)),
  ],
  "step.sleep": [
    "queue_steps",
    ({ step }) => step.sleep("a", { seconds: 0.01 }).catch(runFallbackStep(step)),
  ],
  "step.job": [
    "queue_jobs",
    ({ step }) => step.job("child", "a").then(() => {}, runFallbackStep(step)),
  ],
  enqueue: ["queue_jobs", async () => void (await queue.enqueueNow(fixture.db, "child", "a"))],
};

test.for(Object.entries(transactions))(
  "an id collision from an out-of-sync sequence does not use up an attempt: %s",
  async ([, [table, pay]]) => {
    await using run = await startWithStaleSequence(table, pay);
    const { error, retryInMs } = await fixture.spy.next("attempt.errored");
    expect(error).toMatchObject(SEQUENCE_ERROR);
    expect(retryInMs).toBe(2_000);
    await fixSequence(table);
    await createAdmin({ queue }).runNow(fixture.db, run.id);
    await fixture.spy.next("job.done", ({ jobId }) => jobId === run.id);
    expect(fallback).not.toHaveBeenCalled();
    expect(run.undo).not.toHaveBeenCalled();
  },
);

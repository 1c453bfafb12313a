import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { drizzleExecutor } from "../../src/db/executor.js";
import { insertJobs } from "../../src/enqueue/insert-many.js";
import { backlogInsertGuard, type MeasuredBacklog } from "../../src/features/backlog/sql.js";
import type { NewJob } from "../../src/row/insert.js";
import { queue } from "../features/ordering/order-rules-fixture.js";
import { type Fixture, openFixture } from "../support/fixture.js";

// Each combination of job options generates a different insert statement.

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

const PLAIN_JOB: NewJob = {
  name: "note",
  queue: "default",
  priority: 5,
  maxAttempts: 1,
  runAt: "2020-06-01T00:00:00Z",
  delayMs: 0,
  idempotencyKey: null,
  orderingKey: null,
  holdsKey: null,
  sequenceNumber: null,
  isPerKey: false,
  limitKey: null,
  maxDelayMs: null,
  cancelsRunning: null,
  keepKeyMs: null,
  matchesAnyInput: false,
  startWithinMs: null,
  finishWithinMs: null,
  tags: null,
  payload: "1",
  input: null,
  context: null,
  traceContext: null,
};

const OPTIONS: readonly (readonly Partial<NewJob>[])[] = [
  [{}, { idempotencyKey: "once" }],
  [{}, { isPerKey: true }, { isPerKey: true, limitKey: "tenant" }],
  [{}, { orderingKey: "a" }, { orderingKey: "a", holdsKey: true, sequenceNumber: 0 }],
];
const JOB_COMBINATIONS = OPTIONS.reduce<readonly NewJob[]>(
  (jobs, choices) => jobs.flatMap((job) => choices.map((choice) => ({ ...job, ...choice }))),
  [PLAIN_JOB],
);
const debounced = ({ isPerKey, limitKey }: NewJob, payload: string): NewJob => ({
  ...PLAIN_JOB,
  orderingKey: "b",
  maxDelayMs: 0,
  isPerKey,
  limitKey,
  payload,
});

/** Deletes all jobs and returns their rows. */
const takeRows = async (): Promise<readonly unknown[]> => {
  const rows = await fixture.rows(`
    with job as (delete from queue_jobs returning *)
    select json_build_array(payload::text, idempotency_key, ordering_key, holds_key, sequence_number, fair_key,
      parent_id, trace_context, date_part('year', available_at), line_checked_at is not null) as row from job order by id`);
  return rows.map(({ row }) => row);
};

describe.for([false, true])("an insert (traced: %s)", (isTraced) => {
  const traced = (jobs: readonly NewJob[]): readonly NewJob[] =>
    jobs.map((job) => ({ ...job, traceContext: isTraced ? '"trace"' : null }));
  const insert = (jobs: readonly NewJob[]) =>
    insertJobs(drizzleExecutor(fixture.db), queue.tables, traced(jobs));
  const insertWithBacklogLimit =
    (maxJobs: number, maxBytes?: number) => async (jobs: readonly NewJob[]) => {
      const backlogs: MeasuredBacklog[] = [];
      const check = { queue: "default", maxJobs, maxBytes, rejects: true, cached: undefined };
      const gate = backlogInsertGuard([check], (checked) => backlogs.push(...checked));
      await insertJobs(drizzleExecutor(fixture.db), queue.tables, traced(jobs), [gate]);
      return { backlogs };
    };

  const expectedRows = (jobs: readonly NewJob[], parentId: number | null = null) =>
    jobs.map((job) => [
      job.payload,
      job.idempotencyKey,
      job.orderingKey,
      job.holdsKey,
      job.sequenceNumber,
      job.limitKey,
      parentId,
      isTraced ? "trace" : null,
      2020,
      job.isPerKey,
    ]);

  test.for([
    ["has no limit", insert],
    ["has just enough capacity", insertWithBacklogLimit(3, 1_000)],
  ] as const)("stores every combination of job options in a queue that %s", async ([, send]) => {
    for (const job of JOB_COMBINATIONS) {
      await send([job, PLAIN_JOB]);
      expect(await takeRows()).toEqual(expectedRows([job, PLAIN_JOB]));
      await insert([debounced(job, "1")]);
      const jobs = [debounced(job, "2"), job, PLAIN_JOB];
      await send(jobs);
      expect(await takeRows()).toEqual(expectedRows(jobs));
    }
  });

  test("inserts nothing once the limit on waiting jobs is reached, for every combination of options", async () => {
    for (const job of JOB_COMBINATIONS) {
      await insert([debounced(job, "1")]);
      for (const jobs of [[job], [debounced(job, "2"), job]])
        expect((await insertWithBacklogLimit(1)(jobs)).backlogs).toMatchObject([
          { jobs: 1, isFull: true },
        ]);
      expect(await takeRows()).toEqual(expectedRows([debounced(job, "1")]));
    }
  });

  test("stores every combination of options for child jobs", async () => {
    for (const job of JOB_COMBINATIONS) {
      await insert([job, PLAIN_JOB].map((one) => ({ ...one, parentId: 7 })));
      expect(await takeRows()).toEqual(expectedRows([job, PLAIN_JOB], 7));
    }
  });
});

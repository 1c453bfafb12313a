/** A batch handler in JavaScript may try to sort or empty `jobs` and `held`, although they are readonly. */
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs, runBatch } from "drizzle-queue/testing";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: {
    double: defineJob({
      payload: z.number(),
      result: z.number(),
      backoff: () => 0,
      maxAttempts: 2,
    }),
  },
});
const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

type Job = { payload: number; index: number; job: { id: number }; reject(error: Error): void };
type Commit = (effect: (tx: unknown, held: Job[]) => unknown) => Promise<unknown>;
type Run = (context: { jobs: Job[]; commit: Commit }) => unknown;

const payloads = [1, 2, 3];
const double = ({ payload }: Job) => payload * 2;
const descending = (a: Job, b: Job) => b.payload - a.payload;

function toSetup(run: Run) {
  const sizes: number[] = [];
  const counted: Run = (context) => sizes.push(context.jobs.length) && run(context);
  const handlers = { double: { batch: { max: 3 }, run: counted as never } };
  return { sizes, setup: { queue, db, handlers } };
}

async function onWorker(run: Run) {
  const { sizes, setup } = toSetup(run);
  for (const payload of payloads) await queue.enqueueNow(db, "double", payload);
  await drainJobs({ ...setup, runsScheduled: true });
  const rows = await fixture.rows("select result from queue_jobs order by id");
  return { sizes, results: rows.map(({ result }) => result) };
}

async function inTestKit(run: Run) {
  const { sizes, setup } = toSetup(run);
  const ends = await runBatch({ ...setup, name: "double", payloads });
  return { sizes, results: ends.map((end) => (end.kind === "done" ? end.result : end)) };
}

const ROWS: Record<string, Run> = {
  "sorts a copy, and places its results by index": ({ jobs }) => {
    const results: number[] = [];
    for (const job of jobs.toSorted(descending)) results[job.index] = double(job);
    return results;
  },
  "changes the jobs' ids, and commits": ({ jobs, commit }) => {
    for (const { job } of jobs) job.id += 100;
    return commit((_, held) => held.map(double));
  },
};

describe.each([
  ["on a worker", onWorker],
  ["in the test kit", inTestKit],
])("%s, each job runs once and gets its own result if the handler", (_, observe) => {
  test.each(Object.entries(ROWS))("%s", async (_, run) => {
    expect(await observe(run)).toEqual({ sizes: [3], results: [2, 4, 6] });
  });
});

test("the results do not shift if a handler rejects a job, and commits a result for every job", async () => {
  const run: Run = ({ jobs, commit }) => {
    jobs[0]?.reject(new FailJob("No."));
    return commit(() => jobs.map(double));
  };
  expect(await onWorker(run)).toEqual({ sizes: [3], results: [null, 4, 6] });
});

const REORDERED = { code: "INVALID_OPTION", message: expect.stringContaining("toSorted") };

describe.each([[[1]], [payloads]])("in a batch of %j", (given) => {
  test.each<[string, (jobs: Job[]) => unknown, object]>([
    ["sort", (jobs) => jobs.sort(descending), REORDERED],
    ["reverse", (jobs) => jobs.reverse(), REORDERED],
    ["shift", (jobs) => jobs.shift(), { name: "TypeError" }],
    ["splice", (jobs) => jobs.splice(0), { name: "TypeError" }],
    ["push", (jobs) => jobs.push(...jobs), { name: "TypeError" }],
  ])("%s throws on jobs and on held", async (_, edit, error) => {
    for (const run of [
      ({ jobs }) => edit(jobs) && Array.from(jobs, double),
      ({ commit }) => commit((_tx, held) => edit(held) && Array.from(held, double)),
    ] satisfies Run[]) {
      const ends = await runBatch({ ...toSetup(run).setup, name: "double", payloads: given });
      expect(ends).toMatchObject(given.map(() => ({ kind: "retry", error })));
    }
  });
});

test("on a worker, no job gets another's result from a handler that sorts its jobs", async () => {
  await onWorker(({ jobs }) => Array.from(jobs.sort(descending), double)).catch(() => undefined);
  const rows = await fixture.rows("select status, result, last_error from queue_jobs");
  const refused = { status: "failed", result: null, last_error: REORDERED.message };
  expect(rows).toEqual(payloads.map(() => refused));
  const ids = await createAdmin({ queue }).listJobIds(db, { status: "failed" });
  await createAdmin({ queue }).requeueMany(db, ids);
  await drainJobs(toSetup(({ jobs }) => jobs.map(double)).setup);
  expect(await fixture.rows("select result from queue_jobs order by id")).toEqual(
    [2, 4, 6].map((result) => ({ result })),
  );
});

test("a job has no result if its handler returns only undefined", async () => {
  const jobs = { double: defineJob({ payload: z.number(), result: z.unknown() }) };
  const { setup } = toSetup((context) => Array.from(context.jobs, () => undefined));
  const ends = await runBatch({ ...setup, queue: createQueue({ jobs }), name: "double", payloads });
  expect(ends).toMatchObject(payloads.map(() => ({ kind: "done", result: null })));
});

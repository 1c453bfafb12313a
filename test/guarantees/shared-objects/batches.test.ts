/** A batch handler in JavaScript may sort or empty `jobs` and `held`, although they are readonly. */
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { drainJobs, runBatch } from "drizzle-queue/testing";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: { double: defineJob({ payload: z.number(), result: z.number(), backoff: () => 0 }) },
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
  "takes the jobs off jobs": ({ jobs }) => jobs.splice(0).map(double),
  "takes the jobs off jobs, and commits": ({ jobs, commit }) => {
    jobs.splice(0, 2);
    return commit((_, held) => held.map(double));
  },
  "takes the jobs off held": ({ commit }) => commit((_, held) => held.splice(0).map(double)),
  "sorts held": ({ commit }) => commit((_, held) => held.sort(descending).map(double)),
  "sorts jobs, and commits": ({ jobs, commit }) => {
    jobs.sort(descending);
    return commit(() => jobs.map(double));
  },
  "sorts jobs, and places its results by index": ({ jobs }) => {
    const results: number[] = [];
    for (const job of jobs.sort(descending)) results[job.index] = double(job);
    return results;
  },
  "sorts and maps jobs": ({ jobs }) => jobs.sort(descending).map(double),
  "maps jobs, and then sorts them": ({ jobs }) => {
    const results = jobs.map(double);
    jobs.sort(descending);
    return results;
  },
  "sorts and maps jobs, and restores the order of its results": ({ jobs }) =>
    jobs.sort(descending).map(double).reverse(),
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

test("a handler that sorts and maps its jobs fails the one that it meant", async () => {
  const failFirst: Run = ({ jobs }) =>
    jobs.sort(descending).map((job) => (job.payload === 1 ? new FailJob("No.") : double(job)));
  expect(await onWorker(failFirst)).toEqual({ sizes: [3], results: [null, 4, 6] });
});

test.each<[string, Run]>([
  [
    "takes it off jobs",
    ({ jobs }) => {
      jobs.shift()?.reject(new FailJob("No."));
      return jobs.map(double);
    },
  ],
  [
    "commits a result for every job",
    ({ jobs, commit }) => {
      jobs[0]?.reject(new FailJob("No."));
      return commit(() => jobs.map(double));
    },
  ],
])("the results do not shift if a handler rejects a job and %s", async (_, run) => {
  expect(await onWorker(run)).toEqual({ sizes: [3], results: [null, 4, 6] });
});

test.each<[string, Run, number]>([
  ["are from jobs.map", ({ jobs }) => jobs.sort(descending).map(double), 0],
  ["are from jobs that nobody sorted", ({ jobs }) => Array.from(jobs, double), 0],
  ["may be in either order", ({ jobs }) => Array.from(jobs.sort(descending), double), 1],
])(
  "sorting in place warns only if the results' order is unknown: they %s",
  async (_, run, count) => {
    const [end] = await runBatch({ ...toSetup(run).setup, name: "double", payloads });
    expect(end?.warnings?.filter(({ advice }) => advice.includes("job.index")) ?? []).toHaveLength(
      count,
    );
  },
);

test.each<[string, (jobs: Job[]) => unknown]>([
  ["adds one to jobs again", (jobs) => jobs.push(...jobs.slice(0, 1))],
  ["overwrites one with another", (jobs) => jobs.copyWithin(0, 1, 2)],
])("held has each job once if the handler %s", async (_, edit) => {
  let seen: number[] = [];
  const { results } = await inTestKit(({ jobs, commit }) => {
    edit(jobs);
    return commit((_tx, held) => {
      seen = held.map(({ payload }) => payload);
      return held.map(double);
    });
  });
  expect({ seen, results }).toEqual({ seen: payloads, results: [2, 4, 6] });
});

test.each<[string, Run, unknown[]]>([
  ["returns only undefined", ({ jobs }) => Array.from(jobs, () => undefined), [null, null, null]],
  ["takes it off jobs", ({ jobs }) => jobs.splice(0, 1) && jobs.map(double), [null, 4, 6]],
])("a job has no result if its handler %s", async (_, run, results) => {
  const jobs = { double: defineJob({ payload: z.number(), result: z.unknown() }) };
  const setup = { ...toSetup(run).setup, queue: createQueue({ jobs }) };
  const ends = await runBatch({ ...setup, name: "double", payloads });
  expect(ends).toMatchObject(results.map((result) => ({ kind: "done", result })));
});

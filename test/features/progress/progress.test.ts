import {
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  type Progress,
  type TxOf,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, type Handlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({ load: defineJob({ payload: z.void(), backoff: { seconds: 0 } }) }),
});
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

type LoadHandler = Handlers<typeof queue.jobs, TxOf<Fixture["db"]>>["load"];

const startWorker = async (load: LoadHandler) => {
  const worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: { load },
  });
  await worker.start();
  return worker;
};
const enqueue = async () => (await queue.enqueueNow(fixture.db, "load", undefined)).id;
const getProgress = async (id: number) => (await admin.getJob(fixture.db, id))?.progress;
const waitForProgress = (id: number, progress: Progress | null) =>
  waitUntil(`job ${id} shows ${JSON.stringify(progress)}`, async () => {
    const current = await getProgress(id);
    return JSON.stringify(current) === JSON.stringify(progress);
  });

test("a job's latest progress can be read both while it runs and after it finishes", async () => {
  const gate = createGate();
  const id = await enqueue();
  await using _ = await startWorker(async ({ progress }) => {
    for (let done = 1; done <= 1_000; done += 1) progress({ done, of: 2_000 });
    await gate.opened;
  });
  await waitForProgress(id, { done: 1_000, of: 2_000 });
  const { jobs } = await admin.listJobs(fixture.db, { status: "running" });
  expect(jobs).toMatchObject([{ id, progress: { done: 1_000, of: 2_000 } }]);
  gate.open();
  await fixture.spy.next("job.done");
  expect(await getProgress(id)).toEqual({ done: 1_000, of: 2_000 });
});

test.for(["failed", "done", "committed"] as const)(
  "a %s job keeps its last progress",
  async (end) => {
    const id = await enqueue();
    await using _ = await startWorker(async ({ progress, commit }) => {
      progress({ done: 25 });
      await waitForProgress(id, { done: 25 });
      progress({ done: 37 });
      if (end === "failed") throw new FailJob("Row 38 is broken.");
      return end === "committed" ? commit(async () => undefined) : undefined;
    });
    await fixture.spy.next(end === "failed" ? "job.failed" : "job.done");
    expect(await getProgress(id)).toEqual({ done: 37 });
  },
);

test("a job completed by a batch commit keeps its last progress", async () => {
  const id = await enqueue();
  await using worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: {
      load: {
        batch: { max: 2 },
        run: async ({ jobs: [job], commit }) => {
          job?.progress({ done: 25 });
          await waitForProgress(id, { done: 25 });
          job?.progress({ done: 37 });
          await commit(async () => undefined);
        },
      },
    },
  });
  await worker.start();
  await fixture.spy.next("job.done");
  expect(await getProgress(id)).toEqual({ done: 37 });
});

test("a worker writes progress at most once per second across all its jobs", async () => {
  await fixture.rows(`create table written (at timestamptz default clock_timestamp(), by xid8 default pg_current_xact_id());
    create function note() returns trigger language plpgsql as $$ begin insert into public.written default values; return null; end $$;
    create trigger note after update of progress on queue_jobs for each row when (new.finished_at is null) execute function note()`);
  const gate = createGate();
  const ids = [await enqueue(), await enqueue(), await enqueue()];
  let steps = 0;
  await using _ = await startWorker(async ({ progress }) => {
    while (steps < 300) {
      steps += 1;
      progress({ done: steps });
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
    await gate.opened;
  });
  await waitUntil("the last progress is stored", async () =>
    (await Promise.all(ids.map(getProgress))).some((progress) => progress?.done === 300),
  );
  gate.open();
  const gaps = await fixture.rows<{ ms: number }>(
    "select extract(epoch from at - lag(at) over (order by at)) * 1000 as ms from (select min(at) as at from written group by by) as statement offset 1",
  );
  expect(gaps.length).toBeGreaterThan(0);
  // Allow for drift between the server's clock and the worker's.
  for (const { ms } of gaps) expect(Number(ms)).toBeGreaterThan(900);
  await fixture.rows("drop function note cascade");
  await fixture.rows("drop table written");
});

test("progress is reset by a retry but survives step.sleep", async () => {
  const [failing, failed] = [createGate(), createGate()];
  const id = await enqueue();
  let attempt = 0;
  await using _ = await startWorker(async ({ progress, step }) => {
    attempt += 1;
    if (attempt === 1) {
      progress({ done: 1 });
      await failing.opened;
      throw new Error("Half-way.");
    }
    await failed.opened;
    progress({ note: "Asleep" });
    await step.sleep("nap", { days: 1 });
  });
  await waitForProgress(id, { done: 1 });
  failing.open();
  await waitUntil("the next attempt runs", () => attempt === 2);
  expect(await getProgress(id)).toBeNull();
  failed.open();
  // The progress is written even though the job has already been suspended.
  await fixture.spy.next("job.waits");
  await waitForProgress(id, { note: "Asleep" });
});

test("a job with a per-key concurrency limit keeps the progress reported before its first step when it resumes", async () => {
  const limitedQueue = createQueue({
    jobs: defineJobs({ load: defineJob({ payload: z.void(), limitKey: () => "acme" }) }),
    limits: { default: { perKey: { running: 1 } } },
  });
  const [reported, resumed, finishGate] = [createGate(), createGate(), createGate()];
  const { id } = await limitedQueue.enqueueNow(fixture.db, "load", undefined);
  let runs = 0;
  await using worker = createWorker({
    queue: limitedQueue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: {
      async load({ progress, step }) {
        runs += 1;
        if (runs === 1) {
          progress({ done: 1 });
          await reported.opened;
        }
        await step.sleep("nap", { days: 1 });
        resumed.open();
        await finishGate.opened;
      },
    },
  });
  await worker.start();
  await waitForProgress(id, { done: 1 });
  reported.open();
  await fixture.spy.next("job.waits");
  await admin.runNow(fixture.db, id);
  await resumed.opened;
  await waitForProgress(id, { done: 1 });
  expect(await admin.getJob(fixture.db, id)).toMatchObject({ status: "running", limitKey: "acme" });
  finishGate.open();
});

test("stores progress reported just before the worker stops", async () => {
  const [ready, stopping] = [createGate(), createGate()];
  const id = await enqueue();
  const worker = await startWorker(async ({ progress }) => {
    progress({ done: 1 });
    await waitForProgress(id, { done: 1 });
    ready.open();
    await stopping.opened;
    progress({ done: 2 });
    throw new Error("Half-way.");
  });
  await ready.opened;
  const stopped = worker.stop();
  stopping.open();
  await stopped;
  // Read the column directly: an in-flight claim may have claimed and released the job again, which
  // makes the stored progress count as stale.
  expect(await fixture.rows("select progress from queue_jobs")).toEqual([
    { progress: { done: 2, run: 1 } },
  ]);
});

describe("progress validation", () => {
  test.each<[string, object, string]>([
    ["a negative number", { done: -1 }, "done"],
    ["NaN", { of: Number.NaN }, "of"],
    ["a note that is not a string", { note: 5 }, "note"],
    ["an unknown field", { total: 5 }, '"total"'],
  ])("rejects %s", async (_, input, message) => {
    const id = await enqueue();
    await using _worker = await startWorker(({ progress, job }) => {
      if (job.attempt === 1) progress(input);
    });
    await fixture.spy.next("job.done");
    expect((await fixture.job(id))?.lastError).toContain(message);
  });

  test("truncates a long note and replaces characters that PostgreSQL cannot store", async () => {
    const gate = createGate();
    const id = await enqueue();
    await using _ = await startWorker(async ({ progress }) => {
      progress({ note: `\0\uD800${"x".repeat(300)}` });
      await gate.opened;
    });
    const note = `\uFFFD\uFFFD${"x".repeat(198)}`;
    expect(await waitUntil("the progress is stored", () => getProgress(id))).toEqual({ note });
    gate.open();
  });
});

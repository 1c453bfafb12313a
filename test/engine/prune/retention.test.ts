import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({
    plain: defineJob({ payload: z.object({}), maxAttempts: 1 }),
    measured: defineJob({ payload: z.object({}), result: z.object({ pages: z.number() }) }),
    committed: defineJob({ payload: z.object({}) }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(
    "create table reports (id int, job_id bigint not null references queue_jobs (id))",
  );
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createDeletingWorker = (plain: HandlerFor<typeof queue, "plain", Fixture["db"]> = () => {}) =>
  createWorker({
    queue,
    db: fixture.db,
    concurrency: 50,
    retention: { done: 0 },
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      plain,
      measured: () => ({ pages: 3 }),
      committed: async ({ commit }) => {
        await commit(async (tx) => {
          await tx.execute(sql`select 1`);
        });
      },
    },
  });

const enqueueTwenty = (name: "plain" | "measured" | "committed") =>
  fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: 20 }, () => ({ name, payload: {} })),
    ),
  );

const remainingJobs = () => fixture.rows("select id::int, status from queue_jobs order by id");
const countDoneEvents = () => fixture.spy.all("job.done").length;

test("with retention.done set to 0, the statement that completes a job also deletes its row", async () => {
  await using worker = createDeletingWorker();
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "plain", {});
  await fixture.spy.next("job.done");
  // The event is emitted after the completing statement returns, so the row must already be gone.
  expect(await fixture.job(id)).toBeUndefined();
});

test("deleting jobs on completion keeps the results of jobs that have an idempotency key", async () => {
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      [undefined, "a", "b"].map((idempotencyKey) => ({
        name: "measured",
        payload: {},
        options: { idempotencyKey },
      })),
    ),
  );
  await using worker = createDeletingWorker();
  await worker.start();
  await waitUntil("all jobs are done", () => countDoneEvents() === 3);
  expect(await remainingJobs()).toEqual([]);
  const keys = "select idempotency_key as key, result from queue_processed_keys order by 1";
  expect(await fixture.rows(keys)).toEqual([
    { key: "a", result: { pages: 3 } },
    { key: "b", result: { pages: 3 } },
  ]);
});

test("keeps failed jobs when retention is set to delete completed jobs immediately", async () => {
  await using worker = createDeletingWorker(() => {
    throw new Error("no");
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "plain", {});
  await fixture.spy.next("job.failed");
  expect(await remainingJobs()).toEqual([{ id, status: "failed" }]);
});

test("retention.done: 0 also deletes a job that its handler completed with commit()", async () => {
  await using worker = createDeletingWorker();
  await worker.start();
  await enqueueTwenty("committed");
  await waitUntil("all rows are gone", async () => (await remainingJobs()).length === 0);
  await waitUntil("all jobs are done", () => countDoneEvents() === 20);
  expect(fixture.spy.all("job.done").map(({ by }) => by)).toEqual(Array(20).fill("handler"));
});

test.each(["plain", "committed"] as const)(
  "deleting jobs on completion skips only a %s job that a foreign key references",
  async (name) => {
    await using worker = createDeletingWorker();
    const jobs = await enqueueTwenty(name);
    const referencedId = jobs[7]?.id ?? 0;
    await fixture.rows("insert into reports values (1, $1)", [referencedId]);
    await worker.start();
    await waitUntil("all jobs are done", () => countDoneEvents() === 20);
    await waitUntil(
      "only the referenced row remains",
      async () => (await remainingJobs()).length === 1,
    );
    expect(await remainingJobs()).toEqual([{ id: referencedId, status: "done" }]);
    expect(await fixture.job(referencedId)).toMatchObject({
      status: "done",
      outcome: "done",
      lockedBy: null,
    });
    expect(fixture.spy.all("attempt.errored")).toEqual([]);
    expect(fixture.spy.all("lease.lost")).toEqual([]);
  },
);

test("deleting jobs on completion keeps the result of a job that a foreign key references", async () => {
  await using worker = createDeletingWorker();
  const [job] = await enqueueTwenty("measured");
  await fixture.rows("insert into reports values (1, $1)", [job?.id]);
  await worker.start();
  await waitUntil("all jobs are done", () => countDoneEvents() === 20);
  expect(await remainingJobs()).toEqual([{ id: job?.id, status: "done" }]);
  expect(await fixture.job(job?.id ?? 0)).toMatchObject({ status: "done", result: { pages: 3 } });
});

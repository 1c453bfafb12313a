import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({
    stumbles: defineJob({
      payload: z.null(),
      result: z.number(),
      backoff: { seconds: 0 },
      maxAttempts: 2,
    }),
    waits: defineJob({ payload: z.null(), result: z.array(z.string()) }),
    page: defineJob({
      payload: z.string(),
      result: z.string(),
      idempotencyKey: (page) => page,
    }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("completing a new step resets the job's attempt count", async () => {
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: defineHandlers(queue, fixture.db, {
      async stumbles({ step, job }) {
        for (const round of [1, 2, 3, 4]) {
          let isNew = false;
          await step(`first ${round}`, () => {
            isNew = true;
          });
          await step(`second ${round}`, () => undefined);
          if (isNew) throw new Error(`After round ${round}.`);
        }
        return job.attempt;
      },
      waits: () => [],
      page: ({ payload }) => payload,
    }),
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "stumbles", null);
  await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  expect(await fixture.job(id)).toMatchObject({ status: "done", result: 2 });
});

test("step.jobs waits for an existing job that has a child's idempotency key", async () => {
  const pages: string[] = [];
  let signalWaiting = (): void => {};
  const waiting = new Promise<void>((resolve) => {
    signalWaiting = resolve;
  });
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: {
      event(event) {
        fixture.spy.listener.event(event);
        if (event.type === "job.waits") signalWaiting();
      },
    },
    handlers: defineHandlers(queue, fixture.db, {
      stumbles: () => 0,
      async waits({ step }) {
        const outcomes = await step.jobs("page", ["new", "earlier"]);
        return outcomes.map(
          (outcome) => `${outcome.status} ${outcome.status === "done" ? outcome.result : ""}`,
        );
      },
      async page({ payload }) {
        await waiting;
        pages.push(payload);
        return payload;
      },
    }),
  });
  await queue.enqueueNow(fixture.db, "page", "earlier");
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "waits", null);
  await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  expect((await fixture.job(id))?.result).toEqual(["done new", "done earlier"]);
  expect(pages.toSorted()).toEqual(["earlier", "new"]);
});

test("a worker deletes the stored steps of deleted jobs, and keeps those of existing jobs", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "waits", null, { delay: { hours: 1 } });
  await fixture.rows(
    "insert into queue_steps (job_id, kind, name, ended_at) select job, 'step', 'one', now() from unnest($1::bigint[]) as job",
    [[id, id + 1]],
  );
  await using worker = createWorker({
    queue,
    db: fixture.db,
    handlers: { stumbles: () => 0, waits: () => [], page: ({ payload }) => payload },
  });
  await worker.start();
  const remaining = await waitUntil("only one job's steps remain", async () => {
    const rows = await fixture.rows<{ job: number }>("select job_id::int as job from queue_steps");
    return rows.length === 1 ? rows : undefined;
  });
  expect(remaining).toEqual([{ job: id }]);
});

import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { createEventSpy, type EventSpy } from "../../support/events.js";
import { type Fixture, openFixture, waitUntilRegistered } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

// The same job in two versions of an app. Each version's schema rejects the other's payloads.
const sharedOptions = { orderingKey: () => "all", maxAttempts: 2 };
const note = defineJob({ payload: z.object({}) });
const oldQueue = createQueue({
  jobs: defineJobs({
    mail: defineJob({ payload: z.object({ to: z.string() }), ...sharedOptions }),
    note,
  }),
});
const recipients = z.array(z.string());
const newQueue = createQueue({
  jobs: defineJobs({
    mail: defineJob({ payload: z.object({ recipients }), ...sharedOptions }),
    note,
  }),
});

const handlers = { mail: () => {}, note: () => {} };
let fixture: Fixture;
let oldSpy: EventSpy;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await fixture.clear();
});
afterAll(() => fixture.close());

const oldWorker = (change: { readonly pollInterval?: { minutes: number } } = {}) => {
  oldSpy = createEventSpy();
  return createWorker({
    queue: oldQueue,
    db: fixture.db,
    handlers,
    pollInterval: { milliseconds: 50 },
    instrumentation: oldSpy.listener,
    ...change,
  });
};
const newWorker = (mail: () => void = () => {}) =>
  createWorker({
    queue: newQueue,
    db: fixture.db,
    handlers: { ...handlers, mail },
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
  });
const enqueueNew = () => newQueue.enqueueNow(fixture.db, "mail", { recipients: ["ada"] });

/**
 * Runs three lowest-priority jobs, which shows that the old worker has considered all other due
 * jobs.
 */
const waitForFurtherClaims = async () => {
  for (let n = 0; n < 3; n += 1) {
    const { id } = await oldQueue.enqueueNow(fixture.db, "note", {}, { priority: 9 });
    await oldSpy.next("job.done", ({ jobId }) => jobId === id);
  }
};

/** Backdates the time when a worker first found the job unreadable. */
const backdateError = (id: number, by: string) =>
  fixture.rows(
    `update queue_jobs set error_history = jsonb_set(error_history, '{-1,at}',
       to_jsonb((error_history -> -1 ->> 'at')::timestamptz - $2::interval)) where id = $1`,
    [id, by],
  );

test("a worker that cannot parse a payload releases the job to a newer worker, without using an attempt", async () => {
  await using worker = oldWorker();
  await worker.start();
  const { id } = await enqueueNew();
  const { error } = await oldSpy.next("job.unreadable");
  expect(error).toMatchObject({ code: "STORED_PAYLOAD_INVALID" });
  expect(error.message).toContain("to: invalid_type");
  await oldSpy.next("job.released");
  await waitUntilRegistered(fixture);
  const reasons = await createAdmin({ queue: oldQueue }).explainJob(fixture.db, id);
  expect(reasons?.map(({ reason }) => reason)).toEqual(["unreadable"]);
  await waitForFurtherClaims();
  // The old worker claimed and reported the job only once.
  expect(oldSpy.all("job.unreadable")).toHaveLength(1);
  expect(oldSpy.all("job.claimed").filter(({ jobId }) => jobId === id)).toHaveLength(1);
  expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });

  await using upgraded = newWorker();
  await upgraded.start();
  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: id, attempt: 1 });
  expect((await fixture.job(id))?.errors).toHaveLength(1);
});

test("a job promptly reaches the only one of many workers that can parse its payload", async () => {
  const workers = Array.from({ length: 8 }, () => oldWorker({ pollInterval: { minutes: 1 } }));
  await using upgraded = newWorker();
  try {
    for (const worker of [...workers, upgraded]) await worker.start();
    await waitUntil("all workers are idle", async () => {
      const [row] = await fixture.rows(
        "select count(*)::int as n from queue_workers where waiting",
      );
      return row?.["n"] === 9;
    });
    for (let n = 0; n < 5; n += 1) {
      const { id } = await enqueueNew();
      // This would time out if it depended on the old workers' one-minute polls.
      const { attempt } = await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
      expect(attempt).toBe(1);
    }
  } finally {
    await Promise.all(workers.map((worker) => worker.stop()));
  }
});

test("a job whose payload cannot be parsed blocks later jobs with the same ordering key", async () => {
  await using worker = oldWorker();
  await worker.start();
  const first = await enqueueNew();
  const second = await oldQueue.enqueueNow(fixture.db, "mail", { to: "ada" });
  await oldSpy.next("job.released");
  await waitForFurtherClaims();
  expect(oldSpy.all("job.done").filter(({ jobName }) => jobName === "mail")).toEqual([]);
  await createAdmin({ queue: oldQueue }).cancel(fixture.db, first.id);
  await oldSpy.next("job.done", ({ jobId }) => jobId === second.id);
});

test("a job fails once its payload has been unparsable for a day, counted afresh after a requeue", async () => {
  const { id } = await enqueueNew();
  for (const [age, isOver] of [
    ["23 hours", false],
    ["1 hour", true],
  ] as const) {
    {
      await using worker = oldWorker();
      await worker.start();
      await oldSpy.next("job.released");
    }
    expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
    await backdateError(id, age);
    if (!isOver) continue;
    await using worker = oldWorker();
    await worker.start();
    expect(await oldSpy.next("job.failed")).toMatchObject({
      jobId: id,
      error: { code: "STORED_PAYLOAD_INVALID" },
    });
    const failed = await fixture.job(id);
    expect(failed).toMatchObject({ status: "failed", attempts: 1 });
    // All read failures share one error entry.
    expect(failed?.errors).toHaveLength(1);
    await createAdmin({ queue: oldQueue }).requeue(fixture.db, id);
    await oldSpy.next("job.released");
    expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
  }
});

test("the one-day limit for an unparsable payload starts over once a worker has parsed it", async () => {
  const { id } = await enqueueNew();
  {
    await using worker = oldWorker();
    await worker.start();
    await oldSpy.next("job.released");
  }
  await backdateError(id, "2 days");
  {
    await using worker = newWorker(() => {
      throw new SnoozeJob({ delay: { seconds: 0 } });
    });
    await worker.start();
    await fixture.spy.next("job.snoozed");
  }
  await using worker = oldWorker();
  await worker.start();
  await oldSpy.next("job.released");
  expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
});

test("admin.runNow runs a job immediately after its unparsable payload has been corrected", async () => {
  await using worker = oldWorker();
  await worker.start();
  const { id } = await enqueueNew();
  await oldSpy.next("job.released");
  await fixture.rows(`update queue_jobs set payload = '{"to": "ada"}' where id = $1`, [id]);
  expect(await createAdmin({ queue: oldQueue }).runNow(fixture.db, id)).toBe("due");
  expect((await oldSpy.next("job.done")).jobId).toBe(id);
});

test("a job whose payload cannot be parsed can be cancelled", async () => {
  const { id } = await enqueueNew();
  await fixture.rows("update queue_jobs set cancel_requested_at = now() where id = $1", [id]);
  await using worker = oldWorker();
  await worker.start();
  await oldSpy.next("job.cancelled");
  expect(await fixture.job(id)).toMatchObject({ status: "cancelled", attempts: 0 });
});

test.each([
  [
    "throws",
    z.object({}).refine(() => {
      throw new Error("SECRET");
    }),
    "threw an error",
  ],
  ["is asynchronous", z.object({}).refine(async () => true), "asynchronous"],
])("treats the payload as unreadable if the schema %s", async (_, payload, message) => {
  const odd = createQueue({ jobs: defineJobs({ mail: defineJob({ payload }) }) });
  const { id } = await enqueueNew();
  await using worker = createWorker({
    queue: odd,
    db: fixture.db,
    handlers: { mail: () => {} },
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  const { error } = await fixture.spy.next("job.unreadable");
  expect(error.message).toContain(message);
  await fixture.spy.next("job.released");
  expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
});

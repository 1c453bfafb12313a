import { createQueue, defineJob, defineJobs, isAttemptError, SnoozeJob } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { skipTime } from "../../support/timing.js";

const payload = z.object({});
const backoff = { seconds: 0 };
const queue = createQueue({
  jobs: defineJobs({
    watched: defineJob({ payload, lease: { seconds: 90 }, backoff }),
    /** The job finishes before its first lease renewal. */
    brief: defineJob({ payload, lease: { minutes: 10 }, backoff }),
    last: defineJob({ payload, lease: { minutes: 10 }, maxAttempts: 1 }),
  }),
});
type Handlers = {
  [N in "watched" | "brief" | "last"]?: HandlerFor<typeof queue, N, Fixture["db"]>;
};

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createTestWorker = (handlers: Handlers, throughPooler = false) =>
  createWorker({
    queue,
    db: fixture.db,
    throughPooler,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: { watched: () => {}, brief: () => {}, last: () => {}, ...handlers },
  });

/** Requests cancellation with plain SQL, without notifying the worker. */
const requestCancel = (id: number) =>
  fixture.rows("update queue_jobs set cancel_requested_at = now() where id = $1", [id]);

describe("a request to cancel a running job", () => {
  test.each([
    ["with LISTEN", false],
    ["without LISTEN", true],
  ])("aborts the handler and cancels the job without a retry, %s", async (_, pooled) => {
    const reasons: unknown[] = [];
    await using worker = createTestWorker(
      {
        watched: async ({ signal }) => {
          await new Promise((resolve) => signal.addEventListener("abort", resolve));
          reasons.push(signal.reason);
          throw new Error("what an aborted request throws");
        },
      },
      pooled,
    );
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "watched", {});
    await fixture.spy.next("job.started");
    await requestCancel(id);
    // This request sends no notification, so a listening worker finds it when it renews the lease.
    skipTime(30_000);
    expect(await fixture.spy.next("job.cancelled")).toMatchObject({ jobId: id, attempt: 1 });
    expect(reasons.map((reason) => isAttemptError(reason, "JOB_CANCELLED"))).toEqual([true]);
    expect(await fixture.job(id)).toMatchObject({
      status: "cancelled",
      outcome: "cancelled",
      attempts: 1,
    });
    expect(fixture.spy.all("attempt.errored")).toEqual([]);
  });

  test("leaves the job done if it completes before the worker notices the request", async () => {
    const gate = createGate();
    await using worker = createTestWorker({ brief: () => gate.opened });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "brief", {});
    await fixture.spy.next("job.started");
    await requestCancel(id);
    gate.open();
    await fixture.spy.next("job.done");
    expect(await fixture.job(id)).toMatchObject({ status: "done", outcome: "done", attempts: 1 });
    expect(fixture.spy.all("job.cancelled")).toEqual([]);
  });

  test.each([
    ["its attempt errors", () => Promise.reject(new Error("no luck"))],
    ["it is snoozed", () => Promise.reject(new SnoozeJob({ delay: { seconds: 0 } }))],
  ])(
    "cancels the job instead of rerunning it if %s before the request is noticed",
    async (_, end) => {
      const gate = createGate();
      let runs = 0;
      await using worker = createTestWorker({
        brief: async () => {
          runs += 1;
          await gate.opened;
          await end();
        },
      });
      await worker.start();
      const { id } = await queue.enqueueNow(fixture.db, "brief", {});
      await fixture.spy.next("job.started");
      await requestCancel(id);
      gate.open();
      expect(await fixture.spy.next("job.cancelled")).toMatchObject({ jobId: id, attempt: 1 });
      expect(await fixture.job(id)).toMatchObject({ status: "cancelled", outcome: "cancelled" });
      expect(runs).toBe(1);
    },
  );

  test("cancels the job and stores the error if its last attempt fails before the request is noticed", async () => {
    const gate = createGate();
    await using worker = createTestWorker({
      last: async () => {
        await gate.opened;
        throw new Error("no luck");
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "last", {});
    await fixture.spy.next("job.started");
    await requestCancel(id);
    gate.open();
    expect(await fixture.spy.next("job.cancelled")).toMatchObject({
      jobId: id,
      attempt: 1,
      error: { message: "no luck" },
    });
    const job = await fixture.job(id);
    expect(job).toMatchObject({ status: "cancelled", outcome: "cancelled" });
    expect(job?.errors).toMatchObject([{ attempt: 1, message: "no luck" }]);
    expect(fixture.spy.all("job.failed")).toEqual([]);
  });

  test("cancels the job instead of releasing it if the worker stops before noticing the request", async () => {
    const worker = createTestWorker({
      brief: ({ signal }) =>
        new Promise((_, reject) => {
          signal.addEventListener("abort", () => reject(signal.reason as Error));
        }),
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "brief", {});
    await fixture.spy.next("job.started");
    await requestCancel(id);
    await worker.stop({ gracePeriod: { seconds: 0 } });
    expect(await fixture.job(id)).toMatchObject({ status: "cancelled", outcome: "cancelled" });
    expect(fixture.spy.all("job.cancelled")).toHaveLength(1);
    expect(fixture.spy.all("job.released")).toEqual([]);
  });
});

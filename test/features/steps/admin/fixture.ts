import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, type defineHandlers } from "drizzle-queue/worker";
import { expect } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../../support/fixture.js";

const payload = z.object({ n: z.number().default(0) });
const result = z.unknown();
const backoff = { seconds: 0 };
export const queue = createQueue({
  jobs: defineJobs({
    onboard: defineJob({ payload, result, backoff, maxAttempts: 1 }),
    page: defineJob({ payload, result: z.number(), backoff, maxAttempts: 1 }),
    once: defineJob({ payload, idempotencyKey: ({ n }) => `${n}` }),
  }),
  messages: { approved: z.object({ by: z.string() }) },
});
export const admin = createAdmin({ queue });

export type Handlers = Parameters<
  typeof defineHandlers<typeof queue.jobs, Fixture["db"], typeof queue.messages>
>[2];

export type StepsFixture = Awaited<ReturnType<typeof openStepsFixture>>;

/** Opens a test database, with helpers to start workers, enqueue a job and await its events. */
export async function openStepsFixture() {
  const fixture = await openFixture();
  const start = async (
    handlers: Partial<Handlers>,
    settings: { readonly only?: readonly ["onboard"] } = {},
  ) => {
    const worker = createWorker({
      queue,
      db: fixture.db,
      handlers: {
        onboard: () => null,
        page: ({ payload: { n } }) => n,
        once: () => undefined,
        ...handlers,
      },
      pollInterval: { milliseconds: 50 },
      instrumentation: fixture.spy.listener,
      ...settings,
    });
    await worker.start();
    // The worker registers itself in the database shortly after `start` resolves.
    await expect.poll(() => admin.listWorkers(fixture.db)).not.toHaveLength(0);
    return worker;
  };
  return {
    fixture,
    start,
    enqueue: async (): Promise<number> => (await queue.enqueueNow(fixture.db, "onboard", {})).id,
    waitUntilFinished: (id: number, type: "job.done" | "job.failed" = "job.done") =>
      fixture.spy.next(type, ({ jobId }) => jobId === id),
    waitUntilSuspended: (id: number) => fixture.spy.next("job.waits", ({ jobId }) => jobId === id),
  };
}

import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const jobSchemas = { payload: z.string(), result: z.unknown() };
const identity = (text: string): string => text;
export const queue = createQueue({
  jobs: defineJobs({
    flow: defineJob({ ...jobSchemas, orderingKey: identity, maxAttempts: 1 }),
    retried: defineJob({ ...jobSchemas, maxAttempts: 3, backoff: { seconds: 0 } }),
    hurried: defineJob({ ...jobSchemas, maxAttempts: 1, timeout: { minutes: 1 } }),
    child: defineJob({ ...jobSchemas, maxAttempts: 1 }),
    ordered: defineJob({ ...jobSchemas, orderingKey: identity }),
  }),
  messages: { approved: z.string() },
});
export type Flow = HandlerFor<typeof queue, "flow", Fixture["db"]>;

/**
 * Sets up a database for the calling test file, and returns helpers to run a handler with steps (a
 * "flow") on a real worker.
 */
export function useFlows() {
  let fixture: Fixture;
  beforeAll(async () => {
    fixture = await openFixture();
  });
  afterEach(() => fixture.clear());
  afterAll(() => fixture.close());
  return {
    get fixture() {
      return fixture;
    },
    async start(flow: Flow, child: (text: string) => unknown = identity, db = fixture.db) {
      const worker = createWorker({
        queue,
        db,
        pollInterval: { milliseconds: 50 },
        instrumentation: fixture.spy.listener,
        handlers: {
          flow,
          retried: flow as never,
          hurried: flow as never,
          child: ({ payload }) => child(payload),
          ordered: () => null,
        },
      });
      await worker.start();
      return worker;
    },
    enqueue: async (user = "ada", name: keyof typeof queue.jobs = "flow") =>
      (await queue.enqueueNow(fixture.db, name as "flow", user)).id,
    approve: (value = "yes") =>
      fixture.db.transaction((tx) => queue.send(tx, "approved", "ada", value)),
    async result(id: number) {
      await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
      return (await fixture.job(id))?.result;
    },
    error: async (id: number) =>
      (await fixture.spy.next("job.failed", ({ jobId }) => jobId === id)).error,
    recordedSteps: async () =>
      (await fixture.rows("select name from queue_steps order by id")).map(({ name }) => name),
  };
}

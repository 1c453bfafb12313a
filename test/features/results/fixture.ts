import { createQueue, defineJob, defineJobs, type TxOf } from "drizzle-queue";
import { createWorker, type Handlers, type WorkerSettings } from "drizzle-queue/worker";
import { z } from "zod";
import type { Fixture } from "../../support/fixture.js";

const payload = z.object({ pages: z.number() });
const backoff = { seconds: 0 };

export const queue = createQueue({
  jobs: defineJobs({
    report: defineJob({ payload, backoff, result: z.object({ words: z.number() }) }),
    keyed: defineJob({
      payload,
      result: z.object({ words: z.number() }),
      idempotencyKey: ({ pages }) => `pages "${pages}"`,
    }),
    mail: defineJob({ payload: z.string(), backoff }),
  }),
});

/**
 * Starts a worker. Unless overridden, the `report` and `keyed` handlers return 10 words per page.
 */
export async function startWorker(
  fixture: Fixture,
  handlers: Partial<Handlers<typeof queue.jobs, TxOf<Fixture["db"]>>> = {},
  settings: WorkerSettings = {},
) {
  const worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    ...settings,
    handlers: {
      report: ({ payload: { pages } }) => ({ words: pages * 10 }),
      keyed: ({ payload: { pages } }) => ({ words: pages * 10 }),
      mail: () => undefined,
      ...handlers,
    },
  });
  await worker.start();
  return worker;
}

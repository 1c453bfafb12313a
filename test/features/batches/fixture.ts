import { integer, pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { type BatchHandlerFor, createWorker, type WorkerSettings } from "drizzle-queue/worker";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

/** The table that the batch handlers in these tests write to. */
export const vectors = pgTable("vectors", { n: integer("n"), note: text("note") });

const payload = z.object({ n: z.int() });

export const queue = createQueue({
  jobs: defineJobs({
    embed: defineJob({
      payload,
      maxAttempts: 3,
      backoff: { milliseconds: 20 },
      lease: { seconds: 2 },
    }),
    keyed: defineJob({
      payload,
      idempotencyKey: ({ n }) => `k${n}`,
      backoff: { milliseconds: 20 },
    }),
    measure: defineJob({
      payload,
      result: z.object({ size: z.int() }),
      maxAttempts: 2,
      backoff: { milliseconds: 20 },
    }),
    brief: defineJob({ payload, timeout: { milliseconds: 200 }, backoff: { milliseconds: 20 } }),
    limited: defineJob({ payload, queue: "limited" }),
    single: defineJob({ payload }),
  }),
  limits: { limited: { running: 3 } },
});

type Name = "embed" | "keyed" | "measure" | "brief" | "limited";
export type Batch<N extends Name> = BatchHandlerFor<typeof queue, N, Fixture["db"]>;
export type Run<N extends Name> = Batch<N>["run"];

/** The handlers under test. Omitted handlers default to no-ops. */
export type BatchHandlers = { readonly [N in Name]?: Batch<N> | Run<N> } & {
  readonly single?: () => Promise<void>;
};

const noopHandler = { batch: { max: 10 }, run: () => undefined };
const asBatch = <H extends object>(handler: H) =>
  typeof handler === "function" ? { batch: { max: 10 }, run: handler } : handler;

/** Opens a test database that has the `vectors` table. */
export async function openBatchFixture(): Promise<Fixture> {
  const fixture = await openFixture();
  await fixture.rows("create table vectors (n int, note text)");
  return fixture;
}

/** A worker with one slot, whose handlers take ten jobs at once. */
export const createBatchWorker = (
  fixture: Fixture,
  handlers: BatchHandlers,
  settings: WorkerSettings = {},
) =>
  createWorker({
    queue,
    db: fixture.db,
    concurrency: 1,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      embed: noopHandler,
      keyed: noopHandler,
      measure: { ...noopHandler, run: ({ jobs }) => jobs.map(() => ({ size: 0 })) },
      brief: noopHandler,
      limited: noopHandler,
      single: () => undefined,
      ...Object.fromEntries(
        Object.entries(handlers).map(([name, handler]) => [
          name,
          name === "single" ? handler : asBatch(handler),
        ]),
      ),
    },
    ...settings,
  });

/** Enqueues jobs numbered from 0, in one transaction. */
export async function enqueue(
  fixture: Fixture,
  name: Name | "single",
  count: number,
): Promise<number[]> {
  const items = Array.from({ length: count }, (_, n) => ({ name, payload: { n } }));
  const jobs = await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
  return jobs.map(({ id }) => id);
}

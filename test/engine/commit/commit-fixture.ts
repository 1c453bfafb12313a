import { bigint, integer, pgTable } from "drizzle-orm/pg-core";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

/** The table that commit callbacks write to in these tests. */
export const effects = pgTable("effects", {
  jobId: bigint("job_id", { mode: "number" }),
  attempt: integer("attempt"),
});

const createReportQueue = (leaseMs: number) =>
  createQueue({
    jobs: defineJobs({
      report: defineJob({
        payload: z.object({ reportId: z.string() }),
        idempotencyKey: ({ reportId }) => reportId,
        lease: { milliseconds: leaseMs },
        maxAttempts: 3,
        backoff: { milliseconds: 20 },
      }),
      measure: defineJob({
        payload: z.object({}),
        result: z.object({ pages: z.number().int() }),
        maxAttempts: 2,
        backoff: { seconds: 0 },
      }),
      email: defineJob({ payload: z.object({ reportId: z.string() }), queue: "emails" }),
    }),
  });

/** Its leases outlast any test, so that a busy machine cannot make a handler run twice. */
export const queue = createReportQueue(30_000);
export const shortLeaseQueue = createReportQueue(600);
type ReportHandler = HandlerFor<typeof queue, "report", Fixture["db"]>;
type MeasureHandler = HandlerFor<typeof queue, "measure", Fixture["db"]>;

/** The handlers under test. Omitted handlers default to no-ops. */
export interface CommitHandlers {
  readonly report?: ReportHandler;
  readonly measure?: MeasureHandler;
}

/** Opens a test fixture and creates the `effects` table. */
export async function openCommitFixture(): Promise<Fixture> {
  const fixture = await openFixture();
  await fixture.rows("create table effects (job_id bigint, attempt int)");
  return fixture;
}

export const createCommitWorker = (
  fixture: Fixture,
  handlers: CommitHandlers,
  db = fixture.db,
  ownQueue = queue,
) =>
  createWorker({
    queue: ownQueue,
    db,
    only: ["report", "measure"],
    handlers: { report: () => {}, measure: () => ({ pages: 0 }), ...handlers },
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
  });

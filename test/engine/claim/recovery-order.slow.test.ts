import { setTimeout as pauseFor } from "node:timers/promises";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

/**
 * Recovered and retried jobs cannot be prefetched, so they need a free slot. If prefetched jobs
 * take every slot that frees up, a backlog starves them (for over 20 s in the crash test).
 */

const jobs = defineJobs({ note: defineJob({ payload: z.object({ kind: z.string() }) }) });
const SLOTS = 4;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

const cases = [
  {
    what: "whose lease ran out",
    old: 60,
    columns: "status, attempts, lease_version, lease_until",
    values: "'running', 1, 1, statement_timestamp() - interval '1 second'",
  },
  { what: "that are to be retried", old: 60, columns: "attempts", values: "1" },
  {
    what: "suspected of crashing their workers",
    // Suspected poison jobs are claimed one at a time.
    old: 1,
    columns: "status, attempts, expired_leases, lease_version, lease_until",
    values: "'running', 2, 2, 2, statement_timestamp() - interval '1 second'",
  },
];

test.for(cases)(
  "starts older jobs ahead of thousands of newer ones that it is already working through (jobs $what)",
  async ({ old, columns, values }) => {
    await fixture.clear();
    const queue = createQueue({ jobs, instrumentation: fixture.spy.listener });
    await fixture.db.transaction((tx) =>
      queue.enqueueMany(
        tx,
        Array.from(
          { length: 4_000 },
          () => ({ name: "note", payload: { kind: "young" } }) as const,
        ),
      ),
    );
    const started: string[] = [];
    await using worker = createWorker({
      queue,
      db: fixture.db,
      concurrency: SLOTS,
      pollInterval: { milliseconds: 200 },
      handlers: {
        note: async ({ payload: { kind } }) => {
          started.push(kind);
          await pauseFor(2);
        },
      },
    });
    await worker.start();
    // Wait until the worker is prefetching and its scan cursor is past the jobs inserted below.
    await waitUntil("the worker is processing the backlog", () => started.length > 200);
    await fixture.pool.query(
      `insert into queue_jobs (queue, name, payload, available_at, ${columns})
     select 'default', 'note', '{"kind": "old"}', statement_timestamp() - interval '1 minute', ${values}
     from generate_series(1, ${old})`,
    );
    await waitUntil("the old jobs have started", () => count(started, "old") === old);
    const between = started.slice(started.indexOf("old"), started.lastIndexOf("old"));
    // Allow for jobs that were already running or claimed when the worker found the old jobs.
    expect(count(between, "young")).toBeLessThanOrEqual(2 * SLOTS);
    expect(count(started, "young"), "a backlog is left").toBeLessThan(4_000);
  },
);

const count = (kinds: readonly string[], kind: string): number =>
  kinds.filter((other) => other === kind).length;

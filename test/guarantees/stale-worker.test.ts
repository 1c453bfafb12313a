import { sql } from "drizzle-orm";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  isAttemptError,
  SnoozeJob,
} from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterEach, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy, type EventSpy } from "../support/events.js";
import { waitUntil } from "../support/wait-until.js";

const outcomeKinds = ["return", "throw", "FailJob", "SnoozeJob", "commit"] as const;
const queue = createQueue({
  jobs: defineJobs({
    patient: defineJob({
      payload: z.object({ ending: z.enum(outcomeKinds) }),
      lease: { minutes: 1 },
    }),
    brief: defineJob({
      payload: z.object({ ending: z.enum(outcomeKinds) }),
      lease: { seconds: 6 },
    }),
  }),
});
type Handler = HandlerFor<typeof queue, "patient" | "brief", NodePgDatabase>;

let database: TestDatabase;
let staleSpy: EventSpy;
let freshSpy: EventSpy;
beforeEach(async () => {
  database = await createDatabase();
  await database.pool.query("create table effects (job_id bigint)");
  staleSpy = createEventSpy();
  freshSpy = createEventSpy();
});
afterEach(() => database.drop());

/** Tests leave the stale worker no free slot, so that it cannot reclaim its own jobs. */
const createTestWorker = (spy: EventSpy, concurrency: number, handler: Handler) =>
  createWorker({
    queue,
    db: drizzle(database.pool),
    concurrency,
    pollInterval: { milliseconds: 20 },
    instrumentation: spy.listener,
    handlers: { patient: handler, brief: handler },
  });

/** Expires the leases in the database without the owning worker noticing. */
const expireLeases = () =>
  database.pool.query("update queue_jobs set lease_until = statement_timestamp()");

const rows = async () => {
  const result = await database.pool.query(
    `select id::int, status, attempts, lease_version, locked_by, last_error, available_at::text,
       lease_until > statement_timestamp() as is_leased from queue_jobs order by id`,
  );
  return result.rows;
};

test("a worker that lost its lease cannot complete, retry, fail, snooze or commit the reclaimed job", async () => {
  let endStale = (): void => {};
  const staleEnds = new Promise<void>((resolve) => (endStale = resolve));
  let endFresh = (): void => {};
  const freshEnds = new Promise<void>((resolve) => (endFresh = resolve));
  const commitErrors: unknown[] = [];
  await using first = createTestWorker(
    staleSpy,
    outcomeKinds.length,
    async ({ payload, job, commit }) => {
      await staleEnds;
      if (payload.ending === "throw") throw new Error("stale");
      if (payload.ending === "FailJob") throw new FailJob("stale");
      if (payload.ending === "SnoozeJob") throw new SnoozeJob({ delay: { minutes: 1 } });
      if (payload.ending === "commit") {
        await commit(async (tx) => {
          await tx.execute(sql`insert into effects values (${job.id})`);
        }).catch((error: unknown) => commitErrors.push(error));
      }
    },
  );
  await using second = createTestWorker(freshSpy, 10, () => freshEnds);
  for (const ending of outcomeKinds)
    await queue.enqueueNow(drizzle(database.pool), "patient", { ending });
  await first.start();
  for (const _ of outcomeKinds) await staleSpy.next("job.started");

  await expireLeases();
  await second.start();
  for (const _ of outcomeKinds) await freshSpy.next("job.started");
  const claimed = await rows();
  endStale();
  for (const _ of outcomeKinds) await staleSpy.next("lease.lost");

  expect(await rows()).toEqual(claimed);
  for (const row of claimed) {
    expect(row).toMatchObject({
      status: "running",
      attempts: 2,
      lease_version: 2,
      locked_by: second.id,
      is_leased: true,
    });
  }
  expect(staleSpy.all("lease.lost")).toHaveLength(outcomeKinds.length);
  expect(commitErrors.map((error) => isAttemptError(error, "LEASE_LOST"))).toEqual([true]);
  expect((await database.pool.query("select * from effects")).rows).toEqual([]);

  // Only the new attempt's outcome is recorded.
  endFresh();
  for (const _ of outcomeKinds) await freshSpy.next("job.done");
  expect((await rows()).map(({ status, lease_version }) => [status, lease_version])).toEqual(
    outcomeKinds.map(() => ["done", 2]),
  );
});

test("a worker cannot renew the lease of a reclaimed job, and aborts its handler with LEASE_LOST", async () => {
  const reasons: unknown[] = [];
  let endFresh = (): void => {};
  const freshEnds = new Promise<void>((resolve) => (endFresh = resolve));
  await using first = createTestWorker(staleSpy, 1, async ({ signal }) => {
    await new Promise((resolve) => signal.addEventListener("abort", resolve));
    reasons.push(signal.reason);
  });
  // The second worker's lease is extended below, so that only the stale worker needs to renew.
  await using second = createTestWorker(freshSpy, 10, () => freshEnds);
  const { id } = await queue.enqueueNow(drizzle(database.pool), "brief", { ending: "return" });
  await first.start();
  await staleSpy.next("job.started");
  await expireLeases();
  await second.start();
  await freshSpy.next("job.started");
  await database.pool.query("update queue_jobs set lease_until = '2100-01-01' where id = $1", [id]);

  expect(await staleSpy.next("lease.lost")).toMatchObject({ jobId: id, noticedBy: "renewal" });

  await waitUntil("the handler is aborted", () => reasons.length === 1);
  expect(isAttemptError(reasons[0], "LEASE_LOST")).toBe(true);
  expect(await rows()).toMatchObject([
    { status: "running", attempts: 2, lease_version: 2, locked_by: second.id, is_leased: true },
  ]);
  endFresh();
  await freshSpy.next("job.done");
});

test("a stopping worker does not release a job that another worker has reclaimed", async () => {
  let endFresh = (): void => {};
  const freshEnds = new Promise<void>((resolve) => (endFresh = resolve));
  const first = createTestWorker(staleSpy, 1, async ({ signal }) => {
    await new Promise((resolve) => signal.addEventListener("abort", resolve));
    throw signal.reason;
  });
  await using second = createTestWorker(freshSpy, 10, () => freshEnds);
  await queue.enqueueNow(drizzle(database.pool), "patient", { ending: "return" });
  await first.start();
  await staleSpy.next("job.started");
  await expireLeases();
  await second.start();
  await freshSpy.next("job.started");
  const claimed = await rows();

  await first.stop({ gracePeriod: { seconds: 0 } });

  expect(await rows()).toEqual(claimed);
  expect(claimed).toMatchObject([{ status: "running", lease_version: 2, locked_by: second.id }]);
  expect(staleSpy.all("job.released")).toEqual([]);
  endFresh();
  await freshSpy.next("job.done");
});

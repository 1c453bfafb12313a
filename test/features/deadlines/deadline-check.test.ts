/** What happens to a job if the statement that clears its start deadline fails or is slow. */
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const LEASE_MS = 60_000;
const queue = createQueue({
  jobs: {
    code: defineJob({
      payload: z.void(),
      startWithin: { hours: 1 },
      maxAttempts: 1,
      lease: { milliseconds: LEASE_MS },
    }),
  },
});
const fixture = await openFixture();
const { db } = fixture;
afterEach(async () => {
  await fixture.rows("drop function on_clear cascade");
  await fixture.clear();
});
afterAll(() => fixture.close());

const whenDeadlineIsCleared = (statement: string) =>
  fixture.rows(`
    create function on_clear() returns trigger language plpgsql as $$ begin ${statement}; return new; end $$;
    create trigger on_clear before update on queue_jobs for each row
      when (old.start_by is not null and new.start_by is null) execute function on_clear()`);
const readJobs = () => fixture.rows("select status, attempts, start_by::text from queue_jobs");
const createCodeWorker = (code: () => void) =>
  createWorker({ queue, db, instrumentation: fixture.spy.listener, handlers: { code } });

test("a job whose deadline cannot be checked is postponed, and keeps its deadline and attempt", async () => {
  await whenDeadlineIsCleared("raise 'Refused.'");
  await queue.enqueueNow(db, "code", undefined);
  const before = await readJobs();
  const handler = vi.fn<() => void>();
  await using worker = createCodeWorker(handler);
  await worker.start();
  await fixture.spy.next("statement.errored", ({ statement }) => statement === "check deadlines");
  await worker.stop();
  expect(await readJobs()).toEqual(before);
  expect(handler).not.toHaveBeenCalled();
});

test("a job gets its deadline back if its lease runs out while the deadline is being cleared", async () => {
  await whenDeadlineIsCleared("perform pg_advisory_xact_lock(1)");
  await queue.enqueueNow(db, "code", undefined);
  const before = await fixture.rows("select start_by::text from queue_jobs");
  const handler = vi.fn<() => void>();
  await using worker = createCodeWorker(handler);
  const { stopped } = await db.transaction(async (tx) => {
    await tx.execute("select pg_advisory_xact_lock(1)");
    await worker.start();
    await waitUntil("the check waits for the lock", async () => {
      const waiting = await fixture.rows(
        "select from pg_stat_activity where datname = current_database() and wait_event = 'advisory'",
      );
      return waiting.length > 0;
    });
    const now = performance.now.bind(performance);
    const clock = vi.spyOn(performance, "now").mockImplementation(() => now() + LEASE_MS);
    onTestFinished(() => clock.mockRestore());
    // Stop claiming, or the worker would take the released job again.
    return { stopped: worker.stop() };
  });
  await stopped;
  expect(await fixture.rows("select start_by::text from queue_jobs")).toEqual(before);
  expect(handler).not.toHaveBeenCalled();
});

test("a worker that stops during its claim of late jobs still fails them", async () => {
  // On the main connection, an ordinary claim would queue behind it and delay the shutdown too. The
  // trigger polls for the lock, because the worker's lock timeout would end a wait.
  await fixture.rows(`
    create function on_clear() returns trigger language plpgsql as $$ begin
      if current_setting('application_name') <> 'drizzle-queue listen' then return null; end if;
      while not pg_try_advisory_xact_lock(1) loop perform pg_sleep(0.01); end loop;
      return new;
    end $$;
    create trigger on_claim before update on queue_jobs for each row when (new.status = 'running') execute function on_clear()`);
  await queue.enqueueNow(db, "code", undefined, { delay: { hours: 1 } });
  await fixture.rows("update queue_jobs set start_by = now() - interval '1 second'");
  await using worker = createCodeWorker(() => {});
  const { stopped } = await db.transaction(async (tx) => {
    await tx.execute("select pg_advisory_xact_lock(1)");
    await worker.start();
    await waitUntil("the claim waits for the lock", async () => {
      const waiting = await fixture.rows(
        "select from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'",
      );
      return waiting.length > 0;
    });
    const stopping = worker.stop();
    // Gives a shutdown that does not wait for the claim the time to end its settle loop.
    await tx.execute("select pg_sleep(0.1)");
    return { stopped: stopping };
  });
  expect([await stopped, await readJobs()]).toMatchObject([
    { abandoned: [] },
    [{ status: "failed" }],
  ]);
});

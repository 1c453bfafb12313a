import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { type AppDatabase, DATABASES, DRIVERS } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { expectDoneWithoutPoll, useDedicatedServer } from "./fixture.js";

const openFixture = useDedicatedServer();
// Polls are aligned to multiples of their interval. Freezing the date makes each idle period last a
// full interval.
beforeEach(() => void vi.useFakeTimers({ toFake: ["Date"], now: Date.UTC(2026, 0, 1) }));
afterEach(() => void vi.useRealTimers());

const queue = createQueue({ jobs: defineJobs({ note: defineJob({ payload: z.number() }) }) });

async function startWorker(db: AppDatabase["db"]) {
  const spy = createEventSpy();
  const worker = createWorker({
    queue,
    db,
    letDatabaseSleep: { seconds: 5 },
    instrumentation: spy.listener,
    handlers: { note: () => undefined },
  });
  await worker.start();
  return { spy, worker };
}

test.each(DRIVERS)(
  "on $driver an idle worker survives a database suspend and wakes on an enqueue in its process",
  async ({ open }) => {
    const fixture = await openFixture();
    const app = open(fixture.url);
    const { spy, worker } = await startWorker(app.db);
    await spy.next("worker.resting", ({ forMs }) => forMs > 1_000);
    await fixture.rows(
      `select pg_terminate_backend(pid, 5000) from pg_stat_activity
     where datname = current_database() and application_name like 'drizzle-queue%'`,
    );
    await queue.enqueueNow(app.db, "note", 1);
    await expectDoneWithoutPoll(spy);
    expect(spy.all("connection.lost")).toEqual([]);
    await worker.stop();
    await app.close();
    await fixture.close();
  },
);

test.runIf(hasPgBouncer())(
  "behind a transaction pooler, a worker enters idle mode and wakes on an enqueue in its process",
  async () => {
    const fixture = await openFixture();
    const bouncer = await startPgBouncer(fixture.url, 4);
    const app = (DRIVERS[0] as (typeof DRIVERS)[number]).open(bouncer.url);
    const { spy, worker } = await startWorker(app.db);
    await spy.next("pooler.found");
    await spy.next("worker.resting", ({ forMs }) => forMs > 1_000);
    const { id } = await queue.enqueueNow(app.db, "note", 1);
    expect(await expectDoneWithoutPoll(spy)).toMatchObject({ jobId: id });
    await worker.stop();
    await app.close();
    await bouncer.stop();
    await fixture.close();
  },
);

test("a worker with letDatabaseSleep runs jobs normally on in-process PGlite", async () => {
  const pglite = DATABASES.find(({ driver }) => driver === "PGlite");
  const app = await (pglite as (typeof DATABASES)[number]).open();
  const { spy, worker } = await startWorker(app.db);
  const { id } = await queue.enqueueNow(app.db, "note", 1);
  expect(await spy.next("job.done")).toMatchObject({ jobId: id });
  await worker.stop();
  await app.close();
});

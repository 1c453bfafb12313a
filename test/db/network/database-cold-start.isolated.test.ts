import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { createTestDrain, handlers, queue } from "../../drain/fixture.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

/** Longer than the connect timeout for a database that is already running. */
const COLD_START_MS = 11_000;

test("workers, schedulers and drains wait for a database cold start without errors", async () => {
  const fixture = await openFixture();
  const proxy = await createTcpProxy(fixture.url);
  const apps = DRIVERS.map(({ open }) => open(proxy.url));
  const instrumentation = fixture.spy.listener;
  const schedules = { nightly: { job: "note", cron: "0 3 * * *", payload: {} } } as const;
  const { id } = await queue.enqueueNow(fixture.db, "note", {});
  proxy.stall();
  setTimeout(() => proxy.resume(), COLD_START_MS);

  await Promise.all(
    apps.map(async ({ db }) => {
      const common = { queue, db, instrumentation, letDatabaseSleep: { hours: 1 } };
      await using worker = createWorker({ ...common, handlers, throughPooler: true });
      await using scheduler = createScheduler({ ...common, schedules });
      const drain = createTestDrain(
        { db: db as never, spy: fixture.spy },
        { maxDuration: { seconds: 50 } },
      );
      await Promise.all([worker.start(), scheduler.start(), drain.now()]);
      await waitUntil("the job is done", async () => (await fixture.job(id))?.status === "done");
    }),
  );
  expect(fixture.spy.all().filter(({ type }) => /\.(lost|errored)$/.test(type))).toEqual([]);
  await Promise.all(apps.map(({ close }) => close()));
  await proxy.close();
  await fixture.close();
});

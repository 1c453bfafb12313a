import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { createNextOccurrenceQuery } from "../../../src/features/schedules/sql.js";
import { createNextDueQuery, toNextDueOptions } from "../../../src/worker/find-next-due.js";
import { openFixture } from "../../support/fixture.js";
import { openPageCountingSession } from "../../support/pages-read.js";
import { BACKDATE_SQL, enqueuedJobs, PAST_YEARS_CRON, queue } from "./user-schedules-fixture.js";

test("the scheduler's page reads depend on how many user schedules are due, even with 100,000 stored", async ({
  skip,
  onTestFinished,
}) => {
  const fixture = await openFixture();
  const { db, countPagesRead, close } = openPageCountingSession(fixture, "queue_user_schedules");
  onTestFinished(() => close().then(() => fixture.close()));
  const flushes = await fixture.rows(
    "select from pg_proc where proname = 'pg_stat_force_next_flush'",
  );
  skip(flushes.length === 0, "PostgreSQL 14 cannot tell at once what was read.");
  // Do all setup in the measured session. Another session's reads would be flushed to the
  // statistics later and skew the counts.
  await db.execute("alter table queue_user_schedules set (autovacuum_enabled = false)");
  await db.execute(`
    insert into queue_user_schedules (name, key, cron, time_zone, settings, payload, last_due_at, next_due_at)
    select 'digest', n, '${PAST_YEARS_CRON}', 'UTC', '{"dueAtField": "at"}', jsonb_build_object('user', n::text),
      now(), now() + n * interval '1 hour'
    from generate_series(1, 100000) as n`);
  await db.execute("analyze queue_user_schedules");
  const run = async (due: number, databases = [db]): Promise<void> => {
    const schedulers = databases.map((each) =>
      createScheduler({
        queue,
        db: each,
        userSchedules: true,
        instrumentation: fixture.spy.listener,
      }),
    );
    await Promise.all(schedulers.map((scheduler) => scheduler.start()));
    for (let count = 0; count < due; count += 1) await fixture.spy.next("schedule.enqueued");
    await Promise.all(schedulers.map((scheduler) => scheduler.stop()));
  };
  const names = Object.keys(queue.jobs);
  const executor = drizzleExecutor(db);
  const queryNextDue = createNextDueQuery(queue.tables, {
    ...toNextDueOptions(queue, { queues: ["default"], names }),
    userScheduleJobs: names,
  });

  // The table has more than 2,000 pages.
  expect(await countPagesRead(() => run(0))).toBeLessThan(50);
  expect(await countPagesRead(() => queryNextDue(executor, "quick"))).toBeLessThan(50);
  expect(
    await countPagesRead(() => createNextOccurrenceQuery(queue.tables, names)(executor)),
  ).toBeLessThan(50);
  for (const filter of [
    {},
    { stuck: true },
    { key: "77777" },
    { after: { name: "digest", key: "9" } },
  ])
    expect(
      await countPagesRead(() => createAdmin({ queue }).listUserSchedules(db, filter)),
    ).toBeLessThan(150);
  await db.execute(`${BACKDATE_SQL} where id % 10000 = 0`);
  expect(await countPagesRead(() => run(10))).toBeLessThan(500);

  // Three schedulers share a burst of due schedules.
  await db.execute(`${BACKDATE_SQL} where id <= 1000`);
  await run(1_000, [fixture.db, fixture.db, fixture.db]);
  const jobs = await enqueuedJobs(fixture);
  expect([jobs.length, new Set(jobs).size]).toEqual([1_010, 1_010]);
});

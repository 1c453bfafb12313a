import { createScheduler } from "drizzle-queue/scheduler";
import { expect, onTestFinished, test, vi } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { PAST_YEARS_CRON, queue } from "./user-schedules-fixture.js";

test("a burst of due user schedules is enqueued in growing transactions", async () => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  await fixture.rows(`
    insert into queue_user_schedules (name, key, cron, time_zone, settings, payload, last_due_at, next_due_at)
    select 'digest', n, '${PAST_YEARS_CRON}', 'UTC', '{"dueAtField": "at"}', jsonb_build_object('user', n::text),
      '2023-06-01Z', '2024-01-01Z'
    from generate_series(1, 300) as n`);
  // On a slow machine, the time limit for building jobs would cut a page short.
  const clock = vi.spyOn(performance, "now").mockReturnValue(performance.now());
  onTestFinished(() => clock.mockRestore());
  const { db, spy } = fixture;
  const scheduler = createScheduler({
    queue,
    db,
    userSchedules: true,
    instrumentation: spy.listener,
  });
  await scheduler.start();
  for (let count = 0; count < 300; count += 1) await spy.next("schedule.enqueued");
  await scheduler.stop();
  expect(
    await fixture.rows("select count(*)::int from queue_jobs group by xmin::text order by min(id)"),
  ).toEqual([{ count: 100 }, { count: 200 }]);
});

import { createQueue, defineJob } from "drizzle-queue";
import { createScheduler } from "drizzle-queue/scheduler";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await fixture.rows("delete from queue_user_schedules");
  await fixture.clear();
});
afterAll(() => fixture.close());

const payload = z.object({ user: z.number(), at: z.string() });
const queue = createQueue({
  jobs: {
    keyless: defineJob({ payload }),
    sharedKey: defineJob({ payload, orderingKey: () => "all" }),
    keyPerUser: defineJob({
      payload,
      earlierNames: ["oldName"],
      orderingKey: ({ user }) => `${user}`,
    }),
    someKeys: defineJob({ payload, orderingKey: ({ user }) => (user % 3 ? `${user}` : null) }),
    debounced: defineJob({
      payload,
      debounce: { key: ({ user }) => `${user}`, delay: { seconds: 1 }, maxDelay: { seconds: 1 } },
    }),
  },
});

/** `pages` has the jobs of each transaction. A key with only blocked jobs waits for a search. */
test.for([
  { name: "keyless", users: 300, runs: 1, pages: [100, 200] },
  { name: "sharedKey", users: 300, runs: 1, pages: [100, 100, 100] },
  { name: "oldName", users: 300, runs: 1, pages: [100, 100, 100] },
  { name: "keyPerUser", users: 300, runs: 1, pages: [100, 100, 100] },
  { name: "debounced", users: 300, runs: 1, pages: [100, 100, 100] },
  { name: "someKeys", users: 300, runs: 1, pages: [100, 100, 100] },
  { name: "keyPerUser", users: 210, runs: 2, pages: [200, 200, 20] },
])(
  "a burst of $name schedules, due $runs times each, is enqueued in transactions of $pages jobs",
  async ({ name, users, runs, pages }) => {
    await fixture.rows(`
      insert into queue_user_schedules (name, key, cron, time_zone, settings, payload, last_due_at, next_due_at)
      select '${name}', n, '0 0 0 * * * 2023', 'UTC', '{"dueAtField": "at", "missed": "all"}',
        jsonb_build_object('user', n), timestamptz '2023-12-31Z' - ${runs} * interval '24 hours',
        timestamptz '2023-01-01Z' + n * interval '1 second'
      from generate_series(1, ${users}) as n`);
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
    for (let count = 0; count < users * runs; count += 1) await spy.next("schedule.enqueued");
    await scheduler.stop();
    expect(
      await fixture.rows("select from queue_jobs group by ordering_key having min(blockers) > 0"),
    ).toHaveLength(0);
    expect(
      await fixture.rows(
        "select count(*)::int from queue_jobs group by xmin::text order by min(id)",
      ),
    ).toEqual(pages.map((count) => ({ count })));
  },
);

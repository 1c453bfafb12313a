import { createScheduler } from "drizzle-queue/scheduler";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { DATABASES } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { queue, storeSchedule } from "./user-schedules-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const cron = "* * * * * *";

test.each(DATABASES)(
  "on $driver a user schedule is stored, runs and is removed",
  async ({ open }) => {
    const { db, close } = await open();
    const { id, nextDueAt } = await db.transaction((tx) =>
      queue.schedule(
        tx,
        "digest",
        { user: "ada" },
        { key: "ada", cron, missed: "all", dueAtField: "at" },
      ),
    );
    const scheduler = createScheduler({
      queue,
      db,
      userSchedules: true,
      instrumentation: fixture.spy.listener,
    });
    await scheduler.start();
    expect(await fixture.spy.next("schedule.enqueued")).toMatchObject({
      scheduleId: id,
      dueAt: nextDueAt,
    });
    expect(await db.transaction((tx) => queue.unschedule(tx, "digest", { key: "ada" }))).toBe(true);
    await scheduler.stop();
    await close();
  },
);

test("a scheduler with letDatabaseSleep picks up a schedule stored by its own process", async () => {
  const scheduler = createScheduler({
    queue,
    db: fixture.db,
    userSchedules: true,
    letDatabaseSleep: { days: 1 },
    instrumentation: fixture.spy.listener,
  });
  await scheduler.start();
  const { id } = await storeSchedule(fixture, "ada", { cron });
  expect(await fixture.spy.next("schedule.enqueued", undefined, 40_000)).toMatchObject({
    scheduleId: id,
  });
  await scheduler.stop();
});

test("a schedule defined in code catches up on more occurrences than fit in one transaction", async () => {
  await fixture.rows(
    "insert into queue_schedules (name, last_due_at) values ('daily', '2019-06-01Z')",
  );
  const payload = { user: "code", at: new Date().toISOString() };
  const scheduler = createScheduler({
    queue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    schedules: { daily: { job: "digest", cron: "0 0 0 * * * 2020", missed: "all", payload } },
  });
  await scheduler.start();
  for (let days = 100; days > 0; days -= 1)
    expect((await fixture.spy.next("schedule.enqueued")).dueAt).toEqual(
      new Date(Date.UTC(2021, 0, 1 - days)),
    );
  await scheduler.stop();
});

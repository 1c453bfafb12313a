import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import {
  enqueuedJobs,
  FUTURE_CRON,
  FUTURE_DUE_AT,
} from "../features/schedules/user-schedules-fixture.js";
import { openFixture } from "../support/fixture.js";
import { currentRelease, importRelease, type Release } from "./releases.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

function createApp(release: Release) {
  const digest = release.queue.defineJob({ payload: z.object({ at: z.string() }) });
  const queue = release.queue.createQueue({ jobs: { digest } });
  const common = { cron: FUTURE_CRON, missed: "all" } as const;
  const payload = ({ dueAt }: { dueAt: Date }) => ({ at: dueAt.toISOString() });
  return {
    admin: release.admin.createAdmin({ queue }),
    store: (timing: object) =>
      db.transaction((tx) =>
        queue.schedule(tx, "digest", {}, { key: "ada", dueAtField: "at", ...common, ...timing }),
      ),
    async run(timing?: object) {
      await using scheduler = release.scheduler.createScheduler({
        queue,
        db,
        userSchedules: true,
        instrumentation: fixture.spy.listener,
        schedules: timing ? { sync: { job: "digest", payload, ...common, ...timing } } : {},
      });
      await scheduler.start();
    },
  };
}

const [old, current] = [createApp(await importRelease("0.5.0")), createApp(currentRelease)];
const user = { name: "digest", key: "ada" };
const past = { startAt: new Date("2020-01-01Z"), endAt: new Date("2021-06-01Z") };
const readRows = () => fixture.rows("select xmin::text, * from queue_user_schedules");
/** Moves whichever due time is set, so that a row which 0.5.0 can see stays visible. */
const makeDue = () =>
  fixture.rows(`update queue_user_schedules set last_due_at = '2015-01-01Z',
    next_due_at = next_due_at - interval '100 years', extended_due_at = extended_due_at - interval '100 years'`);

describe.each([
  ["an interval", { cron: undefined, every: { days: 366 } }],
  ["a cron pattern with a start", { cron: "@yearly" }],
])("%s", (_, pattern) => {
  const future = { ...pattern, startAt: FUTURE_DUE_AT };

  test("a 0.5.0 scheduler leaves the due row alone, after each kind of write", async () => {
    const resume = async () => {
      await old.admin.pauseUserSchedule(db, user);
      await current.admin.resumeUserSchedule(db, user);
    };
    const replace = () => old.store({}).then(() => current.store(future));
    for (const write of [() => current.store(future), () => current.run(), resume, replace]) {
      await write();
      await makeDue();
      expect(await current.admin.listUserSchedules(db, { stuck: true })).toHaveLength(1);
      const before = await readRows();
      await old.run();
      expect(await readRows()).toEqual(before);
    }
    expect(await enqueuedJobs(fixture)).toEqual([]);
  });

  test("0.5.0 pauses and resumes it without firing or losing an occurrence", async () => {
    await current.store({ ...pattern, ...past });
    expect(await old.admin.pauseUserSchedule(db, user)).toBe("paused");
    expect(await old.admin.resumeUserSchedule(db, user)).toBe("resumed");
    await makeDue();
    await old.run();
    expect(await enqueuedJobs(fixture)).toEqual([]);
    await fixture.rows("update queue_user_schedules set next_due_at = '2020-01-01Z'");
    await current.run();
    expect(await enqueuedJobs(fixture)).toEqual(["2020", "2021"]);
    expect(await readRows()).toMatchObject([{ next_due_at: null, last_error: null }]);
  });

  test("a save by 0.5.0 replaces the whole timing", async () => {
    await current.store(future);
    await makeDue();
    await old.store({ cron: "0 0 0 1 1 * 2018,2060" });
    const listed = await current.admin.listUserSchedules(db);
    expect(listed).toEqual(await old.admin.listUserSchedules(db));
    await makeDue();
    await current.run();
    expect(await enqueuedJobs(fixture)).toEqual(["2018"]);
    expect(await readRows()).toMatchObject([
      { next_due_at: new Date("2060-01-01Z"), extended_due_at: null },
    ]);
  });

  test("in code, it keeps its times after 0.5.0 has stored its own pattern", async () => {
    const timing = { ...pattern, startAt: new Date("2060-01-01Z") };
    await current.run(timing);
    await fixture.rows("update queue_schedules set last_due_at = '2015-01-01Z'");
    const before = await current.admin.listSchedules(db);
    await old.run({});
    expect(await current.admin.listSchedules(db)).toMatchObject([{ cron: FUTURE_CRON }]);
    await current.run(timing);
    expect(await current.admin.listSchedules(db)).toEqual(before);
    expect(await enqueuedJobs(fixture)).toEqual([]);
  });
});

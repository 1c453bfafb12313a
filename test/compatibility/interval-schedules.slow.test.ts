import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import {
  enqueuedJobs,
  FUTURE_CRON,
  FUTURE_DUE_AT,
} from "../features/schedules/user-schedules-fixture.js";
import { openFixture } from "../support/fixture.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";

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

/** A database may still have the rows that 0.5.0 changed while it ran beside 0.6.0. */
const old = createApp(await importRelease("0.5.0"));
const previous = createApp(await importRelease(PREVIOUS_VERSION));
const current = createApp(currentRelease);
const user = { name: "digest", key: "ada" };
const past = { startAt: new Date("2020-01-01Z"), endAt: new Date("2021-06-01Z") };
const readRows = () => fixture.rows("select * from queue_user_schedules");
/** Moves whichever due time is set into the past. */
const makeDue = () =>
  fixture.rows(`update queue_user_schedules set last_due_at = '2015-01-01Z',
    next_due_at = next_due_at - interval '100 years', extended_due_at = extended_due_at - interval '100 years'`);

describe.each([
  ["an interval", { cron: undefined, every: { days: 366 } }],
  ["a cron pattern with a start", { cron: "@yearly" }],
])("%s", (_, pattern) => {
  const future = { ...pattern, startAt: FUTURE_DUE_AT };

  test.for([
    [PREVIOUS_VERSION, previous, current],
    ["this release", current, previous],
  ] as const)("stored by %s, it fires once per occurrence on the other", async ([, one, other]) => {
    await one.store({ ...pattern, ...past });
    await fixture.rows(
      "update queue_user_schedules set last_due_at = '2015-01-01Z', extended_due_at = '2020-01-01Z'",
    );
    for (const app of [other, one]) {
      await app.run();
      expect(await enqueuedJobs(fixture)).toEqual(["2020", "2021"]);
    }
  });

  test("loses no occurrence after 0.5.0 has paused and resumed it", async () => {
    await previous.store({ ...pattern, ...past });
    expect(await old.admin.pauseUserSchedule(db, user)).toBe("paused");
    expect(await old.admin.resumeUserSchedule(db, user)).toBe("resumed");
    await makeDue();
    await fixture.rows("update queue_user_schedules set next_due_at = '2020-01-01Z'");
    await current.run();
    expect(await enqueuedJobs(fixture)).toEqual(["2020", "2021"]);
    expect(await readRows()).toMatchObject([{ next_due_at: null, last_error: null }]);
  });

  test("a save by 0.5.0 replaces the whole timing", async () => {
    await previous.store(future);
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
    await previous.run(timing);
    await fixture.rows("update queue_schedules set last_due_at = '2015-01-01Z'");
    const before = await current.admin.listSchedules(db);
    await old.run({});
    expect(await current.admin.listSchedules(db)).toMatchObject([{ cron: FUTURE_CRON }]);
    await current.run(timing);
    expect(await current.admin.listSchedules(db)).toEqual(before);
    expect(await enqueuedJobs(fixture)).toEqual([]);
  });
});

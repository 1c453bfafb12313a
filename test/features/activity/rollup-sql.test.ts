import { createQueue, defineJobs } from "drizzle-queue";
import { type ActivityPeriod, createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { rollUpActivity } from "../../../src/features/activity/sql.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

const admin = createAdmin({ queue: createQueue({ jobs: defineJobs({}) }) });
const rollUp = () => rollUpActivity(drizzleExecutor(fixture.db), tableNames());

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
// The first rollup only initializes the watermark.
beforeEach(() => rollUp());
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Inserts a row for every seventh minute of the past `hours`, as if no rollup had run since. */
const insertHours = (hours: number) =>
  fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     select 1, date_bin('1 minute', now(), 'epoch') - ago * interval '1 minute', 'default', name, ago, 1, 2,
       array_fill(0, array[ago % 40]) || array[ago], case when ago % 3 = 0 then '{}' else array[1, ago] end
     from generate_series(3, $1 * 60, 7) as ago, unnest('{report,letter}'::text[]) as name`,
    [hours],
  );

/** Returns the non-empty time slices that `admin.activity` reports for each job name. */
async function reportedSlices(period: ActivityPeriod) {
  const activity = await admin.activity(fixture.db, { period });
  return activity.map(({ name, slices }) => [name, slices.filter(({ done }) => done > 0)]);
}

const rowsByResolution = () =>
  fixture.rows<{ minutes: number; rows: number; oldest: number }>(
    `select minutes, count(*)::int as rows, (date_part('epoch', now() - min(begins_at)) / 3600)::float8 as oldest
     from queue_activity where minutes > 0 group by minutes order by minutes`,
  );

test("aggregating activity counts into hours and days does not change the daily and weekly reports", async () => {
  await insertHours(22);
  const before = [await reportedSlices("day"), await reportedSlices("week")];
  await rollUp();
  expect([await reportedSlices("day"), await reportedSlices("week")]).toEqual(before);
  const [, hours] = await rowsByResolution();
  expect(hours?.minutes).toBe(60);
  // Repeating the rollup must not count anything twice.
  for (const _again of [1, 2]) await rollUp();
  expect([await reportedSlices("day"), await reportedSlices("week")]).toEqual(before);
});

test("after a long outage, one rollup aggregates all activity counts and the next deletes the expired rows", async () => {
  await insertHours(24 * 12);
  // The newest of those rows is three minutes old, so just after midnight, today would have none.
  await fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     select 1, date_bin('1 minute', now(), 'epoch'), 'default', name, 1, 0, 0, '{}', '{}'
     from unnest('{report,letter}'::text[]) as name`,
  );
  const before = await reportedSlices("week");
  expect(before[0]?.[1]).toHaveLength(7);
  await rollUp();
  expect(await reportedSlices("week")).toEqual(before);
  // Rolled-up rows are deleted by the next rollup, five minutes later.
  await fixture.rows("update queue_activity set done = done - 5 where minutes = 0");
  await fixture.rows(
    "delete from queue_activity where minutes = 1 and begins_at > now() - interval '15 minutes'",
  );
  await rollUp();
  const [minutes, hours, days] = await rowsByResolution();
  expect([minutes, hours, days].map((each) => each?.minutes)).toEqual([1, 60, 1_440]);
  expect(minutes?.oldest).toBeLessThan(1.3);
  expect(hours?.oldest).toBeLessThan(26);
  expect(days?.oldest).toBeLessThan(24 * 8 + 1);
});

test("concurrent rollups count each row once", async () => {
  await insertHours(50);
  const before = await reportedSlices("week");
  await Promise.all(Array.from({ length: 8 }, () => rollUp()));
  expect(await reportedSlices("week")).toEqual(before);
});

test("the daily report includes counts added to the current hour after a rollup", async () => {
  await insertHours(5);
  await rollUp();
  const [[, before] = ["", []]] = await reportedSlices("day");
  await fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     values (1, date_bin('1 minute', now(), 'epoch'), 'default', 'late', 1, 0, 0, '{}', '{}')`,
  );
  const after = await reportedSlices("day");
  expect(after).toContainEqual(["late", [expect.objectContaining({ done: 1 })]]);
  expect(after.find(([name]) => name === "letter")?.[1]).toEqual(before);
});

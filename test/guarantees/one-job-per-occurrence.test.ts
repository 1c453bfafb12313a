import { afterAll, expect, test } from "vitest";
import { dueAtPayload, openScheduleFixture } from "../features/schedules/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const fixture = await openScheduleFixture();
afterAll(() => fixture.clear().then(() => fixture.close()));

const YEARS = [2020, 2021, 2022, 2023, 2024];
const schedules = {
  yearly: { job: "note", cron: "0 0 0 1 1 * 2020-2024", missed: "all", payload: dueAtPayload },
} as const;

test("schedulers that find the same occurrences due create one job for each", async () => {
  const { pool } = fixture.database;
  await pool.query(
    "insert into queue_schedules (name, last_due_at) values ('yearly', '2019-06-01')",
  );
  // No scheduler can insert a job yet, so all of them read the schedule before it advances.
  const schedulers = [1, 2, 3].map(() => fixture.create(schedules));
  const [starting] = await fixture.db.transaction(async (tx) => {
    await tx.execute("lock table queue_jobs in share mode");
    let returned = 0;
    const starts = schedulers.map((scheduler) => scheduler.start().then(() => (returned += 1)));
    await waitUntil("each scheduler waits for a lock or has skipped the schedule", async () => {
      const { rows } = await pool.query(
        "select from pg_stat_activity where wait_event_type = 'Lock' and datname = current_database()",
      );
      return rows.length + returned >= schedulers.length;
    });
    return [Promise.all(starts)];
  });
  await starting;
  await waitUntil("the jobs exist", async () => (await fixture.jobs()).length >= YEARS.length);
  await Promise.all(schedulers.map((scheduler) => scheduler.stop()));

  // A scheduler that starts later finds nothing left to do.
  await fixture.create(schedules).start();
  expect((await fixture.jobs()).map(({ at }) => at)).toEqual(
    YEARS.map((year) => `${year}-01-01T00:00:00.000Z`),
  );
});

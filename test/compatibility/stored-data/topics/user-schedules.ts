import { expect } from "vitest";
import { z } from "zod";
import {
  BACKDATE_SQL,
  PAST_YEARS_CRON,
} from "../../../features/schedules/user-schedules-fixture.js";
import { waitUntil } from "../../../support/wait-until.js";
import type { Release } from "../../releases.js";
import { defineTopic } from "../topic.js";

function createReminderApp({ queue: { createQueue, defineJob } }: Release) {
  const payload = z.object({ user: z.string(), at: z.string() });
  return createQueue({ jobs: { reminder: defineJob({ payload, queue: "reminders" }) } });
}

const SETTINGS = {
  latest: {},
  all: { missed: "all" },
  capped: { missed: "all", maxMissed: 3 },
  punctual: { missed: "all", maxLate: { hours: 1 } },
} as const;

export const userSchedules = defineTopic({
  title: "user schedules",
  since: "0.2.0",
  async write({ release, db }) {
    const queue = createReminderApp(release);
    for (const [user, settings] of Object.entries(SETTINGS)) {
      const options = { key: user, cron: PAST_YEARS_CRON, dueAtField: "at", ...settings } as const;
      await db.transaction((tx) => queue.schedule(tx, "reminder", { user }, options));
    }
    return null;
  },
  tests: {
    async "after five missed years, each obeys its missed, maxMissed and maxLate"(upgraded) {
      const { release, db, pool } = upgraded;
      await pool.query(`${BACKDATE_SQL} where name = 'reminder'`);
      const queue = createReminderApp(release);
      await using scheduler = release.scheduler.createScheduler({ queue, db, userSchedules: true });
      await scheduler.start();
      const pending = `select from queue_user_schedules
        where name = 'reminder' and next_due_at is not null and last_error is null`;
      await waitUntil("none is due", async () => (await pool.query(pending)).rowCount === 0);
      const { rows } = await pool.query(`
        select key, last_error, array(
          select left(job.payload ->> 'at', 4)::int from queue_jobs as job
          where job.name = 'reminder' and job.payload ->> 'user' = key order by job.id
        ) as years
        from queue_user_schedules where name = 'reminder' order by id`);
      expect(rows).toEqual([
        { key: "latest", last_error: null, years: [2024] },
        { key: "all", last_error: null, years: [2020, 2021, 2022, 2023, 2024] },
        { key: "capped", last_error: null, years: [2022, 2023, 2024] },
        { key: "punctual", last_error: null, years: [] },
      ]);
    },
  },
});

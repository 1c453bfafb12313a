/** Replays the rows that rare jobs with the default retries leave, and asks the route as time passes. */
import { afterAll, expect, test } from "vitest";
import { drizzleExecutor } from "../../src/db/executor.js";
import { rollUpActivity } from "../../src/features/activity/sql.js";
import { openFixture } from "../support/fixture.js";
import { admin, queue } from "./scene.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

/** When each of ten attempts runs, in minutes after the first. */
const ATTEMPTS = Array.from({ length: 10 }, (_, nth) => (5 * (2 ** nth - 1) * 0.875) / 60);

/** @param broken When each job that always throws is enqueued, in minutes. */
async function isFailingAt(now: number, broken: number[], done: number[]): Promise<boolean> {
  const jobs = broken
    .filter((at) => at <= now)
    .map((at) => {
      const runs = ATTEMPTS.map((after) => now - at - after);
      return { runs: runs.filter((ago) => ago >= 0), next: runs.find((ago) => ago < 0) };
    });
  const activity = [
    ...jobs.flatMap(({ runs }) => runs.map((ago, nth) => [ago, nth === 9 ? "failed" : "retried"])),
    ...done.filter((at) => at <= now).map((at) => [now - at, "done"]),
  ];
  const ago = (minutes: string) => `now() - (${minutes})::float8 * interval '1 minute'`;
  await fixture.pool.query("delete from queue_jobs; delete from queue_activity");
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, attempts, created_at, available_at, status, outcome, finished_at)
     select 'default', 'mail', '{}', cardinality(runs), ${ago("runs[1]")}, ${ago("coalesce(next, runs[10])")},
       case when next is null then 'failed' else 'queued' end, case when next is null then 'failed' end, ${ago("runs[10]")}
     from jsonb_to_recordset($1) as (runs float8[], next float8)`,
    [JSON.stringify(jobs)],
  );
  await fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     select 1, date_trunc('minute', ${ago("run ->> 0")}), 'default', 'mail', count(*) filter (where run ->> 1 = 'done'),
       count(*) filter (where run ->> 1 = 'failed'), count(*) filter (where run ->> 1 = 'retried'), '{}', '{}'
     from jsonb_array_elements($1) as run group by 2`,
    [JSON.stringify(activity)],
  );
  // The first call only creates the watermark.
  await rollUpActivity(drizzleExecutor(fixture.db), queue.tables);
  await rollUpActivity(drizzleExecutor(fixture.db), queue.tables);
  return (await admin.listProblems(fixture.db)).some(({ kind }) => kind === "failing");
}

/** Returns one character for every third minute of four hours: `!` for an alarm. */
async function watch(broken: number[], done: number[]): Promise<string> {
  let seen = "";
  for (let now = 1; now < 240; now += 3) seen += (await isFailingAt(now, broken, done)) ? "!" : ".";
  return seen;
}

test.each([20, 30, 45, 60])(
  "the alarm stays on once a deploy has broken a job that runs every %i minutes",
  async (minutes) => {
    const broken = Array.from({ length: 12 }, (_, nth) => nth * minutes);
    expect(await watch(broken, [-minutes])).toMatch(/^\.+!+$/);
  },
);

test("three webhooks to a dead endpoint, then successes and a quiet night, raise no alarm", async () => {
  expect(await watch([0, 0.2, 0.4], [0.5, 2, 3])).toMatch(/^\.+$/);
});

test("two bad jobs raise no alarm", async () => {
  expect(await watch([0, 30], [-5])).toMatch(/^\.+$/);
});

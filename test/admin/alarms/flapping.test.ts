/**
 * Replays what rare jobs with the default retries leave behind. The replay has a clock of its own,
 * since the daily statistics depend on where in the hour an incident begins.
 */
import { afterAll, describe, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import type { ActivityRow } from "../../../src/features/activity/admin.js";
import { findFailingNames } from "../../../src/features/activity/failing-names.js";
import { openFixture } from "../../support/fixture.js";
import { queue } from "./scene.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

/** When each of ten attempts runs, in minutes after the first. */
const ATTEMPTS = Array.from({ length: 10 }, (_, nth) => (5 * (2 ** nth - 1) * 0.875) / 60);
const MIDNIGHT = Date.UTC(2020, 0, 1) / 60_000;

const REPLACE_JOBS_SQL = `
  with cleared as (delete from queue_jobs)
  insert into queue_jobs (queue, name, payload, attempts, created_at, status, outcome, finished_at)
  select 'default', 'mail', '{}', cardinality(runs), to_timestamp(runs[1] * 60),
    case when runs[10] is null then 'queued' else 'failed' end,
    case when runs[10] is not null then 'failed' end, to_timestamp(runs[10] * 60)
  from jsonb_to_recordset($1) as (runs float8[])`;

/** Times are in epoch minutes. `broken` has the enqueues of the jobs that always throw. */
async function isFailingAt(now: number, broken: number[], done: number[]): Promise<boolean> {
  const jobs = broken
    .filter((at) => at <= now)
    .map((at) => ({ runs: ATTEMPTS.map((after) => at + after).filter((run) => run <= now) }));
  const rows = [
    ...jobs.flatMap(({ runs }) =>
      runs.map((at, nth): ActivityRow => [Math.floor(at), 0, +(nth === 9), +(nth < 9), [], []]),
    ),
    ...done.filter((at) => at <= now).map((at): ActivityRow => [Math.floor(at), 1, 0, 0, [], []]),
  ];
  const toActivity = (counts: ActivityRow[]) => [
    { queue: "default", name: "mail", lastMinute: now, counts },
  ];
  await fixture.rows(REPLACE_JOBS_SQL, [JSON.stringify(jobs)]);
  const failing = await findFailingNames(
    drizzleExecutor(fixture.db),
    queue.tables,
    toActivity(rows.filter(([at]) => at >= now - 60)),
    toActivity(rows.map(([at, ...counts]) => [at - (at % 60), ...counts])),
  );
  return failing.length > 0;
}

describe.each([0, 25, 50])("from %i minutes past the hour", (offset) => {
  const toEpoch = (minutes: number): number => MIDNIGHT + offset + minutes;

  /** Returns one character for every third minute of four hours: `!` for an alarm. */
  async function watch(broken: number[], done: number[]): Promise<string> {
    let seen = "";
    for (let now = 1; now < 240; now += 3)
      seen += (await isFailingAt(toEpoch(now), broken.map(toEpoch), done.map(toEpoch))) ? "!" : ".";
    return seen;
  }

  test.each([20, 30, 60])(
    "the alarm stays on once a deploy has broken a job that runs every %i minutes",
    async (minutes) => {
      const broken = Array.from({ length: 12 }, (_, nth) => nth * minutes);
      const seen = await watch(broken, [-minutes]);
      expect(seen).toMatch(/^\.+!+$/);
      // It begins with the third job, and not only once the errors span three hours.
      expect(1 + 3 * seen.indexOf("!")).toBeLessThanOrEqual(2 * minutes + 4);
    },
  );

  test("a job that runs every 45 minutes pauses it only when an hour has too few errors", async () => {
    const broken = Array.from({ length: 12 }, (_, nth) => nth * 45);
    expect(await watch(broken, [-45])).toMatch(/^\.+!{10,}\.{0,2}!+$/);
  });

  test.each([
    ["three webhooks to a dead endpoint, then successes and a quiet night", [0, 0.2, 0.4], [2, 3]],
    ["two bad jobs", [0, 30], [-5]],
    ["two bad jobs after a success that followed two others", [0, 1, 70, 80], [65]],
    ["bad jobs that alternate with good ones", [0, 40, 80, 120, 160], [20, 60, 100, 140, 200]],
  ])("no alarm is raised by %s", async (_, broken, done) => {
    expect(await watch(broken, done)).toMatch(/^\.+$/);
  });
});

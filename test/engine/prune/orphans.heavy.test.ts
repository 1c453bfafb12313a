import type { Retention } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { createTestDrain, handlers, queue } from "../../drain/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  vi.restoreAllMocks();
  await fixture.clear();
  await fixture.rows("truncate queue_steps, queue_output");
});
afterAll(() => fixture.close());

/** Inserts sleeping jobs with an old log line and some steps each. */
async function insertSleepingJobs(name: string, count: number, steps = 5): Promise<void> {
  await fixture.rows(
    `with job as (
       insert into queue_jobs (queue, name, payload, available_at)
       select 'default', $1, '{}', 'infinity' from generate_series(1, $2) returning id, created_at
     ), step as (
       insert into queue_steps (job_id, job_created_at, kind, name, ended_at)
       select id, created_at, 'step', nth, now() from job, generate_series(1, $3) as nth
     )
     insert into queue_output (job_id, job_created_at, written_at, lease_version, number, chunk_count, is_cut, log)
     select id, created_at, 'epoch', 1, 0, 0, false, '[]' from job`,
    [name, count, steps],
  );
}

const finishJobs = (name: string, outcome: string, ago = "40 days"): Promise<unknown> =>
  fixture.rows(
    "update queue_jobs set status = $2::text, outcome = $2::text, finished_at = now() - $3::interval where name = $1",
    [name, outcome, ago],
  );

/** Runs one drain, as a new process would, and counts the rows that are left. */
async function drainAndCountRows(retention: Retention = {}): Promise<unknown> {
  await createTestDrain(fixture, { retention, maxDuration: { minutes: 1 } }).now();
  const [counts] = await fixture.rows(`select (select count(*)::int from queue_jobs) as jobs,
    (select count(*)::int from queue_steps) as steps, (select count(*)::int from queue_output) as output`);
  return counts;
}

const expectedRowCounts = (jobs: number): object => ({ jobs, steps: 5 * jobs, output: jobs });

test.for<Retention>([{}, { done: "journal" }])(
  "pruning a job deletes its steps and logs along with it (retention: %o)",
  async (retention) => {
    // Make the orphan sweep's random jump skip the finished jobs.
    vi.spyOn(Math, "random").mockReturnValue(0.999);
    await insertSleepingJobs("sleeper", 10_100);
    for (const outcome of ["done", "failed", "cancelled"]) {
      await insertSleepingJobs(outcome, 2, outcome === "done" ? 6_000 : 5);
      await finishJobs(outcome, outcome);
    }
    await insertSleepingJobs("sleeper", 2_100);
    expect(await drainAndCountRows(retention)).toEqual(expectedRowCounts(12_200));
  },
);

test("keeps a finished child job's steps and logs only while its parent needs the child", async () => {
  await insertSleepingJobs("needed", 1);
  await insertSleepingJobs("child", 1);
  await finishJobs("needed", "done");
  await finishJobs("child", "done");
  await fixture.rows(`
    with parent as (
      insert into queue_jobs (queue, name, payload, available_at) values ('other', 'other', '{}', 'infinity') returning id
    ), step as (
      insert into queue_steps (job_id, kind, name, started_at) select id, 'jobs', 'needed', now() from parent returning id
    )
    update queue_jobs set parent_id = case name when 'needed' then (select id from step) else 0 end`);
  expect(await drainAndCountRows()).toEqual({ jobs: 2, steps: 6, output: 1 });
});

test("keeps recently written output even if its job is pruned", async () => {
  await insertSleepingJobs("recent", 1);
  await finishJobs("recent", "done", "1 minute");
  await fixture.rows("update queue_output set written_at = now()");
  expect(await drainAndCountRows({ done: { seconds: 1 } })).toEqual({
    jobs: 0,
    steps: 0,
    output: 1,
  });
});

test.for([0, "journal"] as const)(
  "a drain prunes a deleted job's steps and logs among those of 2,100 unfinished jobs (retention.done: %s)",
  async (done) => {
    await insertSleepingJobs("sleeper", 2_100);
    await queue.enqueueNow(fixture.db, "parent", { n: 1 });
    await createTestDrain(fixture, {
      retention: { done },
      handlers: { ...handlers, note: ({ log }) => log.info("a line") },
    }).now();
    expect(
      await fixture.rows("update queue_output set written_at = 'epoch' returning id"),
    ).toHaveLength(2_101);
    expect(await drainAndCountRows({ done })).toEqual(expectedRowCounts(2_100));
  },
);

test.for([
  { where: "at the end of the table, after the shortest jump", random: 0, later: 0 },
  { where: "near the end of the table, after the longest jump", random: 0.999, later: 100 },
  { where: "in the middle of the table, by jumping", random: 0.5, later: 2_100 },
])("a drain deletes orphaned steps and logs $where", async ({ random, later }) => {
  vi.spyOn(Math, "random").mockReturnValue(random);
  await insertSleepingJobs("sleeper", 22_000);
  await insertSleepingJobs("deleted", 10);
  await insertSleepingJobs("sleeper", later);
  await fixture.rows("delete from queue_jobs where name = 'deleted'");
  expect(await drainAndCountRows()).toEqual(expectedRowCounts(22_000 + later));
});

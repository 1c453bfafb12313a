/** How many rows of the jobs table the counts and lists read, when many queues have waiting jobs. */
import { sql } from "drizzle-orm";
import { afterAll, beforeAll, expect, test } from "vitest";
import { DEFAULT_RULES } from "../../src/admin/alarms/find-alarms.js";
import { readOverviewData, readWorkers } from "../../src/operator/diagnosis/read-views.js";
import { readLimits } from "../../src/operator/limits/read-limits.js";
import { readJobList } from "../../src/operator/lists/job-list.js";
import type { ListScope } from "../../src/operator/lists/list-counts.js";
import { admin, queue } from "../admin/fixture.js";
import { openFixture } from "../support/fixture.js";
import { runStatements } from "../support/roles.js";

const QUEUES = 50;
const JOBS = 25_000;

const fixture = await openFixture();
beforeAll(async () => {
  await fixture.rows(`
    insert into queue_jobs (queue, name, payload)
    select 'q' || n % ${QUEUES}, 'report', '{}' from generate_series(1, ${JOBS}) as n;
    update queue_jobs set status = 'running', lease_until = now() + '1 hour' where id = ${JOBS};
    update queue_jobs set attempts = 1, last_error = 'No ink', waits_for = 'retry' where id = 9`);
  await admin.pauseQueue(fixture.db, "q1");
  // Vacuum marks a page as visible only once its commits are on disk.
  await fixture.rows("checkpoint");
  await fixture.rows("vacuum analyze queue_jobs");
});
afterAll(() => fixture.close());

const ROWS_READ = sql`select (seq_tup_read + idx_tup_fetch)::int as rows from pg_stat_xact_user_tables where relname = 'queue_jobs'`;

/** Returns the result of `read`, and how many times it has read the table's rows over. */
const measure = <T>(
  read: (scope: ListScope & { appQueue: typeof queue }) => Promise<T>,
  ...settings: string[]
) =>
  fixture.db.transaction(async (db) => {
    await runStatements(db, ...settings);
    const countRows = async () => Number((await db.execute(ROWS_READ)).rows[0]?.["rows"]);
    const before = await countRows();
    const result = await read({ admin, db, tables: queue.tables, appQueue: queue });
    return { result, passes: ((await countRows()) - before) / JOBS };
  });

test("countJobs and listBacklogs stop at their limit, even if the planner prefers to sort", async () => {
  const { result, passes } = await measure(
    async ({ db }) => {
      await admin.countJobs(db, { limit: 100 });
      return admin.listBacklogs(db, { limit: 100 });
    },
    "set local random_page_cost = 100",
    "set local enable_seqscan = off",
  );
  expect(result).toHaveLength(QUEUES);
  expect(passes).toBeLessThan(0.5);
});

test("the overview reads each due job once, and still finds the retries", async () => {
  const { result, passes } = await measure((scope) => readOverviewData(scope, {}, DEFAULT_RULES));
  expect(result.survey.groups).toMatchObject([{ queue: "q9", jobs: 1 }]);
  expect(passes).toBeLessThan(1.15);
});

test("the Workers page finds a running job at the end of its queue, without counting", async () => {
  const { result, passes } = await measure((scope) => readWorkers(scope, new Date()));
  expect(result.running).toMatchObject({ jobs: [{ id: JOBS }], next: null, searched: 0 });
  expect(passes).toBeLessThan(1.01);
});

test("the Limits page counts only the queues that it shows", async () => {
  const { result, passes } = await measure(readLimits);
  expect(result.entries).toMatchObject([{ queue: "q1", waiting: { jobs: 500, isAtLeast: false } }]);
  expect(result.queues).toContain("q49");
  expect(passes).toBeLessThan(0.05);
});

test("the counts beside a list read only its queue", async () => {
  const filter = { status: "queued", phase: "due", queue: "q2" } as const;
  const request = { limit: 10, fillMs: 0, count: "capped" } as const;
  const { result, passes } = await measure((scope) => readJobList(scope, filter, request));
  expect(result.total).toEqual({ jobs: 500, isAtLeast: false });
  expect(passes).toBeLessThan(0.05);
});

test("a search that stops at its limit has read its rows once", async () => {
  const { result, passes } = await measure(({ db }) =>
    admin.listJobs(db, { status: "queued", name: "rare" }),
  );
  expect(result).toEqual({ jobs: [], next: expect.any(String) });
  expect(passes).toBeLessThan(0.81);
});

test.for(["rare", "report"])("listJournal reads only a page of the %s jobs", async (name) => {
  await fixture.rows(`
    insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
    select 'old', case when n <= 3 then 'rare' else 'report' end, '{}', 'done', 'done', now() + n * interval '1 ms'
    from generate_series(1, 5000) as n;
    analyze queue_jobs`);
  const { result, passes } = await measure(({ db }) => admin.listJournal(db, { name, limit: 3 }));
  expect(result.entries.map((entry) => entry.name)).toEqual([name, name, name]);
  expect(passes * JOBS).toBeLessThan(20);
});

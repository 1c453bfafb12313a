/** An erasure sends few statements, and each of them reads and deletes a bounded number of rows. */
import { afterAll, afterEach, assert, expect, onTestFinished, test } from "vitest";
import {
  FIND_TENANT_ROWS,
  MEASURE_TENANT_BATCH,
  TENANT_SCANS,
} from "../../../src/admin/delete/erase-sql.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { openFixture } from "../../support/fixture.js";
import { openPageCountingSession } from "../../support/pages-read.js";
import { admin, queue } from "./tenant-app.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const ACME_SQL = `'{"tenant": "acme"}'::jsonb`;

/** The jobs have the ids 1 to `count`. */
const insertJobs = (count: number, isAcmeSql = "true") =>
  fixture.rows(
    `insert into queue_jobs (id, queue, name, payload, tags) overriding system value
    select n, 'default', 'work', '""', case when ${isAcmeSql} then ${ACME_SQL} end from generate_series(1, ${count}) as n`,
  );

/** Erases acme, and returns the statements' number and how many rows of `table` each deleted. */
async function observeErasure(table: string): Promise<{ sent: number; batches: number[] }> {
  const count = async () =>
    Number((await fixture.rows(`select count(*) from ${table}`))[0]?.["count"]);
  const result = { sent: 0, batches: [] as number[] };
  let left = await count();
  const execute = async (query: never): Promise<unknown> => {
    const rows = await db.execute(query);
    const erased = left - (await count());
    if (erased > 0) result.batches.push(erased);
    left -= erased;
    result.sent += 1;
    return rows;
  };
  expect(await admin.eraseTenant({ execute } as never, "acme")).toMatchObject({ isComplete: true });
  return result;
}

test("reads 50,000 rows in a statement, and misses no row at the edge of a page", async () => {
  await fixture.rows(
    `insert into queue_messages (name, key, value, tenant)
    select 'note', '', '""', case when n in (1, 50000, 50001, 50003) then 'acme' else 'globex' end
    from generate_series(1, 50003) as n`,
  );
  const { sent, batches } = await observeErasure("queue_messages");
  expect(batches.reduce((sum, count) => sum + count)).toBe(4);
  expect(await fixture.rows("select from queue_messages where tenant = 'acme'")).toEqual([]);
  expect(sent).toBeLessThan(40);
});

test("a page that is late ends after 2,000 rows, with a cursor and only the tenant's rows", async () => {
  await insertJobs(2_100, "n in (7, 2000, 2001)");
  await fixture.rows(
    "create view slow_jobs as select * from queue_jobs where (select pg_sleep(0.5) is not null)",
  );
  onTestFinished(async () => void (await fixture.rows("drop view slow_jobs")));
  const scan = TENANT_SCANS.find(({ name }) => name === "jobs");
  assert(scan);
  const values = { tenant: "acme", prefix: "acme", reads_context: false, after: null };
  const [page] = await drizzleExecutor(db).run(
    FIND_TENANT_ROWS({ ...queue.tables, jobs: "slow_jobs" }, scan, values),
  );
  expect(page).toMatchObject({ scanned: "2000", next: "[2000]" });
  expect(JSON.parse(String(page?.["candidates"]))).toMatchObject([{ id: "7" }, { id: "2000" }]);
});

test("a short statement timeout makes batches smaller", async () => {
  await insertJobs(2_100);
  const measure = (timeout: string) =>
    db.transaction(async (tx) => {
      await tx.execute(`set local statement_timeout = '${timeout}'`);
      const ids = `{${Array.from({ length: 2_100 }, (_, nth) => nth + 1).join()}}`;
      return drizzleExecutor(tx).run(MEASURE_TENANT_BATCH(queue.tables, ["jobs"], { ids }));
    });
  expect(await measure("0")).toEqual([]);
  expect(await measure("1min")).toEqual([]);
  expect(await measure("800ms")).toEqual([{ size: "2001" }]);
});

test("erases small jobs 2,000 at a time", async () => {
  await insertJobs(2_100);
  expect((await observeErasure("queue_jobs")).batches).toEqual([2_000, 100]);
});

const STEPS_SQL =
  "insert into queue_steps (job_id, kind, name) select id, 'step', n from queue_jobs, generate_series(1, 2600) as n";
/** 5 MB that do not compress. */
const LARGE_SQL =
  "(select to_jsonb(string_agg(md5(n::text), '')) from generate_series(1, 160000) as n)";

test.each([
  ["many steps", "queue_jobs", STEPS_SQL],
  ["a large payload", "queue_jobs", `update queue_jobs set payload = ${LARGE_SQL}`],
  [
    "a large value",
    "queue_messages",
    `insert into queue_messages (name, key, value, tenant) select 'note', id, ${LARGE_SQL}, 'acme' from queue_jobs`,
  ],
])("erases fewer rows at a time if they have %s", async (_, table, fillSql) => {
  await insertJobs(3);
  await fixture.rows(fillSql);
  expect((await observeErasure(table)).batches).toEqual([2, 1]);
});

test("does not read another job's many steps for each erased job", async () => {
  await insertJobs(1, "false");
  await fixture.rows(`${STEPS_SQL}; delete from queue_jobs`);
  await insertJobs(501, "n > 1");
  await fixture.rows("analyze queue_steps");
  const session = openPageCountingSession(fixture, "queue_steps");
  onTestFinished(() => session.close());
  const pages = await session.countPagesRead(() => admin.eraseTenant(session.db, "acme"));
  expect(pages).toBeLessThan(500 * 6);
});

import { randomUUID } from "node:crypto";
import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, expect, test } from "vitest";
import { drizzleExecutor } from "../../../../src/db/executor.js";
import { tableNames } from "../../../../src/db/table-names.js";
import { createStepStatements } from "../../../../src/features/steps/sql/statements.js";
import { jsonbBytes } from "../../../../src/testing/steps/stored-step.js";
import { createDatabase, type TestDatabase } from "../../../support/database.js";

const tables = tableNames();

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

const queryIds = async (text: string, ...values: unknown[]) =>
  (await database.pool.query(`${text} returning id`, values)).rows.map(({ id }) => Number(id));

/** Inserts a running job with a step that waits for children. */
async function createParent() {
  const [jobId = 0] = await queryIds(
    `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, lease_until, started_at)
     values ('default', 'report', '{}', 'running', 1, 1, now() + interval '5 minutes', 'epoch')`,
  );
  const [stepId = 0] = await queryIds(
    "insert into queue_steps (job_id, kind, name) values ($1, 'jobs', 'page')",
    jobId,
  );
  const executor = drizzleExecutor(drizzle(database.pool));
  const { load, finishReadyWaits } = createStepStatements(executor, tables, false);
  const attempt = { id: jobId, leaseVersion: 1, claimedUs: 0 };
  return {
    stepId,
    waitFor: (children: object) =>
      queryIds(
        "update queue_steps set children = $1 where id = $2",
        { name: "page", ...children },
        stepId,
      ),
    outcomes: async () => (await finishReadyWaits({ attempt, position: 1 }))?.[0]?.value,
    storedOutcomes: async () => (await load({ attempt }))?.ended[0]?.value,
    /** Ends the wait, and returns the number of buffer pages that the statement accessed. */
    async pagesRead() {
      let pages = Number.NaN;
      const run: typeof executor.run = async ({ text, values }) => {
        const explained = `explain (analyze, buffers, timing off, format json) ${text}`;
        const { rows } = await database.pool.query(explained, [...values]);
        const [{ Plan: plan }] = rows[0]["QUERY PLAN"];
        pages = plan["Shared Hit Blocks"] + plan["Shared Read Blocks"];
        return [{ nth: 1, rejection: "lost" }];
      };
      await createStepStatements({ run }, tables, false).finishReadyWaits({ attempt, position: 1 });
      return pages;
    },
  };
}

const insertFinishedJobs = (stepId: number | null, count: number, status = "done") =>
  queryIds(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, parent_id, result, last_error)
     select 'default', 'page', '{}', $3, $3, now(), $1, to_jsonb(n), 'a "quoted" \\ line'
     from generate_series(1, $2) as n`,
    stepId,
    count,
    status,
  );

const listed = (ids: number[]) => ({ count: ids.length, ids: `{${ids.join()}}` });
const inRange = (ids: number[]) => ({ ...listed(ids), range: [ids[0], ids.at(-1)] });

test.for(Object.entries({ listed, inRange }))(
  "%s: a parent's child results exclude unrelated jobs whose ids lie between its children's ids",
  async ([, children]) => {
    const parent = await createParent();
    const [done = 0] = await insertFinishedJobs(parent.stepId, 1);
    await insertFinishedJobs(null, 1);
    await insertFinishedJobs(parent.stepId + 1_000, 1);
    const [failed = 0] = await insertFinishedJobs(parent.stepId, 1, "failed");
    await parent.waitFor(children([done, failed]));

    const outcomes = [
      { id: done, status: "done", result: 1 },
      { id: failed, status: "failed", error: 'a "quoted" \\ line' },
    ];
    expect(await parent.outcomes()).toEqual(outcomes);
    expect(await parent.storedOutcomes()).toEqual(outcomes);
  },
);

test("a parent's child results list a deleted child as deleted, without shifting the other results", async () => {
  const parent = await createParent();
  const ids = await insertFinishedJobs(parent.stepId, 3);
  await parent.waitFor(inRange(ids));
  await queryIds("delete from queue_jobs where id = $1", ids[1]);
  expect(await parent.outcomes()).toMatchObject([
    { result: 1 },
    { status: "deleted" },
    { result: 3 },
  ]);
});

test("a parent keeps waiting for an unfinished child job that another parent enqueued first", async () => {
  const parent = await createParent();
  const ids = await insertFinishedJobs(parent.stepId, 2);
  await parent.waitFor({ ...inRange(ids), keys: [null, "shared"] });
  await queryIds(
    "update queue_jobs set status = 'queued', outcome = null, finished_at = null, idempotency_key = 'shared', parent_id = 0 where id = $1",
    ids[1],
  );
  expect(await parent.outcomes()).toBeUndefined();
});

test("reading the results of 10,000 child jobs with consecutive ids takes fewer than 2,000 buffer pages", async () => {
  const parent = await createParent();
  await parent.waitFor(inRange(await insertFinishedJobs(parent.stepId, 10_000)));
  expect(await parent.pagesRead()).toBeLessThan(2_000);
  expect(await parent.storedOutcomes()).toHaveLength(10_000);
});

test("reading the results of 10,000 pruned children takes fewer than ten buffer pages each", async () => {
  const parent = await createParent();
  const keys = Array.from({ length: 10_000 }, () => randomUUID());
  await queryIds(
    `insert into queue_processed_keys (name, idempotency_key, job_id, input_hash, result)
     select 'page', key, 1000000 + n, 'hash', to_jsonb(n) from unnest($1::text[]) with ordinality as given(key, n)`,
    keys,
  );
  await parent.waitFor({ ...listed(keys.map((_, n) => 1_000_001 + n)), keys });
  expect(await parent.pagesRead()).toBeLessThan(100_000);
  expect(await parent.storedOutcomes()).toEqual(
    keys.map((_, n) => ({ id: 1_000_001 + n, status: "done", result: n + 1 })),
  );
});

test("the test kit computes the same jsonb size as PostgreSQL", async () => {
  const result = { list: [1, [2, 3], [], {}, null], text: 'ä, "b": c', nested: { yes: true } };
  const { rows } = await database.pool.query("select octet_length($1::jsonb::text) as bytes", [
    result,
  ]);
  expect(rows).toEqual([{ bytes: jsonbBytes(result) }]);
});

import { afterAll, beforeAll, expect, test } from "vitest";
import { tableNames } from "../../src/db/table-names.js";
import { wakeForgotten } from "../../src/features/steps/wake-sql.js";
import { createDatabase, type TestDatabase } from "../support/database.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

/** The ids of the jobs that a round has made due. */
async function woken(): Promise<string[]> {
  const run = async ({ text, values }: { text: string; values: readonly unknown[] }) =>
    (await database.pool.query(text, [...values])).rows;
  await wakeForgotten({ run }, tableNames(), 0);
  const { rows } = await database.pool.query<{ id: string }>(
    "select id from queue_jobs where available_at <= now() order by id",
  );
  return rows.map(({ id }) => id);
}

test("two jobs that wait for one other are woken when that has ended, and not before", async () => {
  await database.pool.query(`
    insert into queue_jobs (id, queue, name, payload, available_at) overriding system value
    select id, 'default', case id when 3 then 'other' else 'waits' end, '{}', 'infinity'
    from generate_series(1, 3) as id`);
  await database.pool.query(`
    insert into queue_steps (job_id, kind, name, started_at, children)
    select id, 'jobs', 'other', now(), '{"name": "other", "count": 1, "ids": "{3}", "keys": ["shared"]}' from generate_series(1, 2) as id`);
  // Only one step is its parent.
  await database.pool.query(
    "update queue_jobs set idempotency_key = 'shared', parent_id = (select id from queue_steps where job_id = 1) where id = 3",
  );
  expect(await woken()).toEqual([]);
  await database.pool.query(
    "update queue_jobs set status = 'done', outcome = 'done', finished_at = now() where id = 3",
  );
  expect(await woken()).toEqual(["1", "2"]);
});

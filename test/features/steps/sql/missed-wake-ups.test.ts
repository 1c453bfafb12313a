import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { sessionSetupSql } from "../../../../src/db/connections/session.js";
import type { Executor } from "../../../../src/db/executor.js";
import { tableNames } from "../../../../src/db/table-names.js";
import {
  deliverMessages,
  pollParents,
  recoverLostWakeUps,
  wakeParents,
} from "../../../../src/features/steps/sql/wake.js";
import { createDatabase, type TestDatabase } from "../../../support/database.js";
import { countRowsExamined, recordQueryPlans } from "../../../support/query-plans.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

/** Runs one sweep for missed wake-ups, and returns the ids of the jobs that are now due. */
async function sweepAndListDue(): Promise<string[]> {
  const run = async ({ text, values }: { text: string; values: readonly unknown[] }) =>
    (await database.pool.query(text, [...values])).rows;
  await recoverLostWakeUps({ run }, tableNames(), 0);
  const { rows } = await database.pool.query<{ id: string }>(
    "select id from queue_jobs where available_at <= now() order by id",
  );
  return rows.map(({ id }) => id);
}

test("wakes both parents of a shared child, but only after the child has finished", async () => {
  await database.pool.query(`
    insert into queue_jobs (id, queue, name, payload, available_at) overriding system value
    select id, 'default', case id when 3 then 'other' else 'waits' end, '{}', 'infinity'
    from generate_series(1, 3) as id`);
  await database.pool.query(`
    insert into queue_steps (job_id, kind, name, started_at, children)
    select id, 'jobs', 'other', now(), '{"name": "other", "count": 1, "ids": "{3}", "keys": ["shared"]}' from generate_series(1, 2) as id`);
  // The child's `parent_id` points to only one of the two waiting steps.
  await database.pool.query(
    "update queue_jobs set idempotency_key = 'shared', parent_id = (select id from queue_steps where job_id = 1) where id = 3",
  );
  expect(await sweepAndListDue()).toEqual([]);
  await database.pool.query(
    "update queue_jobs set status = 'done', outcome = 'done', finished_at = now() where id = 3",
  );
  expect(await sweepAndListDue()).toEqual(["1", "2"]);
});

test.for<[string, (executor: Executor) => Promise<unknown>]>([
  ["wakeParents", (executor) => wakeParents(executor, tableNames(), [1])],
  ["pollParents", (executor) => pollParents(executor, tableNames(), [1])],
  ["recoverLostWakeUps", (executor) => recoverLostWakeUps(executor, tableNames(), 0)],
  ["deliverMessages", (executor) => deliverMessages(executor, tableNames(), 0)],
])(
  "%s avoids a full scan of tables that have grown since its plan was cached",
  async ([, wake]) => {
    const client = await database.pool.connect();
    onTestFinished(() => client.release(true));
    const executor: Executor = {
      run: async ({ name, text, values }) =>
        (await client.query({ name, text, values: [...values] })).rows,
    };
    const insert = (count: number): string => `
    insert into queue_jobs (queue, name, payload, available_at) select 'default', 'waits', '{}', 'infinity' from generate_series(1, ${count});
    insert into queue_messages (name, key, value, delivered_at) select 'old', 'a', '{}', now() from generate_series(1, ${count});`;
    await database.pool.query(
      `truncate queue_jobs, queue_steps, queue_messages restart identity; ${insert(1)} analyze queue_jobs, queue_messages`,
    );
    await client.query(sessionSetupSql("test", 10_000));
    const nodes = await recordQueryPlans(client);
    await wake(executor);
    await database.pool.query(`${insert(500)}
    insert into queue_steps (job_id, kind, name, started_at, children) values (1, 'jobs', 'a', now(), '{"name": "a", "count": 0, "ids": "{}"}');
    insert into queue_steps (job_id, kind, name, started_at, message, key) values (1, 'message', 'new', now(), 'new', 'a');
    insert into queue_messages (name, key, value) values ('new', 'a', '{}')`);
    await wake(executor);
    const due = await database.pool.query("select id from queue_jobs where available_at <= now()");
    expect(due.rows).toEqual([{ id: "1" }]);
    expect(Math.max(...nodes.map(countRowsExamined))).toBeLessThan(10);
  },
);

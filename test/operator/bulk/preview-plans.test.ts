/** The work of a preview grows in proportion to its jobs, even if they exceed `work_mem`. */
import { afterAll, expect, onTestFinished, test } from "vitest";
import { assembleAdmin } from "../../../src/admin/create-admin.js";
import { readRelatedJobs } from "../../../src/admin/requeue/families.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { type JobChange, planUnseen } from "../../../src/operator/bulk/plan.js";
import { previewPlan } from "../../../src/operator/bulk/preview.js";
import { countKeysInUse } from "../../../src/operator/search/search-jobs.js";
import { queue } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import {
  countRowsExamined,
  type QueryPlanNode,
  recordQueryPlans,
} from "../../support/query-plans.js";

const PARENTS = 300;
const CHILDREN = 3_000;
const { tables } = queue;
const app = { tables, jobs: {} };
const fixture = await openFixture();
afterAll(() => fixture.close());

// The steps have found their children by key, which takes the most lookups.
await fixture.rows(`
  insert into queue_jobs (queue, name, payload, idempotency_key)
  select 'mails', 'mail', '{}', n from generate_series(1, ${CHILDREN}) as n;
  insert into queue_jobs (queue, name, payload, available_at)
  select 'default', 'report', '{}', 'infinity' from generate_series(1, ${PARENTS});
  insert into queue_steps (job_id, kind, name, children)
  select ${CHILDREN + 1} + (id - 1) / ${CHILDREN / PARENTS}, 'jobs', 'mail',
    jsonb_build_object('name', 'mail', 'count', count(*), 'ids', array_agg(id)::text, 'keys', array_agg(idempotency_key))
  from queue_jobs where name = 'mail' group by 1;
  analyze queue_jobs, queue_steps`);
const ids = Array.from({ length: CHILDREN }, (_, index) => index + 1);

/** If the planner makes `= any(…)` a filter, it parses the array for each row. */
const mayParseIdsPerRow = (node: QueryPlanNode): boolean =>
  /ANY \(+'\{[\d,]{100}/.test(JSON.stringify(node));

async function connect() {
  const client = await fixture.pool.connect();
  onTestFinished(() => client.release(true));
  await client.query(
    "set work_mem = '64kB'; set hash_mem_multiplier = 1; set random_page_cost = 1",
  );
  const nodes = await recordQueryPlans(client);
  const db = drizzle({ client });
  return {
    nodes,
    executor: drizzleExecutor(db),
    db,
    tables,
    appQueue: app,
    admin: assembleAdmin(app),
  };
}

const QUEUED = "status = 'queued', outcome = null, finished_at = null";
const FAILED = "status = 'failed', outcome = 'failed', finished_at = now()";

test.for<[JobChange, string, Record<string, number>]>([
  [{ action: "cancel" }, QUEUED, { selected: CHILDREN, woken: PARENTS, with_parents: PARENTS }],
  [{ action: "run-now" }, QUEUED, { selected: CHILDREN }],
  [{ action: "reschedule", options: { delay: { days: 1 } } }, QUEUED, { selected: CHILDREN }],
  [{ action: "requeue", options: {} }, FAILED, { selected: CHILDREN }],
  [{ action: "delete", freeKey: false }, FAILED, { unchanged: CHILDREN }],
])(
  "the preview of %j does not compare each job with all others",
  async ([change, state, counts]) => {
    await fixture.rows(`update queue_jobs set ${state} where name = 'mail'`);
    const { nodes, ...call } = await connect();
    const { rows } = await previewPlan(call, planUnseen(change, ids));
    expect(Object.fromEntries(rows.map((row) => [row.kind, row.ids.length]))).toEqual(counts);
    expect(Math.max(...nodes.map(countRowsExamined))).toBeLessThan(5 * CHILDREN);
    expect(nodes.some(mayParseIdsPerRow)).toBe(false);
  },
);

test("the keys of deleted jobs are looked up one by one", async () => {
  const { nodes, executor } = await connect();
  expect(await countKeysInUse(executor, tables, ids)).toBe(0);
  expect(nodes.some(mayParseIdsPerRow)).toBe(false);
});

test("a requeue does not list the children of unrelated fan-outs", async () => {
  await fixture.rows(`
    update queue_jobs set ${FAILED} where name = 'mail';
    update queue_steps set children = children || (
      select jsonb_build_object('range', array[min(id), max(id)]) from unnest((children ->> 'ids')::int[]) as id
    )`);
  const { nodes, executor } = await connect();
  const jobs = await readRelatedJobs(executor, tables, { ids: [10, 11], fromStart: false });
  expect([...jobs.keys()]).toEqual([10, 11, CHILDREN + 1, CHILDREN + 2]);
  expect(Math.max(...nodes.map(countRowsExamined))).toBeLessThan(CHILDREN);
});

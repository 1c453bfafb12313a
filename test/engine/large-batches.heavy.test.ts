import pg from "pg";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import type { Executor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { renewLeases } from "../../src/engine/lease/renewal-sql.js";
import type { SettleItem } from "../../src/engine/settle/sql.js";
import { createOutcomeWriter } from "../../src/engine/settle/sql.js";
import { FEATURE_SQL } from "../../src/worker/feature-sql.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { countRowsExamined, type QueryPlanNode, recordQueryPlans } from "../support/query-plans.js";

const LEASE_COUNT = 3_000;
const OUTCOME_COUNT = 250;

let database: TestDatabase;
let client: pg.Client;
let ids: number[];
let nodes: QueryPlanNode[];
const tables = tableNames();
const executor: Executor = {
  run: async ({ name, text, values }) =>
    (await client.query({ name, text, values: [...values] })).rows,
};

beforeAll(async () => {
  database = await createDatabase();
  client = new pg.Client({ connectionString: database.url });
  await client.connect();
  // Use the planner settings of a worker's dedicated connections.
  await client.query("set plan_cache_mode = force_generic_plan; set enable_seqscan = off");
  const { rows } = await client.query<{ id: string }>(
    `insert into queue_jobs (queue, name, payload, status, started_at, lease_until, lease_version, attempts)
     select 'default', 'work', '{}', 'running', 'epoch', now() + interval '1 hour', 1, 1 from generate_series(1, $1::int) returning id`,
    [LEASE_COUNT],
  );
  ids = rows.map(({ id }) => Number(id));
  nodes = await recordQueryPlans(client);
});
beforeEach(() => void nodes.splice(0));
afterAll(async () => {
  await client.end();
  await database.drop();
});

/**
 * Asserts that the recorded query plans have a constant cost per row. Parsing a list parameter
 * again for each row would make these tests take 7.6 s and 2.5 s instead of 0.3 s and 0.1 s.
 */
function expectLinearCost(rows: number): void {
  const maxRows = Math.max(...nodes.map(countRowsExamined));
  expect(maxRows).toBeGreaterThanOrEqual(rows);
  expect(maxRows).toBeLessThanOrEqual(2 * LEASE_COUNT);
  const perRowExpressions = nodes
    .filter((node) => countRowsExamined(node) > 1)
    .flatMap((node) => [...(node.Output ?? []), node.Filter ?? "", node["Join Filter"] ?? ""]);
  expect(perRowExpressions.filter((text) => /\$\d+\)::(jsonb?|[\w ]+\[\])/.test(text))).toEqual([]);
}

test("renews 3,000 leases in linear time", async () => {
  const results = await renewLeases(
    executor,
    tables,
    ids.map((id) => ({ id, leaseVersion: 1, claimedUs: 0, leaseMs: 3_600_000 + id })),
  );
  expectLinearCost(LEASE_COUNT);
  expect(results.size).toBe(0);
  // Each job was renewed by its own lease duration.
  const { rows } = await client.query(
    `select count(distinct round(extract(epoch from lease_until) * 1000) - id)::int as starts from queue_jobs`,
  );
  expect(rows).toEqual([{ starts: 1 }]);
});

test("settles 250 failed attempts with stack traces in linear time", async () => {
  const settle = createOutcomeWriter(tables, FEATURE_SQL);
  const stack = "at somewhere (file.ts:1:1)\n".repeat(120);
  const items = ids.slice(0, OUTCOME_COUNT).map(
    (id): SettleItem => ({
      id,
      leaseVersion: 1,
      claimedUs: 0,
      recordsIdempotencyKey: false,
      settlement: {
        kind: "end",
        status: "queued",
        delayMs: 1_000,
        isUncounted: false,
        error: JSON.stringify({ attempt: 1, at: null, name: "Error", message: `of ${id}`, stack }),
        errorLine: `Error: of ${id}`,
      },
    }),
  );
  const { unsettled } = await settle(executor, items);
  expectLinearCost(OUTCOME_COUNT);
  expect(unsettled.size).toBe(0);
  // Each job stores its own error.
  const { rows } = await client.query(
    `select count(*)::int from queue_jobs
     where status = 'queued' and last_error = 'Error: of ' || id and error_history -> 0 ->> 'message' = 'of ' || id`,
  );
  expect(rows).toEqual([{ count: OUTCOME_COUNT }]);
});

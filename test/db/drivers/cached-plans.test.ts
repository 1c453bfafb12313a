import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test, vi } from "vitest";
import { detectDriver } from "../../../src/db/drivers/detect-driver.js";
import { tableNames } from "../../../src/db/table-names.js";
import { WriteTransactionRunner } from "../../../src/db/transactions/write-transaction.js";
import { createCommitGuard, type LeaseCheckResult } from "../../../src/engine/commit/commit-sql.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";

const guard = createCommitGuard(tableNames({}));
let database: TestDatabase;
let pool: pg.Pool;
let nowMs = 0;
let effects = 0;

beforeAll(async () => {
  database = await createDatabase();
  await database.pool.query("create table effects (job_id bigint)");
  await database.pool.query(
    "create function forget() returns void language plpgsql as $$ begin execute 'deallocate all'; end $$",
  );
});
afterAll(() => database.drop());
beforeEach(async () => {
  vi.spyOn(performance, "now").mockImplementation(() => nowMs);
  pool = new pg.Pool({ connectionString: database.url, max: 1, idleTimeoutMillis: 0 });
  await pool.query("truncate queue_jobs, effects");
  effects = 0;
});
afterEach(async () => {
  vi.restoreAllMocks();
  await pool.end();
});

/** Inserts a running job at lease version 1, then commits it as an attempt with `leaseVersion`. */
async function commit(leaseVersion = 1, hasIdempotencyKey = false) {
  const { rows } = await database.pool.query(
    `insert into queue_jobs (queue, name, payload, status, started_at, lease_version, lease_until, idempotency_key)
     values ('default', 'job', '{}', 'running', 'epoch', 1, now() + '1 hour', $1) returning id::int`,
    [hasIdempotencyKey ? crypto.randomUUID() : null],
  );
  const attempt = { id: rows[0].id, leaseVersion, claimedUs: 0, hasIdempotencyKey, result: null };
  const db = drizzle(pool);
  let result: Promise<LeaseCheckResult> | undefined;
  await new WriteTransactionRunner(db, detectDriver("test", db), async () => false)
    .run(
      () => 30_000,
      async (tx, { runBeforeCommit }) => {
        effects += 1;
        await tx.execute(sql`insert into effects values (${attempt.id})` as never);
        result = guard.run(
          { run: async (last) => (await runBeforeCommit?.([last]))?.[0] ?? [] },
          attempt,
        );
        result.catch(() => undefined);
      },
    )
    .catch(async (error: unknown) => {
      // A failed guard fails the transaction too.
      if ((await result) !== "lost") throw error;
    });
  return result;
}

async function commitMany(count: number, hasIdempotencyKey = false) {
  for (let n = 0; n < count; n += 1) await commit(1, hasIdempotencyKey);
}

const count = async (from: string) => (await pool.query(`select from ${from}`)).rowCount;
const preparedUseCounts = async () =>
  (
    await pool.query(
      "select (generic_plans + custom_plans)::int as uses from pg_prepared_statements",
    )
  ).rows.map((row) => row.uses);

test.each([false, true])(
  "repeated job commits on one connection reuse prepared statements (with an idempotency key: %s)",
  async (hasIdempotencyKey) => {
    await commitMany(10, hasIdempotencyKey);
    expect(await count("pg_prepared_statements where generic_plans > 0")).toBe(2);
    expect(await count("queue_jobs where status = 'done'")).toBe(10);
    expect(await count("queue_processed_keys")).toBe(hasIdempotencyKey ? 10 : 0);
  },
);

test("prepared statements remain usable after a commit fails because the job's lease was lost", async () => {
  await commitMany(10);
  expect(await commit(0)).toBe("lost");
  await commit();
  expect(await count("effects")).toBe(11);
  expect(await preparedUseCounts()).toEqual([1, 1]);
});

test("replaces prepared statements after a pause, so their plans reflect the current table size", async () => {
  await commitMany(10);
  nowMs += 3_000;
  await commitMany(2);
  expect(await preparedUseCounts()).toEqual([1, 1]);
});

test("a connection that rarely commits jobs does not use prepared statements", async () => {
  for (let n = 0; n < 3; n += 1, nowMs += 3_000) await commit();
  expect(await preparedUseCounts()).toEqual([]);
});

test("prepares no statements if a mismatched backend PID reveals a connection pooler", async () => {
  const client = await pool.connect();
  Object.assign(client, { processID: 1 });
  client.release();
  await commitMany(4);
  expect(await preparedUseCounts()).toEqual([]);
});

test.each([
  ["discard all", 0, [3, 3]],
  ["deallocate all", 0, [3, 3]],
  // No command tag reveals a DEALLOCATE inside a function, so the session stops preparing.
  ["select forget()", 0, []],
  // After 3 seconds, the statements are prepared again anyway.
  ["deallocate all", 3_000, [2, 2]],
])(
  "each commit callback runs once even if the app dropped prepared statements (%s, %i ms earlier)",
  async (reset, laterMs, expectedUses) => {
    await commitMany(3);
    await pool.query(reset);
    nowMs += laterMs;
    await commitMany(3);
    expect([effects, await count("effects"), await preparedUseCounts()]).toEqual([
      6,
      6,
      expectedUses,
    ]);
  },
);

test("a failure to prepare a statement does not break later commits on the connection", async () => {
  await commit();
  await pool.query("alter table queue_jobs rename locked_by to gone");
  await expect(commit()).rejects.toMatchObject({ cause: { code: "42703" } });
  await pool.query("alter table queue_jobs rename gone to locked_by");
  await commitMany(2);
  expect(await count("queue_jobs where status = 'done'")).toBe(3);
});

test("a prepared statement is reused even if its first execution failed", async () => {
  await commit();
  expect(await commit(0)).toBe("lost");
  await commitMany(2);
  expect(await preparedUseCounts()).toEqual([2, 2]);
});

test("adding a column does not break a cached plan", async () => {
  await commitMany(10);
  await database.pool.query("alter table queue_jobs add column added int");
  await commit();
  expect(await count("queue_jobs where status = 'done'")).toBe(11);
});

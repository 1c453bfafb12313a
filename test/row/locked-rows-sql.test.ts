import type pg from "pg";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import type { Executor, Row } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { claimJobs } from "../../src/engine/claim/loop.js";
import { renewLeases } from "../../src/engine/lease/renewal-sql.js";
import type { Settlement } from "../../src/engine/settle/sql.js";
import { createOutcomeWriter } from "../../src/engine/settle/sql.js";
import { FEATURE_SQL } from "../../src/worker/feature-sql.js";
import { claimRequest } from "../support/claims.js";
import { createDatabase, type TestDatabase } from "../support/database.js";

/** The number of running jobs. Each test locks one of them in an open transaction. */
const JOB_COUNT = 100;
const tables = tableNames();
const settleAll = createOutcomeWriter(tables, FEATURE_SQL);

let database: TestDatabase;
let executor: Executor;
let session: pg.PoolClient;
let lockingSession: pg.PoolClient;
let ids: number[];

beforeAll(async () => {
  database = await createDatabase();
  session = await database.pool.connect();
  // Make a statement that waits for the lock fail, instead of hanging until the test times out.
  await session.query("set lock_timeout = '500ms'");
  executor = {
    run: async ({ text, values }): Promise<readonly Row[]> =>
      (await session.query<Row>(text, [...values])).rows,
  };
  lockingSession = await database.pool.connect();
});

beforeEach(async () => {
  await lockingSession.query("rollback");
  await database.pool.query("truncate queue_jobs");
  const { rows } = await database.pool.query<{ id: string }>(
    `insert into queue_jobs (queue, name, payload, status, started_at, attempts, lease_version, lease_until, locked_by)
       select 'default', 'note', '{}', 'running', 'epoch', 1, 1, statement_timestamp() + interval '1 minute', 'w'
       from generate_series(1, ${JOB_COUNT}) returning id`,
  );
  ids = rows.map(({ id }) => Number(id)).sort((a, b) => a - b);
});

afterAll(async () => {
  session.release(true);
  lockingSession.release(true);
  await database.drop();
});

const lockedJobId = (): number => ids[50] ?? -1;

async function lock(strength: "update" | "no key update" = "update"): Promise<void> {
  await lockingSession.query("begin");
  await lockingSession.query(`select from queue_jobs where id = $1 for ${strength}`, [
    lockedJobId(),
  ]);
}

async function countWhere(condition: string): Promise<number> {
  const { rows } = await database.pool.query<{ count: number }>(
    `select count(*)::int as count from queue_jobs where ${condition}`,
  );
  return rows[0]?.count ?? -1;
}

const settle = (settlement: Settlement) =>
  settleAll(
    executor,
    ids.map((id) => ({
      id,
      leaseVersion: 1,
      claimedUs: 0,
      settlement,
      recordsIdempotencyKey: false,
    })),
  );

const failedSettlement = {
  kind: "end",
  status: "failed",
  delayMs: null,
  isUncounted: false,
  error: null,
  errorLine: "Error: x",
} as const;

describe("batched statements with one locked row", () => {
  test("lease renewal extends every lease except the locked job's, which it reports as busy", async () => {
    await lock();
    const results = await renewLeases(
      executor,
      tables,
      ids.map((id) => ({ id, leaseVersion: 1, claimedUs: 0, leaseMs: 3_600_000 })),
    );
    expect([...results]).toEqual([[lockedJobId(), "busy"]]);
    expect(await countWhere("lease_until > statement_timestamp() + interval '30 minutes'")).toBe(
      99,
    );
  });

  test.each([
    ["completed", { kind: "complete" }, "status = 'done'", 99],
    ["removed", { kind: "remove" }, "true", 1],
    ["marked failed", failedSettlement, "status = 'failed'", 99],
  ] as const)(
    "the 99 unlocked jobs are %s without waiting for the locked job",
    async (_what, settlement, condition, count) => {
      await lock();
      expect([...(await settle(settlement)).unsettled]).toEqual([[lockedJobId(), "busy"]]);
      expect(await countWhere(condition)).toBe(count);
      await lockingSession.query("rollback");
      // A retry settles the remaining job, and reports the other 99 as already settled.
      const again = await settle(settlement);
      expect(again.unsettled.get(lockedJobId())).toBeUndefined();
      expect(again.unsettled.size).toBe(99);
    },
  );

  test("deleting 100 completed jobs skips the locked one instead of waiting for it", async () => {
    await database.pool.query(
      "update queue_jobs set status = 'done', outcome = 'done', finished_at = now(), lease_until = null",
    );
    await lock();
    expect([...(await settle({ kind: "discard" })).unsettled]).toEqual([[lockedJobId(), "busy"]]);
    expect(await countWhere("true")).toBe(1);
  });

  test.each([
    ["a claim", () => ({}), "status = 'queued', lease_until = null"],
    ["a claim by ids", () => ({ ids }), "status = 'queued', lease_until = null"],
    [
      "a scan for expired leases",
      () => ({ scan: { lookbackMs: null, exclusive: false, maxPoisonSuspects: 1 } }),
      "lease_until = statement_timestamp() - interval '1 second'",
    ],
  ])("%s skips a locked job", async (_, kind, state) => {
    await database.pool.query(`update queue_jobs set ${state}`);
    await lock("no key update");
    const request = claimRequest({
      workerId: "other",
      names: ["note"],
      free: JOB_COUNT,
      ...kind(),
    });
    const { jobs } = (await claimJobs(executor, tables, request))();
    expect(jobs).toHaveLength(99);
    expect(jobs.some(({ id }) => id === lockedJobId())).toBe(false);
  });
});

import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { drizzleExecutor, type Executor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { findCancelRequests } from "../../../src/engine/lease/cancel-requests.js";
import { renewLeases } from "../../../src/engine/lease/renewal-sql.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";

let database: TestDatabase;
let executor: Executor;
beforeAll(async () => {
  database = await createDatabase();
  executor = drizzleExecutor(drizzle(database.pool));
});
afterAll(() => database.drop());

const CHANGES = {
  running: "status = 'running'",
  expired: "lease_until = now() - interval '1 second'",
  released: "status = 'queued', lease_until = null",
  reclaimed: "lease_version = 2",
  cancelling: "cancel_requested_at = now()",
  cancelled: "status = 'cancelled', outcome = 'cancelled', finished_at = now(), lease_until = null",
};

/** Inserts a running job, changes its row, and returns the attempt that claimed it. */
async function insertJob(...changes: readonly (keyof typeof CHANGES)[]) {
  const { rows } = await database.pool.query<{ id: string }>(
    `insert into queue_jobs (queue, name, payload, status, started_at, lease_version, lease_until)
     values ('default', 'note', '{}', 'running', 'epoch', 1, now() + interval '1 hour') returning id`,
  );
  const id = Number(rows[0]?.id);
  for (const change of changes)
    await database.pool.query(`update queue_jobs set ${CHANGES[change]} where id = $1`, [id]);
  return { id, leaseVersion: 1, claimedUs: 0 };
}

test.for([
  ["running", false, false, "renewed"],
  ["cancelling", false, false, "cancelled"],
  ["expired", false, false, "lost"],
  ["expired", true, false, "renewed"],
  ["expired", true, true, "busy"],
  ["released", true, false, "lost"],
  ["reclaimed", true, false, "lost"],
] as const)(
  "renewing a job that is %s (strict commit: %s, locked: %s) reports it as %s",
  async ([change, isInStrictCommit, isLocked, expected]) => {
    const lease = { ...(await insertJob(change)), leaseMs: 86_400_000, isInStrictCommit };
    if (isLocked) {
      const session = await database.pool.connect();
      onTestFinished(() => session.release(true));
      await session.query(`begin; select from queue_jobs where id = ${lease.id} for update`);
    }
    const results = await renewLeases(executor, tableNames(), [lease]);
    expect(results.get(lease.id) ?? "renewed").toBe(expected);
    const { rowCount } = await database.pool.query(
      "select from queue_jobs where id = $1 and lease_until > now() + interval '23 hours'",
      [lease.id],
    );
    expect(rowCount).toBe(expected === "lost" || expected === "busy" ? 0 : 1);
  },
);

test("a cancel request reaches only the attempt that is running the job", async () => {
  const requested = await insertJob("cancelling");
  const attempts = [
    requested,
    await insertJob(),
    await insertJob("cancelling", "reclaimed"),
    await insertJob("cancelling", "cancelled"),
  ];
  expect(await findCancelRequests(executor, tableNames(), attempts)).toEqual([requested.id]);
});

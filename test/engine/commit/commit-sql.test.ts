/** Each condition of the guard, and of the statements that decide a commit in doubt. */
import { afterAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { createCommitGuard } from "../../../src/engine/commit/commit-sql.js";
import { createCommitStatusReader } from "../../../src/engine/commit/commit-status.js";
import { openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { leaseJob } from "../attempt/attempt-fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());
// Two jobs of one claim have the same fencing token.
beforeEach(async () => {
  await fixture.rows(`
    delete from queue_steps; delete from queue_processed_keys; delete from queue_jobs;
    insert into queue_jobs (id, queue, name, payload, status, lease_until, lease_version, started_at, idempotency_key) overriding system value
    select id, 'q', 'n', '{}', 'running', now() + interval '1 hour', 1, 'epoch', id from generate_series(1, 2) as id`);
});

const executor = drizzleExecutor(fixture.db);
const attempt = { id: 1, leaseVersion: 1, claimedUs: 0 };
const guard = createCommitGuard(tableNames());
const DONE = "status = 'done', outcome = 'done', finished_at = now(), lease_until = null";
const update = (set: string, id = 1): string => `update queue_jobs set ${set} where id = ${id};`;
const addKey = (expiresAt: string, outcome = "null"): string =>
  `insert into queue_processed_keys (name, idempotency_key, job_id, deleted_job_id, expires_at, deleted_outcome) values ('n', '1', 9, 9, ${expiresAt}, ${outcome})`;
const addStep = (jobId: number, kind: string, name: string): string =>
  `insert into queue_steps (job_id, kind, name, value) values (${jobId}, '${kind}', '${name}', '7')`;

test.for([
  ["leased", "nothing has changed", ""],
  ["lost", "the job was claimed again", update("lease_version = 2")],
  ["lost", "its lease version was reused", update("started_at = now()")],
  ["lost", "its lease has expired", update("lease_until = 'epoch'")],
  ["lost", "it was released", update("status = 'queued', lease_until = null")],
  ["already_processed", "its key is recorded", addKey("'infinity'")],
  ["leased", "that record has expired", addKey("'epoch'")],
  ["leased", "that record is of a failed job", addKey("'infinity'", "'failed'")],
] as const)("the guard returns %s if %s", async ([expected, , change]) => {
  await fixture.rows(change);
  const status = await guard.run(executor, { ...attempt, hasIdempotencyKey: true, result: null });
  const done = await fixture.rows("select id::int from queue_jobs where status = 'done'");
  expect([status, done]).toEqual([expected, expected === "leased" ? [{ id: 1 }] : []]);
});

const progress = { done: 1, run: 1 };
test.for([{}, { result: "3" }, { progress }])("the guard stores %j", async (given) => {
  await guard.run(executor, { ...attempt, hasIdempotencyKey: false, result: null, ...given });
  const rows = await fixture.rows("select result::text, progress from queue_jobs where id = 1");
  expect(rows).toEqual([{ result: null, progress: null, ...given }]);
});

const getStatus = createCommitStatusReader(executor, tableNames(), (error) => {
  throw error;
});
/** With an expired lease, the status is checked only once. */
const expired = leaseJob();
expired.renewLease(-Infinity);
const ended = { executor, backendPid: 0, transactionId: "3", role: "none" };
const ofStep = { attempt, step: { kind: "step", name: "ship" } } as const;

test.for([
  ["the job is done", "committed", "none", update(DONE)],
  ["another job is done", "none", "none", update(DONE, 2)],
  ["another attempt finished", "unknown", "unknown", update(`${DONE}, lease_version = 2`)],
  ["the job is gone", "unknown", "unknown", "delete from queue_jobs where id = 1"],
  ["the step is stored", "none", "committed", addStep(1, "step", "ship")],
  ["another step is stored", "none", "none", addStep(1, "step", "charge")],
  ["the step's error is stored", "none", "none", addStep(1, "error", "ship")],
  ["another job has the step", "none", "none", addStep(2, "step", "ship")],
] as const)("if %s, a commit is %s and a step.commit is %s", async ([, job, step, change]) => {
  await fixture.rows(change);
  const all = [{ attempt }, { attempt }, ofStep];
  expect(await Promise.all(all.map((each) => getStatus(expired, ended, each, true)))).toEqual([
    { status: job, stepValue: null },
    { status: job, stepValue: null },
    { status: step, stepValue: step === "committed" ? "7" : null },
  ]);
});

test("a missing row proves a rollback only once the transaction has ended and the job is unlocked", async () => {
  const client = await fixture.pool.connect();
  onTestFinished(() => client.release(true));
  await client.query("begin");
  const { rows } = await client.query(
    'select pg_backend_pid() as "backendPid", pg_current_xact_id()::text as "transactionId"',
  );
  const open = { ...ended, ...rows[0], executor: drizzleExecutor(drizzle({ client })) };
  const read = async (hasResolved = false): Promise<string> =>
    (await getStatus(expired, open, { attempt }, hasResolved)).status;
  expect(await read()).toBe("unknown");
  // A wrapper that resolves now has joined an enclosing transaction.
  expect(await read(true)).toBe("committed");
  await client.query("rollback; begin; select pg_current_xact_id()");
  expect(await read()).toBe("none");
  await client.query("select from queue_jobs for update");
  expect(await read()).toBe("unknown");
});

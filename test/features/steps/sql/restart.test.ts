import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { drizzleExecutor, type Executor } from "../../../../src/db/executor.js";
import { tableNames } from "../../../../src/db/table-names.js";
import { createOutcomeWriter } from "../../../../src/engine/settle/sql.js";
import { MAX_WAITS_PER_CHECK } from "../../../../src/features/steps/sql/end-waits.js";
import { createStepStatements } from "../../../../src/features/steps/sql/statements.js";
import type { Attempt } from "../../../../src/row/fence.js";
import { FEATURE_SQL } from "../../../../src/worker/feature-sql.js";
import { createDatabase, type TestDatabase } from "../../../support/database.js";

const tables = tableNames();
const settle = createOutcomeWriter(tables, FEATURE_SQL);
const SEND_SQL =
  "insert into queue_messages (name, key, value) values ('mail', $1, to_jsonb($2::text))";

let database: TestDatabase;
let executor: Executor;
let attempt: Attempt;
/** For each wait since the last restart, whether the handler received its message. */
let waits: Record<string, boolean>;

const rows = async (text: string, ...values: unknown[]) =>
  (await database.pool.query(text, values)).rows;

beforeAll(async () => {
  database = await createDatabase();
  executor = drizzleExecutor(drizzle(database.pool));
});
afterAll(() => database.drop());
beforeEach(async () => {
  await rows("delete from queue_jobs; delete from queue_steps; delete from queue_messages");
  await rows("insert into queue_jobs (queue, name, payload) values ('default', 'inbox', '0')");
  await claim();
});

async function claim(): Promise<void> {
  [attempt] = await rows(`
    update queue_jobs set status = 'running', attempts = attempts + 1, lease_version = lease_version + 1,
      lease_until = now() + interval '1 minute', started_at = now()
    returning id::int, lease_version as "leaseVersion", (extract(epoch from started_at) * 1000000)::float8 as "claimedUs"`);
  waits = {};
}

const send = (value: string, key = "ada") => rows(SEND_SQL, key, value);

const statements = () => createStepStatements(executor, tables, false);

/** Opens a wait, and returns its message if one is available. */
async function receive(key = "ada", tenant: string | null = null): Promise<unknown> {
  const nth = Object.keys(waits).length;
  const name = `wait ${nth}`;
  waits[name] = true;
  await statements().write({
    attempt,
    step: {
      kind: "message",
      name,
      position: null,
      message: "mail",
      key,
      tenant,
    },
  });
  return (
    await statements().finishReadyWaits({ attempt, position: 1 + nth * MAX_WAITS_PER_CHECK })
  )?.[0]?.value;
}

async function restart(received = waits, payload = "1", restartingAttempt = attempt) {
  const settlement = { kind: "restart", payload, received } as const;
  const { unsettled } = await settle(executor, [
    { ...restartingAttempt, settlement, recordsIdempotencyKey: false },
  ]);
  return unsettled.get(restartingAttempt.id);
}

async function restartAndClaim(received = waits): Promise<void> {
  expect(await restart(received)).toBeUndefined();
  await claim();
}

const readStartStep = async () => (await rows("select * from queue_steps where kind = 'start'"))[0];
const readConsumedEntry = async () => (await readStartStep()).value.taken['["mail", "ada"]'];

/**
 * Restarts until the list of consumed message ids is compacted to `count` entries. Any open
 * transaction on the server delays compaction.
 */
const restartUntilCompacted = (count: number) =>
  expect
    .poll(() => restartAndClaim().then(async () => (await readConsumedEntry()).ids.length), {
      timeout: 30_000,
    })
    .toBe(count);

test("a restart replaces the payload and clears the steps atomically, and is idempotent", async () => {
  await statements().write({ attempt, step: { kind: "step", name: "done", position: 1 } });
  await receive();
  expect(await restart({}, '{"round":2}')).toBeUndefined();
  const snapshot = () =>
    rows("select to_jsonb(job) as job, step.* from queue_jobs job, queue_steps step");
  const after = await snapshot();
  expect(after).toMatchObject([
    { kind: "start", job: { status: "queued", attempts: 0, payload: { round: 2 } } },
  ]);

  expect(await restart({}, '{"round":2}')).toBe("settled");
  expect(
    await statements().write({ attempt, step: { kind: "step", name: "late", position: 2 } }),
  ).toBeUndefined();
  expect(await snapshot()).toEqual(after);
});

test("an attempt that lost its lease cannot restart the job", async () => {
  const stale = attempt;
  await claim();
  await receive();
  expect(await restart({}, "1", stale)).toBe("lost");
  expect(await rows("select payload, kind from queue_jobs, queue_steps")).toEqual([
    { payload: 0, kind: "message" },
  ]);
});

test("a pending cancel overrides a restart, and the job keeps its steps, payload and attempts", async () => {
  await receive();
  await rows("update queue_jobs set cancel_requested_at = now()");
  expect(await restart()).toBe("cancelled");
  expect(await rows("select status, payload, attempts, kind from queue_jobs, queue_steps")).toEqual(
    [{ status: "cancelled", payload: 0, attempts: 1, kind: "message" }],
  );
});

test("step.restart redelivers a message that was assigned to a step.waitFor but never reached the handler", async () => {
  for (const value of ["a", "b", "c"]) await send(value);
  expect([await receive(), await receive(), await receive()]).toEqual(["a", "b", "c"]);
  await restartAndClaim({ ...waits, "wait 1": false });
  await restartUntilCompacted(1);
  expect([await receive(), await receive()]).toEqual(["b", undefined]);
});

test("step.restart redelivers only the messages that the handler has not acted on", async () => {
  await send("a");
  expect([await receive(), await receive()]).toEqual(["a", undefined]);
  await send("b");
  await claim();
  expect(await statements().finishReadyWaits({ attempt, position: 10_000 })).toMatchObject([
    { value: "b" },
  ]);
  await statements().write({ attempt, step: { kind: "step", name: "last", position: 20_000 } });
  await restartAndClaim({});
  expect([await receive(), await receive()]).toEqual(["b", undefined]);
});

test("a job receives a message once even if the sender commits only after several step.restart calls", async () => {
  const slowSender = await database.pool.connect();
  try {
    await slowSender.query("begin");
    await slowSender.query(SEND_SQL, ["ada", "late"]);
    for (const value of ["a", "b", "c"]) {
      await send(value);
      expect(await receive()).toBe(value);
      await restartAndClaim();
    }
    await slowSender.query("commit");
  } finally {
    slowSender.release();
  }
  await restartAndClaim();
  expect(await receive()).toBe("late");
  await restartUntilCompacted(0);
  expect(await receive()).toBeUndefined();
});

test("step.restart compacts the stored ids of received messages even if the ids have gaps", async () => {
  await rows(
    "insert into queue_messages (name, key, value, sent_at) values ('mail', 'ada', '0', now() - interval '1 day')",
  );
  for (const value of ["a", "b", "c"]) {
    await send("other", "ben");
    await rows("select nextval('queue_messages_id_seq')");
    await send(value);
    expect(await receive()).toBe(value);
  }
  await send("d");
  await restartUntilCompacted(0);
  expect([await receive(), await receive("ben")]).toEqual(["d", "other"]);
});

test("step.restart compacts the stored ids of received messages even if another tenant has an unread one", async () => {
  await rows(`insert into queue_messages (name, key, value, tenant)
    values ('mail', 'ada', '1', 'beta'), ('mail', 'ada', '2', 'acme')`);
  expect(await receive("ada", "acme")).toBe(2);
  const countIdsAfterRestart = async (): Promise<number> => {
    await restartAndClaim();
    expect(await receive("ada", "acme")).toBeUndefined();
    return (await readConsumedEntry()).ids.length;
  };
  await expect.poll(countIdsAfterRestart).toBe(0);
});

test("step.restart still compacts the stored ids of received messages after a database restore", async () => {
  await send("a");
  await receive();
  await restartAndClaim();
  await rows(`update queue_steps set value = jsonb_set(value, '{mark,xid}', '"999999999999"')`);
  await restartUntilCompacted(0);
  expect(await receive()).toBeUndefined();
});

test("step.restart drops pruned messages from the job's record of messages it has received", async () => {
  await send("a");
  await send("b", "ben");
  await receive();
  await receive("ben");
  await restartAndClaim();
  await rows("delete from queue_messages where key = 'ada'");
  await restartAndClaim();
  expect(Object.keys((await readStartStep()).value.taken)).toEqual(['["mail", "ben"]']);
});

test("a job requeued with `fromStart` ignores messages sent before the requeue, even after step.restart", async () => {
  await send("before");
  await rows(
    "insert into queue_steps (job_id, kind, name, ended_at) values ($1, 'start', 'anew', now())",
    attempt.id,
  );
  await send("after");
  await restartAndClaim();
  expect(await receive()).toBe("after");
});

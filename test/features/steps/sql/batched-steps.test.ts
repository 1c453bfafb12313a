import pg from "pg";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { sessionSetupSql } from "../../../../src/db/connections/session.js";
import type { Executor } from "../../../../src/db/executor.js";
import { tableNames } from "../../../../src/db/table-names.js";
import { createStepStatements } from "../../../../src/features/steps/sql/statements.js";
import type { NewStep, WrittenStep } from "../../../../src/features/steps/sql/write.js";
import type { Attempt } from "../../../../src/row/fence.js";
import { createDatabase, type TestDatabase } from "../../../support/database.js";
import { countRowsExamined, recordQueryPlans } from "../../../support/query-plans.js";

let database: TestDatabase;
let client: pg.Client;
/** The number of jobs in the result of each statement sent so far. */
let batchSizes: number[];
const executor: Executor = {
  async run({ name, text, values }) {
    const { rows } = await client.query({ name, text, values: [...values] });
    batchSizes.push(new Set(rows.map(({ nth }) => nth)).size);
    return rows;
  },
};
const { write, load, change, finishReadyWaits } = createStepStatements(
  executor,
  tableNames(),
  false,
);

beforeAll(async () => {
  database = await createDatabase();
  client = new pg.Client({ connectionString: database.url });
  await client.connect();
  await client.query(sessionSetupSql("test", 10_000));
});
beforeEach(() => void (batchSizes = []));
afterAll(async () => {
  await client.end();
  await database.drop();
});

const rows = async (text: string, ...values: unknown[]) =>
  (await database.pool.query(text, values)).rows;

/** Inserts running jobs that are in their second attempt. */
async function insertRunningJobs(count: number): Promise<Attempt[]> {
  const jobs = await rows(
    `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, lease_until, started_at)
     select 'default', 'flow', '{}', 'running', 2, 2, now() + interval '1 hour', 'epoch' from generate_series(1, $1::int)
     returning id::int`,
    count,
  );
  return jobs.map(({ id }) => ({ id, leaseVersion: 2, claimedUs: 0 }));
}

const step = (value: unknown): NewStep => ({
  kind: "step",
  name: "a",
  position: 1,
  value: JSON.stringify(value),
});
const SLEEP_STEP: NewStep = { kind: "sleep", name: "nap", position: null, dueInMs: 0 };
const ERROR = {
  kind: "error" as const,
  name: "1 a",
  position: 1,
  value: {},
  isFinal: false,
  startedAgoMs: 0,
  endedAgoMs: 0,
};

/** Every statement that writes steps. Each expects a job with an open sleep named "nap". */
const WRITERS = {
  write: (attempt: Attempt) => write({ attempt, step: step(1) }),
  change: (attempt: Attempt) =>
    change({
      attempt,
      errors: [ERROR],
      discarded: [],
      raced: [{ ...SLEEP_STEP, isLost: true, racesLost: 1 }],
    }),
  finishReadyWaits: (attempt: Attempt) => finishReadyWaits({ attempt, position: 1 }),
};

async function insertSleepingJobs(count: number): Promise<Attempt[]> {
  const attempts = await insertRunningJobs(count);
  await rows(
    "insert into queue_steps (job_id, kind, name, due_at) select unnest($1::bigint[]), 'sleep', 'nap', now()",
    attempts.map(({ id }) => id),
  );
  return attempts;
}

/** Returns, for each job, whether anything was written for it. */
async function areWritten(attempts: readonly Attempt[]): Promise<boolean[]> {
  const found = await rows(
    `select attempts = 1 or exists (select from queue_steps where job_id = job.id and ended_at is not null) as is_written
     from queue_jobs as job where id = any($1) order by id`,
    attempts.map(({ id }) => id),
  );
  return found.map((row) => row.is_written);
}

test.for(Object.entries(WRITERS))(
  "%s: a batched step statement writes only for attempts whose lease is still valid",
  async ([, send]) => {
    const attempts = await insertSleepingJobs(4);
    const [valid, reclaimed, restored, expired] = attempts as [Attempt, Attempt, Attempt, Attempt];
    await rows("update queue_jobs set lease_until = now() where id = $1", expired.id);
    const withStaleLease = (attempt: Attempt): Attempt => ({ ...attempt, leaseVersion: 1 });
    const requests = [
      withStaleLease(valid),
      valid,
      withStaleLease(reclaimed),
      { ...restored, claimedUs: 1 },
      expired,
    ];
    const results = await Promise.all(requests.map(async (attempt) => send(attempt)));
    expect(results.map((result) => result !== undefined)).toEqual([
      false,
      true,
      false,
      false,
      false,
    ]);
    expect(batchSizes).toEqual([5]);
    expect(await areWritten(attempts)).toEqual([true, false, false, false]);
  },
);

test.for(Object.entries(WRITERS))(
  "%s: a locked job does not block the rest of the batch",
  async ([, send]) => {
    const [locked, other] = (await insertSleepingJobs(2)) as [Attempt, Attempt];
    const locker = await database.pool.connect();
    await locker.query(`begin; select from queue_jobs where id = ${locked.id} for update`);
    const blockedWrite = send(locked);
    await send(other);
    // The first statement returned a row for both jobs, so it skipped the lock instead of timing
    // out.
    expect(batchSizes[0]).toBe(2);
    expect(await areWritten([locked, other])).toEqual([false, true]);
    await locker.query("commit");
    locker.release();
    await blockedWrite;
    expect(await areWritten([locked, other])).toEqual([true, true]);
  },
);

test("a step value that PostgreSQL rejects does not affect other jobs' steps in the same batched write", async () => {
  const values = ['a "b" \\ {c,d}', "\0", { b: 1, a: null }, null, "NULL"];
  const attempts = await insertRunningJobs(values.length);
  const written = await Promise.all(
    attempts.map((attempt, at) =>
      write({ attempt, step: step(values[at]) }).then(
        (row) => JSON.parse((row as WrittenStep).value ?? ""),
        (error: pg.DatabaseError) => error.code,
      ),
    ),
  );
  expect(written).toEqual(values.with(1, "22P05"));
  const loaded = await Promise.all(attempts.map((attempt) => load({ attempt })));
  expect(loaded.map((steps) => steps?.ended.map(({ value }) => value))).toEqual(
    values.map((value, at) => (at === 1 ? [] : [value])),
  );
});

test("large step results are written and read in several batches, limited by their uncompressed size", async () => {
  const attempts = await insertRunningJobs(5);
  await Promise.all(attempts.map((attempt) => write({ attempt, step: step("x".repeat(400_000)) })));
  expect(batchSizes.splice(0)).toEqual([2, 2, 1]);
  const loaded = await Promise.all(attempts.map((attempt) => load({ attempt })));
  expect(batchSizes).toEqual([3, 2]);
  expect(loaded.map((steps) => steps?.ended.length)).toEqual([1, 1, 1, 1, 1]);
});

test("child results are read in several statements if the parent jobs have too many children for one", async () => {
  const attempts = await insertRunningJobs(3);
  await rows(
    `insert into queue_steps (job_id, kind, name, children)
     select unnest($1::bigint[]), 'jobs', 'page',
       jsonb_build_object('name', 'page', 'count', 300, 'ids', array(select generate_series(-300, -1))::text)`,
    attempts.map(({ id }) => id),
  );
  const ended = await Promise.all(
    attempts.map((attempt) => finishReadyWaits({ attempt, position: 1 })),
  );
  expect(batchSizes).toEqual([2, 1]);
  expect(ended.map((waits) => waits?.length)).toEqual([1, 1, 1]);
});

test("step statements scan a bounded number of rows per job, even with a plan cached for tiny tables", async () => {
  const count = 200;
  const sends = [
    ...Object.values(WRITERS).toReversed(),
    (attempt: Attempt) => write({ attempt, step: { ...step(1), name: "b" }, hasOpenWaits: true }),
    (attempt: Attempt) => load({ attempt }),
  ];
  for (const attempt of await insertSleepingJobs(1)) for (const send of sends) await send(attempt);
  await insertSleepingJobs(10 * count);
  const attempts = await insertSleepingJobs(count);
  const nodes = await recordQueryPlans(client);
  for (const send of sends) {
    await Promise.all(attempts.map(async (attempt) => send(attempt)));
    const maxRows = Math.max(...nodes.splice(0).map(countRowsExamined));
    expect(maxRows).toBeGreaterThanOrEqual(count);
    expect(maxRows).toBeLessThanOrEqual(5 * count);
  }
});

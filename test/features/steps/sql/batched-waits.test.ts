import pg from "pg";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { sessionSetupSql } from "../../../../src/db/connections/session.js";
import type { Executor } from "../../../../src/db/executor.js";
import { ROW_LOCKED } from "../../../../src/db/statements/batcher.js";
import { tableNames } from "../../../../src/db/table-names.js";
import { findDeadlockedSteps } from "../../../../src/features/steps/sql/deadlocks.js";
import { finishReadyWaits } from "../../../../src/features/steps/sql/end-waits.js";
import { loadSteps } from "../../../../src/features/steps/sql/load.js";
import { enqueueChildren } from "../../../../src/features/steps/sql/new-children.js";
import { deliverMessages, wakeParents } from "../../../../src/features/steps/sql/wake.js";
import {
  type StepWrite,
  type WrittenStep,
  writeSteps,
} from "../../../../src/features/steps/sql/write.js";
import type { Attempt } from "../../../../src/row/fence.js";
import type { NewJob } from "../../../../src/row/insert.js";
import { createDatabase, type TestDatabase } from "../../../support/database.js";
import {
  countRowsExamined,
  type QueryPlanNode,
  recordQueryPlans,
} from "../../../support/query-plans.js";
import { PLAIN_JOB } from "../../../support/statement-shapes.js";

const tables = tableNames();
let database: TestDatabase;
let client: pg.Client;
let nodes: QueryPlanNode[];
const executor: Executor = {
  run: async ({ name, text, values }) =>
    (await client.query({ name, text, values: [...values] })).rows,
};

beforeAll(async () => {
  database = await createDatabase();
  client = new pg.Client({ connectionString: database.url });
  await client.connect();
  await client.query(sessionSetupSql("test", 10_000));
  nodes = await recordQueryPlans(client);
});
afterAll(async () => {
  await client.end();
  await database.drop();
});

const rows = async (text: string, ...values: unknown[]) =>
  (await database.pool.query(text, values)).rows;

/** Inserts running jobs that are in their second attempt. */
async function insertRunningJobs(count: number): Promise<[Attempt, Attempt, ...Attempt[]]> {
  const jobs = await rows(
    `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, lease_until, started_at)
     select 'default', 'flow', '{}', 'running', 2, 2, now() + interval '1 hour', 'epoch' from generate_series(1, $1::int)
     returning id::int`,
    count,
  );
  return jobs.map(({ id }) => ({ id, leaseVersion: 2, claimedUs: 0 })) as never;
}

const withChildren = (attempt: Attempt, children: readonly NewJob[] = [PLAIN_JOB]): StepWrite => ({
  attempt,
  step: { kind: "jobs", name: "notes", position: null, children },
});

const enqueue = async (writes: readonly StepWrite[]) =>
  (await enqueueChildren(executor, tables, writes)) as readonly WrittenStep[];

/** Returns the largest number of rows that any query plan node examined during `send`. */
async function maxRowsScanned(send: () => Promise<unknown>): Promise<number> {
  nodes.length = 0;
  await send();
  return Math.max(...nodes.map(countRowsExamined));
}

// This test must run first, so that the query plans are cached while the tables are empty.
test("queries for waiting steps avoid full scans, even with a plan cached while the tables were tiny", async () => {
  const measureWaitCycle = async (count: number): Promise<Record<string, number>> => {
    const attempts = await insertRunningJobs(count);
    const requests = attempts.map((attempt) => ({ attempt, position: 1 }));
    let steps: number[] = [];
    const enqueued = await maxRowsScanned(async () => {
      steps = (await enqueue(attempts.map((attempt) => withChildren(attempt)))).map(({ id }) => id);
    });
    const waits = attempts.map((attempt): StepWrite => {
      const key = `${attempt.id}`;
      return { attempt, step: { kind: "message", name: "go", position: null, message: "go", key } };
    });
    await writeSteps(executor, tables, waits);
    const deadlocks = await maxRowsScanned(() => findDeadlockedSteps(executor, tables, requests));
    await rows(
      `with sent as (insert into queue_messages (name, key, value) select 'go', unnest($1::text[]), '1')
       update queue_jobs set status = 'done', outcome = 'done', finished_at = now() where parent_id = any($2)`,
      attempts.map(({ id }) => id),
      steps,
    );
    return {
      enqueued,
      deadlocks,
      delivered: await maxRowsScanned(() => deliverMessages(executor, tables, 0)),
      woken: await maxRowsScanned(() => wakeParents(executor, tables, steps)),
      loaded: await maxRowsScanned(() => loadSteps(executor, tables, requests)),
      ended: await maxRowsScanned(() => finishReadyWaits(executor, tables, requests, false)),
    };
  };
  await measureWaitCycle(1);
  await insertRunningJobs(2_000);
  const count = 200;
  const rowCounts = Object.entries(await measureWaitCycle(count));
  expect(rowCounts.filter(([, maxRows]) => maxRows < count || maxRows > 5 * count)).toEqual([]);
});

test("with 900 stored steps, neither loading them nor writing another reads unnecessary rows", async () => {
  const [attempt] = await insertRunningJobs(1);
  const wait = { kind: "message", name: "go", position: null, message: "go", key: "k" } as const;
  await writeSteps(executor, tables, [{ attempt, step: wait }]);
  await rows(
    `with sent as (insert into queue_messages (name, key, value) values ('go', 'k', '1'))
     insert into queue_steps (job_id, kind, name, position, ended_at) select $1, 'step', n, n, now() from generate_series(1, 900) as n`,
    attempt.id,
  );
  const step = { kind: "step", name: "next", position: 901 } as const;
  expect(
    await maxRowsScanned(() =>
      writeSteps(executor, tables, [{ attempt, step, hasOpenWaits: true }]),
    ),
  ).toBeLessThan(10);
  expect(await maxRowsScanned(() => loadSteps(executor, tables, [{ attempt }]))).toBe(902);
  expect(Math.max(...nodes.map((node) => node["Actual Loops"]))).toBe(1);
});

describe("the statement that enqueues children", () => {
  const getChildren = (step: WrittenStep | undefined) =>
    rows("select id::int, payload from queue_jobs where parent_id = $1 order by id", step?.id);
  const notes = (...payloads: unknown[]): NewJob[] =>
    payloads.map((payload) => ({ ...PLAIN_JOB, payload: JSON.stringify(payload) }));

  test("inserts each step's children in order, and is idempotent", async () => {
    const [a, b] = await insertRunningJobs(2);
    const needsEscaping = { text: 'a "b" \\ {c,d}' };
    const writes = [withChildren(a, notes(3, needsEscaping, null)), withChildren(b, notes("b"))];
    const written = await enqueue(writes);
    expect(await enqueue(writes)).toEqual(written);
    const ids = written.flatMap(({ childIds = [] }) => childIds);
    expect([...(await getChildren(written[0])), ...(await getChildren(written[1]))]).toEqual(
      [3, needsEscaping, null, "b"].map((payload, at) => ({ id: ids[at], payload })),
    );
    const [{ children }] = await rows("select children from queue_steps where job_id = $1", a.id);
    expect(children).toEqual({
      name: "note",
      count: 3,
      ids: `{${ids.slice(0, 3).join()}}`,
      range: [ids[0], ids[2]],
    });
  });

  test("writes nothing for a parent that has lost its lease, is locked or is cancelled", async () => {
    const [valid, reclaimed, locked, cancelled] = await insertRunningJobs(4);
    await rows("update queue_jobs set cancel_requested_at = now() where id = $1", cancelled?.id);
    const locker = await database.pool.connect();
    await locker.query(`begin; select from queue_jobs where id = ${locked?.id} for update`);
    const requests = [{ ...reclaimed, leaseVersion: 1 }, locked, cancelled, valid] as Attempt[];
    const results = await enqueue(requests.map((attempt) => withChildren(attempt)));
    await locker.query("commit");
    locker.release();
    expect(results.slice(0, 3)).toEqual([undefined, ROW_LOCKED, "cancelled"]);
    expect(
      await rows(
        `select name, attempts, (select count(*)::int from queue_steps where job_id = job.id) as steps
         from queue_jobs as job where id >= $1 order by id`,
        valid.id,
      ),
    ).toEqual([
      { name: "flow", attempts: 1, steps: 1 },
      ...Array.from({ length: 3 }, () => ({ name: "flow", attempts: 2, steps: 0 })),
      { name: "note", attempts: 0, steps: 0 },
    ]);
  });
});

test("checking several jobs for deadlock in one query returns the deadlocked steps per job", async () => {
  const attempts = await insertRunningJobs(3);
  const [a, b, c] = attempts.map(({ id }) => id);
  for (const [id, awaited] of [
    [a, b],
    [b, a],
    [c, a],
  ])
    await rows(
      "insert into queue_steps (job_id, kind, name, children) values ($1, 'jobs', $2, $3)",
      id,
      `of ${id}`,
      { name: "flow", count: 1, ids: `{${awaited}}` },
    );
  const requests = attempts.map((attempt) => ({ attempt }));
  expect(await findDeadlockedSteps(executor, tables, requests)).toEqual([
    [`of ${a}`],
    [`of ${b}`],
    [],
  ]);
});

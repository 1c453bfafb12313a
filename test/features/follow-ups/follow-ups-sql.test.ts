import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import type { Executor, Row } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import type { SettleItem, WriteOutcomes } from "../../../src/engine/settle/sql.js";
import { createOutcomeWriter } from "../../../src/engine/settle/sql.js";
import { readFollowUps } from "../../../src/features/follow-ups/sql.js";
import type { NewJob } from "../../../src/row/insert.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";

let database: TestDatabase;
const settle = async (...args: Parameters<WriteOutcomes>) => {
  const { unsettled, rows } = await createOutcomeWriter(tableNames(), FEATURE_SQL)(...args);
  return { unsettled, followUps: readFollowUps(rows) };
};
const executor: Executor = {
  run: async ({ text, values }) => (await database.pool.query<Row>(text, [...values])).rows,
};
const rows = async (text: string): Promise<Row[]> => (await database.pool.query<Row>(text)).rows;

beforeAll(async () => {
  database = await createDatabase();
});
beforeEach(async () => {
  await rows("truncate queue_jobs, queue_processed_keys restart identity");
  await rows(
    `insert into queue_jobs (queue, name, payload, status, started_at, lease_until, lease_version, attempts)
     select 'default', 'work', '{}', 'running', 'epoch', now() + interval '1 hour', 1, 1 from generate_series(1, 4)`,
  );
});
afterAll(() => database.drop());

const settlementDefaults = { delayMs: null, isUncounted: false, error: null, errorLine: null };
const followUp = (overrides: Partial<NewJob> = {}): NewJob => ({
  name: "follow",
  queue: "failures",
  priority: 2,
  maxAttempts: 3,
  runAt: null,
  delayMs: 0,
  idempotencyKey: null,
  orderingKey: null,
  holdsKey: null,
  sequenceNumber: null,
  isPerKey: false,
  limitKey: null,
  maxDelayMs: null,
  cancelsRunning: null,
  keepKeyMs: null,
  matchesAnyInput: false,
  startWithinMs: null,
  finishWithinMs: null,
  tags: null,
  payload: '{"id": 12345678901234567890, "text": "$1 {jobs} \\"\'"}',
  input: null,
  context: null,
  traceContext: null,
  ...overrides,
});
const settleItem = (
  id: number,
  status: "failed" | "queued",
  overrides: Partial<NewJob> = {},
): SettleItem => ({
  id,
  leaseVersion: 1,
  claimedUs: 0,
  settlement: { kind: "end", status, ...settlementDefaults },
  recordsIdempotencyKey: false,
  followUp: followUp(overrides),
});
const send = (items: readonly SettleItem[]) => settle(executor, items);
const COUNT_FOLLOW_UPS_SQL = "select count(*)::int as jobs from queue_jobs where name = 'follow'";

test("recording a job's failure twice enqueues its whenFailed job only once", async () => {
  const items = [settleItem(1, "failed"), settleItem(2, "failed", { orderingKey: "a" })];
  const { followUps } = await send(items);
  expect(followUps).toMatchObject([
    { name: "follow", queue: "failures", orderingKey: null, created: true },
    { orderingKey: "a" },
  ]);
  const again = await send(items);
  expect(again.followUps).toEqual([]);
  expect([...again.unsettled.values()]).toEqual(["settled", "settled"]);
  expect(await rows(COUNT_FOLLOW_UPS_SQL)).toEqual([{ jobs: 2 }]);
  const [stored] = await rows(
    `select queue, priority, max_attempts, blockers, payload::text from queue_jobs where name = 'follow' order by blockers`,
  );
  expect(stored).toEqual({
    queue: "failures",
    priority: 2,
    max_attempts: 3,
    blockers: 0,
    payload: '{"id": 12345678901234567890, "text": "$1 {jobs} \\"\'"}',
  });
});

test("enqueues no whenFailed job for a job that is retried, cancelled or leased by another worker", async () => {
  await rows("update queue_jobs set cancel_requested_at = now() where id = 2");
  await rows("update queue_jobs set lease_version = 2 where id = 3");
  const { followUps } = await send([
    settleItem(1, "queued"),
    settleItem(2, "failed"),
    settleItem(3, "failed"),
    settleItem(4, "failed"),
  ]);
  expect(followUps).toHaveLength(1);
  expect(await rows(COUNT_FOLLOW_UPS_SQL)).toEqual([{ jobs: 1 }]);
});

test("deduplicates whenFailed jobs by idempotency key, including keys that are already processed", async () => {
  await rows(
    "insert into queue_processed_keys (name, idempotency_key, job_id) values ('follow', 'old', 77)",
  );
  const { followUps, unsettled } = await send([
    settleItem(1, "failed", { idempotencyKey: "new" }),
    settleItem(2, "failed", { idempotencyKey: "new" }),
    settleItem(3, "failed", { idempotencyKey: "old" }),
  ]);
  expect(unsettled.size).toBe(0);
  expect(followUps).toEqual([
    { id: expect.any(Number), name: "follow", queue: "failures", orderingKey: null, created: true },
    { id: 77, name: "follow", queue: "failures", orderingKey: null, created: false },
  ]);
  expect(await rows(COUNT_FOLLOW_UPS_SQL)).toEqual([{ jobs: 1 }]);
});

test("several failures produce one debounced whenFailed job, with the last payload", async () => {
  const latest = (id: number) =>
    settleItem(id, "failed", {
      orderingKey: "a",
      delayMs: 60_000,
      maxDelayMs: 120_000,
      payload: `${id}`,
    });
  const stored = () => rows("select id::int, payload from queue_jobs where name = 'follow'");
  const { followUps } = await send([latest(1), latest(2)]);
  const id = followUps[0]?.id;
  expect(await stored()).toEqual([{ id, payload: 2 }]);
  expect((await send([latest(3), latest(4)])).followUps).toMatchObject([{ id, created: false }]);
  expect(await stored()).toEqual([{ id, payload: 4 }]);
});

test("whenFailed jobs with the same ordering key keep the order of their failed jobs, even if debounced", async () => {
  const debounced = { orderingKey: "a", maxDelayMs: 0 };
  await send([
    settleItem(1, "failed", { ...debounced, name: "z", payload: "1" }),
    settleItem(2, "failed", { orderingKey: "a", idempotencyKey: "y", payload: "2" }),
    settleItem(3, "failed", { orderingKey: "a", idempotencyKey: "x", payload: "3" }),
    settleItem(4, "failed", { ...debounced, name: "z", payload: "4" }),
  ]);
  const stored = await rows("select payload from queue_jobs where name <> 'work' order by id");
  expect(stored.map(({ payload }) => payload)).toEqual([1, 2, 3, 4]);
});

test("recording a job's failure throws if the id of its whenFailed job is already taken", async () => {
  await rows("select setval('queue_jobs_id_seq', 1)");
  await expect(send([settleItem(1, "failed")])).rejects.toMatchObject({ code: "23505" });
});

test("parses the whenFailed jobs once, however many columns they fill", async () => {
  let plan = "";
  const explaining: Executor = {
    async run({ text, values }) {
      const result = await database.pool.query(`explain (verbose) ${text}`, [...values]);
      plan = result.rows.map((row) => row["QUERY PLAN"]).join("\n");
      return [];
    },
  };
  await settle(explaining, [settleItem(1, "failed", { payload: '"a marker"' })]);
  expect(plan.match(/a marker/g)).toHaveLength(1);
});

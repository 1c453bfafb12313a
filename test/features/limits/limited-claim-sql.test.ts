import type pg from "pg";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import type { Row, Statement } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { claimJobs } from "../../../src/engine/claim/loop.js";
import type { ClaimRequest } from "../../../src/engine/claim/request.js";
import type { ClaimLimit } from "../../../src/features/limits/claim-limit.js";
import { confirmStarts, withConfirmedStarts } from "../../../src/features/limits/confirm-sql.js";
import { type ClaimsFixture, openClaimsFixture } from "../../engine/claim/fixture.js";
import { claimRequest } from "../../support/claims.js";
import type { TestDatabase } from "../../support/database.js";
import { waitUntil } from "../../support/wait-until.js";

let database: TestDatabase;
let claim: (limit: Partial<ClaimLimit>, change?: Partial<ClaimRequest>) => Promise<Result>;
type Result = Awaited<ReturnType<ClaimsFixture["claim"]>>;

beforeAll(async () => {
  const fixture = await openClaimsFixture();
  database = fixture.database;
  claim = (limit, change) =>
    fixture.claim({
      limit: { queue: "default", running: null, starts: null, perMs: null, ...limit },
      ...change,
    });
});
afterAll(() => database.drop());
beforeEach(async () => {
  await database.pool.query("truncate queue_jobs, queue_limits");
  await database.pool.query("insert into queue_limits (queue) values ('default')");
});

const executor = {
  run: async ({ text, values }: Statement) =>
    (await database.pool.query<Row>(text, [...values])).rows,
};

/**
 * Confirms a claim's job starts for the rate limit, as a worker does after calling the handlers.
 */
const confirm = ({ nowUs }: Result, unused = 0): Promise<boolean> =>
  confirmStarts(executor, tableNames(), "default", [{ claimedAtUs: nowUs, unused }]);

const storedStarts = async (): Promise<readonly { readonly at: number }[]> =>
  (await database.pool.query("select jsonb_array_elements(starts) as at from queue_limits")).rows;

/** Claims as a second worker on `client`, with a limit of one running job. */
async function claimOn(
  client: pg.PoolClient,
  change: Partial<ClaimRequest> = {},
  keyLimit: Partial<ClaimLimit> = {},
): Promise<Result | undefined> {
  const clientExecutor = {
    run: async ({ text, values }: Statement) => (await client.query<Row>(text, [...values])).rows,
  };
  const limit = { queue: "default", running: 1, starts: null, perMs: null, ...keyLimit };
  const request = claimRequest({ workerId: "worker-2", limit, ...change });
  return (await claimJobs(clientExecutor, tableNames(), request))();
}

const run = (text: string) => database.pool.query(text);

/** Inserts jobs that have been due for a minute. */
const seed = (count: number) =>
  run(`insert into queue_jobs (queue, name, payload, available_at)
    select 'default', 'report', '{}', statement_timestamp() - interval '1 minute' from generate_series(1, ${count})`);

/** Makes the matching leases expire `seconds` ago. */
const expireLeases = (where: string, seconds = 5) =>
  run(`update queue_jobs set lease_until = statement_timestamp() - interval '${seconds} seconds'
    where status = 'running' and ${where}`);

const fullScan = { lookbackMs: null, exclusive: false, maxPoisonSuspects: 1 };
const hourly = (starts: number) => ({ starts, perMs: 3_600_000 });

describe.each([
  ["a plain claim", undefined],
  ["a scan", fullScan],
])("%s", (_, scan) => {
  test("claims up to the running limit, and no more until a job finishes", async () => {
    await seed(10);
    const first = await claim({ running: 3 }, { scan });
    expect(first.jobs).toHaveLength(3);
    expect(first.limit).toMatchObject({ capacity: 3, isFull: true, isBusy: false, waitUs: null });
    expect(await claim({ running: 3 }, { scan })).toMatchObject({
      jobs: [],
      limit: { capacity: 0 },
    });
    await run("delete from queue_jobs where id = (select min(id) from queue_jobs)");
    expect((await claim({ running: 3 }, { scan })).jobs).toHaveLength(1);
  });

  test("claims up to the rate limit, and returns the wait until the next allowed start", async () => {
    await seed(10);
    const first = await claim(hourly(4), { scan, free: 3 });
    expect(first.jobs).toHaveLength(3);
    expect(first.limit).toMatchObject({ capacity: 3, waitUs: null });
    await confirm(first);
    const at = (await storedStarts())[0]?.at ?? 0;
    const second = await claim(hourly(4), { scan });
    expect(second.jobs).toHaveLength(1);
    // The wait ends when the oldest start drops out of the rate window.
    expect(second.limit?.waitUs).toBe(3_600_000_000 - (second.nowUs - at));
    expect((await claim(hourly(4), { scan })).limit).toMatchObject({ capacity: 0, isFull: false });
    await run("update queue_limits set starts = starts - 0");
    expect((await claim(hourly(4), { scan })).jobs).toHaveLength(1);
  });

  test("claims no more than the running limit, the rate limit and the free slots allow", async () => {
    await seed(10);
    expect((await claim({ running: 9, ...hourly(2) }, { scan })).jobs).toHaveLength(2);
    expect((await claim({ running: 5 }, { scan })).jobs).toHaveLength(3);
    expect((await claim({}, { scan, free: 4 })).jobs).toHaveLength(4);
  });
});

test("a claimed job counts against the rate limit until the worker confirms its start or that times out", async () => {
  await seed(10);
  const brief = { starts: 2, perMs: 1 };
  const first = await claim(brief);
  await run(
    "update queue_limits set pending_starts = (select jsonb_object_agg(key, 9e15::bigint) from jsonb_each(pending_starts)); select pg_sleep(0.002)",
  );
  expect((await claim(brief)).limit).toMatchObject({ capacity: 0, waitUs: 1_000 });
  await confirm(first);
  await run("select pg_sleep(0.002)");
  expect((await claim(brief)).jobs).toHaveLength(2);
  // Simulate a dead worker: its unconfirmed starts time out.
  await run(
    "update queue_limits set pending_starts = (select jsonb_object_agg(key, key::bigint + 1) from jsonb_each(pending_starts)); select pg_sleep(0.002)",
  );
  expect((await claim(brief)).jobs).toHaveLength(2);
});

test("confirming twice that a job started does not change its recorded start time", async () => {
  await seed(1);
  const first = await claim(hourly(2));
  await confirm(first);
  const confirmed = await storedStarts();
  expect(confirmed[0]?.at).toBeGreaterThan(first.nowUs);
  await confirm(first);
  expect(await storedStarts()).toEqual(confirmed);
});

test("claimed jobs that never ran are refunded to the rate limit only once", async () => {
  await seed(10);
  await claim(hourly(5), { free: 2 });
  const second = await claim(hourly(5));
  await confirm(second, 2);
  await confirm(second, 2);
  expect(await storedStarts()).toHaveLength(3);
  expect((await claim(hourly(5))).jobs).toHaveLength(2);
});

test("unused rate limit capacity is refunded only by a claim that takes a job", async () => {
  await seed(3);
  const first = await claim(hourly(3));
  const limit = { queue: "default", running: null, ...hourly(3) };
  const request = withConfirmedStarts(claimRequest({ limit }), [
    { claimedAtUs: first.nowUs, unused: 1 },
  ]);
  const send = async (): Promise<Result> => (await claimJobs(executor, tableNames(), request))();
  expect(await send()).toMatchObject({ jobs: [], limit: { capacity: 1 } });
  expect(await storedStarts()).toEqual(first.jobs.map(() => ({ at: first.nowUs })));
  await seed(5);
  const { jobs, nowUs } = await send();
  expect(jobs).toHaveLength(1);
  expect(await storedStarts()).toEqual([{ at: nowUs - 1 }, { at: nowUs - 1 }, { at: nowUs }]);
  const { rows } = await run("select jsonb_object_keys(pending_starts) as at from queue_limits");
  expect(rows).toEqual([{ at: `${nowUs}` }]);
  // Resending the confirmation removes no further start.
  expect((await send()).limit).toMatchObject({ capacity: 0 });
});

test("a claim with only a rate limit or only a running limit preserves the other limit's state", async () => {
  await seed(10);
  expect((await claim({ running: 3 })).jobs).toHaveLength(3);
  expect((await claim(hourly(2))).jobs).toHaveLength(2);
  expect((await claim({ running: 3 })).jobs).toEqual([]);
  expect((await claim({ running: 4 })).jobs).toHaveLength(1);
  expect((await claim(hourly(2))).jobs).toEqual([]);
});

test("setting the server's clock back does not extend the rate window", async () => {
  await seed(2);
  await claim({ starts: 1, perMs: 1_000 });
  await run(
    "update queue_limits set starts = jsonb_build_array((starts ->> 0)::bigint + 3600000000)",
  );
  expect((await claim({ starts: 1, perMs: 1_000 })).jobs).toHaveLength(1);
});

test("prefetched jobs count against the concurrency limit", async () => {
  await seed(2);
  await run("update queue_jobs set attempts = 1 where id = (select min(id) from queue_jobs)");
  const prefetching = { free: 0, prefetch: 2 };
  expect((await claim({ running: 2 }, prefetching)).jobs).toMatchObject([{ attempts: 1 }]);
  expect(await claim({ running: 1 }, prefetching)).toMatchObject({
    jobs: [],
    limit: { capacity: 0 },
  });
  expect((await claim({ running: 2 })).jobs).toMatchObject([{ attempts: 2 }]);
});

test("an expired lease stops counting against the limit, even if the job is not recovered", async () => {
  await seed(5);
  await claim({ running: 2 });
  await expireLeases("true");
  // A plain claim does not recover expired leases, so it takes two new jobs.
  expect((await claim({ running: 2 })).jobs).toHaveLength(2);
  expect((await claim({ running: 2 }, { scan: fullScan })).jobs).toEqual([]);
});

test("a recovered job counts against both the running limit and the rate limit", async () => {
  await seed(3);
  await claim({ running: 2 });
  await expireLeases("true");
  const { jobs } = await claim({ running: 2, ...hourly(10) }, { scan: fullScan });
  expect(jobs).toMatchObject([{ isRecovered: true }, { isRecovered: true }]);
  const { rows } = await run("select jsonb_array_length(starts) as starts from queue_limits");
  expect(rows).toEqual([{ starts: 2 }]);
  expect((await claim({ running: 2 }, { scan: fullScan })).jobs).toEqual([]);
});

test("a job whose lease expired repeatedly counts against the concurrency limit", async () => {
  await seed(2);
  await claim({ running: 1 });
  await run(`update queue_jobs set status = 'running', attempts = 1, expired_leases = 2,
    lease_until = statement_timestamp() - interval '5 seconds' where status = 'queued'`);
  const cursor = { atUs: Date.now() * 1_000, id: 0 };
  const scan = { scan: fullScan, queueCursors: [{ queue: "default", priority: 5, cursor }] };
  expect((await claim({ running: 1 }, scan)).jobs).toEqual([]);
  expect((await claim({ running: 2 }, scan)).jobs).toMatchObject([{ expiredLeases: 3 }]);
});

test("a job whose lease just expired still counts against the running limit, as a renewal may be in flight", async () => {
  await seed(2);
  await claim({ running: 1 });
  await expireLeases("true", 0);
  expect((await claim({ running: 1 }, { scan: fullScan })).jobs).toEqual([]);
});

test("a queue's first claim creates its queue_limits row, and the second claims jobs", async () => {
  await run("truncate queue_limits");
  await seed(2);
  expect(await claim({ running: 1 })).toMatchObject({ jobs: [], limit: { isBusy: true } });
  expect((await claim({ running: 1 })).jobs).toHaveLength(1);
});

describe("concurrent claims", () => {
  test("returns without waiting and reports the conflict if another claim has locked the queue's limit row", async () => {
    await seed(2);
    const other = await database.pool.connect();
    await other.query("begin");
    await other.query("select from queue_limits for no key update");
    expect(await claim({ running: 1 })).toMatchObject({ jobs: [], limit: { isBusy: true } });
    await other.query("rollback");
    other.release();
    expect((await claim({ running: 1 })).jobs).toHaveLength(1);
  });

  test.for([
    ["a plain claim", undefined, {}],
    ["a scan", fullScan, {}],
    ["a per-key claim", fullScan, { perKey: 1 }],
  ] as const)(
    "%s that finds the limit row locked does not make the next claim skip the oldest job",
    async ([, scan, keyLimit], { onTestFinished }) => {
      await seed(2);
      if ("perKey" in keyLimit)
        await run("update queue_jobs set fair_key = 'a', line_checked_at = statement_timestamp()");
      const { rows } = await run("select min(id)::int as id from queue_jobs");
      const [holder, loser] = [await database.pool.connect(), await database.pool.connect()];
      onTestFinished(() => {
        for (const client of [holder, loser]) client.release(true);
      });
      await holder.query("begin; select from queue_limits for no key update");
      // The transaction keeps the claim's locks, as if its statement were still running.
      await loser.query("begin");
      const change = { scan, peeksPastLimit: true };
      expect(await claimOn(loser, change, keyLimit)).toMatchObject({ limit: { isBusy: true } });
      await holder.query("rollback");
      expect((await claim({ running: 1, ...keyLimit }, change)).jobs).toMatchObject(rows);
    },
  );

  test("claims nothing if the limit row changed after the claim's snapshot", async () => {
    await seed(2);
    // The policy pauses the claim after it takes its snapshot and before it locks the limit row.
    await run(`create role late_claimer; grant all on all tables in schema public to late_claimer;
      create function is_open() returns boolean language plpgsql as
        'begin perform pg_advisory_xact_lock_shared(77); return true; end';
      alter table queue_limits enable row level security;
      create policy late on queue_limits to late_claimer using (is_open())`);
    const gate = await database.pool.connect();
    const late = await database.pool.connect();
    await gate.query("select pg_advisory_lock(77)");
    await late.query("set role late_claimer");
    const pendingClaim = claimOn(late);
    await waitUntil("the claim waits for the advisory lock", async () => {
      const { rows } = await run(
        "select from pg_stat_activity where datname = current_database() and wait_event = 'advisory'",
      );
      return rows.length === 1;
    });
    expect((await claim({ running: 1 })).jobs).toHaveLength(1);
    await gate.query("select pg_advisory_unlock(77)");
    const second = await pendingClaim;
    await late.query("reset role");
    for (const client of [gate, late]) client.release();
    await run("drop owned by late_claimer; drop role late_claimer");
    expect(second).toMatchObject({ jobs: [], limit: { isBusy: true } });
  });
});

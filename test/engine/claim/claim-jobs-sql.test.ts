import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { tableNames } from "../../../src/db/table-names.js";
import { createScanCursors } from "../../../src/engine/claim/scan-cursors.js";
import type { TestDatabase } from "../../support/database.js";
import { type ClaimsFixture, openClaimsFixture } from "./fixture.js";

let database: TestDatabase;
let claim: ClaimsFixture["claim"];

beforeAll(async () => {
  ({ database, claim } = await openClaimsFixture());
});
afterAll(() => database.drop());
beforeEach(() => database.pool.query("truncate queue_jobs"));

/** Inserts jobs that have been due for `ageSeconds`. */
async function seedJobs(
  count: number,
  ageSeconds: number,
  columns = "",
  values = "",
): Promise<void> {
  await database.pool.query(
    `insert into queue_jobs (queue, name, payload, available_at ${columns})
     select 'default', 'report', '{}', statement_timestamp() - $1 * interval '1 second' ${values}
     from generate_series(1, $2)`,
    [ageSeconds, count],
  );
}

/** Returns the sort positions (due time and id) of the matching jobs, in claim order. */
async function readPositions(where: string): Promise<{ atUs: number; id: number }[]> {
  const { rows } = await database.pool.query<{ at: string; id: string }>(
    `select round(extract(epoch from available_at) * 1000000)::bigint as at, id from queue_jobs ${where}
     order by available_at, id`,
  );
  return rows.map(({ at, id }) => ({ atUs: Number(at), id: Number(id) }));
}

const fullScan = { lookbackMs: null, exclusive: false, maxPoisonSuspects: 1 };
const nearScan = { lookbackMs: 10_000, exclusive: false, maxPoisonSuspects: 1 };
const EXPIRED_LEASE_SQL = [
  ", status, attempts, lease_until, lease_version, locked_by",
  ", 'running', 1, statement_timestamp() - interval '1 second', 1, 'worker-0'",
] as const;

async function allIds(): Promise<number[]> {
  return (await readPositions("")).map(({ id }) => id);
}

describe.each([
  ["a claim", async () => ({})],
  ["a claim of all jobs by their ids", async () => ({ ids: await allIds() })],
])("%s", (_, getOverrides) => {
  test("starts an attempt, increments the lease version and takes a lease", async () => {
    await seedJobs(1, 5);
    const { jobs } = await claim(await getOverrides());
    expect(jobs).toMatchObject([{ attempts: 1, leaseVersion: 1, isRecovered: false }]);
    const { rows } = await database.pool.query(
      `select status, attempts, locked_by, lease_until > statement_timestamp() + interval '29 seconds' as is_held
       from queue_jobs`,
    );
    expect(rows).toEqual([
      { status: "running", attempts: 1, locked_by: "worker-1", is_held: true },
    ]);
  });

  test("claims neither jobs that are not yet due nor jobs in paused queues", async () => {
    await seedJobs(1, -60);
    await database.pool.query(
      "insert into queue_controls (queue, paused_at) values ('held', now()) on conflict do nothing",
    );
    await seedJobs(2, 5);
    await database.pool.query(
      "update queue_jobs set queue = 'held' where id = (select max(id) from queue_jobs)",
    );
    const queueCursors = createScanCursors(["held", "default"]).nextPairs();
    const { jobs } = await claim({ ...(await getOverrides()), queueCursors });
    expect(jobs).toMatchObject([{ queue: "default" }]);
  });

  test("skips a paused job name, and asks for no other claim", async () => {
    await seedJobs(2, 5);
    const { pool } = database;
    await pool.query("insert into queue_controls (queue, paused_job) values ('any', 'report')");
    onTestFinished(async () => void (await pool.query("delete from queue_controls")));
    expect(await claim(await getOverrides())).toMatchObject({ jobs: [], needsAnotherClaim: false });
  });

  test("skips job names that the worker does not handle", async () => {
    await seedJobs(3, 5);
    expect((await claim({ ...(await getOverrides()), names: ["other"] })).jobs).toEqual([]);
    expect((await claim({ ...(await getOverrides()), names: ["report"] })).jobs).toHaveLength(3);
  });

  test("uses the lease duration configured for the job name", async () => {
    await seedJobs(1, 5);
    await claim({ ...(await getOverrides()), leaseMsByName: { report: 3_600_000 } });
    const { rows } = await database.pool.query(
      "select lease_until > statement_timestamp() + interval '59 minutes' as is_long from queue_jobs",
    );
    expect(rows).toEqual([{ is_long: true }]);
  });

  test("does not claim a running job whose lease has expired", async () => {
    await seedJobs(1, 5, ...EXPIRED_LEASE_SQL);
    expect((await claim(await getOverrides())).jobs).toEqual([]);
  });

  test.each([
    ["has no attempts left", ", attempts, max_attempts", ", 2, 2"],
    ["may be crashing workers", ", expired_leases", ", 2"],
    ["is blocked", ", blockers", ", 1"],
    ["has finished", ", status, outcome, finished_at", ", 'done', 'done', now()"],
  ])("does not claim a job that %s", async (_, columns, values) => {
    await seedJobs(1, 5, columns, values);
    expect((await claim(await getOverrides())).jobs).toEqual([]);
  });

  test("returns jobs ordered by priority, then due time", async () => {
    await seedJobs(2, 5, ", priority", ", 7");
    await seedJobs(2, 1);
    await seedJobs(2, 50);
    const { jobs } = await claim(await getOverrides());
    expect(jobs.map(({ priority }) => priority)).toEqual([5, 5, 5, 5, 7, 7]);
    const ages = jobs.map(({ position }) => position.atUs);
    expect(ages.slice(0, 4)).toEqual(ages.slice(0, 4).toSorted((a, b) => a - b));
  });
});

describe("a claim by ids", () => {
  test("claims only the requested jobs, wherever in the index the previous claim stopped", async () => {
    await seedJobs(3, 5);
    const [, id = 0] = await allIds();
    const cursor = (await readPositions("")).at(-1) ?? null;
    const { jobs } = await claim({
      ids: [id],
      queueCursors: [{ queue: "default", priority: 5, cursor }],
    });
    expect(jobs.map((job) => job.id)).toEqual([id]);
  });

  test("skips a queue that the worker does not serve", async () => {
    await seedJobs(1, 5);
    const queueCursors = createScanCursors(["other"]).nextPairs();
    expect((await claim({ ids: await allIds(), queueCursors })).jobs).toEqual([]);
  });

  test("claims retries and single-attempt jobs too", async () => {
    await seedJobs(1, 5, ", attempts", ", 1");
    await seedJobs(1, 5, ", max_attempts", ", 1");
    expect((await claim({ ids: await allIds() })).jobs).toHaveLength(2);
  });
});

describe("a claim of queued jobs only", () => {
  test("claims the oldest jobs first, up to the worker's capacity", async () => {
    await seedJobs(5, 5);
    await seedJobs(5, 50);
    const { jobs } = await claim({ free: 5 });
    const ids = jobs.map((job) => job.id).toSorted((a, b) => a - b);
    const { rows } = await database.pool.query<{ id: string }>(
      "select id from queue_jobs order by available_at, id limit 5",
    );
    expect(ids).toEqual(rows.map((row) => Number(row.id)));
  });

  test("skips jobs at or before the index position from which it resumes", async () => {
    await seedJobs(3, 5);
    const cursor = (await readPositions(""))[1] ?? null;
    const { jobs } = await claim({ queueCursors: [{ queue: "default", priority: 5, cursor }] });
    expect(jobs).toHaveLength(1);
  });

  test("does not prefetch retries or single-attempt jobs", async () => {
    await seedJobs(4, 50, ", attempts", ", 1");
    await seedJobs(4, 40, ", max_attempts", ", 1");
    await seedJobs(4, 30);
    const { jobs } = await claim({ free: 2, prefetch: 10 });
    expect(jobs.filter((job) => job.attempts === 2)).toHaveLength(2);
    expect(jobs.filter((job) => job.maxAttempts === 1)).toHaveLength(0);
    expect(jobs.filter((job) => job.attempts === 1 && job.maxAttempts > 1)).toHaveLength(4);
  });

  test("reports the first overdue job that was skipped for lack of a free slot", async () => {
    await seedJobs(3, 50, ", attempts", ", 1");
    await seedJobs(4, 40);
    const { jobs, passedOver } = await claim({ free: 1, prefetch: 10 });
    expect(jobs).toHaveLength(5);
    const [second] = await readPositions("where lease_until is null");
    expect(passedOver).toEqual({ position: second, priority: 5, needsScan: false });
    expect((await claim({ free: 2, prefetch: 10 })).passedOver).toBeUndefined();
  });

  test("does not report a job that got no free slot if it has only just become due", async () => {
    await seedJobs(3, 0, ", attempts", ", 1");
    expect((await claim({ prefetch: 10, free: 0 })).passedOver).toBeUndefined();
  });

  test("reports a due job that got no slot only if it is asked to read one extra row", async () => {
    await seedJobs(3, 50, ", attempts", ", 1");
    expect((await claim({ free: 1 })).passedOver).toBeUndefined();
    const { jobs, passedOver } = await claim({ free: 1, peeksPastLimit: true });
    expect([jobs.length, passedOver?.needsScan]).toEqual([1, false]);
  });

  test("reports that it hit its row limit even if none of the rows read could be claimed", async () => {
    await seedJobs(3, 50, ", attempts", ", 1");
    expect(await claim({ free: 0, prefetch: 3 })).toMatchObject({ jobs: [], isFull: true });
    expect(await claim({ free: 4 })).toMatchObject({ isFull: false });
  });

  test("skips a delayed job and returns its due time", async () => {
    await seedJobs(1, -60);
    const result = await claim({ hasBacklog: false });
    expect(result.jobs).toEqual([]);
    const dueInMs = ((result.nextDueUs ?? 0) - result.nowUs) / 1_000;
    expect(dueInMs).toBeGreaterThan(50_000);
    expect(dueInMs).toBeLessThanOrEqual(60_000);
  });

  test("on a busy queue, looks up the next due time only if it finds fewer jobs than requested", async () => {
    await seedJobs(2, 5);
    await seedJobs(1, -60);
    expect((await claim({ free: 1, hasBacklog: true })).nextDueUs).toBeNull();
    const { jobs, nextDueUs } = await claim({ free: 2, hasBacklog: true });
    expect(jobs).toHaveLength(1);
    expect(nextDueUs).not.toBeNull();
  });
});

describe("a claim that also scans for expired leases and missed jobs", () => {
  test.each([
    { workerId: "worker-0", isTracked: true, recovered: 0 },
    { workerId: "worker-0", isTracked: false, recovered: 1 },
    { workerId: "worker-1", isTracked: true, recovered: 1 },
  ])(
    "leaves an expired lease only to an owner that still tracks it: %j",
    async ({ workerId, isTracked, recovered }) => {
      await seedJobs(1, 5, ...EXPIRED_LEASE_SQL);
      const ids = isTracked ? await allIds() : [];
      const { jobs } = await claim({ scan: fullScan, workerId, leasedIds: () => ids });
      expect(jobs).toHaveLength(recovered);
    },
  );

  test("fails a queued job that has no attempts left, instead of starting it", async () => {
    await seedJobs(1, 5, ", attempts, max_attempts", ", 2, 2");
    await claim({ scan: fullScan });
    const { rows } = await database.pool.query("select status, attempts from queue_jobs");
    expect(rows).toEqual([{ status: "failed", attempts: 2 }]);
  });

  test("recovers a job with an expired lease and records LEASE_EXPIRED", async () => {
    await seedJobs(1, 5, ...EXPIRED_LEASE_SQL);
    const { jobs, hasScanned } = await claim({ scan: fullScan });
    expect(hasScanned).toBe(true);
    expect(jobs).toMatchObject([
      { attempts: 2, leaseVersion: 2, expiredLeases: 1, isRecovered: true },
    ]);
    const { rows } = await database.pool.query(
      "select error_history->0->>'code' as code, error_history->0->>'attempt' as attempt from queue_jobs",
    );
    expect(rows).toEqual([{ code: "LEASE_EXPIRED", attempt: "1" }]);
  });

  test("fails a job whose lease expired on its last attempt", async () => {
    await seedJobs(1, 5, `${EXPIRED_LEASE_SQL[0]}, max_attempts`, `${EXPIRED_LEASE_SQL[1]}, 1`);
    const { jobs, ended } = await claim({ scan: fullScan });
    expect(jobs).toEqual([]);
    expect(ended).toHaveLength(1);
    const { rows } = await database.pool.query(
      "select status, outcome, attempts, lease_until, finished_at is not null as is_over from queue_jobs",
    );
    expect(rows).toEqual([
      { status: "failed", outcome: "failed", attempts: 1, lease_until: null, is_over: true },
    ]);
  });

  test("cancels a job with an expired lease and a pending cancel request", async () => {
    await seedJobs(
      1,
      5,
      `${EXPIRED_LEASE_SQL[0]}, cancel_requested_at`,
      `${EXPIRED_LEASE_SQL[1]}, statement_timestamp()`,
    );
    const { jobs, ended } = await claim({ free: 0, prefetch: 1, scan: fullScan });
    expect([jobs, ended]).toMatchObject([[], [{ outcome: "cancelled", leaseVersion: 2 }]]);
    const { rows } = await database.pool.query(
      "select status, outcome, attempts, lease_until, finished_at is not null as is_over from queue_jobs",
    );
    expect(rows).toEqual([
      { status: "cancelled", outcome: "cancelled", attempts: 1, lease_until: null, is_over: true },
    ]);
  });

  test("skips a job with a valid lease, even on its last attempt", async () => {
    const validLeaseValues = EXPIRED_LEASE_SQL[1].replace(
      "- interval '1 second'",
      "+ interval '1 minute'",
    );
    await seedJobs(1, 5, `${EXPIRED_LEASE_SQL[0]}, max_attempts`, `${validLeaseValues}, 1`);
    const { jobs, ended } = await claim({ scan: fullScan });
    expect([jobs, ended]).toEqual([[], []]);
  });

  test("claims only one job at a time among those whose leases have expired repeatedly", async () => {
    await seedJobs(5, 5, `${EXPIRED_LEASE_SQL[0]}, expired_leases`, `${EXPIRED_LEASE_SQL[1]}, 1`);
    await seedJobs(3, 5, ...EXPIRED_LEASE_SQL);
    // Move the scan cursors past the jobs. Searching for suspected poison jobs after the cursor
    // would mean reading the whole backlog for each.
    const cursor = { atUs: Date.now() * 1_000, id: 0 };
    const queueCursors = createScanCursors(["default"])
      .nextPairs()
      .map((pair) => ({ ...pair, cursor }));
    const { jobs } = await claim({ queueCursors, scan: fullScan });
    expect(jobs.filter((job) => job.expiredLeases === 2)).toHaveLength(1);
    expect(jobs.filter((job) => job.expiredLeases === 1)).toHaveLength(3);
    const again = await claim({ queueCursors, scan: { ...fullScan, maxPoisonSuspects: 0 } });
    expect(again.jobs).toEqual([]);
  });

  test("skips a job suspected of crashing workers and low on attempts while the worker runs another suspect", async () => {
    await seedJobs(
      1,
      50,
      `${EXPIRED_LEASE_SQL[0]}, expired_leases, max_attempts`,
      `${EXPIRED_LEASE_SQL[1]}, 1, 2`,
    );
    await seedJobs(
      1,
      5,
      `${EXPIRED_LEASE_SQL[0]}, expired_leases, max_attempts`,
      `${EXPIRED_LEASE_SQL[1]}, 1, 3`,
    );
    const cursor = { atUs: Date.now() * 1_000, id: 0 };
    const queueCursors = createScanCursors(["default"])
      .nextPairs()
      .map((pair) => ({ ...pair, cursor }));
    const skipIsolatedRequest = { queueCursors, scan: { ...fullScan, hasRunningSuspect: true } };
    expect((await claim(skipIsolatedRequest)).jobs).toMatchObject([{ maxAttempts: 3 }]);
    expect((await claim(skipIsolatedRequest)).jobs).toEqual([]);
    expect((await claim({ queueCursors, scan: fullScan })).jobs).toMatchObject([
      { maxAttempts: 2 },
    ]);
  });

  test("counts a job whose lease expired repeatedly toward the maximum number of jobs to claim", async () => {
    await seedJobs(1, 50, `${EXPIRED_LEASE_SQL[0]}, expired_leases`, `${EXPIRED_LEASE_SQL[1]}, 1`);
    await seedJobs(9, 40);
    const cursor = { atUs: Date.now() * 1_000, id: 0 };
    const queueCursors = createScanCursors(["default"])
      .nextPairs()
      .map((pair) => ({ ...pair, cursor }));
    const { jobs } = await claim({ queueCursors, free: 1, prefetch: 4, scan: fullScan });
    expect(jobs.filter((job) => job.expiredLeases === 2)).toHaveLength(1);
    expect(jobs).toHaveLength(5);
  });

  test("reports that a job suspected of crashing workers needs a free slot, instead of prefetching it", async () => {
    await seedJobs(1, 50, `${EXPIRED_LEASE_SQL[0]}, expired_leases`, `${EXPIRED_LEASE_SQL[1]}, 1`);
    await seedJobs(3, 40);
    const cursor = { atUs: Date.now() * 1_000, id: 0 };
    const queueCursors = createScanCursors(["default"])
      .nextPairs()
      .map((pair) => ({ ...pair, cursor }));
    const { jobs, passedOver } = await claim({
      queueCursors,
      free: 0,
      prefetch: 5,
      scan: fullScan,
    });
    expect(jobs.map((job) => job.expiredLeases)).toEqual([0, 0, 0]);
    const [first] = await readPositions("where lease_until < statement_timestamp()");
    expect(passedOver).toEqual({ position: first, priority: 5, needsScan: true });
  });

  test.each([
    ["claims a suspect on its queue's turn, although another queue has a backlog", 5, 2],
    ["leaves that suspect behind a more urgent backlog", 4, 0],
  ])("%s", async (_, priority, expiredLeases) => {
    await seedJobs(1, 50, `${EXPIRED_LEASE_SQL[0]}, expired_leases`, `${EXPIRED_LEASE_SQL[1]}, 1`);
    await seedJobs(5, 40, ", priority", `, ${priority}`);
    await database.pool.query("update queue_jobs set queue = 'busy' where status = 'queued'");
    const queueCursors = createScanCursors(["default", "busy"]).pairs();
    const { jobs } = await claim({ queueCursors, free: 1, scan: fullScan });
    expect(jobs).toMatchObject([{ expiredLeases }]);
  });

  test("recovers only one expired lease per free slot, and reports the oldest remaining one", async () => {
    await seedJobs(3, 50, ...EXPIRED_LEASE_SQL);
    await seedJobs(4, 40);
    await seedJobs(1, 45, ", attempts", ", 1");
    const cursor = { atUs: (Date.now() - 47_000) * 1_000, id: 0 };
    const queueCursors = createScanCursors(["default"])
      .nextPairs()
      .map((pair) => ({ ...pair, cursor }));
    const { jobs, passedOver } = await claim({
      queueCursors,
      free: 1,
      prefetch: 10,
      scan: fullScan,
    });
    expect(jobs.filter((job) => job.isRecovered)).toHaveLength(1);
    const [first] = await readPositions("where lease_until < statement_timestamp()");
    expect(passedOver).toEqual({ position: first, priority: 5, needsScan: true });
  });

  test("reclaims one queue's expired leases before it claims the waiting jobs of another queue", async () => {
    await seedJobs(9, 40);
    await database.pool.query("update queue_jobs set queue = 'other'");
    await seedJobs(2, 50, ...EXPIRED_LEASE_SQL);
    const cursor = { atUs: (Date.now() - 45_000) * 1_000, id: 0 };
    const queueCursors = ["other", "default"].map((queue) => ({ queue, priority: 5, cursor }));
    const { jobs, passedOver } = await claim({
      queueCursors,
      free: 1,
      prefetch: 2,
      scan: fullScan,
    });
    expect(jobs.map(({ queue }) => queue).sort()).toEqual(["default", "other"]);
    expect(passedOver?.needsScan).toBe(true);
  });

  test("reclaims expired leases in a queue that it has not read yet before taking another queue's waiting jobs", async () => {
    await seedJobs(9, 40);
    await database.pool.query("update queue_jobs set queue = 'other'");
    await seedJobs(2, 50, ...EXPIRED_LEASE_SQL);
    const cursor = { atUs: (Date.now() - 45_000) * 1_000, id: 0 };
    const queueCursors = [
      { queue: "other", priority: 5, cursor },
      { queue: "default", priority: 5, cursor: null },
    ];
    const { jobs, passedOver } = await claim({ queueCursors, free: 2, scan: fullScan });
    expect(jobs.map(({ queue }) => queue)).toEqual(["default", "default"]);
    expect(passedOver).toBeUndefined();
  });

  test("reports that another scan is needed if expired leases outnumber the free slots", async () => {
    await seedJobs(2, 50, ...EXPIRED_LEASE_SQL);
    await seedJobs(2, 40);
    const { jobs, passedOver } = await claim({ free: 1, prefetch: 3, scan: fullScan });
    expect(jobs.filter((job) => job.isRecovered)).toHaveLength(1);
    expect(passedOver?.needsScan).toBe(true);
  });

  test("fails expired jobs that have no attempts left, even without a free slot", async () => {
    await seedJobs(3, 50, `${EXPIRED_LEASE_SQL[0]}, max_attempts`, `${EXPIRED_LEASE_SQL[1]}, 1`);
    const result = await claim({ free: 0, prefetch: 10, scan: fullScan });
    expect(result.ended).toHaveLength(3);
    expect(result.passedOver).toBeUndefined();
  });

  test("finds late-committed jobs that a claim resuming from its saved index position misses", async () => {
    await seedJobs(3, 5);
    const cursor = { atUs: Date.now() * 1_000, id: 0 };
    const queueCursors = createScanCursors(["default"])
      .nextPairs()
      .map((pair) => ({ ...pair, cursor }));
    expect((await claim({ queueCursors })).jobs).toEqual([]);
    expect((await claim({ queueCursors, scan: nearScan })).jobs).toHaveLength(3);
  });

  test("eventually claims every due job, including those older than the scan's lookback period", async () => {
    await seedJobs(300, 60);
    const cursors = createScanCursors(["default"]);
    for (let round = 0; round < 3; round += 1) {
      const queueCursors = cursors.nextPairs();
      const result = await claim({ queueCursors, free: 100, scan: nearScan });
      expect(result.jobs).toHaveLength(100);
      cursors.onResult(queueCursors, result);
    }
    expect((await claim({ queueCursors: cursors.nextPairs(), scan: fullScan })).jobs).toEqual([]);
  });

  /** Runs `act` while another session has the advisory lock for recovery scans. */
  async function withScanLock(act: () => Promise<void>): Promise<void> {
    const other = await database.pool.connect();
    try {
      await other.query("begin");
      await other.query("select pg_advisory_xact_lock($1)", [tableNames().sweepLock]);
      await act();
    } finally {
      await other.query("rollback");
      other.release();
    }
  }

  test("still serves the queues in the requested order while another worker is scanning", async () => {
    await seedJobs(4, 40);
    await database.pool.query("update queue_jobs set queue = 'other'");
    await seedJobs(4, 50);
    const cursor = { atUs: (Date.now() - 45_000) * 1_000, id: 0 };
    const queueCursors = [
      { queue: "other", priority: 5, cursor },
      { queue: "default", priority: 5, cursor: null },
    ];
    await withScanLock(async () => {
      const { jobs } = await claim({
        queueCursors,
        free: 5,
        scan: { ...fullScan, exclusive: true },
      });
      expect(jobs.filter(({ queue }) => queue === "other")).toHaveLength(4);
    });
  });

  test("recovers no jobs in exclusive mode while another worker has the scan's advisory lock", async () => {
    await seedJobs(2, 5, ...EXPIRED_LEASE_SQL);
    await withScanLock(async () => {
      const exclusiveResult = await claim({ scan: { ...fullScan, exclusive: true } });
      expect([exclusiveResult.hasScanned, exclusiveResult.jobs]).toEqual([false, []]);
      const nonExclusiveResult = await claim({ scan: fullScan });
      expect([nonExclusiveResult.hasScanned, nonExclusiveResult.jobs.length]).toEqual([true, 2]);
    });
  });
});

test("extreme runAt values neither fail a claim nor make later claims resume from a future time", async () => {
  await database.pool.query(
    `insert into queue_jobs (queue, name, payload, available_at)
     select 'default', 'report', '{}', unnest($1::timestamptz[])`,
    [
      [
        "-infinity",
        "0001-01-01",
        "1969-01-01",
        "2020-01-01",
        "2120-01-01",
        "9999-01-01",
        "infinity",
      ],
    ],
  );
  const cursors = createScanCursors(["default"]);
  let claimed = 0;
  for (const scan of [undefined, nearScan, fullScan, fullScan, fullScan, undefined]) {
    const queueCursors = cursors.nextPairs();
    const result = await claim({ queueCursors, scan, free: 1 });
    cursors.onResult(queueCursors, result);
    claimed += result.jobs.length;
    expect(result.nextDueUs).toBeNull();
    for (const { cursor } of cursors.pairs()) expect(cursor?.atUs ?? 0).toBeLessThan(result.nowUs);
  }
  expect(claimed).toBe(4);
});

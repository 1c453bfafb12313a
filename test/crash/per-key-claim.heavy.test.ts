import fc from "fast-check";
import type pg from "pg";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import type { Executor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { claimJobs } from "../../src/engine/claim/loop.js";
import { createScanCursors } from "../../src/engine/claim/scan-cursors.js";
import type { BacklogCursor } from "../../src/features/limits/per-key/backlog-sql.js";
import {
  computeKeyCursors,
  MAX_KEY_CURSORS,
} from "../../src/features/limits/per-key/cursor-scan-sql.js";
import { claimRequest } from "../support/claims.js";
import { createDatabase, type TestDatabase } from "../support/database.js";

vi.setConfig({ testTimeout: 600_000 });

const tables = tableNames();

let database: TestDatabase;
let client: pg.PoolClient;
/** The result of the last cursor scan, which may be stale. */
let cursors: readonly BacklogCursor[] | undefined;

beforeAll(async () => {
  database = await createDatabase();
  client = await database.pool.connect();
  await run("set jit = off; set plan_cache_mode = force_generic_plan");
});
afterAll(async () => {
  client.release();
  await database.drop();
});

const run = (text: string, values: unknown[] = []) => client.query(text, values);
const executor: Executor = {
  run: async ({ name, text, values }) =>
    (await client.query({ name, text, values: [...values] })).rows,
};

const KEYS = ["a", "b", "c", "d"];
const PER_KEY = 2;
const RUNNING = 5;

const key = fc.constantFrom(...KEYS);
const commands = fc.array(
  fc.oneof(
    fc.record({
      what: fc.constant("enqueue" as const),
      key,
      count: fc.integer({ min: 1, max: 6 }),
      priority: fc.constantFrom(5, 5, 1),
      name: fc.constantFrom("report", "report", "note"),
      // Due soon, due now, or committed long after their due time.
      inS: fc.constantFrom(0.001, 0, 0, -5, -60),
    }),
    fc.record({ what: fc.constant("scanCursors" as const) }),
    fc.record({ what: fc.constant("claim" as const), free: fc.integer({ min: 1, max: 6 }) }),
    fc.record({ what: fc.constant("end" as const), nth: fc.nat({ max: 5 }) }),
    fc.record({ what: fc.constant("retry" as const), nth: fc.nat({ max: 5 }) }),
    // Simulates a dead worker whose lease expired a while ago.
    fc.record({ what: fc.constant("crash" as const), nth: fc.nat({ max: 5 }) }),
  ),
  { maxLength: 40, size: "max" },
);

type Command = typeof commands extends fc.Arbitrary<(infer C)[]> ? C : never;

async function claim(free: number, backlogCursors: typeof cursors) {
  const request = claimRequest({
    free,
    backlogCursors,
    names: ["note", "report"],
    queueCursors: createScanCursors(["default"]).pairs(),
    scan: { lookbackMs: null, exclusive: false, maxPoisonSuspects: 1 },
    limit: { queue: "default", running: RUNNING, starts: null, perMs: null, perKey: PER_KEY },
  });
  return (await claimJobs(executor, tables, request))();
}

async function refreshCursors(): Promise<void> {
  cursors = (await computeKeyCursors(executor, tables, "default")).cursors ?? undefined;
}

async function resetTables(): Promise<void> {
  await run("delete from queue_jobs; delete from queue_limits");
  await run("insert into queue_limits (queue) values ('default')");
  cursors = undefined;
}

const nthRunningJobSql = (nth: string) =>
  `id = (select id from queue_jobs where lease_until > now() order by id offset ${nth} limit 1)`;

async function runCommand(command: Command): Promise<unknown> {
  switch (command.what) {
    case "enqueue":
      return run(
        `insert into queue_jobs (queue, name, payload, fair_key, priority, max_attempts, line_checked_at, available_at)
         select 'default', $5, '{}', $1, $2, 1000, statement_timestamp(), (statement_timestamp() + $3 * interval '1 second')
         from generate_series(1, $4)`,
        [command.key, command.priority, command.inS, command.count, command.name],
      );
    case "scanCursors":
      return refreshCursors();
    case "claim":
      return claim(command.free, cursors);
    case "end":
      return run(
        `update queue_jobs set status = 'done', outcome = 'done', finished_at = now(), lease_until = null where ${nthRunningJobSql("$1")}`,
        [command.nth],
      );
    case "retry":
      return run(
        `update queue_jobs set status = 'queued', lease_until = null where ${nthRunningJobSql("$1")}`,
        [command.nth],
      );
    case "crash":
      return run(
        `update queue_jobs set lease_until = now() - interval '5 seconds' where ${nthRunningJobSql("$1")}`,
        [command.nth],
      );
  }
}

/** Counts the jobs with a valid lease: the maximum per key, and the total. */
async function running(): Promise<{ most: number; all: number }> {
  const { rows } =
    await run(`select coalesce(max(number), 0)::int as most, coalesce(sum(number), 0)::int as all
    from (select count(*) as number from queue_jobs where lease_until > now() group by fair_key) as key`);
  return rows[0] as { most: number; all: number };
}

test("no limit key exceeds its concurrency limit or starves, for random command sequences", async () => {
  await fc.assert(
    fc.asyncProperty(commands, async (list) => {
      await resetTables();
      for (const command of list) {
        await runCommand(command);
        const { most, all } = await running();
        expect(most).toBeLessThanOrEqual(PER_KEY);
        expect(all).toBeLessThanOrEqual(RUNNING);
      }
      // The other keys must drain even though key "a" always has jobs.
      await runCommand({
        what: "enqueue",
        key: "a",
        count: 100,
        priority: 5,
        name: "report",
        inS: 0,
      });
      const left = `select from queue_jobs where finished_at is null and fair_key <> 'a'`;
      for (let turn = 0; (await run(left)).rowCount !== 0; turn += 1) {
        expect(turn).toBeLessThan(200);
        if (turn % 5 === 4) await refreshCursors();
        await claim(1, cursors);
        await run(
          "update queue_jobs set status = 'done', outcome = 'done', finished_at = now(), lease_until = null where lease_until > now()",
        );
      }
    }),
    { numRuns: Number(process.env["MODEL_RUNS"] ?? 25) },
  );
}, 120_000);

const waitingJobs = fc.array(
  fc.record({
    key: fc.option(fc.nat({ max: 2 * MAX_KEY_CURSORS }).map((number) => `key ${number}`)),
    name: fc.constantFrom("note", "report", "not served"),
    priority: fc.constantFrom(5, 5, 5, 5, 5, 1),
    age_s: fc.constantFrom(0, 5, 5, 60, 3_600),
  }),
  { maxLength: 120, size: "max" },
);

test("claims that resume from a saved index position return the same jobs as claims that scan from the start", async () => {
  /** Claims until the queue is empty, rolls back, and returns the job ids of each claim. */
  const drain = async (from: typeof cursors): Promise<readonly unknown[]> => {
    const turns: (readonly number[])[] = [];
    await run("begin");
    while (turns.at(-1)?.length !== 0) {
      turns.push((await claim(4, from)).jobs.map(({ id }) => id));
      await run("delete from queue_jobs where status = 'running'");
    }
    await run("rollback");
    return turns;
  };
  await fc.assert(
    fc.asyncProperty(waitingJobs, async (jobs) => {
      await resetTables();
      await run(
        `insert into queue_jobs (queue, name, payload, fair_key, priority, line_checked_at, available_at)
         select 'default', name, '{}', key, priority, now(), now() - age_s * interval '1 second'
         from json_to_recordset($1) as job (key text, name text, priority smallint, age_s int)`,
        [JSON.stringify(jobs)],
      );
      await refreshCursors();
      expect(await drain(cursors)).toEqual(await drain(undefined));
    }),
    { numRuns: Number(process.env["MODEL_RUNS"] ?? 10) },
  );
}, 120_000);

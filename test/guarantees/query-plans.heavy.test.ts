import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { createConnection } from "../../src/db/connections/connection.js";
import { detectDriver } from "../../src/db/drivers/detect-driver.js";
import type { Executor, Row, Statement } from "../../src/db/executor.js";
import { preparedName } from "../../src/db/statements/statement.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { insertMillionJobs } from "../support/million-jobs.js";
import { WORKER_STATEMENTS } from "../support/worker-statements.js";

/** How many of the million jobs are running. */
const RUNNING_JOB_COUNT = 1_000;
/** The row budget of a statement: the rows it requests, plus the running jobs that a scan skips. */
const MAX_ROWS = RUNNING_JOB_COUNT + 1_000;
/** Row budgets for statements that legitimately read more. */
const MAX_ROWS_BY_STATEMENT: Readonly<Record<string, number>> = {
  // 20,000 rows per (queue, priority) pair, plus the requested and leased jobs. This runs only
  // after a claim's response was lost.
  "find unanswered jobs": 20 * 20_200 + 2_000,
  // A page of 1,000 jobs plus the newest 100 per priority, each read, locked and updated.
  "per-key claim with a page of unchecked jobs": MAX_ROWS + 3 * 2_000,
  // Per priority, 100 jobs with a limit key and 100 without. Plus one blocked job.
  "find what is due next": 10 * 200 + 1,
  "find what is due next, with every fragment": 10 * 200 + 1,
  // Reads the job row and the first and last output row of 2,000 jobs, and deletes 10,000 rows.
  "prune output": 3 * 2_000 + 2 * 10_000,
  // For each of 100 jobs, its own row, and its 20 output rows twice: to measure and to return them.
  "load output": 100 * (1 + 2 * 20),
  // Two pages of keys, and the lowest and highest id.
  "expire deleted keys": 2 * 5_000 + 2,
};

/** Inserting a million rows is slow on a server shared with other tests. */
const LONG_TIMEOUT = { timeout: 180_000 };

let database: TestDatabase;

beforeAll(async () => {
  database = await createDatabase();
  // Disable autovacuum so that the test controls when statistics are updated.
  await database.pool.query("alter table queue_jobs set (autovacuum_enabled = false)");
  await database.pool.query("alter table queue_processed_keys set (autovacuum_enabled = false)");
  await database.pool.query("alter table queue_output set (autovacuum_enabled = false)");
  // Simulate planner settings that an administrator left disabled. The worker must override them.
  for (const scan of ["indexscan", "tidscan"])
    await database.pool.query(`alter database ${database.name} set enable_${scan} = off`);
});

afterAll(() => database.drop());

/** Opens a connection configured like a worker's, and records the statements sent on it. */
function openSession() {
  const pool = new pg.Pool({ connectionString: database.url });
  const connection = createConnection({
    role: "main",
    driver: detectDriver("test", drizzle(pool)),
    deadlineMs: 60_000,
    poolerDetector: { isDedicated: async () => true, reset: () => undefined },
    otherConnection: undefined,
    readOnlyMonitor: undefined,
    emit: undefined,
  });
  const sent: Statement[] = [];
  const executor: Executor = {
    run(statement): Promise<readonly Row[]> {
      sent.push(statement);
      return connection.run(statement);
    },
  };
  return { connection, executor, sent };
}

type Session = ReturnType<typeof openSession>;

interface PlanNode {
  readonly "Node Type": string;
  readonly "Relation Name"?: string;
  readonly "Actual Rows": number;
  readonly "Actual Loops": number;
  readonly "Rows Removed by Filter"?: number;
  readonly "Rows Removed by Index Recheck"?: number;
  readonly "Shared Hit Blocks": number;
  readonly "Shared Read Blocks": number;
  readonly Plans?: readonly PlanNode[];
}

let explainCount = 0;

/**
 * Runs EXPLAIN ANALYZE on the session's last prepared statement, with its cached plan and
 * parameters.
 */
async function explainLast({ connection, sent }: Session): Promise<PlanNode> {
  const { name, values } = sent.at(-1) ?? { name: "", values: [] };
  const list = values
    .map((value) => (value === null ? "null" : pg.escapeLiteral(String(value))))
    .join(", ");
  explainCount += 1;
  const rows = await connection.run({
    name: `explain_${explainCount}`,
    text: `explain (analyze, buffers, format json) execute "${preparedName(name)}"${list === "" ? "" : `(${list})`}`,
    values: [],
  });
  const [row] = rows as readonly {
    readonly "QUERY PLAN": readonly [{ readonly Plan: PlanNode }];
  }[];
  if (row === undefined) throw new Error("EXPLAIN gave no plan.");
  return row["QUERY PLAN"][0].Plan;
}

function flattenPlan(plan: PlanNode): readonly PlanNode[] {
  return [plan, ...(plan.Plans ?? []).flatMap(flattenPlan)];
}

function summarizeReads(plan: PlanNode) {
  const scans = flattenPlan(plan).filter(
    (node) => node["Relation Name"]?.startsWith("queue_") && /Scan/.test(node["Node Type"]),
  );
  return {
    wholeTables: scans
      .filter((node) => node["Node Type"] === "Seq Scan")
      // These tables are tiny: one row per paused queue, limited queue or worker.
      .filter((node) => !/^queue_(controls|workers|limits)$/.test(node["Relation Name"] ?? ""))
      .map((node) => node["Relation Name"]),
    rows: scans.reduce((sum, node) => {
      const each =
        node["Actual Rows"] +
        (node["Rows Removed by Filter"] ?? 0) +
        (node["Rows Removed by Index Recheck"] ?? 0);
      return sum + each * node["Actual Loops"];
    }, 0),
    pages: plan["Shared Hit Blocks"] + plan["Shared Read Blocks"],
  };
}

/** Runs each statement and returns those that use a sequential scan or exceed their read budget. */
async function findStatementsOverBudget(session: Session): Promise<readonly unknown[]> {
  const ids = await runningIds();
  const found: unknown[] = [];
  const run = (name: string, text = name) => session.connection.run({ name, text, values: [] });
  for (const [what, send, before] of WORKER_STATEMENTS) {
    const rolledBack = async <T>(work: () => Promise<T>): Promise<T> => {
      await run("begin");
      if (before !== undefined) await run(`before ${what}`, before);
      const result = await work();
      await run("rollback");
      return result;
    };
    await rolledBack(() => send(session.executor, ids));
    const read = summarizeReads(await rolledBack(() => explainLast(session)));
    const maxRows = MAX_ROWS_BY_STATEMENT[what] ?? MAX_ROWS;
    if (read.wholeTables.length > 0 || read.rows > maxRows || read.pages > 5 * maxRows)
      found.push({ what, ...read });
  }
  return found;
}

async function runningIds(): Promise<readonly number[]> {
  const sql =
    "select id from queue_jobs where status = 'running' and locked_by = 'w' order by id limit 100";
  const ids = (await database.pool.query<{ id: string }>(sql)).rows.map(({ id }) => Number(id));
  // If the table is empty, any ids give the same SQL and plan.
  return ids.length > 0 ? ids : Array.from({ length: 100 }, (_, index) => index + 1);
}

async function seedTables(): Promise<void> {
  await insertMillionJobs(database.pool, RUNNING_JOB_COUNT);
  await database.pool.query(
    `insert into queue_limits (queue, running)
       select 'default', jsonb_agg(id) from (select id from queue_jobs where status = 'running' order by id limit 400) as job`,
  );
  await database.pool.query(
    `insert into queue_processed_keys (name, idempotency_key, job_id, input_hash, expires_at)
       select name, idempotency_key, id, input_hash, finished_at from queue_jobs where idempotency_key is not null and status = 'done'`,
  );
  // Add output rows for all running jobs and some completed jobs.
  await database.pool.query(
    `insert into queue_output (job_id, job_created_at, lease_version, number, chunks_from, chunk_count, is_cut, chunks)
       select id, created_at, 0, number, number, 1, false, '[1]' from queue_jobs, generate_series(0, 19) as number
       where status = 'running' or id <= 2000`,
  );
  // Add cancelled jobs: half already have their follow-up job, and half define none.
  await database.pool.query(
    `insert into queue_processed_keys (name, idempotency_key, job_id, processed_at) values ('note', '', 0, now() - interval '1 day');
     insert into queue_jobs (queue, name, payload, status, outcome, finished_at, followed_up_at)
       select 'default', name, '{}', 'cancelled', 'cancelled', now(), case when name = 'note' then now() end
       from generate_series(1, 5000), unnest('{note, other}'::text[]) as name`,
  );
}

describe("worker statements on a million jobs", () => {
  const sessions: Session[] = [];
  const open = (): Session => {
    const session = openSession();
    sessions.push(session);
    return session;
  };
  afterAll(() => Promise.all(sessions.map(({ connection }) => connection.close(1_000))));
  let sessionWithOldPlans: Session;

  test(
    "read a bounded number of rows with plans cached while the table was empty",
    LONG_TIMEOUT,
    async () => {
      await database.pool.query(
        "analyze queue_jobs, queue_processed_keys, queue_workers, queue_output",
      );
      sessionWithOldPlans = open();
      expect(await findStatementsOverBudget(sessionWithOldPlans)).toEqual([]);
      await seedTables();
      expect(await findStatementsOverBudget(sessionWithOldPlans)).toEqual([]);
    },
  );

  test(
    "read a bounded number of rows when stale statistics show an empty table",
    LONG_TIMEOUT,
    async () => {
      expect(await findStatementsOverBudget(open())).toEqual([]);
    },
  );

  test("read a bounded number of rows with up-to-date statistics", LONG_TIMEOUT, async () => {
    await database.pool.query("analyze queue_jobs, queue_processed_keys, queue_output");
    expect(await findStatementsOverBudget(sessionWithOldPlans)).toEqual([]);
    expect(await findStatementsOverBudget(open())).toEqual([]);
  });

  test(
    "read a bounded number of rows when stale statistics show no runnable jobs",
    LONG_TIMEOUT,
    async () => {
      await database.pool.query(
        "update queue_jobs set blockers = 1 where finished_at is null and status = 'queued' and ordering_key is null",
      );
      await database.pool.query("analyze queue_jobs");
      await database.pool.query(
        "update queue_jobs set blockers = 0 where blockers = 1 and ordering_key is null",
      );
      expect(await findStatementsOverBudget(sessionWithOldPlans)).toEqual([]);
      expect(await findStatementsOverBudget(open())).toEqual([]);
    },
  );
});

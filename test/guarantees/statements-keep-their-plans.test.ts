import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { Executor, Row, Statement } from "../../src/drizzle/executor.js";
import { createConnection } from "../../src/postgres/connection.js";
import { driverOf } from "../../src/postgres/drivers/driver-of.js";
import { claimJobs } from "../../src/queries/claim/claim-jobs.js";
import type { ClaimRequest } from "../../src/queries/claim/claim-request.js";
import { findUnansweredJobs } from "../../src/queries/claim/find-unanswered-jobs.js";
import { renewLeases } from "../../src/queries/claim/renew-leases.js";
import type { NewJob } from "../../src/queries/enqueue/enqueue-parts.js";
import { findNextDue } from "../../src/queries/operate/find-next-due.js";
import { oldJobs, oldProcessedKeys } from "../../src/queries/operate/prune-rows.js";
import { unblockHeads } from "../../src/queries/ordering/unblock-heads.js";
import { guardJob } from "../../src/queries/settle/guard-job.js";
import { settleJobs } from "../../src/queries/settle/settle.js";
import type { Settlement } from "../../src/queries/settle/settle-jobs.js";
import { tableNames } from "../../src/tables/table-names.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { insertMillionJobs } from "../support/million-jobs.js";

/** So many of the million jobs are run by somebody. */
const RUNNING = 1_000;
/** How many rows a statement may look at: what it was asked for, and the running ones that a scan steps over. */
const MOST_ROWS = RUNNING + 1_000;
/** The statements that are asked for more. */
const MOST_ROWS_OF: Readonly<Record<string, number>> = {
  // 20,000 rows of each queue and priority, and those it asked for and holds; it follows a lost answer only.
  "find unanswered jobs": 20 * 20_200 + 2_000,
  // Of each priority 100 jobs with a limit key and 100 without, and one blocked job.
  "find what is due next": 10 * 200 + 1,
};

/** A million rows take their time, and the server is not ours alone. */
const LONG = { timeout: 180_000 };

const tables = tableNames();
const limit = { queue: "default", running: 500, starts: 500, perMs: 1_000 };
const DAY_MS = 86_400_000;
/** Of done jobs, and of processed keys: half of the largest batch, since each row is found twice. */
const OLD_IDS = Array.from({ length: 500 }, (_, index) => index + 1);
const ends: Settlement = {
  way: "end",
  status: "queued",
  delayMs: 1_000,
  isUncounted: false,
  error: '{"attempt":1,"at":null,"code":null,"name":"Error","message":"x","stack":null}',
  errorLine: "Error: x",
};
const SETTLEMENTS: readonly Settlement[] = [
  { way: "complete" },
  { way: "remove" },
  { way: "discard" },
  ends,
];

let database: TestDatabase;

beforeAll(async () => {
  database = await createDatabase();
  // Statistics are as stale as this test makes them.
  await database.pool.query("alter table queue_jobs set (autovacuum_enabled = false)");
  await database.pool.query("alter table queue_processed_keys set (autovacuum_enabled = false)");
  // What somebody may have tried out on the database, and forgotten.
  for (const scan of ["indexscan", "tidscan"])
    await database.pool.query(`alter database ${database.name} set enable_${scan} = off`);
});

afterAll(() => database.drop());

/** A session exactly as a worker's, which remembers its last statement. */
function openSession() {
  const pool = new pg.Pool({ connectionString: database.url });
  const connection = createConnection({
    role: "main",
    driver: driverOf("test", drizzle(pool)),
    deadlineMs: 60_000,
    sessions: { isOurs: async () => true, forget: () => undefined },
    peer: undefined,
    access: undefined,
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

/** Every statement that a worker repeats while it works, run once; whatever it changes is rolled back. */
const STATEMENTS: readonly (readonly [
  string,
  (executor: Executor, ids: readonly number[]) => Promise<unknown>,
])[] = [
  ["claim", (executor) => claim(executor, request())],
  ["claim under backlog", (executor) => claim(executor, { ...request(), hasBacklog: true })],
  [
    "claim after a scan position",
    (executor) => claim(executor, request({ positionAgoMs: 60_000 })),
  ],
  ["claim by ids", (executor) => claim(executor, requestById())],
  ["near scan", (executor) => claim(executor, request({ positionAgoMs: 1_000, reachMs: 10_000 }))],
  ["scan from the beginning", (executor) => claim(executor, request({ reachMs: null }))],
  ...[undefined, null].map(
    (reachMs) =>
      [
        reachMs === null ? "scan within a limit" : "claim within a limit",
        (executor: Executor) =>
          claim(executor, { ...request(reachMs === null ? { reachMs } : {}), prefetch: 0, limit }),
      ] as const,
  ),
  [
    "claim in turns",
    (executor) =>
      claim(executor, {
        ...request({ reachMs: null }),
        pairs: request().pairs.filter(({ queue }) => queue === "default"),
        prefetch: 0,
        limit: { ...limit, perKey: 3 },
      }),
  ],
  [
    "claim for batches",
    (executor) => claim(executor, { ...request(), batchSizes: new Map([["note", 5]]) }),
  ],
  ["claim what was not tried", (executor) => claim(executor, { ...request(), avoidsTried: true })],
  [
    "scan for lost jobs that have a follow-up",
    (executor) => claim(executor, { ...request({ reachMs: null }), followed: ["note"] }),
  ],
  ...SETTLEMENTS.map(
    (settlement) =>
      [
        `settle: ${settlement.way}`,
        (executor: Executor, ids: readonly number[]) => settle(executor, itemsOf(ids, settlement)),
      ] as const,
  ),
  [
    "settle: every way at once",
    (executor, ids) =>
      settle(
        executor,
        ids.map((id, index) => item(id, SETTLEMENTS[index % SETTLEMENTS.length] ?? ends)),
      ),
  ],
  [
    "settle: complete with results",
    (executor, ids) => settle(executor, itemsOf(ids, { way: "complete", result: "1" })),
  ],
  [
    "settle: leave to others",
    (executor, ids) =>
      settle(executor, itemsOf(ids, { way: "leave", error: '{"at":null}', errorLine: "Error: x" })),
  ],
  [
    "settle: fail with follow-ups",
    (executor, ids) =>
      settle(
        executor,
        itemsOf(ids, { ...ends, status: "failed", delayMs: null }).map((failed) => ({
          ...failed,
          followUp: followUpOf(failed.id),
        })),
      ),
  ],
  [
    "renew",
    (executor, ids) =>
      renewLeases(tables)(
        executor,
        ids.map((id) => ({ id, leaseVersion: 1, leaseMs: 30_000 })),
      ),
  ],
  ...[true, false].map(
    (hasKey) =>
      [
        hasKey ? "guard with a key" : "guard",
        (executor: Executor, ids: readonly number[]) =>
          guardJob(tables).run(executor, {
            id: ids[0] ?? 0,
            leaseVersion: 1,
            hasKey,
            result: null,
          }),
      ] as const,
  ),
  ...(
    [
      ["jobs", oldJobs(tables, "done", 60_000)],
      ["processed keys", oldProcessedKeys(tables)],
    ] as const
  ).flatMap(([what, rows]) => [
    [`find old ${what}`, (executor: Executor) => rows.find(executor, null, 1_000)] as const,
    [
      `find more old ${what}`,
      (executor: Executor) =>
        rows.find(executor, { id: 1, atUs: (Date.now() - DAY_MS) * 1_000 }, 1_000),
    ] as const,
    [`prune ${what}`, (executor: Executor) => rows.remove(executor, OLD_IDS)] as const,
  ]),
  [
    "unblock heads",
    (executor) =>
      unblockHeads(tables).ofKeys(
        executor,
        Array.from({ length: 200 }, (_, n) => ({ queue: "default", key: `key ${n}` })),
        { pairs: request({ positionAgoMs: 60_000 }).pairs, names: ["note"], inFront: 100 },
      ),
  ],
  [
    "find what is due next",
    (executor) =>
      findNextDue(tables, false, { hasSchedules: false })(executor, {
        queues: ["default"],
        names: ["note"],
        limits: [],
        schedules: [],
      }),
  ],
  [
    "search heads",
    (executor) =>
      unblockHeads(tables).search(
        executor,
        { after: null, limit: 200 },
        { pairs: request().pairs, names: ["note"], inFront: 10 },
      ),
  ],
  [
    "find unanswered jobs",
    (executor, ids) =>
      findUnansweredJobs(tables)(executor, {
        workerId: "w",
        pairs: request().pairs,
        asked: 100,
        held: ids,
      }),
  ],
];

const claim = claimJobs(tables);
const settle = settleJobs(tables);

const item = (id: number, settlement: Settlement) => ({
  id,
  leaseVersion: 1,
  settlement,
  recordsKey: settlement.way === "complete" || settlement.way === "remove",
});
const followUpOf = (id: number): NewJob => ({
  name: "note",
  queue: "other",
  priority: 5,
  maxAttempts: 1,
  runAt: null,
  delayMs: 0,
  idempotencyKey: `failed ${id}`,
  orderingKey: `key ${id}`,
  holdsKey: null,
  sequenceNumber: null,
  limitKey: null,
  maxDelayMs: null,
  payload: "{}",
  input: null,
  traceContext: null,
});
const itemsOf = (ids: readonly number[], settlement: Settlement) =>
  ids.map((id) => item(id, settlement));

function request(options: { positionAgoMs?: number; reachMs?: number | null } = {}): ClaimRequest {
  const { positionAgoMs, reachMs } = options;
  const position =
    positionAgoMs === undefined ? null : { atUs: (Date.now() - positionAgoMs) * 1_000, id: 0 };
  const priorities = Array.from({ length: 10 }, (_, priority) => priority);
  return {
    workerId: "w",
    pairs: priorities.flatMap((priority) =>
      ["default", "other"].map((queue) => ({ queue, priority, position })),
    ),
    names: ["note", "report"],
    free: 20,
    prefetch: 80,
    leaseMs: 30_000,
    leaseMsByName: { report: 60_000 },
    scan: reachMs === undefined ? undefined : { reachMs, exclusive: true, suspectedCrashers: 1 },
    peeks: true,
    hasBacklog: false,
    held: () => [],
    ids: [],
  };
}

const requestById = (): ClaimRequest => ({
  ...request({ positionAgoMs: 60_000 }),
  prefetch: 0,
  peeks: false,
  ids: [1, 2, 3],
});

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

let explained = 0;

/** Explains the last statement as this session has prepared it, with its cached plan and its values. */
async function explainLast({ connection, sent }: Session): Promise<PlanNode> {
  const { name, values } = sent.at(-1) ?? { name: "", values: [] };
  const list = values
    .map((value) => (value === null ? "null" : pg.escapeLiteral(String(value))))
    .join(", ");
  explained += 1;
  const rows = await connection.run({
    name: `explain_${explained}`,
    text: `explain (analyze, buffers, format json) execute "${name}"${list === "" ? "" : `(${list})`}`,
    values: [],
  });
  const [row] = rows as readonly {
    readonly "QUERY PLAN": readonly [{ readonly Plan: PlanNode }];
  }[];
  if (row === undefined) throw new Error("EXPLAIN gave no plan.");
  return row["QUERY PLAN"][0].Plan;
}

function nodesOf(plan: PlanNode): readonly PlanNode[] {
  return [plan, ...(plan.Plans ?? []).flatMap(nodesOf)];
}

/** What a plan read, in the terms of the promise. */
function reading(plan: PlanNode) {
  const scans = nodesOf(plan).filter(
    (node) => node["Relation Name"]?.startsWith("queue_") && /Scan/.test(node["Node Type"]),
  );
  return {
    wholeTables: scans
      .filter((node) => node["Node Type"] === "Seq Scan")
      // A row for each queue that is paused now or has a limit, and one for each worker: these are few.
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

/** Runs each statement and tells which ones read more than they were asked for. */
async function offenders(session: Session): Promise<readonly unknown[]> {
  const ids = await runningIds();
  const found: unknown[] = [];
  for (const [what, send] of STATEMENTS) {
    await session.connection.run({ name: "begin", text: "begin", values: [] });
    await send(session.executor, ids);
    await session.connection.run({ name: "rollback", text: "rollback", values: [] });
    await session.connection.run({ name: "begin", text: "begin", values: [] });
    const read = reading(await explainLast(session));
    await session.connection.run({ name: "rollback", text: "rollback", values: [] });
    const mostRows = MOST_ROWS_OF[what] ?? MOST_ROWS;
    if (read.wholeTables.length > 0 || read.rows > mostRows || read.pages > 5 * mostRows)
      found.push({ what, ...read });
  }
  return found;
}

async function runningIds(): Promise<readonly number[]> {
  const sql =
    "select id from queue_jobs where status = 'running' and locked_by = 'w' order by id limit 100";
  const ids = (await database.pool.query<{ id: string }>(sql)).rows.map(({ id }) => Number(id));
  // On the empty table any will do: the text and its plan are the same.
  return ids.length > 0 ? ids : Array.from({ length: 100 }, (_, index) => index + 1);
}

async function fill(): Promise<void> {
  await insertMillionJobs(database.pool, RUNNING);
  await database.pool.query(
    `insert into queue_limits (queue, running)
       select 'default', jsonb_agg(id) from (select id from queue_jobs where status = 'running' order by id limit 400) as job`,
  );
  await database.pool.query(
    `insert into queue_processed_keys (name, idempotency_key, job_id, input_hash, expires_at)
       select name, idempotency_key, id, input_hash, finished_at from queue_jobs where idempotency_key is not null and status = 'done'`,
  );
}

describe("with a million rows no statement of a worker reads a whole table or walks what it was not asked for", () => {
  const sessions: Session[] = [];
  const open = (): Session => {
    const session = openSession();
    sessions.push(session);
    return session;
  };
  afterAll(() => Promise.all(sessions.map(({ connection }) => connection.close(1_000))));
  let early: Session;

  test("when it was planned on an empty, analysed table", LONG, async () => {
    await database.pool.query("analyze queue_jobs, queue_processed_keys, queue_workers");
    early = open();
    expect(await offenders(early)).toEqual([]);
    await fill();
    expect(await offenders(early)).toEqual([]);
  });

  test("when it is planned under statistics that still say empty", LONG, async () => {
    expect(await offenders(open())).toEqual([]);
  });

  test("when it is planned under fresh statistics", LONG, async () => {
    await database.pool.query("analyze queue_jobs, queue_processed_keys");
    expect(await offenders(early)).toEqual([]);
    expect(await offenders(open())).toEqual([]);
  });

  test("when the statistics know nothing of the rows that are due", LONG, async () => {
    await database.pool.query(
      "update queue_jobs set blockers = 1 where finished_at is null and status = 'queued' and ordering_key is null",
    );
    await database.pool.query("analyze queue_jobs");
    await database.pool.query(
      "update queue_jobs set blockers = 0 where blockers = 1 and ordering_key is null",
    );
    expect(await offenders(early)).toEqual([]);
    expect(await offenders(open())).toEqual([]);
  });
});

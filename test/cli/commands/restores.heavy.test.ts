import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { findLaggingSequences } from "../../../src/operator/doctor/check-sequences.js";
import { readPage } from "../../docs/pages.js";
import { createDatabase, createDatabaseOn, type TestDatabase } from "../../support/database.js";
import { createEventSpy } from "../../support/events.js";
import { type PostgresServer, startPostgresServer } from "../../support/postgres-server.js";
import { waitUntil } from "../../support/wait-until.js";
import { runCommand } from "../command-line.js";

/** The SQL blocks of the manual and the steps of its script, keyed by their first comment. */
const blocks = new Map(
  [
    ...readPage("docs/reference/restores.md").text.matchAll(/```sql\n\s*-- (.+)\n([^`]+)```/g),
    ...readPage("examples/sql/switch-over.sql").text.matchAll(/^-- Step \d: (.+)\n([^;]+;)/gm),
  ].map(([, name = "", sql = ""]) => [name, sql]),
);
const used = new Set<string>();
function getSqlBlock(name: string): string {
  used.add(name);
  const sql = blocks.get(name);
  if (sql === undefined) throw new Error(`The page has no block "${name}".`);
  return sql;
}

const keyed = { payload: z.string(), idempotencyKey: (key: string) => key };
const queue = createQueue({
  jobs: defineJobs({ order: defineJob(keyed), mail: defineJob(keyed) }),
  messages: { approved: z.string() },
});

/** Starts a test app whose order job takes a payment, waits for approval and sends a mail. */
async function startApp({ pool }: TestDatabase, calls: string[]) {
  const db = drizzle(pool);
  const spy = createEventSpy();
  const worker = createWorker({
    queue,
    db,
    instrumentation: spy.listener,
    retention: { done: "journal" },
    handlers: {
      async order({ step, payload }) {
        await step("pay", () => void calls.push(`pay ${payload}`));
        await step.waitFor("approved", payload);
        await step.job("mail", payload);
      },
      mail: ({ payload }) => void calls.push(`mail ${payload}`),
    },
  });
  await worker.start();
  return {
    async order(key: string) {
      const { id } = await queue.enqueueNow(db, "order", key);
      await spy.next("job.waits", ({ jobId }) => jobId === id);
      return id;
    },
    async approve(key: string) {
      await db.transaction((tx) => queue.send(tx, "approved", key, "yes"));
      await spy.next("job.done", ({ jobName }) => jobName === "order");
    },
    [Symbol.asyncDispose]: async () => void (await worker.stop()),
  };
}

async function getSequenceFindings({ url }: TestDatabase) {
  const { output } = await runCommand(["doctor", "--json"], { databaseUrl: url });
  const { findings } = JSON.parse(output) as { findings: Record<string, string>[] };
  return findings.filter(({ check }) => check === "sequences");
}

const applyRemedy = (database: TestDatabase, remedy = "") =>
  database.pool.query(remedy.slice(remedy.indexOf("select ")));

let servers: PostgresServer[];
beforeAll(async () => {
  servers = await Promise.all([
    startPostgresServer({ settings: { wal_level: "logical", max_wal_senders: "10" } }),
    // Without this setting, the initial sync of each table waits five seconds.
    startPostgresServer({ settings: { wal_retrieve_retry_interval: "50ms" } }),
  ]);
});
afterAll(() => Promise.all(servers.map((server) => server.dispose())));

test("the documented SQL switches a queue to a logical replica without rerunning jobs", async () => {
  const [old, replica] = (await Promise.all(servers.map(({ url }) => createDatabaseOn(url)))) as [
    TestDatabase,
    TestDatabase,
  ];
  const waitUntilReady = (on: TestDatabase, name: string) =>
    waitUntil(name, async () => (await on.pool.query(getSqlBlock(name))).rows[0].is_ready, {
      timeoutMs: 40_000,
    });
  const calls: string[] = [];
  // Match the state after restoring "pg_dump --schema-only".
  await replica.pool.query("truncate drizzle.__drizzle_migrations");
  let lastId: number;
  {
    await using app = await startApp(old, calls);
    await app.order("a");
    await old.pool.query(getSqlBlock("publish"));
    await replica.pool.query(getSqlBlock("subscribe").replace("postgres://old-server", old.url));
    await waitUntilReady(replica, "first copy");
    await app.approve("a");
    lastId = await app.order("b");
  }
  await waitUntilReady(old, "caught up");

  const [behind, ...others] = await getSequenceFindings(replica);
  expect(others).toEqual([]);
  for (const table of ["jobs", "steps", "messages", "processed_keys", "activity"])
    expect(behind?.["fact"]).toContain(`queue_${table}_id_seq will return 1 next,`);

  await replica.pool.query((await old.pool.query(getSqlBlock("copy sequences"))).rows[0].statement);
  await replica.pool.query(getSqlBlock("unsubscribe"));
  expect(await getSequenceFindings(replica)).toEqual([]);
  await replica.pool.query(getSqlBlock("skip ids"));
  {
    await using app = await startApp(replica, calls);
    await app.approve("b");
    expect(await app.order("c")).toBeGreaterThan(lastId + 1_000_000);
    await app.approve("c");
  }
  expect(calls).toEqual(["pay a", "mail a", "pay b", "mail b", "pay c", "mail c"]);

  // The old server is now a stale copy, in which order b is still waiting.
  await old.pool.query(getSqlBlock("empty the copy"));
  {
    await using app = await startApp(old, calls);
    await drizzle(old.pool).transaction((tx) => queue.send(tx, "approved", "b", "yes"));
    await app.order("d");
    await app.approve("d");
  }
  expect(calls.slice(6)).toEqual(["pay d", "mail d"]);
  expect([...used].sort()).toEqual([...blocks.keys()].sort());
  await Promise.all([old.drop(), replica.drop()]);
});

test("doctor detects a sequence that lags behind any table storing its ids, and suggests SQL that fixes it", async () => {
  const database = await createDatabase();
  const sql = (text: string) => database.pool.query(text);
  const OVERRIDING_VALUES = "overriding system value values";
  /** Pairs of a sequence's table and a row that stores one of its ids, in ascending id order. */
  const rowsWithIds = [
    ["jobs", `queue_jobs (id, queue, name, payload) ${OVERRIDING_VALUES} (10, 'q', 'n', '{}')`],
    [
      "jobs",
      "queue_journal (id, created_at, finished_at, attempts, outcome, queue, name) values (20, now(), now(), 1, 'done', 'q', 'n')",
    ],
    ["jobs", "queue_processed_keys (job_id, name, idempotency_key) values (30, 'n', 'k')"],
    ["jobs", "queue_steps (job_id, kind, name) values (40, 'step', 'a')"],
    [
      "jobs",
      `queue_steps (job_id, kind, name, children) values (1, 'jobs', 'a', '{"ids": "{50,2}"}')`,
    ],
    ["steps", "queue_jobs (queue, name, payload, parent_id) values ('q', 'n', '{}', 60)"],
    ["messages", "queue_steps (job_id, kind, name, message_id) values (1, 'message', 'a', 70)"],
  ];
  const find = () => findLaggingSequences(drizzleExecutor(drizzle(database.pool)), tableNames());
  for (const [index, [table, row]] of rowsWithIds.entries()) {
    await sql(`insert into ${row}`);
    const { behind, fixSql: statement } = await find();
    expect(behind).toMatchObject([
      { name: `public.queue_${table}_id_seq`, highest: 10 * (index + 1) },
    ]);
    await sql(statement);
  }
  // The sequence will return 71 next, which is unused, so it is not behind.
  await sql("alter sequence queue_messages_id_seq restart with 71");
  expect((await find()).behind).toEqual([]);

  for (const table of ["jobs", "steps", "processed_keys"])
    await sql(`alter sequence queue_${table}_id_seq restart`);
  const [finding] = await getSequenceFindings(database);
  expect(finding).toMatchObject({ level: "error" });
  await sql("select setval('queue_jobs_id_seq', 500)");
  await applyRemedy(database, finding?.["remedy"]);
  expect((await find()).behind).toEqual([]);
  expect((await sql("select nextval('queue_jobs_id_seq')::int as id")).rows[0].id).toBeGreaterThan(
    500,
  );
  await database.drop();
});

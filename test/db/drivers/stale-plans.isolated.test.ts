/**
 * Plans are kept while they fit, and renewed after a table has grown (ADR 0064). The clock advances
 * by the rows that the server has scanned, so the machine's speed does not matter.
 */
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createDatabaseOn, type TestDatabase } from "../../support/database.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { type PostgresServer, startPostgresServer } from "../../support/postgres-server.js";
import { queryRows } from "../../support/roles.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { type Db, STACKS, type Stack, type Tx } from "./wrappers/stacks.js";

const BURST = 50_000;
const ROWS_PER_MS = 10_000;
const TABLES = "queue_jobs, queue_processed_keys, queue_steps";
const FILL = {
  jobs: "queue_jobs (queue, name, payload) select 'other', 'other', '{}'",
  keys: "queue_processed_keys (name, idempotency_key, job_id) select 'other', gen_random_uuid(), 0",
  steps:
    "queue_steps (job_id, name, kind) select (select min(id) from queue_jobs), gen_random_uuid(), 'step'",
};

// A burst of DDL in any database can make a server discard every plan, so this one is not shared.
let server: PostgresServer;
let database: TestDatabase;

beforeAll(async () => {
  server = await startPostgresServer({ settings: { autovacuum: "off" } });
  database = await createDatabaseOn(server.url);
  await database.pool.query(`
    create function mark_scans() returns bigint language sql as $$
      select set_config('test.scanned', sum(pg_stat_get_xact_tuples_returned(id))::text, true)::bigint
      from unnest('{${TABLES}}'::regclass[]) id $$;
    create function report_scans() returns trigger language plpgsql as $$
      declare marked bigint := nullif(current_setting('test.scanned', true), '');
      begin
        if marked is not null then raise notice 'scanned % rows', mark_scans() - marked; end if;
        return null;
      end $$`);
  // A worker alters a table without storage parameters, which would also discard its plans.
  for (const table of TABLES.split(", "))
    await database.pool.query(`
      alter table ${table} set (autovacuum_enabled = off);
      create trigger report after insert or update on ${table} execute function report_scans()`);
});
afterAll(async () => {
  await database.drop();
  await server.dispose();
});

const grow = (table: keyof typeof FILL, rows: number) =>
  database.pool.query(`insert into ${FILL[table]} from generate_series(1, ${rows})`);
const markScans = async (tx: Tx) => void (await tx.execute("select mark_scans()"));

type Call = "enqueue" | "commit" | "step.commit";

const newKey = (): string => crypto.randomUUID();
const empty = z.object({});
const batchQueue = createQueue({
  messages: { changed: empty },
  jobs: {
    debounced: defineJob({
      payload: empty,
      debounce: { key: () => "same", delay: { hours: 1 }, maxDelay: { hours: 1 } },
    }),
    open: defineJob({ payload: empty, idempotencyKey: newKey, keepKey: "while open" }),
    keyed: defineJob({ payload: empty, idempotencyKey: newKey, on: "changed" }),
  },
});

/** The enqueues that use the batch insert. */
const BATCH_CALLS: Readonly<Record<string, (tx: Tx) => Promise<unknown>>> = {
  "a debounced enqueue": (tx) => batchQueue.enqueue(tx, "debounced", {}),
  'a "while open" enqueue': (tx) => batchQueue.enqueue(tx, "open", {}),
  enqueueMany: (tx) => batchQueue.enqueueMany(tx, [{ name: "keyed", payload: {} }]),
  send: (tx) => batchQueue.send(tx, "changed", "key", {}),
};

/** Creates a process that makes only one kind of call, on empty tables. */
async function createApp(
  stack: Stack,
  call: Call,
  { prepareBehindProxy = false, max = 1, hasDuplicates = false, cancelsRunning = false } = {},
) {
  await database.pool.query(`truncate ${TABLES} cascade`);
  await database.pool.query(`vacuum analyze ${TABLES}`);
  let nowMs = Math.ceil(performance.now());
  vi.spyOn(performance, "now").mockImplementation(() => nowMs);
  onTestFinished(() => void vi.restoreAllMocks());

  const seen = { rows: 0, renewals: 0 };
  const proxy = await createTcpProxy(database.url);
  onTestFinished(() => proxy.close());
  proxy.intercept((chunk) => {
    for (const [, rows] of chunk.toString().matchAll(/scanned (\d+) rows/g)) {
      seen.rows += Number(rows);
      nowMs += Number(rows) / ROWS_PER_MS;
    }
    if (/discard plans|with known as|with done as/.test(chunk.toString())) seen.renewals += 1;
    return "pass";
  });
  const connection = { url: proxy.url, pglite: undefined, appName: "app", options: { max } };
  const { pool, end } = await stack.connect(connection);
  onTestFinished(async () => void (await end()));
  const db = stack.drizzle({ client: pool as never }) as Db;
  await Promise.all(Array.from({ length: max }, () => db.transaction(markScans)));
  const debounce = { key: () => crypto.randomUUID(), cancelsRunning: true } as const;
  const job = defineJob({
    payload: z.object({}),
    lease: { hours: 1 },
    ...(cancelsRunning && { debounce }),
  });
  let keys = 0;
  const nextKey = () => ({
    idempotencyKey: (keys += 1) % 3 === 0 && hasDuplicates ? "1" : String(keys),
  });
  const queue = createQueue({ jobs: { job }, prepareBehindProxy });
  const enqueue = () =>
    db.transaction(async (tx) => {
      await markScans(tx);
      // A delayed job always looks for idle workers, so all enqueues use the same statement.
      await queue.enqueue(tx, "job", {}, { ...nextKey(), delay: { hours: 1 } });
    });

  let onCommit = (): void => {};
  const worker = createWorker({
    queue,
    db,
    handlers: {
      async job({ commit, step }) {
        await (call === "commit" ? commit(markScans) : step.commit("write", markScans));
        onCommit();
      },
    },
  });
  if (call !== "enqueue") await worker.start();
  onTestFinished(async () => void (await worker.stop()));
  const runJob = () =>
    Promise.all([
      new Promise<void>((resolve) => (onCommit = resolve)),
      queue.enqueueNow(
        drizzle({ client: database.pool }),
        "job",
        {},
        cancelsRunning ? {} : nextKey(),
      ),
    ]);

  const runCall: () => Promise<unknown> = call === "enqueue" ? enqueue : runJob;

  /** Returns how many rows each call has scanned. */
  const repeat = async (times: number, pauseMs = 1_000, run = runCall): Promise<number[]> => {
    const scanned: number[] = [];
    for (let n = 0; n < times; n += 1) {
      nowMs += pauseMs;
      seen.rows = 0;
      await run();
      scanned.push(seen.rows);
    }
    return scanned;
  };
  return { db, repeat, seen };
}

const stacks = STACKS.filter(({ driver }) => /^(pg|postgres\.js)/.test(driver));

describe.each(stacks)("$driver", (stack) => {
  test.each([
    ["enqueue", "jobs", false, 4],
    ["enqueue", "keys", true, 4],
    ["commit", "jobs", false, 4],
    ["commit", "jobs", true, 4],
    ["step.commit", "jobs", false, 4],
    // These tables are only inserted into.
    ["commit", "keys", false, 0],
    ["step.commit", "steps", false, 0],
  ] as const)(
    "%s recovers from a burst of %s (prepareBehindProxy: %s) after %i scans",
    async (call, table, prepareBehindProxy, scans) => {
      const { repeat } = await createApp(stack, call, { prepareBehindProxy });
      await repeat(8);
      await grow(table, BURST);
      expect((await repeat(10)).filter((rows) => rows >= BURST)).toHaveLength(scans);
    },
  );

  test.each(Object.entries(BATCH_CALLS))(
    "%s recovers from a burst of jobs after 4 scans",
    async (_, call) => {
      const { db, repeat } = await createApp(stack, "enqueue");
      const run = () => db.transaction((tx) => markScans(tx).then(() => call(tx)));
      await repeat(8, 1_000, run);
      await grow("jobs", BURST);
      expect((await repeat(10, 1_000, run)).filter((rows) => rows >= BURST)).toHaveLength(4);
    },
  );

  test.each(["enqueue", "commit"] as const)(
    "one %s a second keeps a pool's plans",
    async (call) => {
      const { repeat, seen } = await createApp(stack, call, { max: 4 });
      await repeat(8);
      const { renewals } = seen;
      await repeat(12);
      expect(renewals).toBeGreaterThan(0);
      expect(seen.renewals).toBe(renewals);
    },
  );

  test.for([
    ["every third enqueue is a duplicate", "enqueue", "keys", { hasDuplicates: true }, 4],
    ["a commit runs several statements", "commit", "jobs", { cancelsRunning: true }, 4],
    ["commits use four connections", "commit", "jobs", { max: 4 }, 4],
    // An enqueue learns only from its own result which backend it has.
    ["enqueues use four connections", "enqueue", "keys", { max: 4 }, 4 + 3],
  ] as const)("recovers as soon if %s", async ([, call, table, options, most]) => {
    const { repeat } = await createApp(stack, call, options);
    await repeat("max" in options ? 32 : 9);
    await grow(table, BURST);
    const scans = (await repeat(12)).filter((rows) => rows >= BURST).length;
    expect(scans).toBeGreaterThan(0);
    expect(scans).toBeLessThanOrEqual(most);
  });

  test("growth that is too gradual to notice ends a plan after 100 runs", async () => {
    const { repeat } = await createApp(stack, "enqueue");
    await repeat(11);
    for (let n = 1; n <= 9; n += 1) {
      await grow("jobs", 200);
      expect(Math.min(...(await repeat(10)))).toBeGreaterThan(n * 200);
    }
    expect((await repeat(2))[1]).toBe(0);
  });

  test("a busy app recovers after three seconds, and renews no plan sooner", async () => {
    const { repeat } = await createApp(stack, "enqueue");
    await repeat(8, 10);
    await grow("keys", BURST);
    expect(Math.min(...(await repeat(5, 500)))).toBeGreaterThan(BURST);
    expect((await repeat(2, 500))[1]).toBeLessThan(BURST);
  });

  test.each(["enqueue", "commit"] as const)(
    "one %s in three seconds prepares nothing that a reset or a pooler could lose",
    async (call) => {
      const { db, repeat } = await createApp(stack, call, { prepareBehindProxy: true });
      await repeat(4, 3_001);
      const ours = "select from pg_prepared_statements where statement ~ 'drizzle.queue:'";
      expect(await queryRows(db, ours)).toHaveLength(0);
    },
  );
});

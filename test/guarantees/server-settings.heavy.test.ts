import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { waitUntil } from "../support/wait-until.js";

const jobs = defineJobs({
  effect: defineJob({
    payload: z.object({ n: z.number() }),
    idempotencyKey: ({ n }) => `effect ${n}`,
    backoff: { milliseconds: 50 },
    lease: { seconds: 2 },
  }),
  delayed: defineJob({ payload: z.object({}), result: z.object({ ok: z.boolean() }) }),
});

let database: TestDatabase;

beforeEach(async () => {
  database = await createDatabase();
  await database.pool.query("create table public.effects (n integer not null)");
});

afterEach(() => database.drop());

/** Non-default database settings. Each group is tested separately. */
const SETTINGS: readonly (readonly [what: string, ...statements: string[]])[] = [
  ["serializable by default", "default_transaction_isolation = 'serializable'"],
  ["repeatable read by default", "default_transaction_isolation = 'repeatable read'"],
  // Writers wait while another extends a table, which takes long if that backend gets no CPU.
  ["short timeouts", "statement_timeout = '2s'", "lock_timeout = '1s'"],
  [
    "idle session and transaction timeouts",
    "idle_session_timeout = '1s'",
    "idle_in_transaction_session_timeout = '1s'",
  ],
  ["transaction_timeout, if supported", "transaction_timeout = '3s'"],
  ["an odd time zone and date style", "timezone = 'America/St_Johns'", "datestyle = 'SQL, DMY'"],
  ["another odd time zone", "timezone = 'Pacific/Kiritimati'", "intervalstyle = 'sql_standard'"],
  ["an empty search path", "search_path = ''"],
  ["arrays without nulls, no index scans", "array_nulls = off", "enable_indexscan = off"],
  [
    "non-standard string and bytea escaping",
    "standard_conforming_strings = off",
    "bytea_output = 'escape'",
  ],
];

async function runJobs(throughPooler = false): Promise<void> {
  // Close idle pool connections before the server's `idle_session_timeout` does.
  const pool = new pg.Pool({ connectionString: database.url, max: 10, idleTimeoutMillis: 200 });
  pool.on("error", () => undefined);
  const db = drizzle(pool);
  const spy = createEventSpy();
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const workers = [1, 2].map(() =>
    createWorker({
      queue,
      db,
      throughPooler,
      isolationLevel: "read committed",
      handlers: {
        effect: ({ payload, job, commit }) => {
          if (payload.n % 10 === 0 && job.attempt === 1) throw new Error("once");
          return commit(async (tx) => {
            await tx.execute(sql`insert into public.effects (n) values (${payload.n})`);
          });
        },
        delayed: () => ({ ok: true }),
      },
    }),
  );
  await Promise.all(workers.map((worker) => worker.start()));
  const items = Array.from({ length: 200 }, (_, n) => ({
    name: "effect" as const,
    payload: { n },
  }));
  await db.transaction((tx) => queue.enqueueMany(tx, items.slice(0, 100)));
  // Enqueue sequentially, because concurrent serializable transactions of the app may conflict.
  for (const { payload } of items.slice(100)) await queue.enqueueNow(db, "effect", payload);
  const again = await db.transaction((tx) => queue.enqueue(tx, "effect", { n: 7 }));
  expect(again.created).toBe(false);
  const runAt = new Date(Date.now() + 1_500);
  const { id } = await queue.enqueueNow(db, "delayed", {}, { runAt });
  const started = await spy.next("job.started", ({ jobId }) => jobId === id).then(() => Date.now());
  await waitUntil("all jobs are done", () => spy.all("job.done").length === 201, {
    timeoutMs: 20_000,
  });
  await Promise.all(workers.map((worker) => worker.stop()));
  await pool.end();

  expect(started - runAt.getTime()).toBeGreaterThanOrEqual(-1);
  const due =
    "select round(extract(epoch from available_at) * 1000)::float8 as ms from public.queue_jobs where id = $1";
  expect((await database.pool.query(due, [id])).rows).toEqual([{ ms: runAt.getTime() }]);
  expect(spy.all("statement.errored")).toEqual([]);
  // The worker's connections must survive idle timeouts. The LISTEN connection idles for seconds.
  expect(spy.all("connection.lost")).toEqual([]);
  expect(spy.all("lease.lost")).toEqual([]);
  const errors = spy.all("attempt.errored").map(({ error }) => error.message);
  expect(errors).toEqual(Array.from({ length: 20 }, () => "once"));
}

async function effects(): Promise<readonly unknown[]> {
  return (await database.pool.query("select n from public.effects order by n")).rows;
}

const EXPECTED_EFFECTS = Array.from({ length: 200 }, (_, n) => ({ n }));

/** The SQLSTATE with which PostgreSQL 19 rejects `standard_conforming_strings = off`. */
const NOT_SUPPORTED = "0A000";

/**
 * Applies settings with ALTER DATABASE, skipping those that this server version does not support.
 */
async function setForDatabase(settings: readonly string[]): Promise<void> {
  for (const setting of settings) {
    const [name] = setting.split(" ");
    const { rowCount } = await database.pool.query("select from pg_settings where name = $1", [
      name,
    ]);
    if (rowCount === 0) continue;
    await database.pool
      .query(`alter database ${database.name} set ${setting}`)
      .catch((error: pg.DatabaseError) => {
        if (error.code !== NOT_SUPPORTED) throw error;
      });
  }
}

describe("non-default server settings", () => {
  test.each(SETTINGS)("runs every job once without errors with %s", async (_what, ...settings) => {
    await setForDatabase(settings);
    await runJobs();
    expect(await effects()).toEqual(EXPECTED_EFFECTS);
  });

  test("a worker with throughPooler runs each job once despite unusual database defaults", async () => {
    const sessionOnlySettings = /idle_session|transaction_timeout|timezone/;
    await setForDatabase(
      SETTINGS.flatMap(([, ...settings]) => settings).filter(
        (setting) => !sessionOnlySettings.test(setting),
      ),
    );
    await database.pool.query(`alter database ${database.name} set extra_float_digits = 0`);
    await runJobs(true);
    expect(await effects()).toEqual(EXPECTED_EFFECTS);
  });

  test("ignores same-named tables and functions earlier in the search_path", async () => {
    await database.pool.query("create schema lookalike");
    for (const table of [
      "queue_jobs",
      "queue_processed_keys",
      "queue_workers",
      "queue_controls",
      "queue_schedules",
      "queue_limits",
    ]) {
      await database.pool.query(`create table lookalike.${table} (id text)`);
    }
    for (const [signature, type] of SHADOWING_FUNCTIONS) {
      await database.pool.query(
        `create function lookalike.${signature} returns ${type} language plpgsql as
           $$ begin raise exception 'the look-alike of ${signature} was called'; end $$`,
      );
    }
    await database.pool.query(
      `alter database ${database.name} set search_path = lookalike, public`,
    );
    await runJobs();
    expect(await effects()).toEqual(EXPECTED_EFFECTS);
  });
});

/**
 * Signatures that match built-in functions, or that would win overload resolution in an unqualified
 * call.
 */
const SHADOWING_FUNCTIONS = [
  ["statement_timestamp()", "timestamptz"],
  ["pg_notify(text, text)", "void"],
  ["convert_to(text, text)", "bytea"],
  ["sha256(bytea)", "bytea"],
  ["sha256(text)", "bytea"],
  ["set_config(text, text, boolean)", "text"],
  ["date_part(text, timestamptz)", "float8"],
] as const;

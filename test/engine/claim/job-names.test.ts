import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, type Worker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { findUnreferencedJobs } from "../../../src/engine/prune/sql.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

const payload = z.object({ n: z.number() });

let fixture: Fixture;
let workers: Worker[] = [];

beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await Promise.all(workers.map((worker) => worker.stop({ gracePeriod: { seconds: 0 } })));
  workers = [];
  await fixture.clear();
});
afterAll(() => fixture.close());

async function start(worker: Worker): Promise<void> {
  workers.push(worker);
  await worker.start();
}

describe("a worker", () => {
  test("skips jobs with unknown names and claims the jobs behind them", async () => {
    const newer = createQueue({
      jobs: defineJobs({ known: defineJob({ payload }), unknown: defineJob({ payload }) }),
    });
    const older = createQueue({
      jobs: defineJobs({ known: defineJob({ payload }) }),
      instrumentation: fixture.spy.listener,
    });
    const { spy } = fixture;
    await fixture.db.transaction((tx) =>
      newer.enqueueMany(
        tx,
        Array.from({ length: 300 }, (_, n) => ({ name: "unknown" as const, payload: { n } })),
      ),
    );
    const { id } = await newer.enqueueNow(fixture.db, "known", { n: 1 });
    await start(
      createWorker({ queue: older, db: fixture.db, handlers: { known: () => undefined } }),
    );
    await spy.next("job.done", ({ jobId }) => jobId === id);
    const remaining = await fixture.rows(
      "select status, attempts, lease_version, count(*)::int as count from queue_jobs where name = 'unknown' group by 1, 2, 3",
    );
    expect(remaining).toEqual([{ status: "queued", attempts: 0, lease_version: 0, count: 300 }]);
  });

  test("serves only its configured queues", async () => {
    const queue = createQueue({ jobs: defineJobs({ note: defineJob({ payload }) }) });
    const { spy } = fixture;
    const servedJob = await queue.enqueueNow(fixture.db, "note", { n: 1 }, { queue: "mine" });
    await queue.enqueueNow(fixture.db, "note", { n: 2 }, { queue: "others" });
    await start(
      createWorker({
        queue,
        db: fixture.db,
        queues: ["mine"],
        instrumentation: spy.listener,
        handlers: { note: () => undefined },
      }),
    );
    expect((await spy.next("job.done")).jobId).toBe(servedJob.id);
    expect(await fixture.rows("select status from queue_jobs where queue = 'others'")).toEqual([
      { status: "queued" },
    ]);
  });

  const UNUSUAL_NAMES = [
    "constructor",
    "__proto__",
    "toString",
    'it\'s "quoted", {braced}, \\escaped\\ and $1',
    "'; drop table canary; --",
    "null",
    "-- comment",
    "new\nline\tand tab",
    "emoji 🦜 and ünïcode",
    "%_*?",
  ];

  test.each(UNUSUAL_NAMES)("runs a job whose name and queue are both %j", async (name) => {
    const { spy } = fixture;
    await fixture.rows("create table if not exists canary as select 1 as alive");
    const queue = createQueue({
      jobs: defineJobs({ [name]: defineJob({ payload, queue: name }) }),
      instrumentation: spy.listener,
    });
    const ran: number[] = [];
    await start(
      createWorker({
        queue,
        db: fixture.db,
        handlers: Object.fromEntries([
          [name, ({ payload: { n } }: { payload: { n: number } }) => void ran.push(n)],
        ]),
      }),
    );
    const { id } = await queue.enqueueNow(fixture.db, name, { n: 7 }, { idempotencyKey: name });
    expect(await spy.next("job.done")).toMatchObject({ jobId: id, jobName: name, queue: name });
    expect(ran).toEqual([7]);
    expect(
      await fixture.rows("select name, idempotency_key as key from queue_processed_keys"),
    ).toEqual([{ name, key: name }]);
    expect(await fixture.rows("select alive from canary")).toEqual([{ alive: 1 }]);
  });

  test("distinguishes queue names that share their first 63 bytes", async () => {
    const first = `${"q".repeat(63)}1`;
    const second = `${"q".repeat(63)}2`;
    const queue = createQueue({ jobs: defineJobs({ note: defineJob({ payload }) }) });
    const { spy } = fixture;
    await queue.enqueueNow(fixture.db, "note", { n: 1 }, { queue: second });
    const servedJob = await queue.enqueueNow(fixture.db, "note", { n: 2 }, { queue: first });
    await start(
      createWorker({
        queue,
        db: fixture.db,
        queues: [first],
        instrumentation: spy.listener,
        handlers: { note: () => undefined },
      }),
    );
    expect((await spy.next("job.done")).jobId).toBe(servedJob.id);
    expect(await fixture.rows("select queue from queue_jobs where status = 'queued'")).toEqual([
      { queue: second },
    ]);
  });
});

describe("schema names and table prefixes with special characters", () => {
  const tableOptions = { schema: "My 'odd' schéma; $1 -- {jobs}", prefix: "Q's $2 " };

  beforeEach(async () => {
    // Stands in for a migration by copying the table definitions from the public schema.
    await fixture.rows(`create schema "${tableOptions.schema}"`);
    const tables = await fixture.rows<{ table: string }>(
      `select substr(tablename, length('queue_') + 1) as "table" from pg_tables where schemaname = 'public' and tablename like 'queue\\_%'`,
    );
    for (const { table } of tables) {
      await fixture.rows(
        `create table "${tableOptions.schema}"."${tableOptions.prefix}${table}" (like public.queue_${table} including all)`,
      );
    }
  });
  afterEach(async () => {
    await Promise.all(workers.map((worker) => worker.stop({ gracePeriod: { seconds: 0 } })));
    await fixture.rows(`drop schema "${tableOptions.schema}" cascade`);
  });

  const app = createQueue({
    jobs: { sync: defineJob({ payload, idempotencyKey: () => "key", keepKey: "while open" }) },
    tables: tableOptions,
  });
  const admin = createAdmin({ queue: app });
  const enqueue = () => app.enqueueNow(fixture.db, "sync", { n: 1 });

  test("requeues a job", async () => {
    const { id } = await enqueue();
    await admin.cancel(fixture.db, id);
    expect(await admin.requeue(fixture.db, id)).toBe("requeued");
  });

  test("excludes jobs referenced by a foreign key from pruning", async () => {
    const { id } = await enqueue();
    await fixture.rows(`create table orders (job bigint references ${app.tables.jobs});
      insert into orders values (${id})`);
    expect(
      await findUnreferencedJobs(drizzleExecutor(fixture.db), app.tables, [id, id + 1]),
    ).toEqual([id + 1]);
  });

  test("restarts a job that is being cancelled", async () => {
    const { id } = await enqueue();
    await fixture.rows(`update ${app.tables.jobs} set status = 'running', attempts = 1, lease_version = 1,
      started_at = now(), lease_until = now() + interval '1 hour'`);
    await admin.cancel(fixture.db, id);
    expect(await enqueue()).toMatchObject({ created: true });
  });

  test("enqueues, wakes the worker and commits with an empty search_path", async () => {
    const { spy } = fixture;
    const queue = createQueue({
      jobs: defineJobs({ note: defineJob({ payload, idempotencyKey: ({ n }) => String(n) }) }),
      tables: tableOptions,
      instrumentation: spy.listener,
    });
    const pool = new pg.Pool({ connectionString: fixture.url, options: "-c search_path=" });
    const db = drizzle(pool);
    await start(
      createWorker({
        queue,
        db,
        pollInterval: { minutes: 1 },
        handlers: { note: ({ commit }) => commit(() => undefined) },
      }),
    );
    const batch = [1, 2, 3].map((n) => ({ name: "note" as const, payload: { n } }));
    await db.transaction((tx) => queue.enqueueMany(tx, batch));
    const duplicate = await db.transaction((tx) => queue.enqueue(tx, "note", { n: 2 }));
    expect(duplicate.created).toBe(false);
    for (let n = 1; n <= 3; n += 1) await spy.next("job.done");
    expect(await fixture.rows("select id from public.queue_jobs")).toEqual([]);
    expect(
      await fixture.rows(
        `select count(*)::int as count from "${tableOptions.schema}"."${tableOptions.prefix}processed_keys"`,
      ),
    ).toEqual([{ count: 3 }]);
    await pool.end();
  });

  test.each(['with "quotes"', "with a\0byte", "x".repeat(64), ""])(
    "rejects the schema name %j",
    (schema) => {
      expect(() => createQueue({ jobs: defineJobs({}), tables: { schema } })).toThrow(
        /tables\.schema/,
      );
    },
  );
});

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { tableNames } from "../../src/db/table-names.js";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import { runCommand } from "../cli/command-line.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const payload = z.object({ n: z.number() });
const queue = createQueue({
  jobs: {
    note: defineJob({ payload }),
    move: defineJob({ payload, orderingKey: () => ["a", 1] }),
    latest: defineJob({
      payload,
      orderingKey: () => "l",
      debounce: { delay: { seconds: 0 }, maxDelay: { seconds: 0 } },
    }),
    any: defineJob({ payload: z.unknown() }),
    sync: defineJob({ payload, queue: "sync", limitKey: () => "a" }),
  },
  limits: { sync: { perKey: { running: 1 } } },
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  const { output } = await runCommand(["sql", "--enqueue", "--max-payload-bytes", "100"], {});
  await fixture.pool.query(output + output);
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueueFromSql = async (args: string): Promise<number> =>
  Number((await fixture.rows(`select queue_enqueue(${args}) as id`))[0]?.["id"]);

const ORDERING_KEY_ARG =
  "ordering_key => array_to_json(array[to_json('a'::text), to_json(1)])::text";

test("queue_enqueue() writes the same row as enqueueNow", async () => {
  const takeRows = () =>
    fixture.rows(
      "delete from queue_jobs returning to_jsonb(queue_jobs) - '{id,created_at,payload_version}'::text[] as job",
    );
  const runAt = new Date("2040-01-01Z");
  await queue.enqueueNow(fixture.db, "note", { n: 1 }, { runAt });
  await queue.enqueueNow(
    fixture.db,
    "move",
    { n: 2 },
    { runAt, queue: "q", priority: 1, maxAttempts: 2, idempotencyKey: "k" },
  );
  const libraryRows = await takeRows();
  await enqueueFromSql(`'note', '{"n": 1}', run_at => '2040-01-01Z'`);
  await enqueueFromSql(`'move', '{"n": 2}', 'q', 1, 2, '2040-01-01Z', 'k', ${ORDERING_KEY_ARG}`);
  expect(await takeRows()).toEqual(libraryRows);
});

test("stores hold_key_when_failed and sequence_number, which require an ordering_key", async () => {
  await enqueueFromSql(`'move', '{"n": 1}', ${ORDERING_KEY_ARG}, hold_key_when_failed => true`);
  await enqueueFromSql(`'move', '{"n": 2}', ${ORDERING_KEY_ARG}, sequence_number => 7`);
  expect(
    await fixture.rows("select holds_key, sequence_number::int from queue_jobs order by id"),
  ).toEqual([
    { holds_key: true, sequence_number: null },
    { holds_key: null, sequence_number: 7 },
  ]);
  await expect(enqueueFromSql(`'move', '{}', sequence_number => 7`)).rejects.toThrow(
    "need an ordering_key",
  );
});

test("queue_enqueue() deduplicates against a TypeScript job that is uncommitted, queued or done", async () => {
  const again = (n: number) => enqueueFromSql(`'note', '{"n": ${n}}', idempotency_key => 'k'`);
  const { id, racing } = await fixture.db.transaction(async (tx) => {
    const job = await queue.enqueue(tx, "note", { n: 1 }, { idempotencyKey: "k" });
    const waiting = again(1);
    const blocked =
      "select from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'";
    await waitUntil(
      "queue_enqueue() is blocked on the key",
      async () => (await fixture.rows(blocked)).length > 0,
    );
    return { id: job.id, racing: waiting };
  });
  expect(await racing).toBe(id);
  await expect(again(2)).rejects.toMatchObject({
    code: "23505",
    message: expect.stringContaining("IDEMPOTENCY_CONFLICT"),
  });
  await fixture.rows(`with job as (delete from queue_jobs returning id, name, idempotency_key, input_hash)
    insert into queue_processed_keys (job_id, name, idempotency_key, input_hash) select * from job`);
  expect(await again(1)).toBe(id);
});

test("an invalid job enqueued from SQL fails without disturbing the order of the jobs around it", async () => {
  await queue.enqueueNow(fixture.db, "move", { n: 1 });
  const invalidJobId = await enqueueFromSql(`'move', '{"n": "two"}', ${ORDERING_KEY_ARG}`);
  await fixture.rows(
    `select queue_enqueue('move', jsonb_build_object('n', n), ${ORDERING_KEY_ARG}) from generate_series(3, 4) as n`,
  );
  const last = await queue.enqueueNow(fixture.db, "move", { n: 5 });
  const ran: number[] = [];
  const run = (job: { payload: { n: number } }) => void ran.push(job.payload.n);
  await using worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    only: ["note", "move", "sync"],
    handlers: { note: run, move: run, sync: run },
  });
  await worker.start();
  await fixture.spy.next("job.done", ({ jobId }) => jobId === last.id, 25_000);
  const limited = await enqueueFromSql(`'sync', '{"n": 6}', 'sync', limit_key => 'a'`);
  await fixture.spy.next("job.done", ({ jobId }) => jobId === limited, 25_000);
  expect(ran).toEqual([1, 3, 4, 5, 6]);
  expect(fixture.spy.all("job.failed")).toMatchObject([{ jobId: invalidJobId }]);
  expect(await fixture.job(invalidJobId)).toMatchObject({
    status: "failed",
    lastError: expect.stringMatching(/^STORED_PAYLOAD_INVALID.*\bn\b/),
  });
});

test("wakes an idle worker, unless the job is due after its next poll", async () => {
  const listener = await fixture.pool.connect();
  onTestFinished(() => listener.release(true));
  await listener.query(`listen ${queue.tables.channel}`);
  await fixture.rows(
    "insert into queue_workers (id, queues, names, waiting, poll_interval_ms) values ('w', '{default}', '{note}', true, 1000)",
  );
  const notification = once(listener, "notification");
  await enqueueFromSql("'note', '{}', run_at => now() + interval '1 hour'");
  const id = await enqueueFromSql("'note', '{}'");
  expect(await notification).toMatchObject([{ payload: `w ${id} default` }]);
});

test("takes at most 100 advisory locks for ordering keys per transaction", async () => {
  await fixture.db.transaction(async (tx) => {
    await tx.execute(
      sql`select queue_enqueue('move', '{}', ordering_key => n::text) from generate_series(1, 110) as n`,
    );
    const locks = await tx.execute(
      sql`select from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()`,
    );
    expect(locks.rows).toHaveLength(100);
  });
});

test("queue_enqueue() rejects an invalid argument with an error that names it", async () => {
  for (const [args, text] of [
    ["null, '{}'", "name must"],
    ["'note', null", "INVALID_PAYLOAD"],
    ["'note', to_jsonb(repeat('x', 99))", "at most 100 bytes"],
    [`'note', '{"id": 9007199254740993}'`, "Pass it as text"],
    [`'note', '[[-1234567890123456789]]'`, "Pass it as text"],
    ["'note', '{}', ''", "queue must"],
    ["'note', '{}', priority => 10", "priority must"],
    ["'note', '{}', max_attempts => 0", "max_attempts must"],
    ["'note', '{}', run_at => 'infinity'", "run_at must"],
    ["'note', '{}', ordering_key => repeat('x', 513)", "ordering_key must"],
    ["'note', '{}', limit_key => 'a'", "limits.perKey"],
  ] as const)
    await expect(enqueueFromSql(args)).rejects.toMatchObject({
      code: "22023",
      message: expect.stringContaining(text),
    });
});

test("supports table names that contain template placeholders and dollar quotes", async () => {
  const tables = tableNames({ schema: "It's {jobs}", prefix: "$body$name--" });
  await fixture.pool.query(`create schema "${tables.schema}";
    create table ${tables.jobs} (like queue_jobs including all);
    create table ${tables.workers} (like queue_workers);
    create table ${tables.limits} (like queue_limits);
    ${enqueueFunctionSql(tables, 100)}
    select "${tables.schema}"."${tables.prefix}enqueue"('note', '{}')`);
  expect(await fixture.rows(`select name from ${tables.jobs}`)).toEqual([{ name: "note" }]);
});

/** Calls `use` with a temporary role. In `grants`, `app_web` stands for that role. */
async function withRole(grants: string, use: (role: string) => Promise<void>): Promise<void> {
  const role = `${fixture.name}_limited`;
  await fixture.pool.query(`create role ${role}; ${grants.replaceAll("app_web", role)}`);
  try {
    await use(role);
  } finally {
    await fixture.pool.query(`drop owned by ${role}; drop role ${role}`);
  }
}

const readDocsPage = (page: string): string =>
  readFileSync(new URL(`../../docs/reference/${page}.md`, import.meta.url), "utf8");

test("the SQL examples in the docs work, including the trigger for a role without queue grants", async () => {
  await fixture.rows("create table users (id bigint default 9007199254740993)");
  for (const [, text = ""] of readDocsPage("enqueue-from-sql").matchAll(/```sql\n(.*?)```/gs))
    await fixture.pool.query(text);
  await fixture.pool.query("begin; insert into users default values; rollback");
  await withRole("grant insert on users to app_web", async (role) => {
    await fixture.pool.query(
      `begin; set local role ${role}; insert into users default values; commit`,
    );
  });
  expect(
    await fixture.rows("select name, payload, context, tags from queue_jobs order by id"),
  ).toMatchObject([
    { name: "report", context: null },
    { name: "syncNow", context: null },
    { name: "index" },
    { name: "report", context: { tenant: "acme" }, tags: { tenant: "acme" } },
    { name: "welcome", payload: { userId: "9007199254740993" }, context: null },
  ]);
});

/** The grants that the 0.2.0 docs recommended for an app that enqueues debounced jobs. */
const DEBOUNCE_GRANTS = `
  grant insert, select (id, queue, name, status, available_at, idempotency_key, input_hash, ordering_key, finished_at, blockers),
    select (created_at, lease_version, priority), update (payload, priority, max_attempts, available_at, trace_context) on queue_jobs to app_web;
  grant select (name, idempotency_key, job_id, input_hash, expires_at) on queue_processed_keys to app_web;
  grant select on queue_workers to app_web;
  grant usage on sequence queue_jobs_id_seq to app_web;`;

test("the grants of release 0.2.0 suffice to enqueue into a queue with per-key limits", async () => {
  const payload = z.string();
  const debounce = { delay: { seconds: 0 }, maxDelay: { seconds: 0 } };
  const perKeyQueue = createQueue({
    jobs: {
      keyed: defineJob({ payload, limitKey: (key) => key }),
      keyless: defineJob({ payload, orderingKey: (key) => key, debounce }),
    },
    limits: { default: { perKey: { running: 1 } } },
  });
  const options = { runAt: new Date("2320") };
  await withRole(DEBOUNCE_GRANTS, (role) =>
    fixture.db.transaction(async (tx) => {
      await tx.execute(sql.raw(`set local role ${role}`));
      await perKeyQueue.enqueue(tx, "keyed", "a", options);
      await perKeyQueue.enqueueMany(tx, [{ name: "keyed", payload: "b", options }]);
      for (const _ of ["inserts", "replaces"]) await perKeyQueue.enqueue(tx, "keyless", "c");
      await tx.execute(sql`select queue_enqueue('keyless', '"d"', run_at => '2320-01-01')`);
    }),
  );
  const marks =
    "select fair_key, line_checked_at is not null as is_marked from queue_jobs order by id";
  expect(await fixture.rows(marks)).toEqual([
    { fair_key: "a", is_marked: true },
    { fair_key: "b", is_marked: true },
    { fair_key: null, is_marked: true },
    // The role cannot read `queue_limits`, so a worker sets `line_checked_at` later.
    { fair_key: null, is_marked: false },
  ]);
});

/** Runs the job on a worker whose schema rejects its payload, and returns the resulting status. */
async function statusAfterOtherVersion(id: number): Promise<string | undefined> {
  await using worker = createWorker({
    queue: createQueue({ jobs: { latest: defineJob({ payload: z.string() }) } }),
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: { latest: () => undefined },
  });
  await worker.start();
  await waitUntil(
    "the worker has tried the job",
    async () => (await fixture.job(id))?.lastError !== null,
  );
  return (await fixture.job(id))?.status;
}

test("a job enqueued from SQL and replaced from TypeScript stays queued if a worker cannot parse its payload", async () => {
  const id = await enqueueFromSql(`'latest', '{"n": 1}', ordering_key => 'l'`);
  await withRole(DEBOUNCE_GRANTS, (role) =>
    fixture.db.transaction(async (tx) => {
      await tx.execute(sql.raw(`set local role ${role}`));
      expect(await queue.enqueue(tx, "latest", { n: 2 })).toMatchObject({ id, created: false });
    }),
  );
  expect(await statusAfterOtherVersion(id)).toBe("queued");
});

test("a job enqueued from TypeScript fails if queue_debounce() replaces its payload with an invalid one", async () => {
  await queue.enqueueNow(fixture.db, "latest", { n: 1 });
  const { id } = await queue.enqueueNow(fixture.db, "latest", { n: 2 });
  const more = "grant update (limit_key, payload_version, context) on queue_jobs to app_web";
  await withRole(DEBOUNCE_GRANTS + more, async (role) => {
    await fixture.pool.query(
      `begin; set local role ${role}; select queue_debounce('latest', '3', 'l', '0', '0'); commit`,
    );
  });
  expect(await statusAfterOtherVersion(id)).toBe("failed");
});

test.for([
  ['{"price": 19.90}', { price: 19.9 }],
  ['[5.0, -0.00, 100, 1.50e1, 1e-7, {"a": [-2.10]}]', [5, 0, 100, 15, 1e-7, { a: [-2.1] }]],
  ["0.33333333333333333333", 1 / 3],
  [String.raw`{"1.50": "2.50 \"3.50\\", "n": 4.50}`, { "1.50": '2.50 "3.50\\', n: 4.5 }],
  ['["9007199254740993", 9007199254740991, 1e23]', ["9007199254740993", 2 ** 53 - 1, 1e23]],
] as const)(
  "the SQL payload %s deduplicates with its TypeScript equivalent in either order",
  async ([json, value]) => {
    const fromSql = async (key: string): Promise<unknown> =>
      (
        await fixture.rows("select queue_enqueue('any', $1, idempotency_key => $2)::int as id", [
          json,
          key,
        ])
      )[0]?.["id"];
    const fromApp = async (idempotencyKey: string): Promise<number> =>
      (await queue.enqueueNow(fixture.db, "any", value, { idempotencyKey })).id;
    expect(await fromSql("a")).toBe(await fromApp("a"));
    expect(await fromApp("b")).toBe(await fromSql("b"));
  },
);

test("recognizes a duplicate whose stored payload hash was computed from 19.90 rather than 19.9", async () => {
  await fixture.rows(`insert into queue_processed_keys (job_id, name, idempotency_key, input_hash)
    values (77, 'any', 'k', sha256(convert_to('{"price": 19.90}', 'UTF8')))`);
  expect(await enqueueFromSql(`'any', '{"price": 19.90}', idempotency_key => 'k'`)).toBe(77);
  await expect(enqueueFromSql(`'any', '{"price": 19.91}', idempotency_key => 'k'`)).rejects.toThrow(
    "IDEMPOTENCY_CONFLICT",
  );
});

test("converts a timestamp in an SQL payload to UTC only if the schema rejects its offset", async () => {
  await fixture.pool.query(`begin; set local timezone = 'Asia/Kolkata';
    select queue_enqueue('at', jsonb_build_object('l', array[at], 't', at))
    from (select '2030-01-01 00:00:00.123456Z'::timestamptz as at) as given; commit`);
  const at = defineJob({ payload: z.object({ l: z.array(z.iso.datetime()), t: z.string() }) });
  const payloads: unknown[] = [];
  await using worker = createWorker({
    queue: createQueue({ jobs: { at } }),
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: { at: (job) => void payloads.push(job.payload) },
  });
  await worker.start();
  await fixture.spy.next("job.done", undefined, 25_000);
  expect(payloads).toEqual([
    { l: ["2030-01-01T00:00:00.123456Z"], t: "2030-01-01T05:30:00.123456+05:30" },
  ]);
});

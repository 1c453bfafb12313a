/**
 * A write that the callback returns unstarted shares a round trip with the guard. Each case runs it
 * that way and awaited, and compares all that the app can see.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { inspect } from "node:util";
import { eq, sql } from "drizzle-orm";
import { customType, integer, jsonb, pgTable, text, timestamp } from "drizzle-orm/pg-core";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../../support/events.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import {
  hasPgBouncer,
  pgBouncerTracksStatements,
  startPgBouncer,
} from "../../support/pgbouncer.js";
import { createTcpProxy, type ProxiedConnection } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

type Tx = TxOf<Fixture["db"]>;

const bytes = customType<{ data: Buffer }>({ dataType: () => "bytea" });
const notes = pgTable("notes", {
  n: integer(),
  note: text(),
  at: timestamp({ withTimezone: true }),
  data: jsonb(),
  file: bytes(),
});
const fixture = await openFixture();
await fixture.rows(`
  create table notes (
    n int unique, note text unique deferrable initially deferred, at timestamptz, data jsonb,
    file bytea, tenant text default nullif(current_setting('app.tenant', true), ''));`);
const bouncer = hasPgBouncer() ? await startPgBouncer(fixture.url, 4) : undefined;
afterAll(async () => {
  await bouncer?.stop();
  await fixture.close();
});

const insert = (tx: Tx, n = 2) => tx.insert(notes).values({ n });

/** What a case can do while the write waits for a lock. */
interface Waiting {
  readonly cancel: () => unknown;
  readonly stop: () => unknown;
}

interface Case {
  readonly write?: (tx: Tx) => unknown;
  /** The round trips of the returned form, where they are fixed. */
  readonly trips?: number;
  readonly status: string;
  readonly job?: object;
  readonly pool?: pg.PoolConfig;
  readonly drizzle?: object;
  readonly worker?: object;
  readonly readsSignal?: boolean;
  readonly whileWaiting?: (waiting: Waiting) => unknown;
  /** Whether the lock is held until the commit has ended. */
  readonly waitsForever?: boolean;
  /** What the client gets in place of the answer to COMMIT, before its connection closes. */
  readonly lostAnswer?: Buffer;
}

/** Leaves out the driver's private type parsers. */
const describeResult = (result: unknown) =>
  inspect(result, { depth: 1 }).replace(/_types: .*?RowCtor/s, "RowCtor");

function describeError(error: unknown): unknown {
  const { constructor, message, code, cause, query, params } = Object(error);
  const own = { kind: constructor.name, code, query, params };
  return { ...own, message: message?.replace(/\d+/g, "N"), cause: cause && describeError(cause) };
}

/** Counts the round trips of the connection that began the last transaction. */
async function watchCommit(url: string, lostAnswer: Buffer | undefined) {
  const proxy = await createTcpProxy(url);
  const seen = { trips: 0, connection: undefined as ProxiedConnection | undefined };
  let [isWaiting, hasSentCommit] = [false, false];
  proxy.intercept((chunk, direction, connection) => {
    if (!connection.isDedicated() && chunk.includes("begin")) seen.connection = connection;
    if (connection !== seen.connection) return "pass";
    if (direction === "toServer" && !isWaiting) seen.trips += 1;
    isWaiting = direction === "toServer";
    if (isWaiting) hasSentCommit = chunk.includes("\0commit\0");
    if (isWaiting || !hasSentCommit || !lostAnswer) return "pass";
    setImmediate(() => connection.close());
    return lostAnswer;
  });
  return { proxy, seen };
}

async function lockWrite(chosen: Case) {
  if (!chosen.whileWaiting && !chosen.waitsForever) return undefined;
  const holder = new pg.Client(fixture.url);
  await holder.connect();
  await holder.query("begin; insert into notes (n) values (2)");
  return holder;
}

const BLOCKED =
  "pg_stat_activity where wait_event = 'transactionid' and datname = current_database()";
const isBlocked = async () => (await fixture.rows(`select from ${BLOCKED}`)).length > 0;

async function run(form: "returned" | "awaited", chosen: Case, url = fixture.url) {
  const { write = insert, lostAnswer } = chosen;
  await fixture.rows("delete from notes; insert into notes (n, note) values (1, 'taken')");
  await fixture.clear();
  const { proxy, seen } = await watchCommit(url, lostAnswer);
  const pool = new pg.Pool({ connectionString: proxy.url, ...chosen.pool });
  const logged: string[] = [];
  const logger = { logQuery: (query: string) => void logged.push(query) };
  const db = drizzle({ client: pool, logger, ...chosen.drizzle });
  const base = { payload: z.void(), lease: { hours: 4 }, backoff: { hours: 9 }, timeout: null };
  const queue = createQueue({ jobs: { note: defineJob({ ...base, ...chosen.job }) } });
  const [ended, spy] = [createGate(), createEventSpy()];
  let outcome: unknown;
  let signal: AbortSignal | undefined;
  const worker = createWorker({
    queue,
    db,
    instrumentation: spy.listener,
    ...chosen.worker,
    handlers: {
      async note(context) {
        if (chosen.readsSignal) signal = context.signal;
        const callback = form === "returned" ? write : async (tx: Tx) => write(tx);
        logged.length = seen.trips = 0;
        const committing = context.commit(callback as () => undefined);
        outcome = await committing.then(describeResult, describeError);
        ended.open();
        await committing;
      },
    },
  });
  const holder = await lockWrite(chosen);
  const { id } = await queue.enqueueNow(fixture.db, "note", undefined);
  await worker.start();
  if (chosen.whileWaiting) {
    await waitUntil("the write waits", isBlocked);
    const cancel = () => createAdmin({ queue }).cancel(fixture.db, id);
    const stop = () => void worker.stop({ gracePeriod: { seconds: 0 } });
    await chosen.whileWaiting({ cancel, stop });
    if (chosen.readsSignal) await waitUntil("the abort", () => signal?.aborted === true);
  }
  if (chosen.waitsForever) await ended.opened;
  await holder?.end();
  await ended.opened;
  const { trips } = seen;
  await worker.stop();
  await pool.end();
  await proxy.close();
  const { status, attempts, lastError } = Object(await fixture.job(id));
  const rows = await fixture.rows("select * from notes order by n");
  const events = [
    "job.done",
    "job.failed",
    "attempt.errored",
    "job.released",
    "job.cancelled",
    "lease.lost",
  ] as const;
  const counts = events.map((type) => spy.all(type).length);
  const error = lastError?.replace(/\d+/g, "N");
  return { trips, logged, visible: { outcome, status, attempts, error, rows, counts } };
}

async function expectSame(chosen: Case, url?: string) {
  const plain = await run("awaited", chosen, url);
  const fast = await run("returned", chosen, url);
  expect(fast.visible).toStrictEqual(plain.visible);
  expect(fast.visible.status).toBe(chosen.status);
  // After an error, only the returned form has logged COMMIT, which the server has skipped.
  const logged = chosen.status === "done" ? { logged: plain.logged } : {};
  const { trips = fast.trips } = chosen;
  expect(fast).toMatchObject({ ...logged, trips });
}

async function writeTwice(tx: Tx, ticks: number) {
  for (let tick = 0; tick < ticks; tick += 1) await Promise.resolve();
  await insert(tx, 3);
}

const AT = new Date("2030-01-02T03:04:05.678Z");
const done = (trips: number) => ({ trips, status: "done" });

const COMMON = {
  "an insert": done(2),
  "a unique violation": { write: (tx) => insert(tx, 1), trips: 3, status: "queued" },
  "a violation at COMMIT": {
    write: (tx) => tx.insert(notes).values({ note: "taken" }),
    status: "queued",
  },
  "a setting of beforeCommit": {
    worker: { beforeCommit: (tx: Tx) => tx.execute(sql`set local app.tenant = 'acme'`) },
    ...done(3),
  },
  "a lock timeout": {
    worker: { beforeCommit: (tx: Tx) => tx.execute(sql`set local lock_timeout = 20`) },
    waitsForever: true,
    status: "queued",
  },
} satisfies Record<string, Case>;

const WRITES: Record<string, Case> = {
  ...COMMON,
  "values of each kind": {
    write: (tx) =>
      tx.insert(notes).values([
        { n: -0, note: "é\n'\\😀", at: AT, data: { a: [null] } },
        { n: sql`${7n}`, note: null, data: sql`to_jsonb(${true}::boolean)` },
      ]),
    ...done(2),
  },
  "an update": { write: (tx) => tx.update(notes).set({ n: 5 }), ...done(2) },
  "a delete of nothing": { write: (tx) => tx.delete(notes).where(eq(notes.n, 9)), ...done(2) },
  "an ignored conflict": { write: (tx) => insert(tx, 1).onConflictDoNothing(), ...done(2) },
  "a job with a key": { job: { idempotencyKey: () => "key" }, ...done(2) },
  "a bad value": { write: (tx) => insert(tx, 0.5), status: "queued" },
  "a NUL": { write: (tx) => tx.insert(notes).values({ note: "\0" }), status: "queued" },
  "a value that Drizzle cannot encode": {
    write: (tx) => tx.insert(notes).values({ data: 1n }),
    status: "queued",
  },
  "a write on db": { write: () => fixture.db.insert(notes).values({ n: 2 }), ...done(2) },
  "a Buffer": { write: (tx) => tx.insert(notes).values({ file: Buffer.of(255) }), ...done(3) },
  "no values": { write: (tx) => tx.delete(notes), ...done(3) },
  returning: { write: (tx) => insert(tx).returning(), ...done(3) },
  "a result schema": { job: { result: z.object({ rowCount: z.number() }) }, ...done(3) },
  query_timeout: { pool: { query_timeout: 20_000 }, ...done(3) },
  "a read signal": { readsSignal: true, ...done(3) },
  "a strict level": { worker: { isolationLevel: "serializable" }, status: "done" },
  "a builder that checks its result": {
    write(tx) {
      const query = insert(tx);
      const execute = query.execute.bind(query);
      query.execute = () => execute().then(() => Promise.reject(new Error("Not allowed.")));
      return query;
    },
    status: "queued",
  },
  "a method that checks its result": {
    write(tx) {
      const query = insert(tx);
      const execute = query.execute.bind(query);
      return Object.assign(query, {
        async execute(values: undefined) {
          await execute(values);
          throw new Error("Not allowed.");
        },
      });
    },
    status: "queued",
  },
  "a wrapper of the transaction's session": {
    write(tx) {
      const { session } = Object(tx);
      session.prepareQuery = session.prepareQuery.bind(session);
      return insert(tx);
    },
    ...done(3),
  },
  "a Proxy that checks its result": {
    write(tx) {
      const query = insert(tx);
      const then = (_: unknown, reject: (error: Error) => void) =>
        query.then(() => reject(new Error("Not allowed.")));
      return new Proxy(query, { get: (_, key) => (key === "then" ? then : Object(query)[key]) });
    },
    status: "queued",
  },
  ...Object.fromEntries(
    [0, 1, 50].flatMap((ticks): [string, Case][] => [
      [
        `a helper that starts after ${ticks} ticks`,
        { write: (tx) => (void writeTwice(tx, ticks), insert(tx)), ...done(4) },
      ],
      [
        `a violation beside a helper that starts after ${ticks} ticks`,
        { write: (tx) => (writeTwice(tx, ticks).catch(() => {}), insert(tx, 1)), status: "queued" },
      ],
    ]),
  ),
};

test.for(Object.entries(WRITES))("%s", ([, chosen]) => expectSame(chosen));

test("a cache that fails to clear itself rolls the write back", async (context) => {
  const onMutate = () => nextTurn().then(() => Promise.reject(new Error("The cache is down.")));
  const cache = { strategy: () => "explicit", get() {}, put() {}, onMutate };
  const hasCache = Object(drizzle({ client: fixture.pool, ...Object({ cache }) })).session.cache;
  context.skip(!hasCache, "This version of Drizzle has no cache in its session.");
  await expectSame({ drizzle: { cache }, status: "queued" });
});

test("a query log on the driver's prototype sees the write", async () => {
  const submit = vi.spyOn(pg.Query.prototype, "submit");
  onTestFinished(() => submit.mockRestore());
  await run("returned", done(3));
  expect(submit.mock.contexts.map((query) => Object(query).text)).toContainEqual(
    expect.stringMatching(/^insert into "notes"/),
  );
});

describe.skipIf(!bouncer)("behind PgBouncer", () => {
  test.for(Object.entries<Case>(COMMON))("%s", ([, chosen]) =>
    expectSame({ ...chosen, trips: undefined as never }, bouncer?.url),
  );
});

const ABORTS = {
  "a cancel": { whileWaiting: ({ cancel }) => cancel(), status: "cancelled" },
  "a timeout": {
    job: { timeout: { seconds: 1 } },
    whileWaiting: () => waitForJob("started_at < now() - interval '1.1 s'"),
    status: "queued",
  },
  finishWithin: {
    job: { finishWithin: { seconds: 2 } },
    whileWaiting: () => waitForJob("finish_by < now()"),
    status: "failed",
  },
  "a shutdown": { whileWaiting: ({ stop }) => stop(), status: "queued" },
} satisfies Record<string, Case>;

const waitForJob = (condition: string) =>
  waitUntil(
    condition,
    async () => (await fixture.rows(`select from queue_jobs where ${condition}`)).length > 0,
  );

describe.for(Object.entries<Case>(ABORTS))("%s while the write waits for a lock", ([, abort]) => {
  test("rolls back a handler that has read its signal", () =>
    expectSame({ ...abort, readsSignal: true }));

  test("lets any other handler finish", () => expectSame({ ...abort, ...done(2) }));
});

test("a takeover while the write waits for a lock rolls it back", () =>
  expectSame({
    whileWaiting: () =>
      fixture.rows(
        "update queue_jobs set lease_version = lease_version + 1, locked_by = 'another worker'",
      ),
    status: "running",
  }));

test("a backend that is terminated while the write waits commits nothing", async () => {
  const whileWaiting = () => fixture.rows(`select pg_terminate_backend(pid) from ${BLOCKED}`);
  const { visible } = await run("returned", { whileWaiting, waitsForever: true, status: "queued" });
  // On both paths, a race decides whether Drizzle reports the write or its ROLLBACK.
  expect(visible).toMatchObject({ error: expect.stringMatching(/terminat/), rows: [{ n: 1 }] });
  expect(visible.status).toBe("queued");
});

test("a write that outlasts the lease gets the advice", async () => {
  const chosen = { job: { lease: { seconds: 1 } }, waitsForever: true, status: "queued" };
  const { visible } = await run("returned", chosen);
  expect(visible.error).toMatch(/statement timeout.*raise lease/);
});

const POOLER_ERROR = Buffer.from("E\0\0\0\x1cSFATAL\0C58000\0Mtimeout\0\0");

test.for([
  ["INSERT", insert, Buffer.of()],
  ["INSERT", insert, POOLER_ERROR],
  ["UPDATE", (tx: Tx) => tx.update(notes).set({ n: 5 }), Buffer.of()],
] as const)(
  "after a lost answer, an %s has no rowCount (%#)",
  async ([command, write, lostAnswer]) => {
    const chosen = { write, lostAnswer, status: "done" };
    const [plain, fast] = [await run("awaited", chosen), await run("returned", chosen)];
    const outcome = String(plain.visible.outcome).replace(/(rowCount|oid): \d/g, "$1: null");
    expect(outcome).toContain(`command: '${command}'`);
    expect(fast.visible).toEqual({ ...plain.visible, outcome });
    expect(fast.visible.status).toBe("done");
  },
);

// After a failed write, the server also skips the messages that would prepare the guard.
test.for(bouncer ? [fixture.url, bouncer.url] : [fixture.url])(
  "failed writes do not disturb the prepared statements of later commits (%#)",
  async (url) => {
    await fixture.rows("delete from notes");
    await fixture.clear();
    const pool = new pg.Pool({ connectionString: url, max: 2 });
    const queue = createQueue({
      jobs: { note: defineJob({ payload: z.number(), maxAttempts: 1 }) },
      prepareBehindProxy: pgBouncerTracksStatements(),
    });
    const worker = createWorker({
      queue,
      db: drizzle({ client: pool }),
      instrumentation: fixture.spy.listener,
      handlers: { note: ({ payload, commit }) => commit((tx) => insert(tx, payload)) },
    });
    for (let count = 0; count < 60; count += 1)
      await queue.enqueueNow(fixture.db, "note", Math.floor(count / 1.5));
    await worker.start();
    const ends = () =>
      fixture.rows(`select status, left(last_error, 5) as code, count(*)::int from queue_jobs
        group by 1, 2 order by 1`);
    await expect.poll(ends).toEqual([
      { status: "done", code: null, count: 40 },
      { status: "failed", code: "23505", count: 20 },
    ]);
    await worker.stop();
    await pool.end();
    expect(fixture.spy.all("statement.errored")).toEqual([]);
  },
);

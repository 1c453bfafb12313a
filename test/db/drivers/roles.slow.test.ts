import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, type TxOf } from "drizzle-queue";
import { drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { isCausedBy } from "../../../src/db/errors/sql-errors.js";
import { createDatabase } from "../../support/database.js";
import { type AppDatabase, DATABASES, DRIVERS } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { dropRoles, queryRows, runStatements, uniqueRole } from "../../support/roles.js";

// Models an app with row-level security, whose tenant role has no grants on the queue tables.

type Db = AppDatabase["db"];
type Tx = TxOf<Db>;

const tenant = uniqueRole("tenant");
const PERMISSION_ERROR = /permission denied for .*queue_.*before `set local role`/;
const asTenant = (tx: Tx) => runStatements(tx, `set local role ${tenant}`);

/** Common ways for an app to switch roles. Each calls `write` as the tenant. */
const ROLE_SWITCHES = {
  "set local role": (tx: Tx, write: () => Promise<unknown>) => asTenant(tx).then(write),
  set_config: (tx: Tx, write: () => Promise<unknown>) =>
    tx.execute(sql`select set_config('role', ${tenant}, true)`).then(write),
  "set role": (tx: Tx, write: () => Promise<unknown>) =>
    runStatements(tx, `set role ${tenant}`).then(write),
  "with a search path": (tx: Tx, write: () => Promise<unknown>) =>
    runStatements(tx, `set local role ${tenant}`, "set local search_path = ''").then(write),
  "in a savepoint": (tx: Tx, write: () => Promise<unknown>) => tx.transaction(asTenant).then(write),
  "reset in finally": async (tx: Tx, write: () => Promise<unknown>) => {
    try {
      return await asTenant(tx).then(write);
    } finally {
      await runStatements(tx, "reset role");
    }
  },
};
type RoleSwitch = keyof typeof ROLE_SWITCHES;
const roleSwitches = Object.keys(ROLE_SWITCHES) as RoleSwitch[];

const payload = z.object({ way: z.enum(roleSwitches) });
const queue = createQueue({
  jobs: defineJobs({
    plain: defineJob({ payload, maxAttempts: 1 }),
    keyed: defineJob({ payload, maxAttempts: 1, idempotencyKey: () => crypto.randomUUID() }),
    result: defineJob({ payload, maxAttempts: 1, result: z.string() }),
    steps: defineJob({ payload, maxAttempts: 1 }),
    batch: defineJob({ payload, maxAttempts: 2 }),
  }),
  messages: { seen: z.object({}) },
});
const names = Object.keys(queue.jobs) as (keyof typeof queue.jobs)[];

const insertNote = (tx: Tx, way: RoleSwitch) =>
  ROLE_SWITCHES[way](tx, () =>
    tx.execute(sql`insert into public.notes values (${way}, current_user)`),
  );

const createHandlers = (db: Db) =>
  defineHandlers(queue, db, {
    plain: ({ payload, commit }) => commit((tx) => insertNote(tx, payload.way)),
    keyed: ({ payload, commit }) => commit((tx) => insertNote(tx, payload.way)),
    result: ({ payload, commit }) =>
      commit((tx) => insertNote(tx, payload.way).then(() => "it's done")),
    steps: async ({ payload, step }) => {
      await step.commit("note", (tx) => insertNote(tx, payload.way).then(() => 1));
    },
    batch: {
      batch: { max: 1 },
      run: async ({ commit }) => {
        await commit(async (tx, batchJobs) => {
          for (const job of batchJobs) await insertNote(tx, job.payload.way);
        });
      },
    },
  });

/**
 * Creates the tenant role and a `notes` table, whose deferred trigger records the role at COMMIT.
 */
const createNotes = (db: Db) =>
  runStatements(
    db,
    `create role ${tenant}`,
    "create table notes (way text, author text)",
    "create table at_commit (way text, role text)",
    "alter table notes enable row level security",
    "create policy own on notes using (author = current_user)",
    "grant select, insert on notes, at_commit to public",
    `create function at_commit() returns trigger language plpgsql as $$
     begin insert into public.at_commit values (new.way, current_setting('role')); return null; end $$`,
    "create constraint trigger at_commit after insert on notes initially deferred for each row execute function at_commit()",
  );

const getCurrentRole = async (db: Db | Tx) =>
  (await queryRows(db, "select current_setting('role') as role"))[0]?.["role"];

/** Runs every kind of job with every role switch, and summarizes the outcomes. */
async function runAllCombinations(db: Db, work: (count: number) => Promise<unknown>) {
  const before = await getCurrentRole(db);
  for (const way of roleSwitches)
    for (const name of names) await queue.enqueueNow(db, name as "plain", { way });
  await work(roleSwitches.length * names.length);
  return {
    hasPoolKeptRole: (await getCurrentRole(db)) === before,
    errors: await queryRows(db, "select last_error from queue_jobs where status <> 'done'"),
    results: await queryRows(db, "select distinct result from queue_jobs where name = 'result'"),
    notes: await queryRows(db, "select author, count(*)::int from notes group by 1"),
    otherRolesAtCommit: await queryRows(
      db,
      `select distinct * from at_commit where role <> '${tenant}'`,
    ),
  };
}

const ALL_DONE = {
  hasPoolKeptRole: true,
  errors: [],
  results: [{ result: "it's done" }],
  notes: [{ author: tenant, count: roleSwitches.length * names.length }],
  otherRolesAtCommit: [{ way: "reset in finally", role: "none" }],
};

const runWithWorker = (db: Db) => async (count: number) => {
  const spy = createEventSpy();
  const options = { queue, db, pollInterval: { milliseconds: 20 }, instrumentation: spy.listener };
  await using worker = createWorker({ ...options, handlers: createHandlers(db) });
  await worker.start();
  const countFinished = () => spy.all("job.done").length + spy.all("job.failed").length;
  await expect.poll(countFinished, { timeout: 25_000 }).toBe(count);
};

describe.each(DATABASES)("role switches on $driver", ({ open }) => {
  let app: AppDatabase;
  beforeAll(async () => {
    app = await open();
    await createNotes(app.db);
  });
  beforeEach(() => runStatements(app.db, "truncate queue_jobs, notes, at_commit"));
  afterAll(() => app.close().then(() => dropRoles(tenant)));

  test("a role set in any kind of commit callback stays in effect only until COMMIT", async () => {
    expect(await runAllCombinations(app.db, runWithWorker(app.db))).toEqual(ALL_DONE);
  });

  test("in drainJobs(), a role set in a commit callback stays in effect only until COMMIT", async () => {
    const options = {
      queue,
      db: app.db,
      handlers: createHandlers(app.db),
      timeout: { seconds: 25 },
    };
    expect(await runAllCombinations(app.db, () => drainJobs(options))).toEqual(ALL_DONE);
  });

  test.each(roleSwitches)("runHandler and runBatch restore the original role: %s", async (way) => {
    const runAllOn = async (db: Db | Tx) => {
      const options = { queue, db: db as Db, handlers: createHandlers(app.db) };
      for (const name of ["plain", "steps"]) {
        const outcome = await runHandler({ ...options, name: name as "plain", payload: { way } });
        expect([outcome.kind, await getCurrentRole(db)]).toEqual(["done", "none"]);
      }
      const outcomes = await runBatch({ ...options, name: "batch", payloads: [{ way }] });
      expect([outcomes[0]?.kind, await getCurrentRole(db)]).toEqual(["done", "none"]);
    };
    const inTest = app.db.transaction((tx) => runAllOn(tx).then(() => tx.rollback()));
    await expect(inTest).rejects.toThrow("Rollback");
    await runAllOn(app.db);
  });

  const calls = {
    enqueue: (tx: Tx) => queue.enqueue(tx, "plain", { way: "set role" }),
    enqueueMany: (tx: Tx) =>
      queue.enqueueMany(tx, [{ name: "plain", payload: { way: "set role" } }]),
    send: (tx: Tx) => queue.send(tx, "seen", "key", {}),
    schedule: (tx: Tx) =>
      queue.schedule(tx, "plain", { way: "set role" }, { key: "a", cron: "0 8 * * *" }),
    pauseSchedule: (tx: Tx) => queue.pauseSchedule(tx, "plain", { key: "a" }),
    resumeSchedule: (tx: Tx) => queue.resumeSchedule(tx, "plain", { key: "a" }),
    unschedule: (tx: Tx) => queue.unschedule(tx, "plain", { key: "a" }),
  };

  test.each(Object.entries<(tx: Tx) => Promise<unknown>>(calls))(
    "%s explains how to fix a permission error, and leaves the app's next statement its own error",
    async (_, call) => {
      const denied = { message: expect.stringMatching(PERMISSION_ERROR), cause: { code: "42501" } };
      await expect(
        app.db.transaction((tx) => ROLE_SWITCHES["set local role"](tx, () => call(tx))),
      ).rejects.toMatchObject(denied);
      const expectDenied = (tx: Tx) => expect(call(tx)).rejects.toMatchObject(denied);
      await expect(
        app.db.transaction((tx) => ROLE_SWITCHES["reset in finally"](tx, () => expectDenied(tx))),
      ).rejects.toSatisfy((error) => isCausedBy(error, "25P02"));
      await app.db.transaction((tx) => call(tx).then(() => insertNote(tx, "set local role")));
      await app.db.transaction((tx) => insertNote(tx, "reset in finally").then(() => call(tx)));
    },
  );

  test("last_error explains the fix if a commit callback sends a message under a role that lacks the grants", async () => {
    const { db } = app;
    await queue.enqueueNow(db, "plain", { way: "set local role" });
    const handlers = defineHandlers(queue, db, {
      ...createHandlers(db),
      plain: ({ commit }) =>
        commit((tx) => ROLE_SWITCHES["set local role"](tx, () => calls.send(tx))),
    });
    await drainJobs({ queue, db, handlers, timeout: { seconds: 25 } });
    expect(await queryRows(db, "select last_error as error from queue_jobs")).toEqual([
      { error: expect.stringMatching(PERMISSION_ERROR) },
    ]);
  });

  test("a transaction can continue after a permission error in a savepoint", async () => {
    await app.db.transaction(async (tx) => {
      const rejected = tx.transaction((inner) => asTenant(inner).then(() => calls.enqueue(inner)));
      await expect(rejected).rejects.toThrow(PERMISSION_ERROR);
      await calls.enqueue(tx);
    });
    expect(await queryRows(app.db, "select from queue_jobs")).toHaveLength(1);
  });
});

test.skipIf(!hasPgBouncer()).each(DRIVERS)(
  "commit callbacks may set a role behind PgBouncer, on $driver",
  async (driver) => {
    const database = await createDatabase();
    const bouncer = await startPgBouncer(database.url, 1);
    const { db, close } = driver.open(bouncer.url, { throughPooler: true });
    try {
      await createNotes(db);
      expect(await runAllCombinations(db, runWithWorker(db))).toEqual(ALL_DONE);
    } finally {
      await close();
      await bouncer.stop();
      await database.drop();
      await dropRoles(tenant);
    }
  },
);

test("a commit keeps the role that the pool set on connect instead of reverting to the login role", async () => {
  const database = await createDatabase();
  const owner = drizzle(database.pool);
  const [login, session] = [uniqueRole("login"), uniqueRole("session")];
  await createNotes(owner);
  await runStatements(
    owner,
    `create role ${session} bypassrls`,
    `create role ${login} login noinherit password 'secret' in role ${session}, ${tenant}`,
    `grant all on all tables in schema public to ${session}`,
    `grant all on all sequences in schema public to ${session}`,
  );
  const url = Object.assign(new URL(database.url), { username: login, password: "secret" });
  const onConnect = (client: pg.ClientBase) => client.query(`set role ${session}`);
  // The pool awaits `onConnect`, although its type does not allow a promise.
  const pool = new pg.Pool({ connectionString: url.href, max: 1, onConnect: onConnect as never });
  try {
    expect(await runAllCombinations(drizzle(pool), runWithWorker(drizzle(pool)))).toEqual(ALL_DONE);
  } finally {
    await pool.end();
    await database.drop();
    await dropRoles(tenant, login, session);
  }
});

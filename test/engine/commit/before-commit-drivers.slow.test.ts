import process from "node:process";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { createDatabase } from "../../support/database.js";
import { type AppDatabase, DATABASES, DRIVERS } from "../../support/drivers.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { dropRoles, queryRows, runStatements, uniqueRole } from "../../support/roles.js";

// The tenant role has no privileges on the queue's tables.

type Db = AppDatabase["db"];
type Tx = TxOf<Db>;

const role = uniqueRole("tenant");
const payload = z.object({});
const queue = createQueue({
  jobs: {
    plain: defineJob({ payload, maxAttempts: 1 }),
    steps: defineJob({ payload, maxAttempts: 1 }),
    batch: defineJob({ payload }),
    next: defineJob({ payload, on: "seen" }),
  },
  messages: { seen: payload },
  context: { schema: z.object({ tenant: z.string() }), tenant: ({ tenant }) => tenant },
});

const createNotesTable = (db: Db) =>
  runStatements(
    db,
    `create role ${role}`,
    "create table notes (tenant text default current_setting('app.tenant'), author text default current_user)",
    "alter table notes enable row level security",
    "create policy own on notes using (tenant = current_setting('app.tenant'))",
    "grant insert on notes to public",
  );

const insertNote = async (tx: Tx) => void (await tx.execute(sql`insert into notes default values`));

/**
 * Enqueues four jobs and inserts three notes. The first insert is sent while an enqueue is in
 * flight.
 */
async function writeNotesAndJobs(tx: Tx): Promise<void> {
  await Promise.all([queue.enqueue(tx, "next", {}), insertNote(tx)]);
  await queue.enqueueMany(tx, [{ name: "next", payload: {} }]);
  await queue.send(tx, "seen", "key", {});
  await queue.schedule(tx, "next", {}, { key: "a", cron: "0 8 * * *" });
  await tx.transaction((inner) => queue.enqueue(inner, "next", {}).then(() => insertNote(inner)));
  await insertNote(tx);
}

const buildWorkerOptions = (db: Db) => ({
  queue,
  db,
  beforeCommit: (tx: Tx, { context }: { context: { tenant: string } }) =>
    tx.execute(
      sql`select set_config('app.tenant', ${context.tenant}, true), set_config('role', ${role}, true)`,
    ),
  handlers: defineHandlers(queue, db, {
    plain: ({ commit }) => commit(writeNotesAndJobs),
    steps: ({ step }) => step.commit("work", writeNotesAndJobs),
    batch: { batch: { max: 2 }, run: ({ commit }) => commit(writeNotesAndJobs) },
    next: () => undefined,
  }),
});

async function runAllCommitKinds(db: Db) {
  for (const name of ["plain", "steps", "batch"])
    for (const tenant of ["ada", "ben"])
      await queue.enqueueNow(db, name as "plain", {}, { context: { tenant } });
  await drainJobs({ ...buildWorkerOptions(db), timeout: { seconds: 25 } });
  return {
    errors: await queryRows(db, "select last_error from queue_jobs where status <> 'done'"),
    notes: await queryRows(
      db,
      "select tenant, author, count(*)::int from notes group by 1, 2 order by 1",
    ),
    next: await queryRows(
      db,
      "select context ->> 'tenant' as tenant, count(*)::int from queue_jobs where name = 'next' group by 1 order by 1",
    ),
    pool: await queryRows(db, "select current_setting('role') as role"),
  };
}

const ALL_DONE = {
  errors: [],
  notes: ["ada", "ben"].map((tenant) => ({ tenant, author: role, count: 9 })),
  next: ["ada", "ben"].map((tenant) => ({ tenant, count: 12 })),
  pool: [{ role: "none" }],
};

describe.each(DATABASES)("beforeCommit on $driver", ({ open }) => {
  let app: AppDatabase;
  beforeAll(async () => {
    app = await open();
    await createNotesTable(app.db);
  });
  beforeEach(() => runStatements(app.db, "truncate queue_jobs, notes"));
  afterAll(() => app.close().then(() => dropRoles(role)));

  test("applies the tenant role to the app's writes in every kind of commit, but not to the queue's writes", async () => {
    using warnings = vi.spyOn(process, "emitWarning");
    expect(await runAllCommitKinds(app.db)).toEqual(ALL_DONE);
    expect(warnings.mock.calls).toEqual([]);
  });

  test("applies the tenant role when runHandler runs inside a test transaction", async () => {
    using warnings = vi.spyOn(process, "emitWarning");
    const testTransaction = app.db.transaction(async (tx) => {
      const job = { name: "plain", payload: {}, context: { tenant: "ada" } } as const;
      const outcome = await runHandler({
        ...buildWorkerOptions(app.db),
        db: tx as unknown as Db,
        ...job,
      });
      expect(outcome).toMatchObject({ kind: "done" });
      expect(await queryRows(tx, "select distinct author from notes")).toEqual([{ author: role }]);
      tx.rollback();
    });
    await expect(testTransaction).rejects.toThrow("Rollback");
    expect(warnings.mock.calls).toEqual([]);
  });

  test("skips the commit callback if beforeCommit throws", async () => {
    await queue.enqueueNow(app.db, "plain", {}, { context: { tenant: "ada" } });
    const beforeCommit = () => Promise.reject(new Error("no such tenant"));
    const { failed } = await drainJobs({
      ...buildWorkerOptions(app.db),
      beforeCommit,
      timeout: { seconds: 25 },
    });
    expect(failed).toMatchObject([{ error: { message: "no such tenant" } }]);
  });
});

test.skipIf(!hasPgBouncer()).each(DRIVERS)(
  "beforeCommit works through PgBouncer on $driver",
  async (driver) => {
    const database = await createDatabase();
    const bouncer = await startPgBouncer(database.url, 1);
    const { db, close } = driver.open(bouncer.url, { throughPooler: true });
    try {
      await createNotesTable(db);
      expect(await runAllCommitKinds(db)).toEqual(ALL_DONE);
    } finally {
      await close();
      await bouncer.stop();
      await database.drop();
      await dropRoles(role);
    }
  },
);

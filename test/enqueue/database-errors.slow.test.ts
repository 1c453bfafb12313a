import { inspect } from "node:util";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs, isQueueError } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { DrizzleQueryError } from "../../src/db/errors/query-error.js";
import { createDatabase, createEmptyDatabase } from "../support/database.js";
import { type AppDatabase, DATABASES, DRIVERS } from "../support/drivers.js";

const SECRET = "s3cret-marker-4711";
const queue = createQueue({
  jobs: defineJobs({
    letter: defineJob({
      payload: z.object({ body: z.string() }),
      idempotencyKey: ({ body }) => body,
    }),
  }),
});
const payload = { body: SECRET };

/** For each kind of error: a trigger body that causes it on insert, and the expected SQLSTATE. */
const errorCases = {
  "a trigger exception": ["raise exception 'No more letters today.'", "P0001"],
  "a trigger exception that quotes the row": ["raise exception 'No: %', new.payload", "P0001"],
  "a failed cast": ["perform (new.payload->>'body')::int", "22P02"],
  "a check violation with the row in its detail": ["new.priority = 11", "23514"],
  "a full disk": ["raise exception 'No space left on device' using errcode = '53100'", "53100"],
  "a cancelled statement": ["perform pg_sleep(10)", "57014"],
} as const;

const triggerFunctionSql = (body: string) =>
  sql.raw(`create or replace function refuse() returns trigger language plpgsql as
    $$ begin ${body}; return new; end $$`);

const enqueueCalls = (db: AppDatabase["db"], timeoutMs = 0) => [
  () =>
    db.transaction(async (tx) => {
      await tx.execute(sql.raw(`set local statement_timeout = ${timeoutMs}`));
      await queue.enqueue(tx, "letter", payload);
    }),
  () =>
    db.transaction(async (tx) => {
      await tx.execute(sql.raw(`set local statement_timeout = ${timeoutMs}`));
      await queue.enqueueMany(tx, [{ name: "letter", payload }]);
    }),
];

const catchError = async (call: () => Promise<unknown>): Promise<Error & { cause: Error }> => {
  const error = await call().catch((thrown: unknown) => thrown);
  if (!(error instanceof Error)) throw new Error("Expected the call to throw.");
  return error as Error & { cause: Error };
};

/** Matches the library's SQL, but not the trigger's. */
const SQL_TEXT = /insert into|returning/i;

describe.each(DATABASES)("enqueue errors on $driver", ({ driver, open }) => {
  let app: AppDatabase;
  beforeAll(async () => {
    app = await open();
    await app.db.execute(triggerFunctionSql("null"));
    await app.db.execute(
      sql`create trigger refuse before insert on queue_jobs for each row execute function refuse()`,
    );
  });
  afterAll(() => app.close());

  test.each(Object.entries(errorCases))(
    "the error for %s omits the payload and SQL, and has the driver's error as its cause",
    async (label, [body, code]) => {
      // PGlite is single-threaded, so a statement timeout cannot interrupt it.
      if (driver === "PGlite" && code === "57014") return;
      await app.db.execute(triggerFunctionSql(body));
      for (const call of enqueueCalls(app.db, code === "57014" ? 100 : 0)) {
        const error = await catchError(call);
        expect(error).toBeInstanceOf(DrizzleQueryError);
        expect(error.message).toContain("drizzle_queue_insert");
        expect(error.cause).toMatchObject({ code });
        // If the app's trigger quotes the row in its own message, the cause is not redacted.
        const printed = label.includes("quotes")
          ? `${error.message} ${error.stack}`
          : inspect(error, { depth: 9 });
        expect(printed).toContain(code);
        expect(printed).not.toContain(SECRET);
        expect(printed).not.toMatch(SQL_TEXT);
      }
      await app.db.execute(triggerFunctionSql("null"));
    },
  );
});

test("the error for a lost connection omits the payload and SQL", async () => {
  const database = await createDatabase();
  for (const { open } of DRIVERS) {
    const app = open(database.url);
    await app.db.execute(triggerFunctionSql("perform pg_terminate_backend(pg_backend_pid())"));
    await app.db.execute(
      sql`create or replace trigger refuse before insert on queue_jobs for each row execute function refuse()`,
    );
    const error = await catchError(() => queue.enqueueNow(app.db, "letter", payload));
    expect(error.message).toContain("57P01");
    const printed = inspect(error, { depth: 9 });
    expect(printed).not.toContain(SECRET);
    expect(printed).not.toMatch(SQL_TEXT);
    await app.close();
  }
  await database.drop();
});

test("enqueue and admin functions throw TABLES_MISSING with a migration hint", async () => {
  const database = await createEmptyDatabase();
  const admin = createAdmin({ queue });
  for (const { open } of DRIVERS) {
    const { db, close } = open(database.url);
    for (const call of [
      ...enqueueCalls(db),
      () => queue.enqueueNow(db, "letter", payload),
      () => admin.countJobs(db),
    ]) {
      const error = await catchError(call);
      expect(isQueueError(error, "TABLES_MISSING"), error.message).toBe(true);
      expect(error.message).toContain("run drizzle-kit generate and migrate");
      expect(error.cause).toMatchObject({ code: "42P01" });
      expect(inspect(error, { depth: 9 })).not.toContain(SECRET);
    }
    await close();
  }
  await database.drop();
});

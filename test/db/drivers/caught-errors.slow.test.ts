import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/pglite";
import { createQueue, defineJob, defineJobs, type PgDatabase } from "drizzle-queue";
import { runHandler } from "drizzle-queue/testing";
import { expect, test } from "vitest";
import { z } from "zod";
import { createDatabase } from "../../support/database.js";
import { DRIVERS } from "../../support/drivers.js";
import { openPglite } from "../../support/pglite.js";

// If the commit callback catches an SQL error, PostgreSQL turns the COMMIT into a rollback, which
// drivers do not report as an error.

const queue = createQueue({
  jobs: defineJobs({
    effect: defineJob({
      payload: z.object({ catches: z.boolean() }),
      backoff: { milliseconds: 10 },
    }),
  }),
});

const insert = (n: number) => sql`insert into effects (n) values (${n})`;

/**
 * Runs one attempt. If `catches` is true, its commit callback causes and catches a unique
 * violation.
 */
const runAttempt = (db: PgDatabase, catches: boolean) =>
  runHandler({
    queue,
    db,
    name: "effect",
    payload: { catches },
    handlers: {
      effect: ({ commit }) =>
        commit(async (tx) => {
          const run = (n: number) => (tx as unknown as SqlRunner).execute(insert(n));
          await run(1);
          if (catches) await run(1).catch(() => undefined);
        }),
    },
  });

interface SqlRunner {
  execute(query: unknown): Promise<unknown>;
}

const ABORTED = {
  kind: "retry",
  delayMs: 10,
  error: expect.objectContaining({ cause: expect.objectContaining({ code: "25P02" }) }),
};

/**
 * Runs attempts both directly and inside an outer transaction. Returns their outcomes, interleaved
 * with the row counts of `effects`.
 */
async function collectOutcomes(db: PgDatabase, count: () => Promise<number>): Promise<unknown[]> {
  await (db as unknown as SqlRunner).execute(sql`create table effects (n integer primary key)`);
  const outcomes: unknown[] = [await runAttempt(db, true), await count()];
  await db
    .transaction(async (tx) => {
      const inTransaction = tx as unknown as PgDatabase;
      outcomes.push(await runAttempt(inTransaction, true), await runAttempt(inTransaction, false));
      tx.rollback();
    })
    .catch(() => outcomes.push("rolled back"));
  outcomes.push(await count(), await runAttempt(db, false), await count());
  return outcomes;
}

const DONE = { kind: "done", result: null, isCommitted: true };
const EXPECTED = [ABORTED, 0, ABORTED, DONE, "rolled back", 0, DONE, 1];

test.each(DRIVERS)(
  "on $driver, the attempt fails if the commit callback swallows a SQL error that aborted the transaction",
  async ({ open }) => {
    const database = await createDatabase();
    const app = open(database.url);
    const outcomes = await collectOutcomes(app.db, async () => {
      const { rowCount } = await database.pool.query("select from effects");
      return rowCount ?? -1;
    });
    expect(outcomes).toEqual(EXPECTED);
    await app.close();
    await database.drop();
  },
);

test("on PGlite, the attempt fails if the commit callback swallows a SQL error that aborted the transaction", {
  timeout: 60_000,
}, async () => {
  const { client, close } = await openPglite();
  const count = async () => (await client.query("select n from effects")).rows.length;
  expect(await collectOutcomes(drizzle(client), count)).toEqual(EXPECTED);
  await close();
});

import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { setTransactionTimeouts } from "../../../src/db/transactions/transaction-settings.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

/**
 * Returns the statement and idle timeouts after `setTransactionTimeouts`, in a transaction that had
 * set both to `appTimeout`.
 */
async function effectiveTimeouts(appTimeout: string, limitMs: number): Promise<unknown> {
  return drizzle(database.pool).transaction(async (tx) => {
    await tx.execute(sql.raw(`set local statement_timeout = '${appTimeout}'`));
    await tx.execute(sql.raw(`set local idle_in_transaction_session_timeout = '${appTimeout}'`));
    await setTransactionTimeouts(drizzleExecutor(tx), limitMs);
    const { rows } = await tx.execute(
      sql`select current_setting('statement_timeout') as statement,
        current_setting('idle_in_transaction_session_timeout') as idle`,
    );
    return rows[0];
  });
}

test.each([
  ["0", 12_345, "12345ms"],
  ["1min", 12_345, "12345ms"],
  ["1d", 12_344.4, "12345ms"],
  ["5s", 12_345, "5s"],
  ["250ms", 12_345, "250ms"],
])(
  "uses the stricter of the app's timeout (%s) and the queue's (%s ms)",
  async (appTimeout, limitMs, expected) => {
    expect(await effectiveTimeouts(appTimeout, limitMs)).toEqual({
      statement: expected,
      idle: expected,
    });
  },
);

test("the statement timeout set for a transaction does not stay on the session", async () => {
  await effectiveTimeouts("0", 1_000);
  const { rows } = await database.pool.query("show statement_timeout");
  expect(rows).toEqual([{ statement_timeout: "0" }]);
});

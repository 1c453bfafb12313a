import { sql } from "drizzle-orm";
import pg from "pg";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { detectDriver } from "../../../src/db/drivers/detect-driver.js";
import { createWriteTransactionRunner } from "../../../src/db/transactions/write-transaction.js";
import { createDatabase } from "../../support/database.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";

const database = await createDatabase();
afterAll(() => database.drop());

/** Opens a pool whose sessions have `setting`. `seen` gets the mode of each run of the work. */
function openRunner(setting: string, isServerReadOnly: boolean | undefined) {
  const pool = new pg.Pool({ connectionString: database.url, options: `-c ${setting}` });
  onTestFinished(() => pool.end());
  const db = drizzle({ client: pool });
  const runner = createWriteTransactionRunner(
    detectDriver("test", db),
    async () => isServerReadOnly,
  );
  const seen: unknown[] = [];
  const run = () =>
    runner(
      db,
      () => 30_000,
      async (tx) => {
        const result = await tx.execute(
          sql`select current_setting('transaction_isolation') as level, current_setting('transaction_read_only') as "readOnly"` as never,
        );
        seen.push(...(result as pg.QueryResult).rows);
      },
    );
  return { run, seen };
}

const WRITABLE = { level: "read committed", readOnly: "off" };

test("runs the work once and as READ COMMITTED if the server's default is stricter", async () => {
  const { run, seen } = openRunner("default_transaction_isolation=serializable", false);
  await run();
  await run();
  expect(seen).toEqual([WRITABLE, WRITABLE]);
});

test("writes in a session that has stayed read-only after the server became writable", async () => {
  const { run, seen } = openRunner("default_transaction_read_only=on", false);
  await run();
  expect(seen).toEqual([WRITABLE]);
});

test.for([true, undefined])(
  "does not override a read-only session unless the server is known to be writable (read-only: %s)",
  async (isServerReadOnly) => {
    const { run, seen } = openRunner("default_transaction_read_only=on", isServerReadOnly);
    await expect(run()).rejects.toMatchObject({ name: "ReadOnlyError", code: "25006" });
    expect(seen).toEqual([]);
  },
);

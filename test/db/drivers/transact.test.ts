import { expect, test } from "vitest";
import type { Driver } from "../../../src/db/drivers/driver.js";
import type { PgDatabase, PgTransaction } from "../../../src/db/executor.js";
import { transactOnDriver } from "../../../src/db/transactions/write-transaction.js";

const tx = { execute: () => Promise.resolve([]) } as unknown as PgTransaction;
const driver = { kind: "postgres.js" } as Driver;
const openingStatements = (): readonly string[] => ["select 1"];
const closedError = Object.assign(new Error("write CONNECTION_CLOSED"), {
  code: "CONNECTION_CLOSED",
});

/**
 * Creates a fake postgres.js database, whose transaction rejects as soon as the connection closes.
 */
function createDatabase() {
  let close = (): void => {};
  const loss = new Promise<never>((_, reject) => {
    close = () => reject(closedError);
  });
  const callbacks: string[] = [];
  const db = {
    transaction(run: (tx: PgTransaction) => Promise<unknown>) {
      const callback = run(tx);
      // Record the statement that postgres.js would send next, even on a closed connection.
      callback.then(
        () => callbacks.push("commit"),
        () => callbacks.push("rollback"),
      );
      return Promise.race([callback, loss]);
    },
  } as unknown as PgDatabase;
  return { db, close, callbacks };
}

/** Waits for pending promise callbacks to run. */
const flushPromises = (): Promise<void> => new Promise((resolve) => void setImmediate(resolve));

test("sends no ROLLBACK on a lost connection, even if the query error arrives before the close", async () => {
  const { db, close, callbacks } = createDatabase();
  const fatal = Object.assign(new Error("terminating connection"), { severity: "FATAL" });
  const outcome = transactOnDriver(driver, db, openingStatements, () =>
    Promise.reject(new Error("Failed query", { cause: fatal })),
  );
  await flushPromises();
  expect(callbacks).toEqual([]);
  close();
  await expect(outcome).rejects.toBe(closedError);
  await flushPromises();
  expect(callbacks).toEqual([]);
});

test("sends no COMMIT if the connection is lost while the transaction's callback is running", async () => {
  const { db, close, callbacks } = createDatabase();
  let resume = (): void => {};
  const paused = new Promise<void>((resolve) => {
    resume = resolve;
  });
  const lostStates: boolean[] = [];
  const outcome = transactOnDriver(driver, db, openingStatements, async (_tx, { isLost }) => {
    lostStates.push(isLost());
    await paused;
    lostStates.push(isLost());
  });
  await flushPromises();
  close();
  await expect(outcome).rejects.toBe(closedError);
  resume();
  await flushPromises();
  expect(lostStates).toEqual([false, true]);
  expect(callbacks).toEqual([]);
});

test("rolls back immediately if the callback throws, and commits if it succeeds", async () => {
  const failing = createDatabase();
  const callbackError = new Error("out of stock");
  await expect(
    transactOnDriver(driver, failing.db, openingStatements, () => Promise.reject(callbackError)),
  ).rejects.toBe(callbackError);
  const succeeding = createDatabase();
  await transactOnDriver(driver, succeeding.db, openingStatements, () => Promise.resolve());
  await flushPromises();
  expect([failing.callbacks, succeeding.callbacks]).toEqual([["rollback"], ["commit"]]);
});

test("on node-postgres, aborting a transaction from the worker destroys its socket", async () => {
  const destroyed: unknown[] = [];
  const client = { connection: { stream: { destroy: (reason: Error) => destroyed.push(reason) } } };
  class Pool {
    connect() {
      return Promise.resolve(client);
    }
  }
  const pool = new Pool();
  const reason = new Error("silent");
  const database = {
    session: { client: pool },
    async transaction(run: (tx: object) => Promise<unknown>) {
      return run({ execute: async () => [], session: { client: await pool.connect() } });
    },
  } as unknown as PgDatabase;
  const nodePostgres = { kind: "node-postgres" } as Driver;
  const outcome = transactOnDriver(
    nodePostgres,
    database,
    openingStatements,
    async (_tx, { abort, isLost }) => {
      expect(isLost()).toBe(false);
      abort?.(reason);
      expect(isLost()).toBe(true);
    },
  );
  expect(Object(database).session.client).toBe(pool);
  await expect(outcome).rejects.toBe(reason);
  expect(destroyed).toEqual([reason]);
});

import { expect, test, vi } from "vitest";
import { WriteTransactionRunner } from "../../../src/db/transactions/write-transaction.js";
import { queryRows } from "../../support/roles.js";
import { createDriverApps, describeOn, ON_SERVER } from "../drivers/driver-apps.js";
import type { Stack } from "../drivers/wrappers/stacks.js";

const { openApp } = await createDriverApps(`
  create function forget_setup() returns void language plpgsql as $$ begin
    execute (select string_agg(format('deallocate %I', name), ';')
      from pg_prepared_statements where statement like '%statement_timeout%');
  end $$`);

const READ_MODE = `select current_setting('transaction_isolation') as level, current_setting('transaction_read_only') as "readOnly"`;
const WRITABLE = { level: "read committed", readOnly: "off" };
const STRICT = "-c default_transaction_isolation=serializable";
const READ_ONLY = "-c default_transaction_read_only=on";

/** `run` returns the number of tries, and the mode of each call of the work. */
async function openRunner(stack: Stack, settings: string, isServerReadOnly: boolean | undefined) {
  const { db, driver } = await openApp(stack, { settings });
  const runner = new WriteTransactionRunner(db, driver, async () => isServerReadOnly);
  const run = async (failure?: Error) => {
    const limitMs = vi.fn<() => number>(() => 30_000);
    const seen: unknown[] = [];
    const work = async (tx: object): Promise<void> => {
      seen.push(...(await queryRows(tx as never, READ_MODE)));
      if (failure) throw failure;
    };
    const error = await runner.run(limitMs, work).then(
      () => undefined,
      (thrown: unknown) => thrown,
    );
    return { tries: limitMs.mock.calls.length, seen, error };
  };
  return { db, run };
}

describeOn(ON_SERVER, (stack) => {
  // The pipelined BEGIN of node-postgres names the level itself.
  const forLevel = stack.driver === "pg" ? 0 : 1;
  test.each([
    ["a stricter default level", STRICT, 1 + forLevel, 1],
    ["a stale read-only setting", READ_ONLY, 3, 3],
    ["both", `${STRICT} ${READ_ONLY}`, 3 + forLevel, 3],
  ])("restarts a session with %s, and calls the work once", async (_, settings, first, later) => {
    const { run } = await openRunner(stack, settings, false);
    expect(await run()).toEqual({ tries: first, seen: [WRITABLE] });
    for (const code of ["25006", "26000", "40001"]) {
      const error = Object.assign(new Error("from the work"), { code });
      expect(await run(error)).toEqual({ tries: later, seen: [WRITABLE], error });
    }
  });

  test("restarts for a stricter default level even if a wrapper hides the error", async () => {
    const { db, run } = await openRunner(stack, STRICT, false);
    const transaction = db.transaction.bind(db);
    db.transaction = (...args) => transaction(...args).catch(() => undefined as never);
    expect(await run()).toEqual({ tries: 2, seen: [WRITABLE] });
  });

  test.for([true, undefined])(
    "does not override a read-only session unless the server is known to be writable (read-only: %s)",
    async (isServerReadOnly) => {
      const { run } = await openRunner(stack, READ_ONLY, isServerReadOnly);
      const error = { name: "ReadOnlyError", code: "25006" };
      expect(await run()).toMatchObject({ tries: 1, seen: [], error });
    },
  );
});

describeOn(/^(pg|postgres\.js)/, (stack) => {
  test("restarts if the session has lost the opening statement, and calls the work once", async () => {
    vi.spyOn(performance, "now").mockReturnValue(performance.now());
    const { db, run } = await openRunner(stack, "", false);
    for (let n = 0; n < 3; n += 1) await run();
    await db.execute("select forget_setup()");
    expect(await run()).toEqual({ tries: 2, seen: [WRITABLE] });
  });
});

describeOn(/^postgres\.js/, (stack) => {
  test("restarts only once if every opening reports a lost statement", async () => {
    const { db, run } = await openRunner(stack, "", false);
    const error = await db.execute("execute missing").catch((thrown: unknown) => thrown);
    const transaction = vi.spyOn(db, "transaction");
    for (let n = 0; n < 3; n += 1) transaction.mockRejectedValueOnce(error);
    expect(await run()).toMatchObject({ seen: [], error });
    expect(transaction).toHaveBeenCalledTimes(2);
  });
});

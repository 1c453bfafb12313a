/** The transaction behind `commit`, on each real driver (ADR 0065). */
import channels from "node:diagnostics_channel";
import { sql } from "drizzle-orm";
import { expect, onTestFinished, test, vi } from "vitest";
import { timing } from "../../../src/base/time.js";
import { discardOldPlans } from "../../../src/db/drivers/plan-expiry.js";
import type { prepareOnPostgresJs } from "../../../src/db/drivers/prepare-postgres-js.js";
import { BACKEND_PID_COLUMN, preparedExecutor } from "../../../src/db/drivers/prepared-executor.js";
import { getPrepareMode, type PrepareMode } from "../../../src/db/drivers/statement-cache.js";
import type {
  TransactArgs,
  TransactionConnection,
  TransactionEnd,
} from "../../../src/db/drivers/transact.js";
import { isCausedByLostStatement } from "../../../src/db/errors/sql-errors.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import type { Sql } from "../../../src/db/statements/statement.js";
import { transactOnDriver } from "../../../src/db/transactions/write-transaction.js";
import { createGate } from "../../support/fixture.js";
import { queryRows } from "../../support/roles.js";
import { setTiming } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";
import { createDriverApps, describeOn, ON_SERVER } from "./driver-apps.js";
import { describeError, type Interceptor, intercept, sessionOf } from "./wrappers/shape.js";
import type { Connection, Db, Stack, Tx } from "./wrappers/stacks.js";

const { openApp, terminate } = await createDriverApps(`
  create table effects (n int unique deferrable initially deferred);
  create function forget(pattern text) returns void language plpgsql as $$ begin
    execute (select coalesce(string_agg(format('deallocate %I', name), ';'), '')
      from pg_prepared_statements where statement like pattern);
  end $$`);

type Callback = (tx: Tx) => Promise<unknown>;
type Work = (tx: Tx, connection: TransactionConnection) => Promise<unknown>;

const SETUP = { name: "setup", text: "select pg_backend_pid() as backend, $1::int", values: [1] };
const GUARD = { name: "guard", text: "select $1::bool as a, $2::bool as b", values: [true, null] };
const INSERT = {
  name: "insert",
  text: `insert into effects values ($1::int) returning ${BACKEND_PID_COLUMN}`,
  values: [null],
};
const FAILURE = new Error("out of stock");
const write = async (tx: Tx, n = 1) =>
  void (await tx.execute(sql`insert into effects values (${n})`));
const writeOne: Callback = (tx) => write(tx);
const writeAndThrow: Callback = (tx) => write(tx).then(() => Promise.reject(FAILURE));
const select = async (db: Db | Tx, value: string) =>
  (await queryRows(db, `select (${value}) as v`))[0]?.["v"];
const pidOf = (db: Db | Tx) => select(db, "pg_backend_pid()");

const passOn: Interceptor = (next, args) => next(...args);
const delay: Interceptor = async (next, args) => next(...(await Promise.resolve(args)));
/** Wraps the callback of a transaction. */
const around =
  (wrapper: (tx: Tx, work: Callback) => unknown): Interceptor =>
  (next, args) =>
    next(
      ...args.map((arg) =>
        typeof arg === "function" ? (tx: Tx) => wrapper(tx, arg as Callback) : arg,
      ),
    );

async function open(
  stack: Stack,
  wrapper?: Interceptor,
  options: Partial<Connection> & { prepareMode?: PrepareMode } = {},
) {
  const app = await openApp(stack, options);
  const { db, driver } = app;
  if (wrapper) intercept(db, "transaction", wrapper);
  const inMode = { ...driver, prepareMode: options.prepareMode };
  const transact = (work: Work, opening = (): Sql[] => [SETUP], config?: TransactArgs[3]) =>
    transactOnDriver(inMode, db, opening, work as never, config) as Promise<TransactionEnd>;
  const takeRows = async () =>
    (await queryRows(db, "delete from effects returning n")).map(({ n }) => n);
  await takeRows();
  return { ...app, transact, takeRows };
}

const WRAPPERS = Object.entries({ unwrapped: undefined, wrapped: passOn, delayed: delay });
const CALLBACKS: Callback[] = [
  (tx) => write(tx).then(() => "result"),
  writeAndThrow,
  // The duplicate fails at COMMIT.
  (tx) => write(tx).then(() => write(tx)),
  (tx) => write(tx).then(() => select(tx, "1 / 0")),
  (tx) => tx.transaction((nested) => write(nested).then(() => "nested")),
  (tx) => tx.transaction(writeAndThrow).catch(() => write(tx, 2)),
];

describeOn(/./, (stack) => {
  const isPg = stack.driver === "pg";

  test.each(WRAPPERS)(
    "matches db.transaction, %s, and keeps its connection",
    async (_, wrapper) => {
      const { db, transact, takeRows } = await open(stack, wrapper);
      const observe = async (run: Promise<unknown>) => [
        await run.catch(describeError),
        await takeRows(),
        await pidOf(db),
      ];
      for (const callback of CALLBACKS) {
        const expected = await observe(db.transaction(callback));
        expect(await observe(transact(callback).then(({ value }) => value))).toEqual(expected);
      }
    },
  );

  test.each(WRAPPERS)(
    "pipelines and trusts COMMIT only if that is safe: %s",
    async (_, wrapper) => {
      const { transact } = await open(stack, wrapper);
      const end = await transact(
        async (tx, { beginRow, executor, runBeforeCommit, ...connection }) => {
          expect(Number(beginRow["backend"])).toBe(await pidOf(tx));
          expect([...(await executor.run(GUARD))]).toEqual([{ a: true, b: null }]);
          expect([connection.isWrapped, connection.isLost()]).toEqual([Boolean(wrapper), false]);
          void runBeforeCommit?.([GUARD]);
          return Boolean(runBeforeCommit ?? connection.pipelinesQueries);
        },
      );
      expect(end).toEqual({
        value: !wrapper && stack.driver !== "PGlite",
        isCommitCertain: !wrapper,
      });
    },
  );

  test.each(["db", "session", ...(isPg ? [] : ["pool"])])(
    "does not trust a wrapper of the %s that hides its rollback",
    async (place) => {
      const { db, pool, transact, takeRows } = await open(stack);
      const target = { db, session: sessionOf(db) }[place] ?? pool;
      const name = typeof target === "function" ? "begin" : "transaction";
      const rollBack = around((tx, work) => work(tx).then(() => Promise.reject(FAILURE)));
      intercept(target, name, (...args) => Promise.resolve(rollBack(...args)).catch(describeError));
      onTestFinished(() => void Reflect.deleteProperty(target, name));
      expect(await transact(writeOne)).toEqual({ value: String(FAILURE), isCommitCertain: false });
      expect(await takeRows()).toEqual([]);
    },
  );

  test("commits nothing if a wrapper swallows the callback's error", async () => {
    const swallowed = vi.fn<() => void>();
    const { transact, takeRows } = await open(
      stack,
      around((tx, work) => work(tx).catch(swallowed)),
    );
    await Promise.allSettled([transact(writeAndThrow)]);
    expect([swallowed.mock.calls, await takeRows()]).toEqual([[[FAILURE]], []]);
  });

  test("lets a wrapper query again after rolling back to its own savepoint", async () => {
    const seen: unknown[] = [];
    const recover = around(async (tx, work) => {
      await tx.execute("savepoint mine");
      await work(tx).catch(() => tx.execute("rollback to mine"));
      seen.push(await select(tx, "select count(*)::int from effects"));
      throw FAILURE;
    });
    await expect((await open(stack, recover)).transact(writeAndThrow)).rejects.toBe(FAILURE);
    expect(seen).toEqual([0]);
  });

  test.each(WRAPPERS)("refuses a write that comes after ROLLBACK, %s", async (_, wrapper) => {
    const { transact, takeRows } = await open(stack, wrapper);
    const stragglers: Tx[] = [];
    const failed = transact(async (tx) => {
      await tx.transaction(async (nested) => stragglers.push(tx, nested));
      throw FAILURE;
    });
    await expect(failed).rejects.toBe(FAILURE);
    for (const tx of stragglers) {
      await expect(write(tx)).rejects.toBeInstanceOf(Error);
      await expect(async () => tx.transaction(writeOne)).rejects.toBeInstanceOf(Error);
    }
    expect(await takeRows()).toEqual([]);
  });

  test("reports a failed opening statement once, without running the callback", async () => {
    const { db, transact, takeRows } = await open(stack);
    const pid = await pidOf(db);
    const opening = vi.fn<() => Sql[]>(() => ["select 1 / 0"]);
    expect(await transact(writeOne, opening).catch(describeError)).toBe("22012");
    expect([opening.mock.calls.length, await takeRows(), await pidOf(db)]).toEqual([1, [], pid]);
  });
});

describeOn(ON_SERVER, (stack) => {
  test.each(WRAPPERS)(
    "overrides the default isolation level, but not read-only: %s",
    async (_, wrapper) => {
      const { db, transact } = await open(stack, wrapper);
      await db.execute(
        "set session characteristics as transaction isolation level serializable read only",
      );
      const read: Work = async (tx, { beginRow }) => [
        Number(beginRow["backend"]),
        await select(tx, "current_setting('transaction_isolation')"),
        await select(tx, "current_setting('transaction_read_only')"),
      ];
      // This driver begins with READ WRITE, which only a synchronous call lets us remove.
      const readOnly = stack.driver === "built-in" && wrapper === delay ? "off" : "on";
      for (let n = 0; n < 2; n += 1) {
        const { value } = await transact(read, undefined, { isolationLevel: "read committed" });
        expect(value).toEqual([await pidOf(db), "read committed", readOnly]);
      }
    },
  );

  test.each(["transaction", "savepoint"])(
    "a %s that lost its connection leaves the next request alone",
    async (scope) => {
      const { db, pool, transact, takeRows } = await open(stack);
      const [lost, resumed, finished] = [createGate(), createGate(), createGate()];
      let lateWrite: unknown;
      const ended = transact((outer, { isLost }) => {
        const run: Callback = async (tx) => {
          await terminate(await pidOf(tx));
          await waitUntil("the loss is noticed", isLost);
          lost.open();
          await resumed.opened;
          lateWrite = await write(tx).catch(() => "refused");
          finished.open();
        };
        return scope === "savepoint" ? outer.transaction(run) : run(outer);
      }).catch(() => "rejected");
      await lost.opened;
      // This driver frees the pool's slot only when the callback ends.
      if ("withTx" in pool) resumed.open();
      const next = db.transaction(async (tx) => {
        await write(tx, 2);
        resumed.open();
        await finished.opened;
        await write(tx, 3);
        await writeAndThrow(tx);
      });
      await expect(next).rejects.toBe(FAILURE);
      expect([await ended, lateWrite, await takeRows()]).toEqual(["rejected", "refused", []]);
    },
  );

  test("rejects if a query loses the connection, and the pool recovers", async () => {
    const { transact, takeRows, proxy } = await open(stack);
    const lost = transact(async (tx) => {
      await write(tx);
      proxy.intercept((_chunk, _direction, connection) => {
        proxy.intercept(undefined);
        connection.cut();
        return "drop";
      });
      await pidOf(tx);
    });
    await expect(lost).rejects.toBeInstanceOf(Error);
    await transact((tx) => write(tx, 2));
    expect(await takeRows()).toEqual([2]);
  });

  test.each(WRAPPERS)("gives up if the opening gets no response, %s", async (_, wrapper) => {
    const { transact, proxy } = await open(stack, wrapper);
    const stalled = transact(writeAndThrow, () => {
      setTiming({ responseTimeoutMs: 1 });
      proxy.stall();
      return [SETUP];
    });
    expect(await stalled.catch(describeError)).toBe(
      "DeadlineError: No response after 1 ms: begin.",
    );
    proxy.resume();
  });

  test("neither the opening's deadline nor a late abort closes a healthy connection", async () => {
    const { db, transact } = await open(stack);
    const pid = await pidOf(db);
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] });
    const { value } = await transact(async (_tx, connection) => {
      vi.advanceTimersByTime(timing.responseTimeoutMs);
      return connection;
    });
    Object(value).abort(FAILURE);
    expect(await pidOf(db)).toBe(pid);
  });

  test("an abort leaves the connection alone while a wrapper lingers after COMMIT", async () => {
    const { db, transact } = await open(stack, async (next, args) => {
      Object(await next(...args)).abort(FAILURE);
    });
    const pid = await pidOf(db);
    await expect(transact(async (_tx, connection) => connection)).rejects.toBe(FAILURE);
    expect(await pidOf(db)).toBe(pid);
  });
});

describeOn(/^(pg|built-in)/, (stack) => {
  test.each(WRAPPERS)("an abort closes the connection, %s", async (_, wrapper) => {
    const { transact, takeRows } = await open(stack, wrapper);
    let wasLost = false;
    const aborted = transact(async (tx, { abort, isLost }) => {
      await write(tx);
      abort?.(FAILURE);
      wasLost = isLost();
    });
    await expect(aborted).rejects.toBe(FAILURE);
    expect([wasLost, await takeRows()]).toEqual([true, []]);
  });

  test("an abort frees the pool's slot if COMMIT gets no response", async () => {
    const { db, transact, proxy } = await open(stack);
    const pid = await pidOf(db);
    const aborted = transact(async (_tx, { abort }) =>
      proxy.intercept(() => {
        proxy.intercept(undefined);
        abort?.(FAILURE);
        return "drop";
      }),
    );
    await expect(aborted).rejects.toBe(FAILURE);
    expect(await pidOf(db)).not.toBe(pid);
  });

  test("frees the pool's slot if BEGIN gets no response", async () => {
    const { transact, takeRows, proxy } = await open(stack);
    setTiming({ responseTimeoutMs: 1 });
    proxy.connections[0]?.silence();
    await expect(transact(writeOne)).rejects.toBeInstanceOf(Error);
    expect(await takeRows()).toEqual([]);
  });

  test("a wrapper of the client's query() sees each statement", async () => {
    const { db, transact } = await open(stack);
    const client = await db.transaction(async (tx) => Object(tx).session.client);
    const query = vi.spyOn(client, "query");
    const end = await transact((_tx, { executor }) => executor.run(GUARD));
    expect(end.isCommitCertain).toBe(false);
    expect(query.mock.calls.map(([sent]) => Object(sent).text ?? sent).slice(2)).toEqual([
      GUARD.text,
      "commit",
    ]);
  });
});

describeOn(/built-in/, (stack) => {
  test("bulk writes work in the transaction, and are refused after it has failed", async () => {
    const { transact } = await open(stack);
    const writes: (() => Promise<unknown>)[] = [];
    const failed = transact(async (tx) => {
      await tx.execute("create table pairs (a int, b int)");
      const { client } = Object(tx).session;
      const columns = { a: "int4", b: "int4" };
      writes.push(
        async () => client.bulkInsert("pairs", columns, [{ a: 1, b: 1 }]),
        async () => client.bulkUpdate("pairs", columns, [{ a: 1, b: 2 }], { by: "a" }),
      );
      for (const run of writes) await run();
      expect(await queryRows(tx, "table pairs")).toEqual([{ a: 1, b: 2 }]);
      throw FAILURE;
    });
    await expect(failed).rejects.toBe(FAILURE);
    for (const run of writes) expect(await run().catch(describeError)).toBe("25P02");
  });
});

describeOn(/^pg/, (stack) => {
  test.each(WRAPPERS)("a query_timeout leaves no transaction open, %s", async (_, wrapper) => {
    const { db, transact, proxy } = await open(stack, wrapper);
    const pid = await pidOf(db);
    const timedOut = transact((tx) => {
      Object(tx).session.client.connectionParameters.query_timeout = 1;
      proxy.connections[0]?.silence();
      return pidOf(tx);
    });
    expect(await timedOut.catch(describeError)).toBe("Error: Query read timeout");
    expect(await pidOf(db)).not.toBe(pid);
  });

  test("commits nothing if a wrapper that looks original swallows the error", async () => {
    const { db, takeRows, driver } = await open(stack);
    const transaction = (...[work]: [Callback]) => db.transaction((tx) => work(tx).catch(() => {}));
    const disguised = { $primary: db, session: sessionOf(db), transaction };
    const end = await transactOnDriver(
      driver,
      disguised as never,
      () => [SETUP],
      writeAndThrow as never,
    );
    expect([end, await takeRows()]).toMatchObject([{ isCommitCertain: false }, []]);
  });

  test("sends delayed statements before the next query, also at a stricter level", async () => {
    const work: Work = async (tx, { runBeforeCommit }) => {
      void runBeforeCommit?.([INSERT]);
      return select(tx, "select count(*) || current_setting('transaction_isolation') from effects");
    };
    const { transact } = await open(stack);
    expect((await transact(work, undefined, { isolationLevel: "serializable" })).value).toBe(
      "1serializable",
    );
  });

  test("a wrapper may begin again on the same client after its own ROLLBACK", async () => {
    const restart = around(async (tx, work) => {
      for (const text of ["rollback", "begin"]) await tx.execute(text);
      return work(tx);
    });
    const { transact, takeRows } = await open(stack, restart);
    await transact(writeOne);
    expect(await takeRows()).toEqual([1]);
  });

  test("on a facade that cannot close its connection, ROLLBACK outlasts query_timeout", async () => {
    const { db, pool, transact, takeRows } = await open(stack);
    const client = await pool.connect();
    const facade = { query: client.query.bind(client), release: client.release };
    vi.spyOn(pool, "connect").mockResolvedValueOnce(facade);
    const timedOut = transact(async (tx) => {
      await write(tx);
      client.connectionParameters.query_timeout = 1;
      await Promise.allSettled([tx.execute("select pg_sleep(0.05)")]);
      throw FAILURE;
    });
    await expect(timedOut).rejects.toBe(FAILURE);
    client.connectionParameters.query_timeout = 0;
    expect([await takeRows(), await pidOf(db)]).toEqual([[], client.processID]);
  });

  test("stops preparing on a connection that has lost a statement of the app", async () => {
    const { db, repeat, prepared, warn } = await openBusy(stack, "always");
    await db.execute("deallocate all");
    const failed = db.transaction((tx) => tx.execute("execute missing"));
    expect(await failed.catch(describeError)).toBe("26000");
    await repeat();
    expect([await prepared(), warn.mock.calls]).toEqual([0, []]);
  });

  test("works in pipeline mode, and leaves no listener on the client", async () => {
    const { db, transact, takeRows } = await open(stack, undefined, {
      options: { pipeline: true },
    });
    const client = await db.transaction(async (tx) => Object(tx).session.client);
    const listeners = client.listenerCount("error");
    await transact(writeOne);
    expect([await takeRows(), client.listenerCount("error")]).toEqual([[1], listeners]);
  });
});

/** Plans expire by PID, and PIDs are reused, so each app starts later than all earlier ones. */
let frozenMs = 1e9;

/** Opens an app on a frozen clock, and runs three transactions. */
async function openBusy(stack: Stack, prepareMode: PrepareMode, setup = SETUP, options = {}) {
  const clock = vi.spyOn(performance, "now").mockReturnValue((frozenMs += 60_000));
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  const app = await open(stack, undefined, { prepareMode, options });
  let sent = "";
  app.proxy.intercept((chunk) => {
    sent += chunk.toString();
    return "pass";
  });
  const repeat = async (): Promise<void> => {
    for (let n = 0; n < 3; n += 1)
      await app.transact(
        (_tx, { executor }) => executor.run(GUARD),
        () => [setup],
      );
  };
  await repeat();
  /** Runs a statement until its plan is due for renewal. */
  const expirePlans = async (): Promise<void> => {
    await app.transact(
      async (_tx, { executor }) => {
        for (let n = 0; n < 100; n += 1) await executor.run(GUARD);
      },
      () => [setup],
    );
    clock.mockReturnValue(performance.now() + 3_000);
  };
  const prepared = () =>
    select(
      app.db,
      "select count(*)::int from pg_prepared_statements where statement like 'select %::%'",
    );
  return {
    ...app,
    expirePlans,
    warn,
    repeat,
    prepared,
    discards: () => sent.split("DISCARD PLANS").length - 1,
  };
}

describeOn(/^(pg|postgres\.js)/, (stack) => {
  // Behind a pooler, the backend's PID differs from the one reported at login.
  const POOLED = { ...SETUP, text: "select -pg_backend_pid() as backend, $1::int" };

  test.each([
    ["never", "the server", 0, 0],
    ["direct", "the server", 2, stack.driver === "pg" ? 0 : 1],
    ["direct", "a pooler", 0, 0],
    ["always", "a pooler", 2, 1],
  ] as const)(
    "in mode %s on %s, prepares %i statements and renews their plans",
    async (mode, peer, count, discards) => {
      const app = await openBusy(stack, mode, peer === "a pooler" ? POOLED : SETUP);
      const before = app.discards();
      await app.expirePlans();
      await app.repeat();
      expect([await app.prepared(), app.discards() - before]).toEqual([count, discards]);
    },
  );

  test.each(["direct", "always"] as const)(
    "asks for a restart and stops preparing if its opening statement was lost, in mode %s",
    async (mode) => {
      const { db, transact, takeRows, repeat, prepared, warn } = await openBusy(stack, mode);
      await db.execute("select forget('select%')");
      expect(await transact(writeOne)).toMatchObject({ restartCause: "lost statement" });
      await transact(writeOne);
      await repeat();
      expect([await takeRows(), await prepared()]).toEqual([[1], 0]);
      const warning = [expect.stringContaining("remove prepareBehindProxy")];
      expect(warn.mock.calls).toEqual(mode === "always" ? [warning] : []);
    },
  );

  test("with prepareBehindProxy, an enqueue renews its plan, and its loss cannot outlive a rollback", async () => {
    const mode = getPrepareMode({ prepareBehindProxy: true });
    const { db, expirePlans, discards, takeRows, warn } = await openBusy(stack, mode);
    const enqueue: Callback = (tx) => preparedExecutor(tx, mode).run(INSERT);
    await expirePlans();
    for (const expected of [1, 2, 2]) {
      await db.transaction(enqueue);
      expect(discards()).toBe(expected);
    }
    await db.execute("select forget('insert%')");
    let pending: unknown;
    const rolledBack = db.transaction(async (tx) => {
      pending = enqueue(tx).catch(isCausedByLostStatement);
      // postgres.js queues a query one microtask after it was called.
      await Promise.resolve();
      throw FAILURE;
    });
    await expect(rolledBack).rejects.toBe(FAILURE);
    expect([await pending, (await takeRows()).length, warn.mock.calls.length]).toEqual([
      true,
      3,
      1,
    ]);
  });

  test("a statement lost in the callback ends preparing for that pool alone, without a rerun", async () => {
    const { db, transact, driver } = await openBusy(stack, "always");
    const connection = await driver.connect({
      applicationName: "worker",
      timeoutMs: 30_000,
      onLost() {},
    });
    onTestFinished(() => connection.end());
    await transact((_tx, { executor }) =>
      executor.run({ ...GUARD, text: `${GUARD.text}, 1 / 0` }),
    ).catch(describeError);
    await transact((_tx, { executor }) => executor.run(GUARD));
    expect(connection.getProxyTrust?.().hasLostStatement).toBe(false);
    await db.execute("select forget('%bool%')");
    const failed = transact((_tx, { executor }) => executor.run(GUARD));
    expect(await failed.catch(isCausedByLostStatement)).toBe(true);
    expect(connection.getProxyTrust?.().hasLostStatement).toBe(true);
    expect(await (await openBusy(stack, "always")).prepared()).toBe(2);
  });
});

describeOn(/postgres\.js 3/, (stack) => {
  test("explains a silent rollback by the lost COMMIT, and turns off the driver's prepare", async () => {
    const { db, pool, transact, takeRows, warn } = await openBusy(stack, "always");
    await db.execute("select forget('commit')");
    const { explainRollback, isCommitCertain } = await transact(writeOne);
    expect([isCommitCertain, await takeRows(), pool.options.prepare]).toEqual([false, [], true]);
    expect(explainRollback?.().message).toContain("a pooler lost the prepared COMMIT");
    expect(isCausedByLostStatement(explainRollback?.())).toBe(true);
    expect([warn.mock.calls.length, pool.options.prepare]).toEqual([1, false]);
    expect([await transact(writeOne), await takeRows()]).toEqual([{ isCommitCertain: true }, [1]]);
  });

  test("does not suspect a lost COMMIT with prepare: false", async () => {
    const { transact } = await openBusy(stack, "always", SETUP, { prepare: false });
    expect(await transact(writeOne)).toEqual({ isCommitCertain: true });
  });
});

describeOn(/postgres\.js/, (stack) => {
  test.each(["direct", "always"] as const)(
    "prepares a statement without parameters unless its loss could be hidden, in mode %s",
    async (mode) => {
      const { transact, prepared } = await openBusy(stack, mode);
      await transact((_tx, { executor }) =>
        executor.run({ name: "bare", text: "select 1::int", values: [] }),
      );
      expect(await prepared()).toBe(mode === "always" && stack.driver === "postgres.js 3" ? 2 : 3);
    },
  );

  test("the driver's prepare: false costs no extra statements", async () => {
    const { prepared, discards } = await openBusy(stack, "always", SETUP, { prepare: false });
    expect([await prepared(), discards()]).toEqual([0, 0]);
  });

  test("prepares no enqueue behind a wrapper, and only one with a tracer's changing comments", async () => {
    const { db } = await openBusy(stack, "direct");
    const enqueue = (wrap: (tx: Tx) => unknown) =>
      db.transaction(async (tx) => {
        wrap(tx);
        await preparedExecutor(tx, "direct").run(INSERT);
        return select(
          tx,
          "select count(*)::int from pg_prepared_statements where statement like 'insert%'",
        );
      });
    await preparedExecutor(db, "direct").run(INSERT);
    expect(await enqueue((tx) => intercept(tx, "execute", passOn))).toBe(0);
    expect(await enqueue((tx) => intercept(Object(tx).session, "prepareQuery", passOn))).toBe(0);
    for (const id of [1, 2]) {
      const trace: Interceptor = (next, [text, ...rest]) =>
        next(`${String(text)} /* ${id} */`, ...rest);
      expect(await enqueue((tx) => intercept(Object(tx).session.client, "unsafe", trace))).toBe(1);
    }
  });

  test("rolls back and keeps the connection after an abort", async () => {
    const { db, transact, takeRows } = await open(stack);
    const [pid, resumed] = [await pidOf(db), createGate()];
    const aborted = transact((tx, { abort }) => {
      abort?.(FAILURE);
      return resumed.opened.then(() => writeAndThrow(tx));
    });
    await expect(aborted).rejects.toBe(FAILURE);
    resumed.open();
    expect([await takeRows(), await pidOf(db)]).toEqual([[], pid]);
  });
});

describeOn(/postgres\.js 4/, (stack) => {
  test("stops preparing once the app has dropped its statements", async () => {
    // That decision covers the process. So only a second copy of the module hears of the query.
    const path = "../../../src/db/drivers/prepare-postgres-js.js?copy";
    const prepare: typeof prepareOnPostgresJs = (await import(path)).prepareOnPostgresJs;
    const { db } = await openBusy(stack, "direct");
    const subscribe = vi.spyOn(channels, "subscribe").mockImplementation(() => {});
    const isPrepared = () =>
      db.transaction(async (tx) =>
        Boolean(
          Object(await prepare(tx, drizzleExecutor(tx), "direct")?.run(GUARD)).statement.name,
        ),
      );
    const results = [await isPrepared()];
    for (const query of [null, "discard plans", "select 1; DISCARD  ALL"]) {
      subscribe.mock.calls[0]?.[1]({ query }, "");
      results.push(await isPrepared());
    }
    expect(results).toEqual([true, true, true, false]);
    expect(subscribe.mock.calls).toEqual([["tracing:postgres:query:start", expect.any(Function)]]);
  });
});

test.each([
  ["direct", "CONNECTION_CLOSED", "resolved"],
  ["always", "CONNECTION_CLOSED", "CONNECTION_CLOSED"],
  ["always", "25P02", "resolved"],
  ["always", "UNSAFE_TRANSACTION", "resolved"],
] as const)(
  "renewing a new backend's plans in mode %s despite %s: %s",
  async (mode, code, outcome) => {
    const run = () =>
      Promise.reject(
        new Error("Failed query", { cause: Object.assign(new Error(code), { code }) }),
      );
    const renewed = discardOldPlans({ run }, { backend: (frozenMs += 1) }, mode === "always");
    expect(await renewed.then(() => "resolved", describeError)).toBe(outcome);
  },
);

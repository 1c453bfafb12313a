/** The connections that a worker opens beside the app's pool, on each real driver. */
import { Socket } from "node:net";
import pg from "pg";
import { expect, onTestFinished, test, vi } from "vitest";
import { detectDriver, detectSchedulerDriver } from "../../../src/db/drivers/detect-driver.js";
import {
  closeConnection,
  type Driver,
  unpreparedExecutor,
  withTemporaryConnection,
} from "../../../src/db/drivers/driver.js";
import {
  forgetRefusedLogin,
  sendOverDrizzlePool,
} from "../../../src/db/drivers/drizzle-postgres.js";
import { watchPoolDisconnects } from "../../../src/db/drivers/node-postgres.js";
import { NEVER_MS } from "../../support/timing.js";
import { createDriverApps, describeOn, ON_SERVER } from "./driver-apps.js";

const { openApp, server, terminate } = await createDriverApps();

const statement = (text: string, ...values: number[]) => ({ name: "test", text, values });
const waitForExit = (pid: unknown) =>
  expect
    .poll(
      async () => (await server.query("select from pg_stat_get_activity($1)", [pid])).rowCount,
      { interval: 5 },
    )
    .toBe(0);

async function connect(driver: Driver, timeoutMs = NEVER_MS) {
  const onLost = vi.fn<(error: Error) => void>();
  const connection = await driver.connect({ applicationName: "worker", timeoutMs, onLost });
  onTestFinished(() => connection.destroy());
  const run = async (text: string, ...values: number[]) => [
    ...(await unpreparedExecutor(connection).run(statement(text, ...values))),
  ];
  return { ...connection, onLost, run };
}

describeOn(/./, (stack) => {
  test("runs scripts and statements, and survives their errors", async () => {
    const { driver } = await openApp(stack);
    expect(driver.hasDedicatedConnections).toBe(stack.driver !== "PGlite");
    const { run, runScript, onLost, end } = await connect(driver);
    await runScript("set a.x = 1; set a.y = 2; ");
    await expect(run("select 1 / 0")).rejects.toMatchObject({ code: "22012" });
    expect(
      await run("select current_setting('a.x') || current_setting('a.y') || $1::int as v", 3),
    ).toEqual([{ v: "123" }]);
    await end();
    expect(onLost).not.toHaveBeenCalled();
  });

  test.each(["end", "destroy"] as const)(
    "delivers notifications to the latest listener until %s()",
    async (close) => {
      const { db, driver } = await openApp(stack);
      const connection = await connect(driver);
      const payloads: string[] = [];
      await connection.listen("news", () => payloads.push("replaced"));
      await connection.listen("news", (payload) => payloads.push(payload));
      await db.execute("select pg_notify('news', ''), pg_notify('news', 'größer 1')");
      await expect.poll(() => payloads, { interval: 2 }).toEqual(["", "größer 1"]);
      await connection[close]();
      if (driver.hasDedicatedConnections) await waitForExit(connection.handshakePid);
      await db.execute("select 1");
      await db.execute("notify news");
      expect([payloads.length, connection.onLost.mock.calls]).toEqual([2, []]);
    },
  );
});

describeOn(ON_SERVER, (stack) => {
  test("has the app's settings, but not its name, timeouts, decoders or logging", async () => {
    const parse = vi.fn<() => string>(() => "the app's");
    const options = {
      pg: {
        statement_timeout: 1,
        query_timeout: 1,
        binary: true,
        types: { getTypeParser: () => parse },
      },
      "built-in": { statementTimeout: 1, textValues: true, int8: "number", types: { 23: parse } },
    }[stack.driver as string] ?? {
      debug: parse,
      onnotice: parse,
      transform: { column: parse },
      types: { int: { to: 23, from: [23], serialize: String, parse } },
    };
    const { driver } = await openApp(stack, { options, settings: "-c a.x=1" });
    const { run, handshakePid } = await connect(driver);
    await run("drop table if exists missing");
    const rows = await run(
      `select pg_backend_pid() as pid, $1::int::int8 as big, '[1]'::jsonb as json, current_setting('a.x') as x,
      current_setting('application_name') as name from pg_sleep(0.01)`,
      2,
    );
    expect(rows).toEqual([{ pid: handshakePid, big: "2", json: [1], x: "1", name: "worker" }]);
    expect(parse).not.toHaveBeenCalled();
  });

  test("prepares a statement only if asked to", async () => {
    const { run, query } = await connect((await openApp(stack)).driver);
    const text = "select count(*)::int as n from pg_prepared_statements where $1::int = 1";
    expect([...(await run(text, 1)), ...(await query(statement(text, 1), true))]).toEqual([
      { n: 0 },
      { n: 1 },
    ]);
  });

  test.each(["terminated", "reset"])(
    "reports once that it was %s, and never reconnects",
    async (how) => {
      const { driver, proxy } = await openApp(stack);
      const { run, onLost, handshakePid } = await connect(driver);
      if (how === "reset") proxy.cut();
      else await terminate(handshakePid);
      await expect.poll(() => onLost, { interval: 2 }).toHaveBeenCalled();
      await expect(run("select 1")).rejects.toBeInstanceOf(Error);
      await waitForExit(handshakePid);
      expect(onLost.mock.calls.map(([{ message }]) => message)).toEqual([
        expect.stringMatching(/conn/i),
      ]);
    },
  );

  test("gives up on a silent server when connecting and closing", async () => {
    const { driver, proxy } = await openApp(stack);
    const connection = await connect(driver);
    proxy.stall();
    const pending = connection.run("select 1").catch(() => "rejected");
    await expect(connect(driver, 20)).rejects.toThrow(/time|No response/i);
    await closeConnection(connection, 1);
    expect([await pending, connection.onLost.mock.calls]).toEqual(["rejected", []]);
    proxy.resume();
  });

  test("a temporary connection is named, and closed afterwards", async () => {
    const query = statement(
      "select pg_backend_pid() as pid, current_setting('application_name') as name",
    );
    const [row] = await withTemporaryConnection((await openApp(stack)).driver, "test", (it) =>
      it.query(query, false),
    );
    expect(row?.["name"]).toBe("drizzle-queue check");
    await waitForExit(row?.["pid"]);
  });
});

describeOn(/^(pg|built-in)/, (stack) => {
  test("sends keepalives, and counts the bytes in both directions", async () => {
    const setKeepAlive = vi.spyOn(Socket.prototype, "setKeepAlive");
    const { driver, proxy } = await openApp(stack);
    let bytes = 0;
    proxy.intercept((chunk) => {
      bytes += chunk.length;
      return "pass";
    });
    const { run, transferredBytes } = await connect(driver);
    await run("select 1");
    expect(transferredBytes?.()).toBe(bytes);
    expect(setKeepAlive).toHaveBeenCalledWith(true, 60_000);
  });
});

describeOn(/^pg/, (stack) => {
  test("runs the pool's connect hooks in order, and waits for their queries", async () => {
    const calls: string[] = [];
    const hook = (name: string) => (client: pg.ClientBase) =>
      client.query("select 1").then(() => calls.push(name));
    const { driver, pool } = await openApp(stack, { options: { onConnect: hook("option") } });
    pool.on("connect", (client: pg.Client) => client.query("select 1", () => calls.push("event")));
    await (await connect(driver)).runConnectHooks?.();
    expect(calls).toEqual(["option", "event"]);
  });

  test("reports the loss of an idle pooled connection to current watchers, without piling up listeners", async () => {
    const { pool } = await openApp(stack);
    const [current, former] = [vi.fn<() => void>(), vi.fn<() => void>()];
    const client = await pool.connect();
    client.release();
    const countListeners = () => [pool.listenerCount("error"), client.listenerCount("error")];
    const before = countListeners();
    watchPoolDisconnects(pool, current);
    watchPoolDisconnects(pool, former)();
    await pool.query("select 1");
    expect(countListeners()).toEqual(before);
    await Promise.all([
      new Promise((resolve) => client.once("end", resolve)),
      terminate(client.processID),
    ]);
    expect([current.mock.calls, former.mock.calls]).toMatchObject([[[{ code: "57P01" }]], []]);
  });
});

describeOn(/built-in/, (stack) => {
  test("labels each statement of a script, and stops if the first fails", async () => {
    const { run, runScript, handshakePid } = await connect((await openApp(stack)).driver);
    const lastQuery = async () =>
      (await server.query("select query from pg_stat_get_activity($1)", [handshakePid])).rows[0]
        .query;
    await runScript("/* label */ select 1 /* other */; set a.x = 1; ");
    expect(await lastQuery()).toBe("/* label */ set a.x = 1");
    await expect(runScript("select 1 / 0; set a.x = 2")).rejects.toThrow("division");
    expect(await run("show a.x")).toEqual([{ "a.x": "1" }]);
  });

  test("the pool connects again after a refused login", async () => {
    const { pool } = await openApp(stack);
    pool.trip(Object.assign(new Error("refused"), { code: "28P01" }));
    await expect(pool.acquire()).rejects.toThrow("refused");
    forgetRefusedLogin(pool);
    expect(await sendOverDrizzlePool(pool, statement("select $1::int as n", 1)).response).toEqual([
      { n: 1 },
    ]);
  });

  test("after an unanswered statement, the pool's connections are replaced unless the app is using them", async () => {
    const { pool, proxy } = await openApp(stack, { options: { max: 4 } });
    const connections = await Promise.all([1, 2, 3, 4].map(() => pool.acquire()));
    for (const connection of connections) pool.release(connection);
    proxy.stall();
    const appQuery = connections[0].query("select 1");
    const { response, discardConnections } = sendOverDrizzlePool(pool, statement("select 1"));
    await new Promise(setImmediate);
    discardConnections();
    await expect(response).rejects.toThrow("connection ended");
    proxy.resume();
    await appQuery;
    expect(connections.map(({ state }) => state === "closed")).toEqual([false, true, true, true]);
    expect(pool.idleCount).toBe(1);
  });

  test("refuses only the PGlite variant of the driver", async () => {
    const socket = (): void => {};
    await expect(openApp(stack, { options: { socket, transport: {} } })).rejects.toThrow(
      'from "drizzle-orm/pglite"',
    );
    for (const options of [{ socket }, { transport: {} }, { socket, transport: { cancel() {} } }])
      expect((await openApp(stack, { options })).driver.kind).toBe("drizzle-postgres");
  });
});

/** Bun's SQL exists only on Bun, where the release tests run it. */
const bunSql = Object.assign(() => {}, {
  options: { sslMode: 0 },
  unsafe: async (text: string, values?: unknown[]) => (await server.query(text, values)).rows,
});

test.each([
  ["no client: its connection string may be empty.", undefined],
  ["no client", null],
  ["a single Client: give drizzle() a Pool.", new pg.Client()],
  [
    'an unsupported Pool. "drizzle-orm/postgres" requires',
    { constructor: { name: "Pool" }, [Symbol.for("@drizzle/postgres:Pool")]: true },
  ],
  [
    'an unsupported Connection. "drizzle-orm/postgres" requires',
    { constructor: { name: "Connection" }, cfg: {} },
  ],
  ["an HTTP driver, which has no sessions.", () => {}],
  ["an HTTP driver", Object.assign(() => {}, { options: { ssl: true } })],
  ["an unsupported client.", Object.create(null)],
  ["an unsupported Object.", { exec() {}, Client: pg.Client }],
  ["an unsupported Object.", { listen() {}, unsafe() {}, options: { ssl: true, sslMode: 0 } }],
  ["Bun's SQL, which cannot run jobs.", bunSql],
])("a worker refuses %s", (text, $client) => {
  expect(() => detectDriver("createWorker()", { $client })).toThrow(
    expect.objectContaining({
      code: "UNSUPPORTED_DRIVER",
      message: expect.stringContaining(`this one uses ${text}`),
    }),
  );
});

type Method = (...args: unknown[]) => unknown;

describeOn(/./, (stack) => {
  test.each<[string, (method: Method, db: object) => Method]>([
    ["binds", (method, db) => method.bind(db)],
    [
      "wraps",
      (method, db) =>
        (...args) =>
          method.apply(db, args),
    ],
  ])("a worker connects through a lazy db that %s functions", async (_, forward) => {
    const { db } = await openApp(stack);
    const get = (_target: object, key: PropertyKey): unknown => {
      const value = Reflect.get(db, key);
      return typeof value === "function" ? forward(value, db) : value;
    };
    const { run } = await connect(detectDriver("test", new Proxy({}, { get })));
    expect(await run("select 1 as n")).toEqual([{ n: 1 }]);
  });
});

test("a scheduler shares the pool of Bun's SQL", async () => {
  const driver = detectSchedulerDriver("test", { $client: bunSql });
  expect(driver).toMatchObject({ kind: "bun-sql", hasDedicatedConnections: false });
  const { run, runScript, listen } = await connect(driver);
  expect([await run("select $1::int as n", 1), await runScript("select 2 as n")]).toEqual([
    [{ n: 1 }],
    [{ n: 2 }],
  ]);
  await expect(listen("news", () => {})).rejects.toThrow("does not listen");
});

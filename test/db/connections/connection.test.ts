import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import type { QueueEvent } from "drizzle-queue";
import { afterEach, expect, test, vi } from "vitest";
import { createMutex } from "../../../src/base/mutex.js";
import { withDeadline } from "../../../src/base/time.js";
import { withResolvers } from "../../../src/base/with-resolvers.js";
import { createConnection } from "../../../src/db/connections/connection.js";
import type { PoolerDetector } from "../../../src/db/connections/pooler-detector.js";
import type { Driver } from "../../../src/db/drivers/driver.js";
import type { Row } from "../../../src/db/executor.js";
import { bareSql } from "../../support/bare-sql.js";

afterEach(() => vi.useRealTimers());

const statement = (name: string) => ({ name, text: `select '${name}'`, values: [] });

/** Creates a fake driver that records its calls. `query` supplies the result of each statement. */
function createDriver(query: (name: string) => Promise<readonly Row[]>) {
  const calls: string[] = [];
  let connections = 0;
  const driver: Driver = {
    kind: "node-postgres",
    hasDedicatedConnections: true,
    async connect() {
      connections += 1;
      const number = connections;
      return {
        async query({ name }) {
          // Every new connection sends this statement first.
          if (name === "drizzle_queue_get_server_session") return [{ pid: 42 }];
          calls.push(name);
          return query(name);
        },
        async runScript(sql) {
          calls.push(bareSql(sql).trim().split(" ", 1)[0] ?? "");
        },
        async listen() {},
        async end() {},
        destroy() {
          calls.push(`drop ${number}`);
        },
      };
    },
  };
  return { driver, calls };
}

/** A session check that never detects a pooler. */
const poolerDetector: PoolerDetector = { isDedicated: async () => true, reset: () => undefined };

function createTestConnection(driver: Driver, throughPooler: boolean) {
  const events: QueueEvent[] = [];
  const connection = createConnection({
    role: "main",
    driver,
    deadlineMs: 1_000,
    poolerDetector: throughPooler ? undefined : poolerDetector,
    otherConnection: undefined,
    readOnlyMonitor: undefined,
    emit: (event) => events.push(event),
  });
  return { connection, events };
}

test("behind a pooler, concurrent statements each run in their own transaction", async () => {
  const { driver, calls } = createDriver(async (name) => {
    if (name === "b") throw new Error("refused");
    return [];
  });
  const { connection } = createTestConnection(driver, true);
  const results = await Promise.allSettled(
    ["a", "b", "c"].map((name) => connection.run(statement(name))),
  );
  expect(results.map(({ status }) => status)).toEqual(["fulfilled", "rejected", "fulfilled"]);
  expect(calls).toEqual(["begin", "a", "commit", "begin", "b", "rollback", "begin", "c", "commit"]);
});

test("reconnects when the server has become a standby", async () => {
  let isStandby = true;
  const { driver, calls } = createDriver(async () => {
    if (isStandby) throw Object.assign(new Error("read-only"), { code: "25006" });
    return [{ answer: 1 }];
  });
  const { connection, events } = createTestConnection(driver, false);
  await expect(connection.run(statement("a"))).rejects.toThrow("read-only");
  expect(calls.at(-1)).toBe("drop 1");
  expect(connection.isConnected()).toBe(false);
  isStandby = false;
  expect(await connection.run(statement("b"))).toEqual([{ answer: 1 }]);
  expect(events.map(({ type }) => type)).toEqual(["connection.lost", "connection.restored"]);
});

test("isListening() returns false after a reconnect, since the new session has not run LISTEN", async () => {
  let isStandby = false;
  const { driver } = createDriver(async () => {
    if (isStandby) throw Object.assign(new Error("read-only"), { code: "25006" });
    return [];
  });
  const { connection } = createTestConnection(driver, false);
  expect(connection.isListening()).toBe(false);
  await connection.listen("jobs", () => undefined);
  expect(connection.isListening()).toBe(true);
  isStandby = true;
  await expect(connection.run(statement("a"))).rejects.toThrow("read-only");
  isStandby = false;
  await connection.run(statement("b"));
  expect(connection.isConnected()).toBe(true);
  expect(connection.isListening()).toBe(false);
});

test("keeps the connection after an ordinary SQL error", async () => {
  const { driver, calls } = createDriver(async () => {
    throw Object.assign(new Error("duplicate key"), { code: "23505" });
  });
  const { connection } = createTestConnection(driver, false);
  await expect(connection.run(statement("a"))).rejects.toThrow("duplicate key");
  expect(connection.isConnected()).toBe(true);
  // The session was set up only once, by a script that starts with "select".
  expect(calls).toEqual(["select", "a"]);
});

test("reconnects if a new connection closes right after its first response", async () => {
  let connectCount = 0;
  const driver: Driver = {
    kind: "node-postgres",
    hasDedicatedConnections: true,
    async connect({ onLost }) {
      connectCount += 1;
      const closesImmediately = connectCount === 1;
      return {
        query() {
          const response = Promise.resolve([]);
          // Simulates one packet that contains both the response and the termination message.
          if (closesImmediately)
            onLost(new Error("terminating connection due to administrator command"));
          return response;
        },
        runScript: () =>
          closesImmediately ? Promise.reject(new Error("not queryable")) : Promise.resolve(),
        listen: () => Promise.resolve(),
        end: () => Promise.resolve(),
        destroy: () => undefined,
      };
    },
  };
  const connection = createConnection({
    role: "main",
    driver,
    deadlineMs: 1_000,
    poolerDetector,
    otherConnection: undefined,
    readOnlyMonitor: undefined,
    emit: undefined,
  });
  await expect(connection.run(statement("a"))).rejects.toThrow("terminating connection");
  expect(connection.isConnected()).toBe(false);
  await expect(connection.run(statement("a"))).resolves.toEqual([]);
  expect(connectCount).toBe(2);
});

test("closes a connection that finishes connecting after the connect timeout has already fired", async () => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance"] });
  const pendingConnects: (() => void)[] = [];
  const open = new Set<number>();
  const driver: Driver = {
    kind: "node-postgres",
    hasDedicatedConnections: true,
    connect() {
      const number = pendingConnects.length;
      return new Promise((resolve) => {
        pendingConnects.push(() => {
          open.add(number);
          resolve({
            query: () => Promise.resolve([]),
            runScript: () => Promise.resolve(),
            listen: () => Promise.resolve(),
            end: () => Promise.resolve(),
            destroy: () => void open.delete(number),
          });
        });
      });
    },
  };
  const { connection } = createTestConnection(driver, false);
  for (let round = 1; round <= 300; round += 1) {
    const outcome = connection.run(statement("a")).catch(String);
    // Only the first attempt allows extra time for a database cold start.
    const timeoutMs = round === 1 ? 30_000 : 10_000;
    await vi.advanceTimersByTimeAsync(timeoutMs);
    expect(await outcome).toContain(`${timeoutMs} ms: connecting (main)`);
  }
  for (const make of pendingConnects) make();
  expect(open.size).toBe(300);
  await vi.advanceTimersByTimeAsync(0);
  expect(open.size).toBe(0);
  expect(connection.isConnected()).toBe(false);
});

test("accepts a response that arrived while the event loop was blocked past the deadline", async () => {
  const server = createServer();
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const socket = connect((server.address() as AddressInfo).port, "127.0.0.1");
  const [[peer]] = await Promise.all([once(server, "connection"), once(socket, "connect")]);
  // From this phase of the event loop, timers run before the next read.
  await new Promise(setImmediate);
  const response = once(socket, "data");
  const waited = withDeadline(50, "an answer", response);
  peer.write("answer");
  const untilMs = performance.now() + 100;
  while (performance.now() < untilMs);
  await expect(waited).resolves.toBeDefined();
  socket.destroy();
  server.close();
});

test("sets statement_timeout so that the server cancels a statement before the client gives up", async () => {
  const { driver, calls } = createDriver(async () => []);
  const scripts: string[] = [];
  const originalConnect = driver.connect.bind(driver);
  const { connection } = createTestConnection(
    {
      ...driver,
      async connect(options) {
        const link = await originalConnect(options);
        return { ...link, runScript: async (sql) => void scripts.push(sql) };
      },
    },
    false,
  );
  await connection.run(statement("a"));
  expect(calls).toEqual(["a"]);
  expect(scripts.join()).toContain("statement_timeout = 900;");
});

test("when a statement misses its deadline, a second connection terminates its server session", async () => {
  const { driver } = createDriver(() => new Promise<never>(() => undefined));
  const peerCalls: unknown[] = [];
  const originalConnect = driver.connect.bind(driver);
  let byteCount = 0;
  const connection = createConnection({
    role: "main",
    // Bytes keep flowing, so the response is not considered lost before the deadline.
    driver: {
      ...driver,
      connect: async (options) => ({
        ...(await originalConnect(options)),
        transferredBytes: () => (byteCount += 1),
      }),
    },
    deadlineMs: 50,
    poolerDetector,
    readOnlyMonitor: undefined,
    otherConnection: () => ({
      async run({ name, values }) {
        peerCalls.push(name, ...values);
        return [];
      },
    }),
    emit: undefined,
  });
  await expect(connection.run(statement("a"))).rejects.toThrow("No response after 50 ms");
  expect(peerCalls).toEqual(["drizzle_queue_terminate_backend", 42]);
});

/** A connection that answers each statement 400 ms after the previous one, except one named "lost". */
function createSlowConnection() {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setImmediate", "performance"] });
  const mutex = createMutex();
  const { promise: destroyed, reject } = withResolvers<never>();
  const answer = (name: string) =>
    new Promise<Row[]>((resolve) => name === "lost" || setTimeout(resolve, 400, []));
  const { driver } = createDriver((name) => mutex(() => Promise.race([destroyed, answer(name)])));
  const events: QueueEvent[] = [];
  const checks: string[] = [];
  const connection = createConnection({
    role: "main",
    driver: {
      ...driver,
      connect: async (options) => ({
        ...(await driver.connect(options)),
        transferredBytes: () => 0,
        destroy: () => reject(new Error("Closed.")),
      }),
    },
    deadlineMs: 1_000,
    poolerDetector,
    readOnlyMonitor: undefined,
    otherConnection: () => ({
      async run({ name }) {
        checks.push(name);
        return [];
      },
    }),
    emit: (event) => events.push(event),
  });
  const runAll = (names: readonly string[]) =>
    Promise.all(names.map((name) => connection.run(statement(name)).then(() => "ok", String)));
  return { runAll, events, checks };
}

test("statements that wait behind answered ones are neither checked on nor taken for lost", async () => {
  const { runAll, events, checks } = createSlowConnection();
  const results = runAll(Array(20).fill("a"));
  await vi.advanceTimersByTimeAsync(20 * 400);
  expect(await results).toEqual(Array(20).fill("ok"));
  expect({ events, checks }).toEqual({ events: [], checks: [] });
});

test("a lost statement has one deadline from its turn, and ends those behind it", async () => {
  const { runAll, events, checks } = createSlowConnection();
  const results = runAll(["a", "lost", "b", "c"]);
  await vi.advanceTimersByTimeAsync(400 + 999);
  expect(events).toEqual([]);
  await vi.advanceTimersByTimeAsync(10);
  expect(await results).toEqual([
    "ok",
    "DeadlineError: No response after 1000 ms: lost.",
    "Error: Closed.",
    "Error: Closed.",
  ]);
  expect(events).toMatchObject([{ type: "connection.lost" }]);
  expect(checks).toEqual(["drizzle_queue_terminate_backend"]);
});

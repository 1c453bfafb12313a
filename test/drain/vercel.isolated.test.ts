import { AsyncLocalStorage } from "node:async_hooks";
import { attachDatabasePool, waitUntil as vercelWaitUntil } from "@vercel/functions";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import pg from "pg";
import postgres from "postgres";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { z } from "zod";
import { countStatements, type StatementCounter } from "../support/count-statements.js";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { waitUntil } from "../support/wait-until.js";

// The app has its own compiler settings, so a static import would fail the type check.
const RECIPE = "../../examples/apps/nextjs/src/server/db/stay-awake.js";
const { stayAwakeWhileConnected }: { stayAwakeWhileConnected: (pool: pg.Pool) => void } =
  await import(RECIPE);

const IDLE_MS = 400;
const REQUEST_CONTEXT = Symbol.for("@vercel/request-context");
const requests = new AsyncLocalStorage<object>();
const queue = createQueue({ jobs: defineJobs({ write: defineJob({ payload: z.object({}) }) }) });

let fixture: Fixture;
let counter: StatementCounter;
let warnings: unknown[];
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(async () => {
  counter = await countStatements(fixture.url);
  warnings = [];
  vi.spyOn(console, "warn").mockImplementation((message) => void warnings.push(message));
  vi.stubEnv("VERCEL_URL", "app.example");
  vi.stubEnv("VERCEL_REGION", "iad1");
  Reflect.set(globalThis, REQUEST_CONTEXT, { get: () => requests.getStore() });
  // Registered first, so it runs after the pools have ended.
  onTestFinished(() => counter.close());
});
afterEach(async () => {
  Reflect.deleteProperty(globalThis, REQUEST_CONTEXT);
  vi.unstubAllEnvs();
  vi.restoreAllMocks();
  await fixture.clear();
});
afterAll(() => fixture.close());

/** Serves a request as Vercel does, and resolves when the instance may be suspended. */
async function invoke<T>(route: () => T | Promise<T>): Promise<T> {
  const pending: Promise<unknown>[] = [];
  const deadline = new Date(Date.now() + 60_000).toISOString();
  const context = { deadline, waitUntil: (promise: Promise<unknown>) => pending.push(promise) };
  const response = await requests.run(context, route);
  for (const promise of pending) await promise;
  return response;
}

function createPool(recipe: (pool: pg.Pool) => void, config: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({
    connectionString: counter.url,
    idleTimeoutMillis: IDLE_MS,
    ...config,
  });
  recipe(pool);
  onTestFinished(() => (pool.ending ? undefined : pool.end()));
  return pool;
}

/**
 * Returns a mock that is called just before a request asks the pool for a connection. Of a drain's
 * uses of the pool, only the one that restarts the idle wait is in the request.
 */
function watchConnectsInRequest(pool: pg.Pool) {
  const onConnect = vi.fn<() => void>();
  const connect = pool.connect.bind(pool);
  vi.spyOn(pool, "connect").mockImplementation((callback) => {
    if (requests.getStore() !== undefined) onConnect();
    return connect(callback);
  });
  return onConnect;
}

/** Its handler uses the app's pool, both directly and through `commit`. */
function createApp(db: Fixture["db"], duringJob?: () => unknown) {
  const handlerRequests: unknown[] = [];
  const drain = createDrain({
    queue,
    db,
    maxDuration: { seconds: 20 },
    authorize: () => true,
    instrumentation: fixture.spy.listener,
    handlers: {
      async write({ commit }) {
        handlerRequests.push(requests.getStore());
        await duringJob?.();
        await db.execute(sql`select 1`);
        await commit((tx) => tx.execute(sql`select 1`).then(() => undefined));
      },
    },
  });
  return { drain, handlerRequests, get: () => drain(new Request("http://app.example/drain")) };
}

const enqueue = () => queue.enqueueNow(fixture.db, "write", {});

describe.each([
  { name: "the manual's recipe", recipe: stayAwakeWhileConnected, warns: false },
  { name: "attachDatabasePool", recipe: attachDatabasePool, warns: true },
])("a drain on Vercel with $name", ({ recipe, warns }) => {
  function expectClosed(): void {
    expect(counter.connections()).toBe(0);
    expect(warnings.length > 0).toBe(warns);
  }

  test("leaves no connection after its route, and runs handlers outside the request", async () => {
    const app = createApp(drizzle(createPool(recipe)));
    await enqueue();
    expect(await (await invoke(app.get)).json()).toMatchObject({ done: 1 });
    expectClosed();
    expect(app.handlerRequests).toEqual([undefined]);

    expect(await (await invoke(app.get)).json()).toMatchObject({ done: 0 });
    expectClosed();
  });

  test("leaves no connection after a call that follows the response", async () => {
    const db = drizzle(createPool(recipe));
    const app = createApp(db);
    await invoke(async () => {
      await db.transaction((tx) => queue.enqueue(tx, "write", {}));
      vercelWaitUntil(app.drain.now());
    });
    expectClosed();
    expect(app.handlerRequests).toEqual([undefined]);
  });

  test("leaves no connection if an earlier request loaded its module", async () => {
    const app = await invoke(() => createApp(drizzle(createPool(recipe))));
    await enqueue();
    await invoke(app.get);
    expect(counter.connections()).toBe(0);
  });

  test("leaves no connection after a failed call", async () => {
    // This role has no grants on the queue's tables.
    const pool = createPool(recipe, { options: "-c role=pg_monitor" });
    expect((await invoke(createApp(drizzle(pool)).get)).status).toBe(500);
    expectClosed();
  });

  test("leaves no connection after overlapping calls", async () => {
    const gate = createGate();
    const app = createApp(drizzle(createPool(recipe)), () => gate.opened);
    await enqueue();
    const first = invoke(app.get);
    await waitUntil("the job has started", () => app.handlerRequests.length === 1);
    const second = invoke(app.get);
    gate.open();
    await Promise.all([first, second]);
    expectClosed();
    expect(app.handlerRequests).toEqual([undefined]);
  });

  test("does not wait for a connection of a full pool", async () => {
    const pool = createPool(recipe, { max: 1 });
    const held = await pool.connect();
    const onConnectInRequest = watchConnectsInRequest(pool);
    try {
      expect((await invoke(createApp(drizzle(pool)).get)).status).toBe(200);
      expect(onConnectInRequest).not.toHaveBeenCalled();
    } finally {
      held.release();
    }
  });

  test("returns its result if the pool ends as the call does", async () => {
    const pool = createPool(recipe);
    const { drain } = createApp(drizzle(pool));
    // A pool that ended any earlier would have no idle connection, so the drain would not ask it.
    watchConnectsInRequest(pool).mockImplementation(() => void pool.end());
    expect(await invoke(drain.now)).toMatchObject({ done: 0 });
    expect(pool.ending).toBe(true);
  });
});

describe("a drain on postgres.js", () => {
  function createClient(options: { idle_timeout?: number }, url = counter.url) {
    const client = postgres(url, options);
    onTestFinished(() => client.end({ timeout: 0 }));
    return { client, app: createApp(drizzlePostgresJs(client) as never) };
  }

  async function countIdleCall({ get }: ReturnType<typeof createApp>): Promise<number> {
    await invoke(get);
    const before = counter.sent();
    await invoke(get);
    return counter.sent() - before;
  }

  test("leaves no connection on Vercel with attachDatabasePool", async () => {
    const { client, app } = createClient({ idle_timeout: 1 });
    attachDatabasePool(client);
    await enqueue();
    expect(await (await invoke(app.get)).json()).toMatchObject({ done: 1 });
    expect(counter.connections()).toBe(0);
    expect(app.handlerRequests).toEqual([undefined]);
  });

  test("sends one more statement only on Vercel, and only with an idle timeout", async () => {
    const { app } = createClient({ idle_timeout: 60 });
    const onVercel = await countIdleCall(app);
    expect(await countIdleCall(createClient({}).app)).toBe(onVercel - 1);
    Reflect.deleteProperty(globalThis, REQUEST_CONTEXT);
    expect(await countIdleCall(app)).toBe(onVercel - 1);
  });

  test.each(["cut", "silence"] as const)(
    "returns its result if that statement meets a network fault: %s",
    async (fault) => {
      const proxy = await createTcpProxy(fixture.url);
      onTestFinished(() => proxy.close());
      let faults = 0;
      proxy.intercept((chunk, _direction, connection) => {
        if (!chunk.includes("drizzle-queue:idle_wait")) return "pass";
        faults += 1;
        connection[fault]();
        return "drop";
      });
      const { app } = createClient({ idle_timeout: 60 }, proxy.url);
      await enqueue();
      expect(await invoke(app.drain.now)).toMatchObject({ done: 1 });
      await waitUntil("the statement has met the fault", () => faults === 1);
    },
  );
});

test("an idle call outside Vercel takes one connection from the pool", async () => {
  Reflect.deleteProperty(globalThis, REQUEST_CONTEXT);
  const pool = createPool(() => {});
  const { drain } = createApp(drizzle(pool));
  await drain.now();
  const onAcquire = vi.fn<() => void>();
  pool.on("acquire", onAcquire);
  await drain.now();
  expect(onAcquire).toHaveBeenCalledOnce();
});

test("a drain on Vercel opens no connection for the wait if the pool has none left", async () => {
  const pool = createPool(stayAwakeWhileConnected, { maxUses: 1 });
  const onConnectInRequest = watchConnectsInRequest(pool);
  expect((await invoke(createApp(drizzle(pool)).get)).status).toBe(200);
  expect(onConnectInRequest).not.toHaveBeenCalled();
});

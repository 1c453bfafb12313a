import { AsyncLocalStorage } from "node:async_hooks";
import { drizzle } from "drizzle-orm/node-postgres";
import { drizzle as onPostgresJs } from "drizzle-orm/postgres-js";
import { createQueue, defineJob, defineJobs, type PgExecutor } from "drizzle-queue";
import pg from "pg";
import postgres from "postgres";
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { getPoolIdentity } from "../../../src/db/destination.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

type Tenant = "a" | "b";
const tenant = new AsyncLocalStorage<Tenant>();
const result = z.string().transform((text) => `${text}, read by ${tenant.getStore()}`);
const queue = createQueue({
  jobs: defineJobs({ report: defineJob({ payload: z.null(), result }) }),
});
const job = { id: 1, name: "report" } as const;

let fixtures: Record<Tenant, Fixture>;
let clients: Record<Tenant, postgres.Sql>;
beforeAll(async () => {
  fixtures = { a: await openFixture(), b: await openFixture() };
  clients = { a: postgres(fixtures.a.url), b: postgres(fixtures.b.url) };
  for (const [name, fixture] of Object.entries(fixtures))
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, result)
       values ('default', 'report', 'null', 'done', 'done', now(), $1)`,
      [JSON.stringify(`of ${name}`)],
    );
});
afterEach(() => void vi.unstubAllGlobals());
afterAll(async () => {
  for (const name of ["a", "b"] as const) {
    await clients[name].end();
    await fixtures[name].close();
  }
});

const currentTenant = (): Tenant => tenant.getStore() ?? "a";
const createRoutingProxy = <T extends object>(pick: () => T): T =>
  new Proxy(pick(), {
    get(_, key) {
      const value: unknown = Reflect.get(pick(), key);
      return typeof value === "function" && key !== "constructor" ? value.bind(pick()) : value;
    },
  });
const query = (...args: unknown[]): never =>
  Reflect.apply(pg.Pool.prototype.query, fixtures[currentTenant()].pool, args) as never;
class TenantPool extends pg.Pool {
  override query(...args: unknown[]): never {
    return query(...args);
  }
}

const waitAsEachTenant = (db: PgExecutor) =>
  Promise.all(
    (["a", "b"] as const).map(async (name) => {
      const outcome = await tenant.run(name, () => queue.waitForJob(db, job));
      return outcome?.status === "done" ? outcome.result : outcome;
    }),
  );

test.each<[string, () => PgExecutor]>([
  ["a plain object", () => drizzle({ client: { query } as never })],
  ["a subclass of Pool", () => drizzle(new TenantPool())],
  ["a pool with a replaced query method", () => drizzle(Object.assign(new pg.Pool(), { query }))],
  ["a proxy of pools", () => drizzle(createRoutingProxy(() => fixtures[currentTenant()].pool))],
  ["a proxy of databases", () => createRoutingProxy(() => fixtures[currentTenant()].db)],
  [
    "a proxy of postgres.js",
    () => onPostgresJs(createRoutingProxy(() => clients[currentTenant()])),
  ],
  [
    "a function in place of postgres.js",
    () => {
      const unsafe = (text: string, values: never[]) =>
        clients[currentTenant()].unsafe(text, values);
      return onPostgresJs(Object.assign(() => undefined, clients.a, { unsafe }) as postgres.Sql);
    },
  ],
])("waitForJob queries the caller's tenant database when %s does the routing", async (_, open) => {
  expect(await waitAsEachTenant(open())).toEqual(["of a, read by a", "of b, read by b"]);
});

test("an unmodified node-postgres or postgres.js pool lets waitForJob calls share one status query", () => {
  expect(getPoolIdentity(fixtures.a.db)).toBe(fixtures.a.pool);
  expect(getPoolIdentity(onPostgresJs(clients.a))).toBe(clients.a);
});

test("waitForJob shares status queries on a Neon pool, but not on a subclass that overrides query()", () => {
  class NeonPool extends TenantPool {
    hasFetchUnsupportedListeners = false;
  }
  class AppPool extends NeonPool {
    override query(...args: unknown[]): never {
      return super.query(...args);
    }
  }
  const pool = new NeonPool();
  expect(getPoolIdentity(drizzle(pool))).toBe(pool);
  expect(getPoolIdentity(drizzle(new AppPool()))).toBeUndefined();
});

describe("callers that share a pool", () => {
  const createLoggingDb = () => {
    const queryTenants: (Tenant | undefined)[] = [];
    const logQuery = (): void => void queryTenants.push(tenant.getStore());
    return { queryTenants, db: drizzle(fixtures.a.pool, { logger: { logQuery } }) };
  };

  test("waitForJob polls outside any async context, but parses each result in its caller's context", async () => {
    const { queryTenants, db } = createLoggingDb();
    expect(await waitAsEachTenant(db)).toEqual(["of a, read by a", "of a, read by b"]);
    expect(new Set(queryTenants)).toEqual(new Set([undefined]));
  });

  test("watch runs its status queries outside the caller's AsyncLocalStorage context", async () => {
    const { queryTenants, db } = createLoggingDb();
    const response = await tenant.run("b", () => queue.watch(db, job.id).toResponse());
    expect(await response.text()).toContain('"status":"done"');
    expect(queryTenants).toEqual([undefined]);
  });

  test("a logger gets only the statements of its own Drizzle database", async () => {
    const both = [createLoggingDb(), createLoggingDb()];
    await Promise.all(both.map(({ db }) => queue.waitForJob(db, job)));
    expect(both.map(({ queryTenants }) => queryTenants.length)).toEqual([1, 1]);
  });

  test("on Cloudflare Workers, each request's waitForJob sends its own status query", async () => {
    vi.stubGlobal("navigator", { userAgent: "Cloudflare-Workers" });
    const { queryTenants, db } = createLoggingDb();
    await waitAsEachTenant(db);
    expect(queryTenants).toEqual(["a", "b"]);
  });
});

test("waitForJob works without Node's setImmediate", async () => {
  vi.stubGlobal("setImmediate", undefined);
  const outcome = await queue.waitForJob(fixtures.a.db, job, { timeout: { seconds: 10 } });
  expect(outcome?.status).toBe("done");
});

describe("enqueueing through a pool that routes by tenant", () => {
  const connect = () => fixtures[currentTenant()].pool.connect();
  const open = () => drizzle(Object.assign(new pg.Pool(), { query, connect }));
  afterEach(async () => {
    for (const fixture of Object.values(fixtures))
      await fixture.rows("delete from queue_jobs where id > 1");
  });

  test.each(["enqueue", "enqueueNow"])(
    "%s enforces the limit on waiting jobs separately in each tenant's database",
    async (method) => {
      const limited = createQueue({
        jobs: queue.jobs,
        limits: { default: { waiting: { jobs: 100 } } },
      });
      const db = open();
      const enqueue = () =>
        method === "enqueue"
          ? db.transaction((tx) => limited.enqueue(tx, "report", null))
          : limited.enqueueNow(db, "report", null);
      await fixtures.b.rows(
        "insert into queue_jobs (queue, name, payload) select 'default', 'report', 'null' from generate_series(1, 100)",
      );
      await tenant.run("a", enqueue);
      await expect(tenant.run("b", enqueue)).rejects.toMatchObject({ code: "BACKLOG_FULL" });
      await expect(tenant.run("a", enqueue)).resolves.toMatchObject({ created: true });
    },
  );
});

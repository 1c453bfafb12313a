/** Apps with a database per tenant choose it by async context. */
import { AsyncLocalStorage } from "node:async_hooks";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import pg from "pg";
import { afterAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { readWithTimeout } from "../../../src/db/connections/timed-reads.js";
import type { PgExecutor } from "../../../src/db/executor.js";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";

const queue = createQueue({ jobs: { mail: defineJob({ payload: z.null() }) } });
const admin = createAdmin({ queue });
const healthy = await openFixture();
const stalled = await openFixture();
afterAll(() => Promise.all([healthy.close(), stalled.close()]));
await queue.enqueueNow(stalled.db, "mail", null);
await stalled.rows(
  "update queue_jobs set created_at = now() - interval '1 day', available_at = now() - interval '1 day'",
);

const tenants = new AsyncLocalStorage<Fixture>();
const current = (): Fixture => tenants.getStore() ?? healthy;
const forBoth = <T>(call: () => Promise<T>): Promise<T[]> =>
  Promise.all([healthy, stalled, healthy, stalled].map((tenant) => tenants.run(tenant, call)));
const ANSWERS = [[], ["late"], [], ["late"]];
const listKinds = async (db: PgExecutor) =>
  (await admin.listProblems(db)).map(({ kind }) => kind).filter((kind) => kind === "late");
const select = (db: PgExecutor, text: string) =>
  readWithTimeout(db, "reading", 5_000, ({ run }) => run({ name: "t", text, values: [] }));
const countTransactions = async (db: PgExecutor): Promise<number> =>
  new Set((await forBoth(() => select(db, "select random()"))).map((rows) => rows[0]?.["random"]))
    .size;

const route = <T extends object>(choose: () => T): T =>
  new Proxy(choose(), {
    get(_, key) {
      const value: unknown = Reflect.get(choose(), key);
      const isMethod = typeof value === "function" && !/^(Client|constructor|\$)/.test(String(key));
      return isMethod ? value.bind(choose()) : value;
    },
  });

function openPool(options: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({ connectionString: healthy.url, ...options });
  onTestFinished(() => pool.end());
  return pool;
}

describe.each(DRIVERS)("on $driver", ({ open }) => {
  test.each(["db", "pool"])(
    "tenants behind a proxy of the %s share only their own reads",
    async (part) => {
      const [first, second] = [open(healthy.url), open(stalled.url)];
      onTestFinished(async () => void (await Promise.all([first.close(), second.close()])));
      const choose = () => (current() === healthy ? first : second).db;
      const $client = route(() => choose().$client);
      const db =
        part === "db" ? route(choose) : Object.create(first.db, { $client: { value: $client } });
      expect(await forBoth(() => listKinds(db))).toEqual(ANSWERS);
      expect(await countTransactions(db)).toBeLessThanOrEqual(2);
    },
  );
});

test.each<[string, () => pg.Pool]>([
  [
    "a getter for its options",
    () => Object.defineProperty(openPool(), "options", { get: () => current().pool.options }),
  ],
  [
    "a getter among its options",
    () => {
      const pool = openPool();
      Object.defineProperty(pool.options, "connectionString", { get: () => current().url });
      return pool;
    },
  ],
  [
    "a proxy of its options",
    () => Object.assign(openPool(), { options: route(() => current().pool.options) }),
  ],
  [
    "its class of single-use clients",
    () => {
      class Client extends pg.Client {
        constructor(options?: pg.ClientConfig) {
          super({ ...options, connectionString: current().url });
        }
      }
      return openPool({ Client, maxUses: 1 } as pg.PoolConfig);
    },
  ],
])("each tenant gets its own problems if a pool chooses with %s", async (_, create) => {
  const db = drizzle({ client: create() });
  expect(await forBoth(() => listKinds(db))).toEqual(ANSWERS);
});

test("a transaction follows a hook that chooses the role of single-use connections", async () => {
  const roleOf = (tenant: Fixture) => (tenant === healthy ? "pg_monitor" : "pg_read_all_data");
  const onConnect = (client: pg.ClientBase) => client.query(`set role ${roleOf(current())}`);
  const db = drizzle({ client: openPool({ maxUses: 1, onConnect: onConnect as never }) });
  const readRole = () => db.transaction((tx) => select(tx, "select current_user::text as role"));
  expect(await forBoth(readRole)).toEqual(
    [healthy, stalled, healthy, stalled].map((tenant) => [{ role: roleOf(tenant) }]),
  );
});

test("an object with only query and connect is read through", async () => {
  const client = {
    query: (query: never, values: never) => current().pool.query(query, values),
    connect: () => current().pool.connect(),
  };
  const db = drizzle({ client: client as never });
  expect(await forBoth(() => listKinds(db))).toEqual(ANSWERS);
});

test("a transaction follows a subclass that chooses in connect", async () => {
  class TenantPool extends pg.Pool {
    override connect(): Promise<pg.PoolClient> {
      return current().pool.connect();
    }
  }
  const db = drizzle({ client: new TenantPool({ connectionString: healthy.url }) });
  expect(await forBoth(() => db.transaction(listKinds))).toEqual(ANSWERS);
});

test.each<[string, () => pg.Pool]>([
  ["is wrapped", () => new Proxy(openPool(), {})],
  ["has a password function", () => openPool({ password: () => "token" })],
  ["has a connect listener", () => openPool().on("connect", () => {})],
  ["uses each connection once", () => openPool({ maxUses: 1 })],
  ["does so with a listener", () => openPool({ maxUses: 1 }).on("connect", () => {})],
  ["does so with a hook", () => openPool({ maxUses: 1, onConnect: () => {} })],
  ["does so with a password function", () => openPool({ maxUses: 1, password: () => "token" })],
])("callers share their reads if the pool %s", async (_, create) => {
  expect(await countTransactions(drizzle({ client: create() }))).toBeLessThanOrEqual(2);
});

test("reads that cannot be shared take turns, each in its caller's database", async () => {
  let [open, most] = [0, 0];
  class Client extends pg.Client {
    constructor() {
      super({ connectionString: current().url });
      most = Math.max(most, (open += 1));
      this.once("end", () => (open -= 1));
    }
  }
  const db = drizzle({ client: openPool({ Client, max: 3, maxUses: 1 } as pg.PoolConfig) });
  const answers = await Promise.all([1, 2, 3].map(() => forBoth(() => listKinds(db))));
  expect({ answers, most }).toEqual({ answers: [ANSWERS, ANSWERS, ANSWERS], most: 3 });
});

test("reads take turns if a getter builds new options for each caller", async () => {
  let [open, most] = [0, 0];
  class Client extends pg.Client {
    constructor(options?: pg.ClientConfig) {
      super(options);
      most = Math.max(most, (open += 1));
      this.once("end", () => (open -= 1));
    }
  }
  const pool = openPool({ Client, max: 3 } as pg.PoolConfig);
  const { options } = pool;
  const get = () => ({ ...options, connectionString: current().url });
  const db = drizzle({ client: Object.defineProperty(pool, "options", { get }) });
  const answers = await Promise.all([1, 2, 3].map(() => forBoth(() => listKinds(db))));
  expect({ answers, most }).toEqual({ answers: [ANSWERS, ANSWERS, ANSWERS], most: 3 });
});

test("a getter that throws fails only its caller, and keeps no turn", async () => {
  const pool = openPool({ max: 2 });
  Object.defineProperty(pool.options, "connectionString", {
    enumerable: true,
    get() {
      const tenant = tenants.getStore();
      if (tenant === undefined) throw new Error("No tenant.");
      return tenant.url;
    },
  });
  const db = drizzle({ client: pool });
  for (let call = 0; call < 3; call += 1) await expect(listKinds(db)).rejects.toThrow("No tenant.");
  expect(await forBoth(() => listKinds(db))).toEqual(ANSWERS);
});

test("a tenant that never connects gives its turns back when its reads time out", async () => {
  class Client extends pg.Client {
    readonly #isSilent = current() === stalled;
    override connect(): Promise<never> {
      return (this.#isSilent ? new Promise(() => {}) : super.connect()) as Promise<never>;
    }
  }
  const db = drizzle({ client: openPool({ Client, max: 2, maxUses: 1 } as pg.PoolConfig) });
  const silent = Array.from({ length: 6 }, () =>
    tenants.run(stalled, () => readWithTimeout(db, "reading", 100, async () => "answered")),
  );
  const outcomes = await Promise.allSettled([...silent, select(db, "select 1 as one")]);
  expect(outcomes.map(({ status }) => status)).toEqual([...Array(6).fill("rejected"), "fulfilled"]);
});

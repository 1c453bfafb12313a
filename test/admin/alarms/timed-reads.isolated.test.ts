import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, describe, expect, onTestFinished, test } from "vitest";
import { readWithTimeout } from "../../../src/db/connections/timed-reads.js";
import type { PgExecutor } from "../../../src/db/executor.js";
import { DRIVERS, type DriverUnderTest } from "../../support/drivers.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";
import { admin } from "./scene.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const select = (db: PgExecutor, text: string, timeoutMs = 5_000, key = "tables") =>
  readWithTimeout(db, "reading", timeoutMs, ({ run }) => run({ name: "t", text, values: [] }), key);

describe.each(hasPgBouncer() ? ["directly", "through PgBouncer"] : ["directly"])(
  "a pool that connects %s",
  (route) => {
    const SESSION = "select current_user::text as role, current_setting('work_mem') as memory";
    const HOOKED = [{ role: "pg_read_all_data", memory: "77MB" }];
    const ROLE = "set role pg_read_all_data";
    const MEMORY = "set work_mem = '77MB'";
    const ignore = (): void => {};

    async function open(onConnect?: (client: pg.ClientBase) => Promise<unknown>) {
      const pooler = route === "directly" ? undefined : await startPgBouncer(fixture.url, 1);
      const connectionString = pooler?.url ?? fixture.url;
      const pool = new pg.Pool({ connectionString, onConnect: onConnect as never });
      const next = new pg.Pool({ connectionString });
      onTestFinished(async () => {
        await Promise.all([pool.end(), next.end()]);
        await pooler?.stop();
      });
      return { pool, next, db: drizzle({ client: pool }) };
    }

    test("keeps what a hook sets before and after an error that it catches, and leaks none of it", async () => {
      const { db, next } = await open(async (client) => {
        await client.query(ROLE);
        await client.query("select 1 / 0").catch(ignore);
        await client.query(MEMORY);
      });
      expect(await select(db, SESSION)).toEqual(HOOKED);
      expect((await next.query(SESSION)).rows).toEqual(await fixture.rows(SESSION));
    });

    test("does the same for a listener with callbacks and promises", async () => {
      const { db, pool, next } = await open();
      pool.on("connect", (client) => {
        client.query("select 1 / 0", () => {
          void client.query(MEMORY).then(() => client.query(ROLE));
        });
      });
      expect(await select(db, SESSION)).toEqual(HOOKED);
      expect((await next.query(SESSION)).rows).toEqual(await fixture.rows(SESSION));
    });

    test("keeps the role of a hook that rolls back a transaction of its own", async () => {
      const { db } = await open(async (client) => {
        for (const text of [ROLE, "begin", "select 1 / 0", "rollback", MEMORY])
          await client.query(text).catch(ignore);
      });
      expect(await select(db, SESSION)).toEqual(HOOKED);
    });

    test.each([
      [[`${MEMORY}; begin; ${ROLE}; commit`]],
      [[MEMORY, "/* app */ begin", ROLE, "commit"]],
    ])("keeps what a hook commits with %j", async (texts) => {
      const { db } = await open(async (client) => {
        for (const text of texts) await client.query(text);
      });
      expect(await select(db, SESSION)).toEqual(HOOKED);
    });

    test("does not read if a hook throws, or has undone its role with our transaction", async () => {
      const throwing = await open((client) => client.query("select 1 / 0"));
      await expect(select(throwing.db, SESSION)).rejects.toThrow("division by zero");
      const undoing = await open(async (client) => {
        for (const text of [ROLE, "rollback"]) await client.query(text);
      });
      await expect(select(undoing.db, SESSION)).rejects.toThrow("transaction block");
    });

    test.each([
      ["0", "5s"],
      ["1h", "5s"],
      ["2s", "2s"],
    ])("limits a hook's statement_timeout of %s to %s", async (value, limit) => {
      const { db } = await open((client) => client.query(`set statement_timeout = '${value}'`));
      const text = `select current_setting('statement_timeout')::interval between '1s' and '${limit}' as capped`;
      expect(await select(db, text)).toEqual([{ capped: true }]);
    });
  },
);

describe.each(DRIVERS)("concurrent reads on $driver", ({ open }: DriverUnderTest) => {
  async function openSite() {
    const proxy = await createTcpProxy(fixture.url);
    const { db, close } = open(proxy.url, { max: 2 });
    onTestFinished(async () => {
      await close();
      await proxy.close();
    });
    return { db, proxy };
  }

  test("all succeed on two connections, for 50 calls that are 70 ms from the database", async () => {
    const { db, proxy } = await openSite();
    proxy.delay(35);
    const ids = new Set<number>();
    proxy.intercept((_chunk, _direction, { id }) => {
      ids.add(id);
      return "pass";
    });
    const results = await Promise.all(
      Array.from({ length: 50 }, (_, index) =>
        admin.listProblems(db, {
          lateAfter: { minutes: 1 + (index % 3) },
          pausedAfter: { hours: 1 + index },
        }),
      ),
    );
    expect(results).toEqual(Array(50).fill([]));
    expect(ids.size).toBeLessThanOrEqual(2);
  });

  test("share no object, and no error across keys", async () => {
    const { db } = await openSite();
    const text = "select random() as value";
    const failing = select(db, "select 1 / 0", 5_000, "other").catch(String);
    const [first, second] = await Promise.all([select(db, text), select(db, text)]);
    expect(first).toEqual(second);
    expect(first[0]).not.toBe(second[0]);
    expect(await failing).toContain("by zero");
  });

  test("do not wait for the reads of other keys", async () => {
    const { db } = await openSite();
    const gate = createGate();
    let begun = 0;
    const hold = async () => {
      begun += 1;
      await gate.opened;
    };
    const reads = ["a", "b", "c", "d"].map((key) =>
      readWithTimeout(db, "reading", 20_000, hold, key),
    );
    await waitUntil("all have begun", () => begun === 4);
    gate.open();
    expect(await Promise.all(reads)).toHaveLength(4);
  });

  test("do not join a read that has begun, and time out while both connections are in use", async () => {
    const { db, proxy } = await openSite();
    const gate = createGate();
    const statement = { name: "t", text: "select random() as value", values: [] };
    const seen: unknown[] = [];
    const held: Promise<void>[] = [];
    for (const count of [1, 2]) {
      held.push(
        readWithTimeout(
          db,
          "reading",
          20_000,
          async ({ run }) => {
            seen.push(await run(statement));
            await gate.opened;
          },
          "tables",
        ),
      );
      await waitUntil("the read has begun", () => seen.length === count);
    }
    const patient = select(db, statement.text, 20_000);
    await expect(select(db, statement.text, 50)).rejects.toThrow("No response after 50 ms");
    expect(proxy.connections).toHaveLength(2);
    gate.open();
    await Promise.all(held);
    expect(new Set([...seen, await patient].map((rows) => JSON.stringify(rows))).size).toBe(3);
  });

  test.each(["user", "doomed"])("pass a connection that went silent at %j", async (word) => {
    const { db, proxy } = await openSite();
    proxy.intercept((chunk, _direction, connection) => {
      if (connection.id > 1 || !chunk.includes(word)) return "pass";
      connection.silence();
      return "drop";
    });
    const first = Promise.allSettled([select(db, "select 'doomed'", 3_000)]);
    await waitUntil("it is silent", () => proxy.connections[0]?.isSilent() === true);
    for (const _ of [1, 2]) expect(await select(db, "select 1 as one")).toEqual([{ one: 1 }]);
    await first;
  });

  test("report why they cannot connect", async () => {
    const url = new URL(fixture.url);
    url.pathname = "/missing";
    const { db, close } = open(url.href);
    onTestFinished(close);
    const call = () => expect(select(db, "select 1")).rejects.toThrow("does not exist");
    await Promise.all(Array.from({ length: 10 }, call));
  });
});

import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { watchPoolDisconnects } from "../../../src/db/drivers/node-postgres.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { createTcpProxy, type TcpProxy } from "../../support/tcp-proxy.js";

let fixture: Fixture;
/** The app's pool, with one connection. It is monitored for lost connections, as by a worker. */
let pool: pg.Pool;
let connectionErrors: unknown[];
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => {
  pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
  connectionErrors = [];
  watchPoolDisconnects(pool, (error) => connectionErrors.push(error));
});
afterEach(() => pool.end());
afterAll(() => fixture.close());

/** Terminates the client's backend and waits until the client notices. */
async function terminateSession(client: pg.ClientBase): Promise<void> {
  const ended = new Promise<void>((resolve) => void client.once("end", resolve));
  const { rows } = await client.query("select pg_backend_pid() as pid");
  await fixture.rows("select pg_terminate_backend($1)", [rows[0].pid]);
  await ended;
}

const connectWithCallback = () =>
  new Promise<{ client: pg.PoolClient; release: (error?: Error) => void }>((resolve, reject) => {
    pool.connect((error, client, release) =>
      client === undefined ? reject(error) : resolve({ client, release }),
    );
  });

describe("a connection lost while checked out by the app", () => {
  test("the release callback of pool.connect() still works", async () => {
    const { client, release } = await connectWithCallback();
    await terminateSession(client);
    expect(connectionErrors).toHaveLength(1);
    expect(() => release(new Error("my query failed"))).not.toThrow();
    expect((await pool.query("select 1 as one")).rows).toEqual([{ one: 1 }]);
  });

  test("client.release() still works, even if the app has patched it", async () => {
    const client = await pool.connect();
    const { release } = client;
    const patched: unknown[] = [];
    // The node-postgres guide recommends this patch for finding leaked clients.
    client.release = (error) => {
      patched.push(error);
      client.release = release;
      release(error);
    };
    await terminateSession(client);
    expect(() => client.release()).not.toThrow();
    expect(patched).toEqual([undefined]);
    expect((await pool.query("select 1 as one")).rows).toEqual([{ one: 1 }]);
  });

  test("the pool recovers its slot even if the client is never released", async () => {
    const { client } = await connectWithCallback();
    await terminateSession(client);
    expect((await pool.query("select 1 as one")).rows).toEqual([{ one: 1 }]);
  });

  test("a query that is already waiting gets the slot, and a late release frees no second one", async () => {
    const { client, release } = await connectWithCallback();
    const waiting = pool.query("select 1 as one");
    await terminateSession(client);
    expect((await waiting).rows).toEqual([{ one: 1 }]);
    release();
    expect([pool.totalCount, pool.idleCount]).toEqual([1, 1]);
  });

  test("the pool recovers its slot if Drizzle leaks the client after a failed BEGIN", async () => {
    const proxy: TcpProxy = await createTcpProxy(fixture.url);
    const proxiedPool = new pg.Pool({ connectionString: proxy.url, max: 1 });
    watchPoolDisconnects(proxiedPool, () => undefined);
    proxy.intercept((chunk, direction, connection) => {
      if (direction === "toServer" && chunk.includes("begin")) connection.cut();
      return "pass";
    });
    const db = drizzle(proxiedPool);
    await expect(db.transaction(() => Promise.resolve())).rejects.toThrow("begin");
    proxy.intercept(() => "pass");
    expect((await db.execute(sql`select 1 as one`)).rows).toEqual([{ one: 1 }]);
    await proxiedPool.end();
    await proxy.close();
  });
});

test("the pool still throws if a healthy connection is released twice", async () => {
  const { client, release } = await connectWithCallback();
  release();
  expect(() => release()).toThrow("already been released");
  expect(() => client.release()).toThrow("already been released");
  const again = await pool.connect();
  again.release();
  expect(pool.totalCount).toBe(1);
});

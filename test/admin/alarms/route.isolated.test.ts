/** Runs the route of docs/guide/monitoring.md as it is printed. */
import { sql } from "drizzle-orm";
import { afterAll, describe, test } from "vitest";
import { evaluateDocsBlock } from "../../docs/evaluate-block.js";
import { type AppDatabase, DRIVERS, type DriverUnderTest } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { startPostgresServer } from "../../support/postgres-server.js";
import { queryRows } from "../../support/roles.js";
import { createTcpProxy, type TcpProxy } from "../../support/tcp-proxy.js";
import { raceAgainstTimer } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";
import { admin, createScene } from "./scene.js";

const UNREADABLE = { status: 503, text: "The queue's tables cannot be read." };
const OK = { status: 200, text: "ok" };
const CALLS = 20;

// These calls would use up the connections of the shared server.
const server = await startPostgresServer({ settings: { max_connections: "150" } });
afterAll(() => server.dispose());

function loadRoute(db: AppDatabase["db"], env: object = { HEALTH_KEY: "right" }) {
  const bindings = { admin, db, process: { env }, console: { error() {} } };
  const page = "docs/guide/monitoring.md";
  const route = evaluateDocsBlock(page, "queue-health", "GET", bindings) as (
    request: Request,
  ) => Promise<Response>;
  return async (query = "?key=right") => {
    const response = await route(new Request(`http://localhost/api/queue-health${query}`));
    return { status: response.status, text: await response.text() };
  };
}

interface Site {
  readonly fixture: Fixture;
  readonly proxy: TcpProxy;
  readonly db: AppDatabase["db"];
}

/** Gives an app a database of its own, behind a proxy, and a pool of two connections. */
async function withSite(
  { open }: DriverUnderTest,
  use: (site: Site) => Promise<void>,
): Promise<void> {
  const fixture = await openFixture(server.url);
  const proxy = await createTcpProxy(fixture.url);
  const { db, close } = open(proxy.url, { max: 2 });
  try {
    await use({ fixture, proxy, db });
  } finally {
    await close();
    await proxy.close();
    await fixture.close();
  }
}

const callAtOnce = (call: () => Promise<unknown>): Promise<unknown[]> =>
  Promise.all(Array.from({ length: CALLS }, () => raceAgainstTimer(6_000, call())));

const listBackends = (fixture: Fixture) =>
  fixture.rows(
    `select from pg_stat_activity
     where datname = current_database() and backend_type = 'client backend' and application_name <> 'test'`,
  );

/** The pool has opened one connection in these tests. */
const waitUntilOnlyThePoolRemains = (fixture: Fixture) =>
  waitUntil(
    "the calls have left no backend",
    async () => (await listBackends(fixture)).length === 1,
    { timeoutMs: 20_000 },
  );

describe.each(DRIVERS)("on $driver, the route", (driver) => {
  test("answers 403 without the secret, 200 if healthy, and 503 with a sentence for each problem", ({
    expect,
  }) =>
    withSite(driver, async ({ fixture, db }) => {
      const call = loadRoute(db);
      const forbidden = { status: 403, text: "" };
      for (const query of ["", "?key=", "?key=wrong"]) expect(await call(query)).toEqual(forbidden);
      expect(await loadRoute(db, {})("")).toEqual(forbidden);
      expect(await loadRoute(db, { HEALTH_KEY: "" })("?key=")).toEqual(forbidden);
      expect(await call()).toEqual(OK);

      const scene = createScene(fixture, "worker");
      await admin.pauseQueue(fixture.db, "video");
      await scene.enqueue("mail", "succeed");
      await scene.pass(13 * 60);

      const { status, text } = await call();
      expect(status).toBe(503);
      expect(text.split("\n")).toEqual([
        expect.stringMatching(/^A "mail" job in queue "default" has waited 13 h/),
        expect.stringMatching(/^Queue "video" was paused 13 h ago/),
      ]);
    }));
});

describe("20 calls get 503 within six seconds, and leave the pool usable and no backend behind", () => {
  test.concurrent.for(DRIVERS)("on $driver, if the jobs table is locked", (driver, { expect }) =>
    withSite(driver, async ({ fixture, db }) => {
      const call = loadRoute(db);
      await queryRows(db, "select 1");
      await fixture.db.transaction(async (tx) => {
        await tx.execute(sql`lock table queue_jobs`);

        expect(await callAtOnce(call)).toEqual(Array(CALLS).fill(UNREADABLE));

        expect(await queryRows(db, "select 1 as one")).toEqual([{ one: 1 }]);
        await waitUntilOnlyThePoolRemains(fixture);
      });
      expect(await call()).toEqual(OK);
    }),
  );

  test.concurrent.for(DRIVERS)("on $driver, if the database is silent", (driver, { expect }) =>
    withSite(driver, async ({ fixture, proxy, db }) => {
      const call = loadRoute(db);
      await queryRows(db, "select 1");
      // Half of the connections get no answer at all, and the others none to their first read.
      proxy.intercept((chunk, _direction, connection) => {
        if (connection.id % 2 === 1 && !chunk.includes("queue_")) return "pass";
        connection.silence();
        return "drop";
      });

      expect(await callAtOnce(call)).toEqual(Array(CALLS).fill(UNREADABLE));

      proxy.intercept(undefined);
      expect(await queryRows(db, "select 1 as one")).toEqual([{ one: 1 }]);
      await waitUntilOnlyThePoolRemains(fixture);
      expect(await call()).toEqual(OK);
    }),
  );
});

import { sql } from "drizzle-orm";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { createTestDrain, EMPTY_RESULT, queue } from "../../drain/fixture.js";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { createTcpProxy, type TcpProxy } from "../../support/tcp-proxy.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const hangAllConnections = (proxy: TcpProxy) => proxy.connections.forEach((each) => each.silence());

describe.each(DRIVERS)(
  "a drain that resumes after its process was frozen, on $driver",
  ({ driver, open }) => {
    /** Creates a drain that has already run once, with a pool full of idle connections. */
    async function createFrozenDrain(max: number) {
      const proxy = await createTcpProxy(fixture.url);
      const app = open(proxy.url, { max });
      onTestFinished(async () => {
        await proxy.close();
        await app.close();
      });
      const drain = createTestDrain(
        { db: app.db as never, spy: fixture.spy },
        { maxDuration: { seconds: 40 } },
      );
      await drain.now();
      const sleep = () => app.db.transaction((tx) => tx.execute(sql`select pg_sleep(0.1)`));
      await Promise.all(Array.from({ length: max }, sleep));
      expect(proxy.connections.length).toBeGreaterThanOrEqual(max);
      return { drain, proxy, client: app.db.$client };
    }

    test("commits its jobs even if the server has closed all pooled connections", async () => {
      const { drain, proxy } = await createFrozenDrain(10);
      await queue.enqueueNow(fixture.db, "chain", { n: 1 });
      // The pool has not noticed the closed sockets yet when the drain starts.
      proxy.cut();
      expect(await drain.now()).toEqual({ ...EMPTY_RESULT, done: 2 });
    });

    test("runs its jobs even if all pooled connections are half-open", async () => {
      const { drain, proxy, client } = await createFrozenDrain(10);
      // postgres.js 3.4 cannot discard pooled connections, so a commit would hang on a half-open
      // one.
      const canCommit = driver !== "postgres.js" || "stats" in client;
      await (canCommit
        ? queue.enqueueNow(fixture.db, "chain", {})
        : queue.enqueueNow(fixture.db, "note", {}));
      hangAllConnections(proxy);
      expect(await drain.now()).toEqual({ ...EMPTY_RESULT, done: 1 });
    });

    // postgres.js cannot drop a connection that has a statement in flight.
    test.runIf(driver !== "postgres.js")(
      "commits its jobs even if the pool's only connection is half-open",
      async () => {
        const { drain, proxy } = await createFrozenDrain(1);
        await queue.enqueueNow(fixture.db, "chain", { n: 1 });
        hangAllConnections(proxy);
        expect(await drain.now()).toEqual({ ...EMPTY_RESULT, done: 2 });
      },
    );

    test("throws if the server is unreachable", async () => {
      const { drain, proxy } = await createFrozenDrain(2);
      await proxy.close();
      await expect(drain.now()).rejects.toThrow(/ECONNREFUSED/);
    });
  },
);

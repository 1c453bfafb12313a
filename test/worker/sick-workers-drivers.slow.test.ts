import { sql } from "drizzle-orm";
import pg from "pg";
import postgres from "postgres";
import { describe, expect, test } from "vitest";
import { type AppDatabase, DRIVERS, IS_POSTGRES_JS_3 } from "../support/drivers.js";
import { drizzle } from "../support/matrix/node-postgres-drizzle.js";
import { drizzle as drizzlePostgresJs } from "../support/matrix/postgres-js-drizzle.js";
import { createSkippableClock } from "../support/timing.js";
import { eachDoneOnce, LONG_LEASE, LONG_LEASE_MS, openApp } from "./sick-app.js";

describe.for(DRIVERS)("on $driver", ({ driver, open }) => {
  test("commits that queue for longer than a lease keep their turn", async () => {
    const app = await openApp();
    const { spy } = await app.startWorker(open(app.url, { max: 1 }), {
      inCommit: (tx) => tx.execute(sql`select pg_sleep(0.5)`),
    });
    await app.enqueue(Array(10).fill("commit"));
    expect(await app.outcome()).toMatchObject(eachDoneOnce(10));
    expect([spy.all("job.released"), spy.all("pool.unavailable")]).toEqual([[], []]);
  });

  test("a job that holds the pool's only connection fails instead of looping", async () => {
    const app = await openApp(LONG_LEASE);
    const pool = open(app.url, { max: 1 });
    const { spy } = await app.startWorker(pool, {
      aroundCommit: (commit) => pool.db.transaction(commit),
    });
    await app.enqueue(["commit"]);
    const clock = createSkippableClock(spy);
    for (const type of ["job.released", "job.released", "job.failed"] as const) {
      const { leaseVersion } = await spy.next("job.started");
      const hasEnded = () => spy.all(type).some((event) => event.leaseVersion === leaseVersion);
      // The next claim must not overlap a skip, which would use up a part of its lease.
      await app.fixture.rows(
        "insert into queue_controls (queue, paused_at) values ('default', now())",
      );
      await clock.passLeases(Infinity, LONG_LEASE_MS, hasEnded);
      await app.fixture.rows("delete from queue_controls where queue = 'default'");
    }
    // Drizzle's own driver refuses the second connection with an error of its own.
    const reason =
      driver === "drizzle-orm/postgres"
        ? "INSIDE its own transaction()"
        : "holds a connection while it commits";
    expect(await app.finishedJobs()).toMatchObject([
      { status: "failed", error: expect.stringContaining(reason) },
    ]);
    expect(spy.all("job.started")).toHaveLength(3);
  });

  test.for([
    ["53300", (role: string) => `alter role ${role} connection limit 0`],
    ["28000", (role: string) => `alter role ${role} nologin`],
    ["42501", (_: string, name: string) => `revoke connect on database ${name} from public`],
  ] as const)("stops claiming after %s, even if jobs time out first", async ([code, fault]) => {
    const app = await openApp({ timeout: { milliseconds: 300 } });
    const { spy } = await app.startWorker(open(app.url));
    await app.fixture.rows(fault(app.role, app.fixture.name));
    await app.enqueue(["commit"]);
    // Instead of reporting the error, postgres.js 4 waits for a free slot, and Drizzle's own driver
    // keeps reconnecting unless the login is rejected.
    const waits =
      driver === "drizzle-orm/postgres"
        ? code !== "28000"
        : code === "53300" && driver === "postgres.js" && !IS_POSTGRES_JS_3;
    const event = await spy.next(waits ? "pool.busy" : "pool.unavailable");
    expect(event).toMatchObject(waits ? {} : { error: { code } });
  });
});

test.for(["node-postgres", "postgres.js"])(
  "a password function survives a rotation, on %s",
  async (driver) => {
    const app = await openApp();
    const { hostname: host, port } = new URL(app.url);
    let current = "old";
    const password = async () => current;
    const options = {
      host,
      port: Number(port),
      database: app.fixture.name,
      user: app.role,
      password,
    };
    const db =
      driver === "postgres.js"
        ? drizzlePostgresJs({ client: postgres(options) })
        : drizzle({ client: new pg.Pool(options) });
    await app.startWorker({ db: db as AppDatabase["db"], close: () => db.$client.end() });
    await app.fixture.rows(`alter role ${app.role} password 'new'`);
    current = "new";
    await app.fixture.rows(
      "select pg_terminate_backend(pid, 5000) from pg_stat_activity where usename = $1",
      [app.role],
    );
    await app.enqueue(["commit"]);
    expect(await app.outcome()).toMatchObject(eachDoneOnce(1));
  },
);

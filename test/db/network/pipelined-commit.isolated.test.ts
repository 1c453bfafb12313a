import { sql } from "drizzle-orm";
import * as drizzleErrors from "drizzle-orm/errors";
import { integer, pgTable, timestamp, withReplicas } from "drizzle-orm/pg-core";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { instrumentPg } from "../../support/instrument-pg.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { startPostgresServer } from "../../support/postgres-server.js";
import { createTcpProxy, type Intercept, type ProxiedConnection } from "../../support/tcp-proxy.js";
import { NEVER_MS } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

type Tx = TxOf<Fixture["db"]>;
type Callback = (tx: Tx) => unknown;

const effects = pgTable("effects", { n: integer(), at: timestamp({ withTimezone: true }) });
const CREATE_EFFECTS = "create table effects (n int, at timestamptz)";
const insert = async (tx: Tx): Promise<unknown> => tx.insert(effects).values({ n: 1 });

let sharedFixture: Fixture;
beforeAll(async () => {
  sharedFixture = await openFixture();
  await sharedFixture.rows(CREATE_EFFECTS);
});
beforeEach(
  async () => void (await sharedFixture.rows("delete from effects; delete from queue_jobs")),
);
afterAll(() => sharedFixture.close());

interface Scenario {
  readonly fixture?: Fixture;
  readonly url?: string;
  readonly pool?: pg.PoolConfig;
  readonly wrap?: (db: Fixture["db"]) => Fixture["db"];
  /** The callback of the previous transaction on the connection. */
  readonly previous?: Callback;
  /** Runs before the `previous` transaction. */
  readonly before?: (pool: pg.Pool) => unknown;
  /** Runs between the `previous` transaction and the commit under test. */
  readonly between?: (pool: pg.Pool) => unknown;
  /** Intercepts the first packet of the commit. */
  readonly atBegin?: (connection: ProxiedConnection, chunk: Buffer) => ReturnType<Intercept>;
  /** Runs when the commit under test has succeeded or failed. */
  readonly after?: () => void;
}

/** Runs one job, which commits `callback` on a connection that has just committed a step. */
async function runCommit(callback: Callback, scenario: Scenario = {}) {
  const { fixture = sharedFixture, url = fixture.url, wrap = (db) => db } = scenario;
  const proxy = await createTcpProxy(url);
  const pool = new pg.Pool({ connectionString: proxy.url, max: 1, ...scenario.pool });
  const observed = { trips: 0, calls: 0, value: undefined as unknown, error: undefined as unknown };
  const appConnections = new Set<number>();
  let phase: "before" | "committing" | "after" = "before";
  let isWaiting = false;
  proxy.intercept((chunk, direction, connection) => {
    if (chunk.includes("begin isolation level read committed\0")) appConnections.add(connection.id);
    if (phase !== "committing" || !appConnections.has(connection.id)) return "pass";
    const startsTrip = direction === "toServer" && !isWaiting;
    isWaiting = direction === "toServer";
    if (startsTrip) observed.trips += 1;
    return (startsTrip && observed.trips === 1 && scenario.atBegin?.(connection, chunk)) || "pass";
  });
  const queue = createQueue({
    jobs: { work: defineJob({ payload: z.object({}), maxAttempts: 1 }) },
  });
  const worker = createWorker({
    queue,
    db: wrap(drizzle({ client: pool })),
    pollInterval: { milliseconds: 100 },
    instrumentation: fixture.spy.listener,
    handlers: {
      async work({ step, commit }) {
        await scenario.before?.(pool);
        await step.commit("previous", async (tx) => void (await scenario.previous?.(tx)));
        if (phase === "before") await scenario.between?.(pool);
        phase = "committing";
        try {
          await commit(async (tx) => {
            observed.calls += 1;
            observed.value = await callback(tx);
          });
        } catch (error) {
          observed.error = error;
          throw error;
        } finally {
          phase = "after";
          scenario.after?.();
        }
      },
    },
  });
  try {
    await fixture.rows(
      "insert into queue_jobs (queue, name, payload, max_attempts) values ('default', 'work', '{}', 1)",
    );
    await worker.start();
    const finishedJobs = () =>
      fixture.rows<{ status: string; effects: number }>(
        "select status, (select count(*)::int from effects) as effects from queue_jobs where finished_at is not null",
      );
    await waitUntil(
      "the job has finished",
      async () => phase === "after" && (await finishedJobs()).length > 0,
    );
    // This query hangs if the commit has leaked the pool's only connection.
    await pool.query("select 1");
    return { ...observed, ...(await finishedJobs())[0] };
  } finally {
    await worker.stop();
    await pool.end();
    await proxy.close();
  }
}

/** The error of an app's own query. Drizzle 0.43 does not wrap the driver's error. */
const queryError = (code: string): object =>
  "DrizzleQueryError" in drizzleErrors ? { cause: { code } } : { code };

const DONE = { status: "done", calls: 1, effects: 1 };
const FAILED = { status: "failed", calls: 1, effects: 0 };

const cutConnection: NonNullable<Scenario["atBegin"]> = (connection) => {
  connection.cut();
  return "drop";
};

describe("the pipeline on drizzle-orm/node-postgres", () => {
  test.for<[string, Scenario]>([
    ["by default", {}],
    ["with query_timeout", { pool: { query_timeout: NEVER_MS } }],
    ["with replicas", { wrap: (db) => withReplicas(db, [db]) }],
  ])("commits one query in 3 round trips %s", async ([, scenario]) => {
    expect(await runCommit(insert, scenario)).toMatchObject({ ...DONE, trips: 3 });
  });

  test.runIf(hasPgBouncer())("commits one query in 3 round trips behind PgBouncer", async () => {
    const bouncer = await startPgBouncer(sharedFixture.url, 6, { mode: "session" });
    onTestFinished(() => bouncer.stop());
    expect(await runCommit(insert, { url: bouncer.url })).toMatchObject({ ...DONE, trips: 3 });
  });

  test("is off under OpenTelemetry, so that each statement gets a span", async () => {
    const spans = instrumentPg({ addSqlCommenterCommentToQueries: true });
    expect(await runCommit(insert)).toMatchObject(DONE);
    const starts = spans().flatMap(
      ({ attributes }) =>
        /^(begin|insert into "effects"|commit)/.exec(String(attributes["db.query.text"]))?.[0] ??
        [],
    );
    expect(starts).toEqual(["begin", "commit", "begin", 'insert into "effects"', "commit"]);
  });

  test("an error in a query aborts the transaction", async () => {
    const callback: Callback = (tx) => insert(tx).then(() => tx.execute(sql`select 1 / 0`));
    expect(await runCommit(callback)).toMatchObject({ ...FAILED, error: queryError("22012") });
  });

  test("does not call the callback if BEGIN fails", async () => {
    const atBegin: Scenario["atBegin"] = (_, chunk) => {
      chunk.write("bogus", chunk.indexOf("begin isolation"));
      return "pass";
    };
    expect(await runCommit(insert, { atBegin })).toMatchObject({
      ...FAILED,
      calls: 0,
      error: { code: "42601" },
    });
  });
});

describe("recovery of a commit on drizzle-orm/node-postgres", () => {
  const READ_ONLY = "set default_transaction_read_only = on";

  test.for<[string, Scenario]>([
    ["an idle connection is dead", { atBegin: cutConnection }],
    [
      "the previous transaction has overridden a read-only session",
      { before: (pool) => pool.query(READ_ONLY) },
    ],
    ["the app has made the session read-only", { between: (pool) => pool.query(READ_ONLY) }],
    [
      "the previous transaction has made the session read-only",
      { previous: (tx) => tx.execute(READ_ONLY) },
    ],
  ])("the job still commits on its first attempt if %s", async ([, scenario]) => {
    expect(await runCommit(insert, scenario)).toMatchObject(DONE);
  });

  test("commits without an extra attempt if the server becomes read-only just before BEGIN", async () => {
    const server = await startPostgresServer();
    onTestFinished(() => server.dispose());
    const fixture = await openFixture(server.url);
    onTestFinished(() => fixture.close());
    await fixture.rows(CREATE_EFFECTS);
    const setReadOnly = async (value: string): Promise<void> => {
      await fixture.rows(`alter system set default_transaction_read_only = ${value}`);
      await fixture.rows("select pg_reload_conf()");
      // The postmaster accepts this connection after it has signalled all sessions.
      await waitUntil("the setting is loaded", async () => {
        const fresh = new pg.Pool({ connectionString: fixture.url });
        const { rows } = await fresh.query("show transaction_read_only");
        await fresh.end();
        return rows[0].transaction_read_only === value;
      });
    };
    // A claim may notice the change first, so also wait for the commit before undoing it.
    const tried = createGate();
    const noticed = fixture.spy.next("server.read_only");
    const restored = Promise.all([noticed, tried.opened]).then(() => setReadOnly("off"));
    const [result] = await Promise.all([
      runCommit(insert, { fixture, between: () => setReadOnly("on"), after: tried.open }),
      restored,
    ]);
    expect(result).toMatchObject({ ...DONE, error: { code: "25006" } });
  });
});

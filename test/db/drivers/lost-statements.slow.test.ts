/** `prepareBehindProxy` on a worker's connections, and after a lost statement (ADR 0064). */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { type BatchHandlerFor, createWorker, type HandlerFor } from "drizzle-queue/worker";
import { beforeEach, describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createDedicatedConnections } from "../../../src/db/connections/dedicated-connections.js";
import { detectDriver } from "../../../src/db/drivers/detect-driver.js";
import { sqlState } from "../../../src/db/errors/sql-errors.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { createEventSpy } from "../../support/events.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import {
  hasPgBouncer,
  pgBouncerTracksStatements,
  startPgBouncer,
  withoutPreparedStatements,
} from "../../support/pgbouncer.js";
import { waitUntil } from "../../support/wait-until.js";
import { type Db, STACKS, type Stack, type Tx } from "./wrappers/stacks.js";

const defineOnce = () => defineJob({ payload: z.object({}), maxAttempts: 2, retryIf: () => false });
const queue = createQueue({
  jobs: { job: defineOnce(), child: defineOnce() },
  prepareBehindProxy: true,
});
type Handler = HandlerFor<typeof queue, "job", Db> | BatchHandlerFor<typeof queue, "job", Db>;

let database: TestDatabase;

// A loss is remembered by address, so each test needs its own database.
beforeEach(async () => {
  database = await createDatabase();
  onTestFinished(() => database.drop());
  await database.pool.query(`
    create table effects (id bigint);
    create function forget(pattern text) returns void language plpgsql as $$
      declare prepared text;
      begin
        for prepared in select name from pg_prepared_statements where statement like pattern loop
          execute format('deallocate %I', prepared);
        end loop;
      end $$`);
  return () => vi.restoreAllMocks();
});

const count = async (from: string) => (await database.pool.query(`select from ${from}`)).rowCount;

async function openDb(stack: Stack, url: string, options: object = { max: 1 }): Promise<Db> {
  const { pool, end } = await stack.connect({ url, pglite: undefined, appName: "app", options });
  onTestFinished(async () => void (await end()));
  return stack.drizzle({ client: pool as never }) as Db;
}

async function behindPgBouncer(backends: number, settings: readonly string[]): Promise<string> {
  const bouncer = await startPgBouncer(database.url, backends, { settings });
  onTestFinished(() => bouncer.stop());
  return bouncer.url;
}

const behindForgetfulPooler = () =>
  behindPgBouncer(3, [...withoutPreparedStatements(), "server_reset_query_always = 1"]);

/** Returns a function that runs a query on a worker's connection, and returns its one value. */
function connectAsWorker(db: Db, prepareMode: "always" | "direct" = "always") {
  const { main, readOnlyMonitor } = createDedicatedConnections({
    driver: { ...detectDriver("test", db), prepareMode },
    throughPooler: true,
    shortestLeaseMs: 30_000,
    onWritable() {},
    emit: undefined,
  });
  readOnlyMonitor.stop();
  onTestFinished(() => main.close(1_000));
  return async (query: string, options?: { isProbe: true }): Promise<unknown> => {
    const text = `select (${query})::int as value where $1::int = 1`;
    return (await main.run({ name: "test", text, values: [1], ...options }))[0]?.["value"];
  };
}

/** Returns how often it has itself run with a cached plan. */
const OWN_RUNS = "select coalesce(sum(generic_plans), 0) from pg_prepared_statements";

async function repeat(times: number, run: () => Promise<unknown>): Promise<unknown[]> {
  const results: unknown[] = [];
  for (let n = 0; n < times; n += 1) results.push(await run().catch(sqlState));
  return results;
}

async function startWorker(db: Db, job: Handler) {
  const spy = createEventSpy();
  const worker = createWorker({
    queue,
    db,
    pollInterval: { milliseconds: 20 },
    instrumentation: spy.listener,
    handlers: { job, child: () => {} },
  });
  await worker.start();
  onTestFinished(async () => void (await worker.stop()));
  const runJob = async (): Promise<void> => {
    await queue.enqueueNow(drizzle({ client: database.pool }), "job", {});
    await waitUntil(
      "the jobs end",
      async () => (await count("queue_jobs where status not in ('done', 'failed')")) === 0,
    );
  };
  return { spy, runJob };
}

/** Writes a row, and drops the session's prepared statements that match. */
async function write(tx: Tx, pattern = '%"queue%'): Promise<void> {
  await tx.execute(sql`insert into effects select 1 from forget(${pattern})`);
}

async function writeAndEnqueue(tx: Tx): Promise<void> {
  await write(tx);
  await queue.enqueue(tx, "child", {});
}

const HANDLERS: Record<string, (db: Db) => Handler> = {
  commit:
    () =>
    ({ commit }) =>
      commit((tx) => write(tx)),
  "step.commit":
    () =>
    ({ step }) =>
      step.commit("write", (tx) => write(tx), { maxAttempts: 1 }),
  "a batch": () => ({ batch: { max: 2 }, run: ({ commit }) => commit((tx) => write(tx)) }),
  "an enqueue in commit":
    () =>
    ({ commit }) =>
      commit(writeAndEnqueue),
  "an enqueue in a handler": (db) => () => db.transaction(writeAndEnqueue),
};

const stacks = STACKS.filter(({ driver }) => /^(pg|postgres\.js)/.test(driver));

describe.each(stacks.map((stack) => [stack.title, stack] as const))("%s", (_, stack) => {
  const isVersion3 = stack.driver === "postgres.js 3";

  test("a worker's pooled connection caches plans only with the option", async () => {
    const db = await openDb(stack, database.url);
    const [plain, preparing] = [connectAsWorker(db, "direct"), connectAsWorker(db)];
    expect(await repeat(3, () => plain(OWN_RUNS))).toEqual([0, 0, 0]);
    expect(await repeat(3, () => preparing(OWN_RUNS))).toEqual([0, 1, 2]);
  });

  test("a prepared probe takes the marker lock by itself", async () => {
    const run = connectAsWorker(await openDb(stack, database.url));
    const query = `select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()`;
    expect(await repeat(3, () => run(query))).toEqual([1, 1, 1]);
    // It reads the locks before it takes its own.
    expect(await repeat(3, () => run(`${query} limit 1`, { isProbe: true }))).toEqual([1, 1, 0]);
    const withMarker =
      "select count(*) from pg_prepared_statements where statement like '%xact_lock_shared%'";
    expect(await run(withMarker)).toBe(1);
  });

  test.runIf(pgBouncerTracksStatements())(
    "a worker keeps preparing after lock timeouts behind PgBouncer",
    async () => {
      const run = connectAsWorker(
        await openDb(stack, await behindPgBouncer(1, ["max_prepared_statements = 100"])),
      );
      const read = () => run(`${OWN_RUNS} where not exists (select from public.effects)`);
      const migration = await database.pool.connect();
      onTestFinished(() => migration.release());
      await read();
      // The first round fails at Parse, and the second at Bind.
      for (let round = 0; round < 2; round += 1) {
        await migration.query("begin; lock effects");
        expect(await repeat(2, read)).toEqual(["55P03", "55P03"]);
        await migration.query("rollback");
        const before = Number(await read());
        expect(await read()).toBe(before + 1);
      }
    },
  );

  test.runIf(hasPgBouncer())(
    "a worker repeats a lost statement, and only that pool stops preparing",
    async () => {
      const db = await openDb(stack, await behindForgetfulPooler());
      const [first, second] = [connectAsWorker(db), connectAsWorker(db)];
      const other = connectAsWorker(await openDb(stack, database.url));
      const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
      expect(await repeat(4, () => first(OWN_RUNS))).toEqual([0, 1, 0, 0]);
      expect(warn).toHaveBeenCalledExactlyOnceWith(expect.stringContaining("prepareBehindProxy"));
      expect(await repeat(2, () => second(OWN_RUNS))).toEqual([0, 0]);
      expect(await repeat(2, () => other(OWN_RUNS))).toEqual([0, 1]);
      await repeat(5, () => db.transaction((tx) => queue.enqueue(tx, "job", {})));
      expect(await count("queue_jobs")).toBe(5);
    },
  );

  test.runIf(hasPgBouncer() && stack.driver === "pg")(
    "a worker repeats a statement that another has left on the backend",
    async () => {
      const db = await openDb(stack, await behindPgBouncer(1, withoutPreparedStatements()));
      const [first, second] = [connectAsWorker(db), connectAsWorker(db)];
      expect(await repeat(2, () => first(OWN_RUNS))).toEqual([0, 1]);
      expect(await repeat(2, () => second(OWN_RUNS))).toEqual([1, 1]);
      expect(await first(OWN_RUNS)).toBe(1);
    },
  );

  // Version 3.4 loses its own COMMIT, which an app without a worker cannot notice.
  test.runIf(hasPgBouncer() && !isVersion3)(
    "one enqueue fails with the remedy, however many connections follow",
    async () => {
      const db = await openDb(
        stack,
        await behindForgetfulPooler(),
        stack.driver === "pg" ? { maxUses: 5 } : { max: 1 },
      );
      vi.spyOn(performance, "now").mockReturnValue(performance.now());
      vi.spyOn(Date, "now").mockReturnValue(Date.now());
      const errors: string[] = [];
      await repeat(20, () =>
        db
          .transaction((tx) => queue.enqueue(tx, "job", {}))
          .catch((error: Error) => errors.push(error.message)),
      );
      expect(errors).toEqual([expect.stringContaining("remove `prepareBehindProxy`")]);
      expect(await count("queue_jobs")).toBe(19);
    },
  );

  const handlers = { ...HANDLERS };
  if (isVersion3)
    handlers["the driver's COMMIT"] =
      () =>
      ({ commit }) =>
        commit((tx) => write(tx, "commit"));

  test.each(Object.entries(handlers))(
    "a statement lost in %s costs no attempt",
    async (_title, create) => {
      const db = await openDb(stack, database.url);
      const { runJob } = await startWorker(db, create(db));
      const affected = () => count("queue_jobs where lease_version > 1 or status = 'failed'");
      while ((await affected()) === 0) await runJob();
      await repeat(3, runJob);
      expect([await affected(), await count("queue_jobs where status = 'failed'")]).toEqual([1, 0]);
      expect(await count("effects")).toBe(await count("queue_jobs where name = 'job'"));
    },
  );

  test.runIf(hasPgBouncer())(
    "functions with children finish behind a pooler without support",
    async () => {
      const db = await openDb(stack, await behindForgetfulPooler());
      const { runJob, spy } = await startWorker(db, async ({ step, commit }) => {
        await step.job("child", {});
        await commit((tx) => write(tx, ""));
      });
      await repeat(3, runJob);
      expect([await count("effects"), await count("queue_jobs where status = 'done'")]).toEqual([
        3, 6,
      ]);
      expect(spy.all("statement.errored")).toEqual([]);
    },
  );

  test.runIf(stack.driver === "pg")("a missing statement of the app costs an attempt", async () => {
    const { runJob } = await startWorker(await openDb(stack, database.url), ({ commit }) =>
      commit(async (tx) => void (await tx.execute(sql`execute missing`))),
    );
    await runJob();
    expect(await count("queue_jobs where status = 'failed' and lease_version = 1")).toBe(1);
  });
});

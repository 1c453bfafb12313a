/** Prepared statements on postgres.js, and behind a proxy on both drivers (ADR 0064). */
import { type Logger, sql } from "drizzle-orm";
import { createQueue, defineJob, type EnqueueOptions } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import {
  afterAll,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { z } from "zod";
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
import { queryRows } from "../../support/roles.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { type Db, STACKS, type Stack, type Tx } from "./wrappers/stacks.js";

const jobs = { job: defineJob({ payload: z.object({}), maxAttempts: 1 }) };
let database: TestDatabase;
let skippedMs = 0;

beforeAll(async () => {
  database = await createDatabase();
  await database.pool.query(`
    create table effects (id bigint);
    create function forget(pattern text) returns void language plpgsql as $$
      declare prepared text;
      begin
        for prepared in select name from pg_prepared_statements where statement like pattern loop
          execute format('deallocate %I', prepared);
        end loop;
      end $$;
    alter table queue_jobs set (autovacuum_enabled = off)`);
});
afterAll(() => database.drop());
beforeEach(async () => {
  await database.pool.query("truncate queue_jobs, effects");
  await database.pool.query("vacuum analyze queue_jobs");
  return () => vi.restoreAllMocks();
});

/** Stops both clocks, so that no plan expires and all enqueues use the same statement. */
function freezeClocks(): void {
  const nowMs = performance.now();
  skippedMs = 0;
  vi.spyOn(performance, "now").mockImplementation(() => nowMs + skippedMs);
  vi.spyOn(Date, "now").mockReturnValue(Date.now());
}

const withUniqueKey = () => ({ idempotencyKey: crypto.randomUUID() });
const count = async (table: string) => (await database.pool.query(`select from ${table}`)).rowCount;

interface AppOptions {
  readonly url?: string;
  readonly driver?: object;
  readonly logger?: Logger;
  readonly preparedStatements?: boolean;
  readonly prepareBehindProxy?: boolean;
  /** Server settings, in the form `-c name=value`. */
  readonly settings?: string;
}

/** Creates an app whose pool has one connection. */
async function createApp(stack: Stack, { url = database.url, ...options }: AppOptions = {}) {
  const { preparedStatements, prepareBehindProxy, settings } = options;
  const driverOptions = { max: 1, ...options.driver };
  const connection = { url, pglite: undefined, appName: "app", options: driverOptions, settings };
  const { pool, end } = await stack.connect(connection);
  onTestFinished(async () => void (await end()));
  const config = { client: pool as never, logger: options.logger ?? false };
  const db = stack.drizzle(config) as Db;
  const queue = createQueue({ jobs, preparedStatements, prepareBehindProxy });
  const enqueueIn = (tx: Tx, enqueueOptions: EnqueueOptions = withUniqueKey()) =>
    queue.enqueue(tx, "job", {}, enqueueOptions);
  const enqueue = async (times = 1, enqueueOptions?: EnqueueOptions) => {
    for (let n = 0; n < times; n += 1) await db.transaction((tx) => enqueueIn(tx, enqueueOptions));
  };
  /** Counts the executions of the session's prepared statements that contain `text`. */
  const runs = async (text = "insert into%queue_jobs") => {
    const query = `select sum(generic_plans + custom_plans)::int as runs from pg_prepared_statements where statement like '%${text}%'`;
    return (await queryRows(db, query))[0]?.["runs"] ?? 0;
  };
  /** Counts how often an enqueue reads the whole jobs table. */
  const countSeqScans = () =>
    db.transaction(async (tx) => {
      const query = "select pg_stat_get_xact_numscans('queue_jobs'::regclass) as scans";
      const scans = async () => Number((await queryRows(tx, query))[0]?.["scans"]);
      const before = await scans();
      await enqueueIn(tx);
      return (await scans()) - before;
    });
  return { db, queue, enqueueIn, enqueue, runs, countSeqScans };
}

type App = Awaited<ReturnType<typeof createApp>>;

/** Returns a function that runs jobs which `commit` one row each, and returns how each ended. */
async function startWorker({ db, queue }: App) {
  const spy = createEventSpy();
  const producer = drizzle({ client: database.pool });
  let onEnd = (_result: unknown): void => {};
  const worker = createWorker({
    queue,
    db,
    isolationLevel: "read committed",
    pollInterval: { milliseconds: 20 },
    instrumentation: spy.listener,
    handlers: {
      job: ({ job, commit }) =>
        commit(
          async (tx) => void (await tx.execute(sql`insert into effects values (${job.id})`)),
        ).then(() => onEnd("committed"), onEnd),
    },
  });
  await worker.start();
  onTestFinished(async () => void (await worker.stop()));
  return async (times: number) => {
    const results = new Set<unknown>();
    for (let n = 0; n < times; n += 1) {
      const ended = new Promise((resolve) => (onEnd = resolve));
      await queue.enqueueNow(producer, "job", {}, withUniqueKey());
      results.add(await ended);
    }
    return [...results];
  };
}

/** A plan expires after 100 runs, which do not include a connection's first two. */
const RUNS_TO_EXPIRE = 102;

const GUARD = "with done as";

const growJobsTable = () =>
  database.pool.query(`insert into queue_jobs (queue, name, payload, idempotency_key)
    select 'other', 'job', '{}', n from generate_series(1, 3000) n`);

async function behindPgBouncer(size: number, options: Parameters<typeof startPgBouncer>[2]) {
  const bouncer = await startPgBouncer(database.url, size, options);
  onTestFinished(() => bouncer.stop());
  return bouncer.url;
}

const stacksOf = (pattern: RegExp) =>
  STACKS.filter(({ driver }) => pattern.test(driver)).map((each) => [each.title, each] as const);

describe.each(stacksOf(/^postgres\.js/))("%s", (_, stack) => {
  test("a busy enqueue takes one round trip, and the logger sees the same query as before", async () => {
    freezeClocks();
    const proxy = await createTcpProxy(database.url);
    onTestFinished(() => proxy.close());
    let responses = 0;
    proxy.intercept((_chunk, direction) => {
      if (direction === "toClient") responses += 1;
      return "pass";
    });
    const logs = { prepared: [] as unknown[], plain: [] as unknown[] };
    const loggerFor = (log: unknown[]): Logger => ({ logQuery: (...args) => void log.push(args) });
    const plain = await createApp(stack, {
      preparedStatements: false,
      logger: loggerFor(logs.plain),
    });
    const app = await createApp(stack, { url: proxy.url, logger: loggerFor(logs.prepared) });
    for (const each of [plain, app]) {
      await each.enqueue(9);
      await each.enqueue(1, { idempotencyKey: "same" });
    }
    expect(logs.prepared.at(-1)).toEqual(logs.plain.at(-1));
    expect([await plain.runs(), await app.runs()]).toEqual([0, 9]);
    await app.db.transaction(async (tx) => {
      responses = 0;
      await app.enqueueIn(tx);
      expect(responses).toBe(1);
    });
  });

  test("an enqueue that is not awaited ends with its transaction, also when its plan has expired", async () => {
    freezeClocks();
    const { db, enqueue, enqueueIn, runs } = await createApp(stack);
    await enqueue(RUNS_TO_EXPIRE);
    skippedMs += 3_000;
    await enqueue();
    let pending: Promise<unknown> | undefined;
    const rolledBack = db.transaction(async (tx) => {
      pending = enqueueIn(tx);
      // The driver queues a query one microtask after it was called.
      await Promise.resolve();
      tx.rollback();
    });
    await expect(rolledBack).rejects.toThrow("Rollback");
    expect(await pending).toMatchObject({ created: true });
    expect([await runs(), await count("queue_jobs")]).toEqual([RUNS_TO_EXPIRE, RUNS_TO_EXPIRE + 1]);
  });

  test("an app that rarely enqueues prepares nothing", async () => {
    freezeClocks();
    const { enqueue, runs } = await createApp(stack);
    for (let n = 0; n < 3; n += 1, skippedMs += 3_000) await enqueue();
    expect(await runs()).toBe(0);
  });

  test("the driver's prepare: false is respected, and costs no extra statements", async () => {
    freezeClocks();
    const logQuery = vi.fn<Logger["logQuery"]>();
    const options = { driver: { prepare: false }, logger: { logQuery } };
    const { enqueue, runs } = await createApp(stack, { ...options, prepareBehindProxy: true });
    await enqueue(5);
    expect(logQuery).toHaveBeenCalledTimes(5);
    expect(await runs()).toBe(0);
  });

  test("a wrapper of the driver sees every enqueue, and its changing comments are not prepared", async () => {
    freezeClocks();
    const { db, enqueueIn, runs } = await createApp(stack);
    let calls = 0;
    for (let n = 0; n < 6; n += 1)
      await db.transaction((tx) => {
        const { client } = Reflect.get(tx, "session");
        const { unsafe } = client;
        client.unsafe = (text: string, ...rest: unknown[]) =>
          unsafe(`${text} /* ${(calls += 1)} */`, ...rest);
        return enqueueIn(tx);
      });
    expect([calls, await runs(), await count("queue_jobs")]).toEqual([6, 1, 6]);
  });

  test("a wrapper of tx.execute that is added after the warm-up is called on the app's own tx", async () => {
    const { db, enqueue, enqueueIn } = await createApp(stack);
    await enqueue(5);
    await db.transaction(async (tx) => {
      const execute = vi.spyOn(tx, "execute");
      await enqueueIn(tx);
      expect(execute.mock.contexts[0]).toBe(tx);
    });
  });

  test("after a function drops its statement, one enqueue fails with the remedy, and later ones are not prepared", async () => {
    freezeClocks();
    const { db, enqueue, runs } = await createApp(stack);
    await enqueue(5);
    await queryRows(db, "select forget('%queue_jobs%')");
    await expect(enqueue()).rejects.toMatchObject({
      message: expect.stringContaining("preparedStatements: false"),
      cause: { code: "26000" },
    });
    await enqueue(3);
    expect([await runs(), await count("queue_jobs")]).toEqual([0, 8]);
  });

  test.each([true, false])("commit obeys preparedStatements: %s", async (preparedStatements) => {
    const app = await createApp(stack, { preparedStatements });
    expect(await (await startWorker(app))(5)).toEqual(["committed"]);
    expect([Number(await app.runs(GUARD)) > 0, await count("effects")]).toEqual([
      preparedStatements,
      5,
    ]);
  });

  test("an enqueue whose statement was dropped does not outlive a rollback that follows at once", async () => {
    freezeClocks();
    const { db, enqueue, enqueueIn } = await createApp(stack);
    await enqueue(5);
    await queryRows(db, "select forget('%')");
    let pending: Promise<unknown> | undefined;
    const rolledBack = db.transaction(async (tx) => {
      pending = enqueueIn(tx).catch(sqlState);
      await Promise.resolve();
      tx.rollback();
    });
    await expect(rolledBack).rejects.toThrow("Rollback");
    expect([await pending, await count("queue_jobs")]).toEqual(["26000", 5]);
  });

  test("an enqueue rejects if its connection is lost while its plan is discarded", async () => {
    freezeClocks();
    const lost = { code: "CONNECTION_CLOSED" };
    const logQuery = (query: string): void => {
      if (query === "/* drizzle-queue:discard_plans */ discard plans")
        throw Object.assign(new Error("lost"), lost);
    };
    const { enqueue } = await createApp(stack, { logger: { logQuery } });
    await enqueue(RUNS_TO_EXPIRE);
    skippedMs += 3_000;
    await enqueue();
    await expect(enqueue()).rejects.toThrow("lost");
  });

  test.each(["read\\ committed", "serializable"])(
    "commit's plans expire under a default of %s",
    async (level) => {
      const logQuery = vi.fn<Logger["logQuery"]>();
      const settings = `-c default_transaction_isolation=${level}`;
      const runJobs = await startWorker(await createApp(stack, { settings, logger: { logQuery } }));
      await runJobs(8);
      const now = performance.now.bind(performance);
      let delayMs = 0;
      vi.spyOn(performance, "now").mockImplementation(() => now() + delayMs);
      logQuery.mockClear().mockImplementation((query) => {
        if (query.includes(GUARD)) delayMs += 1_000;
      });
      expect(await runJobs(5)).toEqual(["committed"]);
      expect(logQuery).toHaveBeenCalledWith("/* drizzle-queue:discard_plans */ discard plans", []);
    },
  );

  // Version 4 is in deallocate.isolated.test.ts, because its process prepares nothing afterwards.
  test.runIf(stack.driver !== "postgres.js 4").each([
    { preparedStatements: true, before: 1 },
    { preparedStatements: true, before: 5 },
    { preparedStatements: false, before: 5 },
  ])(
    "commit never resolves without its row after `discard all`: %j",
    async ({ preparedStatements, before }) => {
      const app = await createApp(stack, { preparedStatements });
      const runJobs = await startWorker(app);
      await runJobs(before);
      await queryRows(app.db, "discard all");
      const [result] = await runJobs(1);
      // Version 3.4 has prepared its own COMMIT, and rolls back when that is missing.
      expect(result).not.toBe("committed");
      expect(await count("effects")).toBe(before);
      expect(await runJobs(2)).toEqual(["committed"]);
    },
  );

  test.runIf(hasPgBouncer())(
    "commit never resolves without its row behind a pooler that drops statements",
    async () => {
      const settings = [...withoutPreparedStatements(), "server_reset_query_always = 1"];
      const runJobs = await startWorker(
        await createApp(stack, { url: await behindPgBouncer(1, { settings }) }),
      );
      let resolved = 0;
      for (let n = 0; n < 3; n += 1) if ((await runJobs(1))[0] === "committed") resolved += 1;
      expect([resolved, await count("effects")]).toEqual(
        stack.driver === "postgres.js 4" ? [3, 3] : [1, 1],
      );
    },
  );

  test.runIf(hasPgBouncer())(
    "with default options, nothing is prepared behind a pooler in transaction mode",
    async () => {
      const app = await createApp(stack, {
        url: await behindPgBouncer(1, { settings: withoutPreparedStatements() }),
      });
      await app.enqueue(5);
      expect([await app.runs(), await count("queue_jobs")]).toEqual([0, 5]);
    },
  );
});

const POOL_MODES = [
  { mode: "session", isAvailable: hasPgBouncer() },
  { mode: "transaction", isAvailable: pgBouncerTracksStatements() },
] as const;

describe.each(stacksOf(/^(pg|postgres\.js)/))("prepareBehindProxy on %s", (_, stack) => {
  const always = { prepareBehindProxy: true } as const;
  const supporting = (mode: "session" | "transaction") => ({
    mode,
    settings: mode === "session" ? [] : ["max_prepared_statements = 100"],
  });

  test.for(POOL_MODES)(
    "prepares enqueues behind PgBouncer in $mode mode, and replans them",
    async ({ mode, isAvailable }, { skip }) => {
      skip(!isAvailable, "needs PgBouncer, from version 1.21 for transaction mode");
      const url = await behindPgBouncer(1, supporting(mode));
      freezeClocks();
      const { enqueue, runs, countSeqScans } = await createApp(stack, { url, ...always });
      await enqueue(RUNS_TO_EXPIRE);
      expect(await runs()).toBe(RUNS_TO_EXPIRE - 1);
      await growJobsTable();
      expect(await countSeqScans()).toBe(1);
      skippedMs += 3_000;
      await enqueue(10);
      expect(await countSeqScans()).toBe(0);
    },
  );

  test.for(POOL_MODES)(
    "prepares commit behind PgBouncer in $mode mode",
    async ({ mode, isAvailable }, { skip }) => {
      skip(!isAvailable, "needs PgBouncer, from version 1.21 for transaction mode");
      const app = await createApp(stack, {
        url: await behindPgBouncer(mode === "session" ? 6 : 1, supporting(mode)),
        ...always,
      });
      expect(await (await startWorker(app))(20)).toEqual(["committed"]);
      expect(await count("effects")).toBe(20);
      expect(await app.runs(GUARD)).toBeGreaterThan(0);
    },
  );
});

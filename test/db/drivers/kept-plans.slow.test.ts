/** With `prepareBehindProxy`, a pooler keeps a drain's plans between calls (ADR 0064). */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import pg from "pg";
import { beforeEach, describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createPooledExecutor } from "../../../src/db/connections/pooled-executor.js";
import { detectDriver } from "../../../src/db/drivers/detect-driver.js";
import type { WireProtocol } from "../../../src/db/drivers/pipeline.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { DRIVERS } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import {
  hasPgBouncer,
  pgBouncerTracksStatements,
  startPgBouncer,
  withoutPreparedStatements,
} from "../../support/pgbouncer.js";

const jobs = { job: defineJob({ payload: z.object({}) }) };
const plainQueue = createQueue({ jobs });
const TRACKING = ["max_prepared_statements = 200"];
const CHECK = "%find_next_due%";
const LEFTOVERS_SQL = `
  select statement from pg_prepared_statements
  group by statement having count(*) > 1 or bool_or(name like '%once%')`;

let database: TestDatabase;

// A loss is remembered by address, so each test needs its own database.
beforeEach(async () => {
  database = await createDatabase();
  onTestFinished(() => database.drop());
  await database.pool.query("alter table queue_jobs set (autovacuum_enabled = off)");
  onTestFinished(() => void vi.restoreAllMocks());
});

/** With one backend, any client can read what the drain has left on it. */
async function behindPgBouncer(settings: readonly string[], backends = 1, port?: number) {
  const bouncer = await startPgBouncer(database.url, backends, { settings, ...(port && { port }) });
  onTestFinished(() => bouncer.stop());
  return bouncer;
}

async function queryAt(url: string, text: string, values: unknown[] = []) {
  const client = new pg.Client(url);
  await client.connect();
  try {
    return (await client.query(text, values)).rows;
  } finally {
    await client.end();
  }
}

/** Counts the backend's prepared statements that match, and their runs by the kind of plan. */
const readPrepared = async (url: string, pattern = "%") =>
  (
    await queryAt(
      url,
      `select count(*)::int as statements, sum(generic_plans)::int as generic, sum(custom_plans)::int as custom
       from pg_prepared_statements where statement like $1`,
      [pattern],
    )
  )[0];

function openPool(url: string) {
  const pool = new pg.Pool({ connectionString: url, max: 1 });
  onTestFinished(() => pool.end());
  return { pool, db: drizzle({ client: pool }) };
}

type Db = ReturnType<(typeof DRIVERS)[number]["open"]>["db"];

/** Returns a function that makes calls of one job each, and checks that they report no error. */
function createCaller(db: Db, options: object = { prepareBehindProxy: true }) {
  const spy = createEventSpy();
  const drain = createDrain({
    queue: createQueue({ jobs, ...options }),
    db,
    handlers: { job: () => {} },
    instrumentation: spy.listener,
    maxDuration: { seconds: 20 },
  });
  return async (times = 1): Promise<void> => {
    for (let n = 0; n < times; n += 1) {
      await plainQueue.enqueueNow(drizzle({ client: database.pool }), "job", {});
      expect(await drain.now()).toMatchObject({ done: 1 });
    }
    expect(spy.all("statement.errored")).toEqual([]);
  };
}

/** Runs statements as one call of a drain does. */
async function connectAsDrain(url: string) {
  const options = { applicationName: "test", timeoutMs: 10_000, onLost: () => {} };
  const connection = await detectDriver("test", openPool(url).db).connect(options);
  onTestFinished(() => connection.end());
  const executor = createPooledExecutor(connection, 10_000, 100, true);
  return (text: string) => executor.run({ name: "test", text, values: [] });
}

const silenceWarnings = () => vi.spyOn(console, "warn").mockImplementation(() => {});

describe.runIf(hasPgBouncer() && pgBouncerTracksStatements())(
  "behind PgBouncer with tracking",
  () => {
    test("calls reuse the plans of the check and the claim, and add no statements", async () => {
      const { url } = await behindPgBouncer(TRACKING);
      const call = createCaller(openPool(url).db);
      await call(3);
      const read = () => Promise.all([CHECK, "%claim%"].map((like) => readPrepared(url, like)));
      const before = await read();
      await call(10);
      for (const [index, { statements, generic, custom }] of (await read()).entries()) {
        expect(statements).toBeLessThanOrEqual(before[index].statements + 1);
        expect(generic).toBeGreaterThanOrEqual(before[index].generic + 10);
        expect(custom).toBe(0);
      }
      expect((await readPrepared(url)).statements).toBeLessThan(30);
      expect(
        await queryAt(
          url,
          "select from pg_settings where name ~ '^(enable_seqscan|plan_cache_mode)$' and setting <> reset_val",
        ),
      ).toEqual([]);
    });

    test.each([{}, { prepareBehindProxy: true, preparedStatements: false }])(
      "with the options %o, nothing is prepared",
      async (options) => {
        const { url } = await behindPgBouncer(TRACKING);
        await createCaller(openPool(url).db, options)(2);
        expect(await readPrepared(url)).toMatchObject({ statements: 0 });
      },
    );

    test("plans are kept again after PgBouncer restarts", async () => {
      const first = await behindPgBouncer(TRACKING);
      const call = createCaller(openPool(first.url).db);
      await call(2);
      await first.stop();
      const { url } = await behindPgBouncer(TRACKING, 1, Number(new URL(first.url).port));
      await call(3);
      for (const like of [CHECK, "%claim%"])
        expect((await readPrepared(url, like)).generic).toBeGreaterThanOrEqual(3);
    });

    test.each([
      "alter table queue_jobs add column note text",
      "alter table queue_jobs alter name type varchar(200), alter queue type varchar(200)",
      "reindex table queue_jobs",
    ])("plans are kept after the migration: %s", async (migration) => {
      const { url } = await behindPgBouncer(TRACKING);
      const call = createCaller(openPool(url).db);
      await call(2);
      await database.pool.query(migration);
      await call(2);
      const before = await readPrepared(url, "%claim%");
      await call(3);
      expect((await readPrepared(url, "%claim%")).generic).toBeGreaterThanOrEqual(
        before.generic + 3,
      );
    });

    test.each(["between calls", "during a call"])(
      "a statement whose result type changes %s succeeds, and is prepared anew once",
      async (when) => {
        const { url } = await behindPgBouncer(TRACKING);
        await database.pool.query("create table notes as select 1 as n");
        const read = "select n from notes";
        const run = await connectAsDrain(url);
        await run(read);
        await run(read);
        await database.pool.query("alter table notes alter n type text");
        const next = when === "during a call" ? run : await connectAsDrain(url);
        expect(await next(read)).toEqual([{ n: "1" }]);
        for (let n = 0; n < 4; n += 1)
          expect(await (await connectAsDrain(url))(read)).toEqual([{ n: "1" }]);
        const prepared = await readPrepared(url, `${read}%`);
        expect(prepared.statements).toBe(2);
        expect(prepared.generic).toBeGreaterThanOrEqual(6);
      },
    );

    test.for(["select", "vacuum analyze"])(
      "plans made for an empty table after `%s` read few pages of 100,000 rows",
      async (setup, { skip }) => {
        const flush = await database.pool.query(
          "select from pg_proc where proname = 'pg_stat_force_next_flush'",
        );
        skip(flush.rowCount === 0, "PostgreSQL 14 cannot tell at once what was read.");
        await database.pool.query(setup);
        const { url } = await behindPgBouncer(TRACKING);
        const call = createCaller(openPool(url).db);
        await call(2);
        const { rows } = await database.pool.query(`
        select string_agg(quote_ident(attname), ', ') as list from pg_attribute
        where attrelid = 'queue_jobs'::regclass and attnum > 0 and not attisdropped
          and attgenerated = '' and attname <> 'id'`);
        const runAt = new Date(Date.now() + 86_400_000);
        await plainQueue.enqueueNow(drizzle({ client: database.pool }), "job", {}, { runAt });
        // Half are done, and half are due tomorrow.
        await database.pool.query(`
        insert into queue_jobs (${rows[0].list}) select ${rows[0].list}
        from (select * from queue_jobs order by id desc limit 2) as job, generate_series(1, 50000)`);
        const readPages = async (): Promise<number> => {
          await queryAt(url, "select pg_stat_force_next_flush()");
          const [{ pages }] = await queryAt(
            url,
            `select (heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit)::int as pages
           from pg_statio_user_tables where relname = 'queue_jobs'`,
          );
          return pages;
        };
        await database.pool.query("select pg_stat_force_next_flush()");
        const before = await readPages();
        await call(3);
        // The table alone has over 1,500 pages.
        expect(((await readPages()) - before) / 3).toBeLessThan(500);
      },
    );

    test("a client whose query method is wrapped gets an ordinary query", async () => {
      const { url } = await behindPgBouncer(TRACKING);
      const { pool, db } = openPool(url);
      pool.on("connect", (client) => {
        const query = client.query.bind(client);
        Object.assign(client, { query: ({ text, values }: pg.QueryConfig) => query(text, values) });
      });
      await createCaller(db)(2);
      expect(await readPrepared(url, CHECK)).toMatchObject({ statements: 0 });
    });
  },
);

describe.runIf(hasPgBouncer())("behind PgBouncer without tracking", () => {
  test.each([1, 3])("calls succeed on %i backends, and no statements pile up", async (backends) => {
    silenceWarnings();
    const { url } = await behindPgBouncer(withoutPreparedStatements(), backends);
    await Promise.all([1, 2, 3].map(() => queryAt(url, "select pg_sleep(0.05)")));
    await createCaller(openPool(url).db)(10);
    for (let n = 0; n < backends; n += 1) {
      expect(await readPrepared(url, CHECK)).toMatchObject({ statements: 0 });
      // A statement that runs twice in a call stays prepared, under a name derived from its text.
      expect(await queryAt(url, LEFTOVERS_SQL)).toEqual([]);
    }
  });

  // The driver cannot close a statement, and gives it a new name on each connection.
  test("on postgres.js, a call's statements are not left on the backend", async () => {
    const { url } = await behindPgBouncer(withoutPreparedStatements());
    const app = DRIVERS.find(({ driver }) => driver === "postgres.js")?.open(url, { max: 1 });
    if (app === undefined) throw new Error("postgres.js is missing.");
    onTestFinished(app.close);
    const call = createCaller(app.db);
    await call(2);
    const before = await readPrepared(url);
    await call(10);
    expect(await readPrepared(url, CHECK)).toMatchObject({ statements: 0 });
    // In a slow call, a statement can run twice, which prepares it.
    expect((await readPrepared(url)).statements - before.statements).toBeLessThan(10);
  });
});

const POOLERS = [
  { tracks: false, settings: withoutPreparedStatements() },
  ...(pgBouncerTracksStatements() ? [{ tracks: true, settings: TRACKING }] : []),
];

describe.runIf(hasPgBouncer()).each(POOLERS)(
  "behind PgBouncer, tracking: $tracks",
  ({ settings }) => {
    test("a statement can run again after its Parse or its execution has failed", async () => {
      const warn = silenceWarnings();
      const { url } = await behindPgBouncer(settings);
      const run = await connectAsDrain(url);
      const read = "select 1 / n as n from notes";
      await expect(run(read)).rejects.toMatchObject({ code: "42P01" });
      await database.pool.query("create table notes as select 0 as n");
      for (let n = 0; n < 3; n += 1)
        await expect(run(read)).rejects.toMatchObject({ code: "22012" });
      expect(await readPrepared(url)).toMatchObject({ statements: 1 });
      await database.pool.query("update notes set n = 1");
      expect(await run(read)).toEqual([{ n: 1 }]);
      expect(warn).not.toHaveBeenCalled();
    });
  },
);

describe("on a direct connection", () => {
  const STATE_SQL = sql`
    select current_setting('enable_seqscan') as scans, current_setting('plan_cache_mode') as plans,
      (select count(*)::int from pg_prepared_statements) as prepared`;

  test.each(["select", "begin"])(
    "after `%s`, the app's session is left as it was",
    async (command) => {
      const { pool, db } = openPool(database.url);
      await pool.query(command);
      await createCaller(db)(2);
      expect((await db.execute(STATE_SQL)).rows).toEqual([
        { scans: "on", plans: "auto", prepared: 0 },
      ]);
    },
  );

  test("a check whose statement is lost is repeated unprepared, with one warning", async () => {
    const warn = silenceWarnings();
    const { pool, db } = openPool(database.url);
    pool.on("connect", (client) => {
      const wire = Reflect.get(client, "connection") as unknown as WireProtocol;
      const bind = wire.bind.bind(wire);
      wire.bind = (message) => bind({ ...message, statement: message.statement && "lost" });
    });
    await createCaller(db)(2);
    expect(warn).toHaveBeenCalledExactlyOnceWith(expect.stringContaining("prepareBehindProxy"));
  });
});

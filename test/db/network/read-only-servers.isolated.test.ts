import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { sql } from "drizzle-orm";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePglite } from "drizzle-orm/pglite";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { checkJobs } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { getReadOnlyReason } from "../../../src/db/connections/read-only.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { createDatabaseOn, type TestDatabase } from "../../support/database.js";
import { DRIVERS } from "../../support/drivers.js";
import { createEventSpy, type EventSpy } from "../../support/events.js";
import { createGate } from "../../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { openPglite } from "../../support/pglite.js";
import { type PostgresServer, startPostgresServer } from "../../support/postgres-server.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({
    work: defineJob({
      payload: z.object({}),
      // The job fails if anything consumes an attempt.
      maxAttempts: 1,
      backoff: { seconds: 0 },
    }),
    /** Like `work`, but its lease expires while the server is read-only. */
    brief: defineJob({ payload: z.object({}), maxAttempts: 1, lease: { seconds: 1 } }),
  }),
});

type WorkHandler = HandlerFor<typeof queue, "work", NodePgDatabase>;

/** A dedicated server, because server-wide settings would break other test files. */
let server: PostgresServer;
let database: TestDatabase;
beforeAll(async () => {
  server = await startPostgresServer();
  database = await createDatabaseOn(server.url);
  await database.pool.query("create table effects (job_id bigint not null)");
});
afterAll(async () => {
  await database.drop();
  await server.dispose();
});

/** Runs `act` in a new session that overrides the read-only default. */
async function asAdmin<T>(act: (client: pg.Client) => Promise<T>): Promise<T> {
  const client = new pg.Client({ connectionString: database.url });
  client.on("error", () => undefined);
  await client.connect();
  try {
    await client.query("set default_transaction_read_only = off");
    return await act(client);
  } finally {
    await client.end();
  }
}

const runAsAdmin = (...statements: string[]) =>
  asAdmin(async (client) => {
    for (const statement of statements) await client.query(statement);
  });

/** Forces all clients to reconnect, as a hosting provider does after making a server read-only. */
const terminateSessionsSql = `select pg_terminate_backend(pid) from pg_stat_activity
  where pid <> pg_backend_pid() and backend_type = 'client backend'`;

const readOnlyToggle = (target: string, sessionFilter = "true") => ({
  begin: () =>
    runAsAdmin(
      `alter ${target} set default_transaction_read_only = on`,
      `${terminateSessionsSql} and ${sessionFilter}`,
    ),
  // Existing sessions stay read-only after this reset.
  end: () => runAsAdmin(`alter ${target} reset default_transaction_read_only`),
});

const READ_ONLY_CAUSES = [
  {
    way: "the server's configuration",
    begin: () =>
      runAsAdmin("alter system set default_transaction_read_only = on", "select pg_reload_conf()"),
    end: () =>
      runAsAdmin("alter system reset default_transaction_read_only", "select pg_reload_conf()"),
  },
  {
    way: "a database setting",
    begin: () => readOnlyToggle(`database ${database.name}`).begin(),
    end: () => readOnlyToggle(`database ${database.name}`).end(),
  },
  { way: "a role setting", ...readOnlyToggle("role postgres") },
  {
    way: "a failover to a standby",
    async begin() {
      const folder = await asAdmin(async (client) => {
        const { rows } = await client.query<{ folder: string }>("show data_directory");
        return Object.values(rows[0] ?? {})[0] ?? "";
      });
      await server.stop("fast");
      writeFileSync(join(folder, "standby.signal"), "");
      // Not awaited: `start()` resolves only once the standby is promoted.
      server.start().catch(() => undefined);
      await waitUntil("the standby accepts queries", () =>
        withClient((client) => client.query("select 1")).then(() => true),
      );
    },
    end: () =>
      // Avoid `asAdmin`: a standby cannot have a read-write session, and promotion needs none.
      withClient((client) => client.query("select pg_promote()")),
  },
];

async function withClient(act: (client: pg.Client) => Promise<unknown>): Promise<void> {
  const client = new pg.Client({ connectionString: database.url });
  await client.connect();
  await act(client);
  await client.end();
}

const isReadOnlyError = ({ error }: { readonly error: { readonly code?: string } }): boolean =>
  error.code === "25006";

const job = async (id: number) => {
  const { rows } = await database.pool.query<{ status: string; attempts: number }>(
    "select status, attempts from queue_jobs where id = $1",
    [id],
  );
  return rows[0];
};

describe.each(DRIVERS)("a worker on $driver whose app has a single connection", ({ open }) => {
  test.each(READ_ONLY_CAUSES)(
    "stops claiming while the server is read-only due to $way, and resumes automatically",
    async ({ begin, end }) => {
      const spy = createEventSpy();
      const app = open(database.url, { max: 1 });
      await using _ = { [Symbol.asyncDispose]: app.close };
      await using worker = createWorker({
        queue,
        db: app.db,
        only: ["work"],
        pollInterval: { milliseconds: 200 },
        instrumentation: spy.listener,
        handlers: {
          work: ({ job: { id }, commit }) =>
            commit(async (tx) => {
              await tx.execute(sql`insert into effects values (${id})`);
            }),
        },
      });
      await worker.start();
      await queue.enqueueNow(app.db, "work", {});
      await spy.next("job.done");
      // This job becomes due after the server has turned read-only, and must not be claimed then.
      const { id: waiting } = await asAdmin((client) =>
        queue.enqueueNow(drizzle(client), "work", {}, { delay: { seconds: 1 } }),
      );
      await begin();
      await spy.next("server.read_only", undefined, 15_000);
      const sinceMs = performance.now();
      await waitUntil(
        "the worker has had time to claim",
        () => performance.now() - sinceMs > 2_500,
      );
      expect(await job(waiting)).toEqual({ status: "queued", attempts: 0 });
      // Open the pool's only session while the server is read-only. The session keeps that default,
      // and the job's `commit` has to use it later.
      await app.db.execute(sql`select 1`);
      const { names } = await checkJobs({ queue, db: app.db });
      expect(names).toContainEqual(expect.objectContaining({ name: "work", unfit: 0 }));

      await end();
      await spy.next("job.done", ({ jobId }) => jobId === waiting, 10_000);
      expect(await job(waiting)).toEqual({ status: "done", attempts: 1 });
      expect(spy.all("server.read_only")).toHaveLength(1);
      expect(spy.all("server.writable")).toHaveLength(1);
      expect(spy.all("statement.errored").filter(isReadOnlyError)).toEqual([]);
    },
  );
});

const createTestWorker = (spy: EventSpy, db: NodePgDatabase, work: WorkHandler) =>
  createWorker({
    queue,
    db,
    only: ["work"],
    pollInterval: { milliseconds: 200 },
    instrumentation: spy.listener,
    handlers: { work },
  });

test("a job still completes if its lease expired while the server was read-only", async () => {
  const db = drizzle(database.pool);
  const spies = [createEventSpy(), createEventSpy()];
  const gate = createGate();
  const workers = spies.map((spy) =>
    createWorker({
      queue,
      db,
      only: ["brief"],
      pollInterval: { milliseconds: 100 },
      instrumentation: spy.listener,
      handlers: { brief: () => gate.opened },
    }),
  );
  for (const worker of workers) await worker.start();
  const { id } = await queue.enqueueNow(db, "brief", {});
  await Promise.race(spies.map((spy) => spy.next("job.started")));
  const { begin, end } = readOnlyToggle(`database ${database.name}`);
  await begin();
  await Promise.all(spies.map((spy) => spy.next("server.read_only")));
  await Promise.race(spies.map((spy) => spy.next("lease.lost")));
  gate.open();
  await end();
  await Promise.race(spies.map((spy) => spy.next("job.done")));
  expect(await job(id)).toEqual({ status: "done", attempts: 1 });
  await Promise.all(workers.map((worker) => worker.stop()));
});

test("a failure does not count as an attempt if it was caused by the server becoming read-only", async () => {
  const spy = createEventSpy();
  const pool = new pg.Pool({ connectionString: database.url, max: 1, application_name: "app" });
  pool.on("error", () => undefined);
  const db = drizzle(pool);
  const errors: unknown[] = [];
  await using _ = { [Symbol.asyncDispose]: () => pool.end() };
  await using worker = createTestWorker(spy, db, async ({ job: { id } }) => {
    await db.execute(sql`insert into effects values (${id})`).catch((cause: unknown) => {
      errors.push(cause);
      throw new Error("no luck", { cause: new Error("nor here", { cause }) });
    });
  });
  await worker.start();
  const { begin, end } = readOnlyToggle(`database ${database.name}`, "application_name = 'app'");
  await db.execute(sql`select 1`);
  await begin();
  const { id } = await asAdmin((client) =>
    queue.enqueueNow(drizzle(client), "work", {}, { maxAttempts: 2 }),
  );
  await spy.next("server.read_only");
  expect(errors).toHaveLength(1);
  expect(await job(id)).toMatchObject({ status: "running" });
  await end();
  // The pool's only session started while the database was read-only, so it would keep rejecting
  // the handler's writes.
  await runAsAdmin(terminateSessionsSql);
  await spy.next("job.done", undefined, 10_000);
  expect(await job(id)).toEqual({ status: "done", attempts: 1 });
  expect(spy.all("job.released")).toHaveLength(1);
});

test("a handler that writes in its own read-only transaction fails its attempt, and is not treated as an outage", async () => {
  const spy = createEventSpy();
  const db = drizzle(database.pool);
  await using worker = createTestWorker(
    spy,
    db,
    () =>
      db.transaction((tx) => tx.execute(sql`insert into effects values (1)`), {
        accessMode: "read only",
      }) as never,
  );
  await worker.start();
  await queue.enqueueNow(db, "work", {});
  expect(await spy.next("job.failed")).toMatchObject({ attempt: 1, error: { code: "25006" } });
  expect(spy.all("server.read_only")).toEqual([]);
});

test.skipIf(!hasPgBouncer())(
  "a worker resumes once the database is writable, even if PgBouncer's sessions are still read-only",
  async () => {
    const bouncer = await startPgBouncer(database.url, 3);
    const spy = createEventSpy();
    const pool = new pg.Pool({ connectionString: bouncer.url, max: 1 });
    pool.on("error", () => undefined);
    const db = drizzle(pool);
    await using _ = { [Symbol.asyncDispose]: () => pool.end().then(bouncer.stop) };
    await using worker = createTestWorker(spy, db, ({ job: { id }, commit }) =>
      commit(async (tx) => {
        await tx.execute(sql`insert into effects values (${id})`);
      }),
    );
    await worker.start();
    await queue.enqueueNow(db, "work", {});
    await spy.next("job.done");
    const { begin, end } = readOnlyToggle(`database ${database.name}`);
    await begin();
    await spy.next("server.read_only", undefined, 15_000);
    // The read-only check runs concurrently with a claim. If the server is still planning that
    // claim, the claim would see the new job.
    const activeSessionsSql = `select from pg_stat_activity
      where datname = current_database() and backend_type = 'client backend' and state <> 'idle' and pid <> pg_backend_pid()`;
    await waitUntil("the last claim has finished", () =>
      asAdmin(async (client) => (await client.query(activeSessionsSql)).rowCount === 0),
    );
    const { id } = await asAdmin((client) => queue.enqueueNow(drizzle(client), "work", {}));
    const sinceMs = performance.now();
    await waitUntil("the worker has had time to claim", () => performance.now() - sinceMs > 2_000);
    expect(await job(id)).toEqual({ status: "queued", attempts: 0 });
    await end();
    await spy.next("job.done", ({ jobId }) => jobId === id, 10_000);
    expect(await job(id)).toEqual({ status: "done", attempts: 1 });
  },
);

test("a SET in the session, as PgBouncer 1.26 sends it, does not hide the server's configuration", async () => {
  const [cause] = READ_ONLY_CAUSES;
  const readReason = () =>
    asAdmin((client) => getReadOnlyReason(drizzleExecutor(drizzle(client)), false));
  await cause?.begin();
  try {
    await expect.poll(readReason).toBe("setting");
  } finally {
    await cause?.end();
  }
  await expect.poll(readReason).toBeUndefined();
});

test("on PGlite, a worker pauses while the session is read-only", async () => {
  const spy = createEventSpy();
  const { client, close } = await openPglite();
  const db = drizzlePglite(client);
  await using _ = { [Symbol.asyncDispose]: close };
  await using worker = createWorker({
    queue,
    db,
    only: ["work"],
    pollInterval: { milliseconds: 200 },
    instrumentation: spy.listener,
    handlers: { work: ({ commit }) => commit(async () => undefined) },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(db, "work", {}, { delay: { milliseconds: 500 } });
  await client.exec("set default_transaction_read_only = on");
  expect(await spy.next("server.read_only")).toMatchObject({ reason: "setting" });
  await client.exec("set default_transaction_read_only = off");
  await spy.next("job.done", undefined, 10_000);
  const { rows } = await client.query("select attempts from queue_jobs where id = $1", [id]);
  expect(rows).toEqual([{ attempts: 1 }]);
  expect(spy.all("statement.errored")).toEqual([]);
});

test("a scheduler resumes on its existing session once the server is writable again", async () => {
  const spy = createEventSpy();
  const pool = new pg.Pool({ connectionString: database.url, max: 1 });
  pool.on("error", () => undefined);
  const db = drizzle(pool);
  await using _ = { [Symbol.asyncDispose]: () => pool.end() };
  await using scheduler = createScheduler({
    queue,
    db,
    instrumentation: spy.listener,
    schedules: { often: { job: "work", cron: "* * * * * *", payload: () => ({}) } },
  });
  await scheduler.start();
  await spy.next("schedule.enqueued");
  const { begin, end } = readOnlyToggle(`database ${database.name}`);
  await begin();
  await spy.next("server.read_only");
  const errorsBefore = spy.all("statement.errored").length + spy.all("schedule.errored").length;
  const sinceMs = performance.now();
  await waitUntil("the scheduler has had time to retry", () => performance.now() - sinceMs > 3_000);
  expect(spy.all("statement.errored").length + spy.all("schedule.errored").length).toBe(
    errorsBefore,
  );
  const enqueued = spy.all("schedule.enqueued").length;
  await end();
  await waitUntil(
    "the scheduler has enqueued another job",
    () => spy.all("schedule.enqueued").length > enqueued,
  );
  expect(spy.all("server.read_only")).toHaveLength(1);
});

/**
 * Runs the demo's jobs and some that fail, and reports which objects of Node, the drivers and the app
 * have changed. The argument is the driver.
 */
import { EventEmitter } from "node:events";
import process from "node:process";
import * as drizzleOrm from "drizzle-orm";
import * as onPg from "drizzle-orm/node-postgres";
import * as pgCore from "drizzle-orm/pg-core";
import * as onPostgresJs from "drizzle-orm/postgres-js";
import pg from "pg";
import postgres from "postgres";
import { z } from "zod";
import type { Database } from "../../examples/demo/database.js";
import { drawChart } from "../../examples/demo/draw-chart.js";
import {
  listChanges,
  membersOf,
  type Snapshot,
  snapshot,
  toShape,
} from "../support/object-changes.js";
import { report } from "../support/report.js";

const { sql } = drizzleOrm;
const url = process.env["DATABASE_URL"] ?? "";
// With one connection, the app gets the client that the queue has used.
const pool =
  process.argv[2] === "pg"
    ? new pg.Pool({ connectionString: url, max: 1, idleTimeoutMillis: 0 })
    : postgres(url, { max: 1 });
const db = (pool instanceof pg.Pool ? onPg.drizzle(pool) : onPostgresJs.drizzle(pool)) as Database;
const { session } = Object(db);

// Vega and zod make changes of their own when they are first used.
await drawChart("week", []);
z.object({});

// Reading the globals also settles those that Node defines on first use.
const { process: _, global: __, performance: ___, ...builtIns } = membersOf(globalThis);
class ApiError extends Error {
  readonly request = { url: "https://example.com" };
}
const constant = {
  ...builtIns,
  ...membersOf(pg, "pg."),
  ...membersOf({ ...drizzleOrm, ...pgCore, ...onPg, ...onPostgresJs }),
  ...membersOf({ ApiError, EventEmitter, PostgresError: postgres.PostgresError }),
  "pg-pool.prototype": Object.getPrototypeOf(pg.Pool.prototype),
  "process.env": process.env,
  "pool.options": pool.options,
  db,
  "db.session": session,
  "db.session.options": session.options,
};
const stateful = { process, pool, stdout: process.stdout, stderr: process.stderr };

const snapshotProcess = (): Snapshot =>
  new Map([...snapshot(constant), ...snapshot(stateful, toShape)]);

const snapshotTx = (tx: object): Snapshot =>
  snapshot({ tx, "tx.session": Object(tx).session }, (value) =>
    value === session.options ? value : toShape(value),
  );

async function snapshotClient(): Promise<Snapshot> {
  if (!(pool instanceof pg.Pool)) return new Map();
  const client = await pool.connect();
  try {
    return snapshot({ client, "client.connection": Object(client).connection }, toShape);
  } finally {
    client.release();
  }
}

// The drivers add some properties at the first transaction.
await db.transaction((tx) => tx.execute(sql`select ${1}::int`));
const plainTx = await db.transaction(async (tx) => snapshotTx(tx));
const plainClient = await snapshotClient();
const plainProcess = snapshotProcess();

const during = new Set<string>();
const compare = (before: Snapshot, now: Snapshot): void =>
  listChanges(before, now).forEach((path) => during.add(path));

const raised: { readonly error: unknown; readonly asThrown: Snapshot }[] = [];

/** Records an error of the app before the queue sees it, and throws it. */
function raise(error: unknown): never {
  raised.push({ error, asThrown: snapshotError(error) });
  throw error;
}

function snapshotError(thrown: unknown): Snapshot {
  const [error, cause] = [Object(thrown), Object(Object(thrown).cause)];
  // V8 defines `stack` as an accessor, whose value can change behind the same descriptor.
  return snapshot({ error, "error.cause": cause }).set("error's stacks", [
    error.stack,
    cause.stack,
  ]);
}

const { createQueue, defineJob } = await import("drizzle-queue");
const { createWorker } = await import("drizzle-queue/worker");
const { createScheduler } = await import("drizzle-queue/scheduler");
const byImport = listChanges(plainProcess, snapshotProcess());
const demo = await import("../../examples/demo/jobs.js");
const { createHandlers } = await import("../../examples/demo/handlers.js");
const { reports } = await import("../../examples/demo/schema.js");

const failing = { payload: z.void(), maxAttempts: 1 };
const queue = createQueue({
  jobs: {
    ...demo.jobs,
    badStep: defineJob({
      ...failing,
      maxAttempts: 2,
      backoff: { base: { milliseconds: 1 }, max: { seconds: 1 } },
    }),
    badQuery: defineJob(failing),
    slowQuery: defineJob({ ...failing, lease: { seconds: 3 } }),
    badTags: defineJob({ ...failing, tags: () => raise(new Error("No tags.")) }),
  },
  messages: { approved: z.object({ by: z.string() }) },
  instrumentation: { event: () => compare(plainProcess, snapshotProcess()) },
});
const schedules = { yearly: { job: "publish", cron: "@yearly", payload: undefined } } as const;
const worker = createWorker({
  queue,
  db,
  schedules: schedules as never,
  beforeCommit: async (tx) => compare(plainTx, snapshotTx(tx)),
  handlers: {
    ...createHandlers(db, "worker"),
    async badStep({ step }) {
      try {
        await step("call", () => raise(new ApiError("Down.", { cause: new Error("503") })));
      } catch (error) {
        if (error instanceof Error) await step("fallback", () => {});
      }
    },
    badQuery: ({ commit }) =>
      commit((tx) => tx.execute("select from missing").then(() => {}, raise)),
    slowQuery: ({ commit }) =>
      commit((tx) => tx.execute("select pg_sleep(60)").then(() => {}, raise)),
    badTags() {},
  },
});
await worker.start();

const ends: Record<string, unknown> = {};
async function finish(job: { id: number; name: keyof typeof queue.jobs }): Promise<void> {
  const end = await queue.waitForJob(db, job);
  ends[job.name] = end?.status === "failed" ? end.code : end?.status;
}

const request = { airport: "SFO", kind: "week" } as const;
const { id } = await db.transaction(async (tx) => {
  const job = await queue.enqueue(tx, "report", request);
  await tx.insert(reports).values({ ...request, jobId: job.id });
  compare(plainTx, snapshotTx(tx));
  return job;
});
await finish({ id, name: "report" });
for (const name of ["publish", "badStep", "badQuery", "slowQuery"] as const) {
  const job = await queue.enqueueNow(db, name, undefined);
  if (name === "publish")
    await db.transaction((tx) => queue.send(tx, "approved", "charts", { by: "Ada" }));
  await finish({ id: job.id, name });
}
await queue
  .enqueueNow(db, "badTags", undefined)
  .catch((error) => (ends["badTags"] = error.message));
await db
  .transaction(async (tx) => {
    await tx.execute("set local role pg_monitor");
    await queue.enqueue(tx, "publish", undefined).finally(() => compare(plainTx, snapshotTx(tx)));
  })
  .catch((error) => (ends["denied"] = error.cause.code));
compare(plainClient, await snapshotClient());
for (const { error, asThrown } of raised) compare(asThrown, snapshotError(error));
await worker.stop();

const stopped = snapshotProcess();
const after = [
  ...listChanges(plainProcess, stopped),
  ...listChanges(plainClient, await snapshotClient()),
  ...listChanges(plainTx, await db.transaction(async (tx) => snapshotTx(tx))),
];

const scheduler = createScheduler({
  queue,
  db,
  schedules: schedules as never,
  instrumentation: [],
});
await scheduler.start();
const byScheduler = listChanges(stopped, snapshotProcess());
await scheduler.stop();
after.push(...listChanges(stopped, snapshotProcess()));

report({ type: "changes", ends, byImport, during: [...during], after, byScheduler });
await pool.end();

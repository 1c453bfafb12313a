import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { createAdmin } from "drizzle-queue/admin";
import type { Worker } from "drizzle-queue/worker";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { runInProcess } from "../cli/in-process.js";
import { createEventSpy, type EventSpy } from "../support/events.js";
import { createReleasedTables, type ReleasedTables, upgradeTables } from "./released-tables.js";
import {
  type App,
  createApp,
  currentRelease,
  importRelease,
  PREVIOUS_VERSION,
  type Release,
} from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const previous = await importRelease(PREVIOUS_VERSION);

/** The app running on one release, with a worker whose events are recorded. */
interface Deployed {
  readonly app: App;
  readonly worker: Worker;
  readonly spy: EventSpy;
}

/** Job ids, appended when a handler starts and again when it returns. */
type Log = number[];

let database: ReleasedTables;
let log: Log;
beforeEach(async () => {
  database = await createReleasedTables(PREVIOUS_VERSION);
  await upgradeTables(database);
  log = [];
});
afterEach(() => database.drop());

async function deploy(release: Release, pollIntervalMs = 50): Promise<Deployed> {
  const app = createApp(release);
  const spy = createEventSpy();
  const work = async ({ job }: { readonly job: { readonly id: number } }): Promise<void> => {
    log.push(job.id);
    await new Promise((resolve) => setTimeout(resolve, 2));
    log.push(job.id);
  };
  const worker = release.worker.createWorker({
    queue: app,
    db: database.db,
    concurrency: 2,
    pollInterval: { milliseconds: pollIntervalMs },
    instrumentation: spy.listener,
    handlers: {
      plain: work,
      keyed: async ({ job, payload: { n } }) => (await work({ job }), { n }),
      ordered: work,
      // Never returns and ignores its signal, so stopping the worker simulates a crash.
      latest: () => new Promise<undefined>(() => undefined),
      limited: work,
      paused: ({ signal }) =>
        new Promise((_, reject) => {
          signal.addEventListener("abort", () => reject(signal.reason));
        }),
    },
  });
  await worker.start();
  return { app, worker, spy };
}

/** Both directions: the `act` release performs an action, and the `on` release must react. */
const directions = [
  { title: "the previous release and the current one", act: previous, on: currentRelease },
  { title: "the current release and the previous one", act: currentRelease, on: previous },
];

const enqueue = (
  app: App,
  db: NodePgDatabase,
  name: "ordered" | "plain",
  keys: readonly string[],
) =>
  db.transaction((tx) =>
    app.enqueueMany(
      tx,
      keys.map((key) => ({ name, payload: { key } })),
    ),
  );

test("old and new workers run jobs from both releases once each and in order", async () => {
  const { db, pool } = database;
  const both = await Promise.all([deploy(previous), deploy(currentRelease)]);
  const keys = Array.from({ length: 10 }, (_, n) => `k${n % 3}`);
  for (const _round of [1, 2, 3]) {
    for (const { app } of both) {
      await enqueue(app, db, "ordered", keys);
      await enqueue(app, db, "plain", keys);
      await app.enqueueNow(db, "keyed", { key: "one for all" });
    }
  }
  const open = "select from queue_jobs where finished_at is null";
  await expect.poll(async () => (await pool.query(open)).rowCount, { timeout: 30_000 }).toBe(0);
  await Promise.all(both.map(({ worker }) => worker.stop()));

  expect(both.every(({ spy }) => spy.all("job.done").length > 0)).toBe(true);
  const { rows } = await pool.query<{ ids: number[] }>(
    "select array_agg(id::int order by id) as ids from queue_jobs group by ordering_key, case when ordering_key is null then id end",
  );
  for (const { ids } of rows) {
    // Each job of a key finishes before the next starts.
    const keyLog = log.filter((id) => ids.includes(id));
    expect(keyLog).toEqual(ids.flatMap((id) => [id, id]));
  }
  expect(rows.flatMap(({ ids }) => ids)).toHaveLength(2 * 3 * 2 * 10 + 1);
});

test("workers of an old and the current release together stay within one queue limit", async () => {
  const { db } = database;
  const both = await Promise.all([deploy(previous), deploy(currentRelease)]);
  for (const { app } of [...both, ...both]) await app.enqueueNow(db, "limited", { key: "a" });
  const done = () => both.flatMap(({ spy }) => spy.all("job.done"));
  await expect.poll(() => done().length, { timeout: 10_000 }).toBe(2);
  for (const release of [previous, currentRelease]) {
    const admin = release.admin.createAdmin({ queue: createApp(release) });
    const [left] = await admin.listJobs(db, { status: "queued" }).then(({ jobs }) => jobs);
    expect(await admin.explainJob(db, left?.id ?? 0)).toContainEqual(
      expect.objectContaining({ reason: "limited" }),
    );
  }
  await Promise.all(both.map(({ worker }) => worker.stop()));
  expect(done()).toHaveLength(2);
});

test("an old worker runs rescheduled jobs at their new times", async () => {
  const { db } = database;
  const app = createApp(currentRelease);
  const admin = createAdmin({ queue: app });
  const postponed = await app.enqueueNow(db, "plain", { key: "a" });
  await admin.reschedule(db, postponed.id, { delay: { days: 1 } });
  const { worker, spy } = await deploy(previous, 3_600_000);
  for (const name of ["plain", "ordered", "limited"] as const) {
    const { id } = await app.enqueueNow(db, name as "plain", { key: "a" }, { delay: { days: 1 } });
    await admin.reschedule(db, id, { runAt: new Date(0) });
    await spy.next("job.done", ({ jobId }) => jobId === id);
  }
  await worker.stop();
  expect(log).not.toContain(postponed.id);
});

describe.each(directions)("with mixed versions ($title)", ({ act, on }) => {
  test("an enqueue wakes an idle worker", async () => {
    const { worker, spy } = await deploy(on, 3_600_000);
    const app = createApp(act);
    await expect
      .poll(
        async () => (await database.pool.query("select from queue_workers where waiting")).rowCount,
        { timeout: 10_000 },
      )
      .toBe(1);
    await app.enqueueNow(database.db, "plain", { key: "a" });
    await spy.next("job.done");
    await worker.stop();
  });

  test("a worker recovers the job of a dead worker", async () => {
    const { db, pool } = database;
    const gone = await deploy(act);
    const { id } = await gone.app.enqueueNow(db, "latest", { key: "a" }, { delay: { seconds: 0 } });
    await gone.spy.next("job.started");
    expect(await gone.worker.stop({ gracePeriod: { seconds: 0 } })).toMatchObject({
      abandoned: [id],
    });
    await pool.query("update queue_jobs set lease_until = now()");
    const { worker, spy } = await deploy(on);
    expect(await spy.next("lease.expired")).toMatchObject({ jobId: id, retried: true });
    expect(await spy.next("job.started")).toMatchObject({ jobId: id, attempt: 2 });
    await worker.stop({ gracePeriod: { seconds: 0 } });
  });

  test("a worker of one release obeys pause, resume and cancel calls made by the other release", async () => {
    const { db } = database;
    const { app, worker, spy } = await deploy(on);
    const admin = act.admin.createAdmin({ queue: createApp(act) });
    await admin.pauseQueue(db, "paused");
    await spy.next("queue.paused");
    const { id } = await app.enqueueNow(db, "paused", { key: "a" });
    await admin.resumeQueue(db, "paused");
    await spy.next("job.started");
    expect(await admin.cancel(db, id)).toBe("requested");
    await worker.stop({ gracePeriod: { seconds: 20 } });
    expect(spy.all("job.cancelled")).toMatchObject([{ jobId: id }]);
  });
});

test("pausing a name lists the old workers, which keep running its jobs", async () => {
  const { db } = database;
  const [old, current] = await Promise.all([deploy(previous), deploy(currentRelease)]);
  const admin = createAdmin({ queue: current.app });
  await expect.poll(() => admin.listWorkers(db)).toHaveLength(2);
  const { ignoredBy } = await admin.pauseJobs(db, "plain");
  const command = await runInProcess(["pause-jobs", "plain"], database.url);
  expect(command).toMatchObject({ code: 1, output: expect.stringContaining(`: ${ignoredBy[0]}.`) });

  await enqueue(current.app, db, "plain", ["a", "b", "c"]);
  await expect.poll(() => old.spy.all("job.done")).toHaveLength(3);
  expect(ignoredBy).toEqual([old.spy.all("job.claimed")[0]?.workerId]);
  const oldAdmin = previous.admin.createAdmin({ queue: old.app });
  expect([await oldAdmin.listPausedQueues(db), await oldAdmin.listOverrides(db)]).toEqual([[], []]);

  await old.worker.stop();
  expect(await admin.pauseJobs(db, "plain")).toEqual({ result: "unchanged", ignoredBy: [] });
  await current.worker.stop();
  expect(current.spy.all("job.claimed")).toEqual([]);
});

test.for([
  { producer: PREVIOUS_VERSION, enqueuing: previous, working: currentRelease },
  { producer: "this release", enqueuing: currentRelease, working: previous },
])(
  "$producer can enqueue in a process whose worker of the other release uses letDatabaseSleep",
  async ({ enqueuing, working }) => {
    const spy = createEventSpy();
    await using worker = working.worker.createWorker({
      queue: working.queue.createQueue({ jobs: { plain: createApp(working).jobs.plain } }),
      db: database.db,
      letDatabaseSleep: { hours: 1 },
      instrumentation: spy.listener,
      handlers: { plain: () => undefined },
    });
    await worker.start();
    const { id } = await createApp(enqueuing).enqueueNow(database.db, "plain", { key: "a" });
    expect(await spy.next("job.done")).toMatchObject({ jobId: id });
  },
);

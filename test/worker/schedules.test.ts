import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, type WorkerOptions } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { WORKER_OPTIONS } from "../../src/base/app-options.js";
import { withResolvers } from "../../src/base/with-resolvers.js";
import { RELEASE_RUNNING_JOBS } from "../../src/worker/stop.js";
import { createEventSpy } from "../support/events.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { NEVER_MS, setTiming } from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";

const queue = createQueue({ jobs: { note: defineJob({ payload: z.object({ by: z.string() }) }) } });
const handlers = { note() {} };
const schedules = { yearly: { job: "note", cron: "@yearly", payload: { by: "code" } } } as const;
type Options = WorkerOptions<typeof queue.jobs, Fixture["db"], "note">;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate queue_schedules, queue_user_schedules");
});
afterAll(() => fixture.close());

const create = (options: Partial<Options> = {}) =>
  createWorker({
    queue,
    db: fixture.db,
    handlers,
    schedules,
    instrumentation: fixture.spy.listener,
    ...options,
  });
const lifeEvents = (): string[] =>
  fixture.spy
    .all()
    .map(({ type }) => type)
    .filter((type) => /^(worker|scheduler)\.(started|stopped)/.test(type));

const makeScheduleDue = (): Promise<unknown> =>
  fixture.rows(`insert into queue_schedules (name, last_due_at) values ('yearly', now() - interval '2 years')
    on conflict (name) do update set last_due_at = excluded.last_due_at`);

async function storeDueUserSchedule(): Promise<void> {
  await fixture.db.transaction((tx) =>
    queue.schedule(tx, "note", { by: "user" }, { key: "a", cron: "@yearly" }),
  );
  await fixture.rows(`update queue_user_schedules
    set last_due_at = now() - interval '2 years', next_due_at = now() - interval '1 year'`);
}

/** A database whose `transaction` goes through `wrap`. */
function wrappedDb(wrap: (transaction: () => Promise<unknown>) => Promise<unknown>): Fixture["db"] {
  const db = drizzle(fixture.pool);
  const transaction = db.transaction.bind(db);
  db.transaction = ((run, config) => wrap(() => transaction(run, config))) as typeof transaction;
  return db;
}

test("a worker runs both kinds of schedule, also after a restart, and tells all its listeners", async () => {
  await makeScheduleDue();
  await storeDueUserSchedule();
  const added = createEventSpy();
  const worker = create({ userSchedules: true, addInstrumentation: added.listener });
  await worker.start();
  await worker.stop();
  await makeScheduleDue();
  await worker.start();
  const done = () =>
    fixture.rows("select payload->>'by' as by from queue_jobs where status = 'done' order by id");
  await expect.poll(done).toEqual([{ by: "code" }, { by: "user" }, { by: "code" }]);
  expect(worker.health()).toMatchObject({ isReady: true, problem: null });
  expect(worker.health()).not.toHaveProperty("scheduler");
  await worker.stop();
  expect(added.all("schedule.enqueued")).toHaveLength(3);
  expect(fixture.spy.all("scheduler.stopped")).toHaveLength(2);
});

test("an empty schedules object starts no scheduler", async () => {
  const worker = create({ schedules: {} });
  await worker.start();
  await worker.stop();
  expect(lifeEvents()).toEqual(["worker.started", "worker.stopped"]);
});

test.each([
  [{ schedules: [] }, /^createWorker\(\): schedules/],
  [{ schedules: { "": schedules.yearly } }, /^createWorker\(\): a schedule's name/],
  [{ schedules: { a: { ...schedules.yearly, cron: "often" } } }, /^schedules\.a/],
  [{ schedules: {}, userSchedules: "yes" }, /^createWorker\(\): userSchedules/],
  [{ queue: { ...queue, enqueue: undefined } }, /^createWorker\(\): queue/],
])("createWorker rejects invalid schedule options (%#)", (options, message) => {
  expect(() => create(options as never)).toThrow(message);
});

test("a worker whose scheduler cannot start claims nothing, and can be started later", async () => {
  let error: Error | undefined = Object.assign(new Error("denied"), { code: "42501" });
  const worker = create({ db: wrappedDb((run) => (error ? Promise.reject(error) : run())) });
  await expect(worker.start()).rejects.toThrow("denied");
  expect(worker.health().status).toBe("stopped");
  expect(lifeEvents()).not.toContain("worker.started");
  error = undefined;
  await worker.start();
  await worker.stop();
});

test("a worker that cannot start stops its scheduler", async () => {
  const url = new URL(fixture.url);
  url.pathname = "/nowhere";
  const pool = new pg.Pool({ connectionString: url.href });
  // Only the scheduler's transactions reach the real database.
  const db = Object.assign(drizzle(pool), { transaction: fixture.db.transaction.bind(fixture.db) });
  await expect(create({ db }).start()).rejects.toThrow("nowhere");
  expect(lifeEvents()).toEqual(expect.arrayContaining(["scheduler.started", "scheduler.stopped"]));
  await pool.end();
});

test("a worker is alive but not ready while its scheduler fails", async () => {
  let isBroken = true;
  const worker = create({
    db: wrappedDb((run) => (isBroken ? Promise.reject(new Error("broken")) : run())),
  });
  await worker.start();
  expect(worker.health()).toMatchObject({
    isAlive: true,
    isReady: false,
    problem: expect.stringContaining("could not run its schedules"),
  });
  isBroken = false;
  await waitUntil("the worker is ready", () => worker.health().isReady);
  await worker.stop();
});

test("a worker reports that its schedules ended with the pool, and cannot start on that pool", async () => {
  const pool = new pg.Pool({ connectionString: fixture.url });
  // The scheduler notices at its next poll.
  const worker = create({ db: drizzle(pool), letDatabaseSleep: { seconds: 1 } });
  await worker.start();
  await pool.end();
  await fixture.spy.next("scheduler.stopped");
  expect(worker.health().problem).toContain("ended its pool");
  await worker.stop();
  await expect(worker.start()).rejects.toThrow("after calling end");
});

test.each([
  ["stop", { gracePeriod: { seconds: 0 } }],
  ["releasing jobs", RELEASE_RUNNING_JOBS],
])("%s does not wait for a scheduler's transaction that hangs", async (_, stopOptions) => {
  setTiming({ responseTimeoutMs: NEVER_MS });
  const hang = withResolvers<void>();
  let isHanging = true;
  const worker = create({ db: wrappedDb((run) => (isHanging ? hang.promise : run())) });
  const firstStart = worker.start();
  const stopped = worker.stop({
    gracePeriod: { seconds: stopOptions === RELEASE_RUNNING_JOBS ? 600 : 0 },
  });
  await Promise.all([stopped, worker.stop(stopOptions)]);
  isHanging = false;
  await worker.start();
  hang.resolve();
  await firstStart;
  expect(worker.health().status).toBe("running");
  expect(fixture.spy.all("worker.started")).toHaveLength(1);
  await worker.stop();
});

test("letDatabaseSleep sets how often the worker's scheduler polls", async () => {
  // Without the option, the next poll would be in 30 seconds.
  const worker = create({ letDatabaseSleep: { seconds: 1 } });
  await worker.start();
  await makeScheduleDue();
  expect(await fixture.spy.next("schedule.enqueued")).toMatchObject({ schedule: "yearly" });
  await worker.stop();
});

test("no schedule.enqueued is emitted if a wrapper hides a failed COMMIT", async () => {
  await makeScheduleDue();
  await storeDueUserSchedule();
  await fixture.rows(`
    create function refuse() returns trigger language plpgsql as 'begin raise ''refused''; end';
    create constraint trigger refuse after insert on queue_jobs initially deferred
      for each row execute function refuse()`);
  const worker = create({ db: wrappedDb((run) => run().catch(() => {})), userSchedules: true });
  await worker.start();
  const [enqueued, errored] = [
    fixture.spy.all("schedule.enqueued"),
    fixture.spy.all("schedule.errored"),
  ];
  await fixture.rows("drop function refuse cascade");
  expect(enqueued).toEqual([]);
  expect(errored[0]?.error.message).toContain("hid a rollback");
  await fixture.spy.next("schedule.enqueued", ({ schedule }) => schedule === "yearly");
  await fixture.spy.next("schedule.enqueued", ({ schedule }) => schedule === "note");
  await worker.stop();
});

test("a worker and a drain keep hidden options that createWorker accepts", () => {
  const options = { queue, db: fixture.db, handlers, schedules, userSchedules: true };
  const drain = createDrain({ ...options, maxDuration: { seconds: 9 }, authorize: () => true });
  for (const made of [createWorker(options), drain]) {
    const { value, enumerable } = Object.getOwnPropertyDescriptor(made, WORKER_OPTIONS) ?? {};
    expect({ value, enumerable }).toEqual({ value: options, enumerable: false });
    expect(createWorker(value as Options).health().status).toBe("new");
  }
});

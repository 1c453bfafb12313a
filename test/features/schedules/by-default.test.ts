/** User schedules on workers and drains that do not set `userSchedules`. */
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { DRIVERS } from "../../support/drivers.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { uniqueRole } from "../../support/roles.js";
import { waitUntil } from "../../support/wait-until.js";
import {
  BACKDATE_SQL,
  enqueuedJobs,
  FUTURE_CRON,
  FUTURE_DUE_AT,
  queue,
  storeSchedule,
} from "./user-schedules-fixture.js";

const fixture = await openFixture();
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const handlers = { digest() {}, bill() {} };
const maxDuration = { seconds: 30 };
const schedules = {
  future: { job: "bill", cron: FUTURE_CRON, payload: { user: "code", at: "2070" } },
} as const;

const app = (db = fixture.db) => ({
  ...defineWorker({ queue, db }),
  handlers,
  instrumentation: fixture.spy.listener,
});
type Options = ReturnType<typeof app> & {
  readonly userSchedules?: boolean;
  readonly only?: readonly "bill"[];
  readonly schedules?: typeof schedules;
};

async function storeDueSchedule(): Promise<void> {
  await storeSchedule(fixture, "ada");
  await fixture.rows(BACKDATE_SQL);
}

const enqueueBill = (user = "bob") => queue.enqueueNow(fixture.db, "bill", { user, at: "2000" });
const isDone = (name: string) => fixture.spy.next("job.done", ({ jobName }) => jobName === name);

/** Each resolves once `until` has, and the runner has stopped. */
const RUNNERS = {
  async worker(options: Options, until: () => Promise<unknown>) {
    await using worker = createWorker(options);
    await worker.start();
    await until();
    await waitUntil("the worker is ready", () => worker.health().isReady);
  },
  async drain(options: Options, until: () => Promise<unknown>) {
    await Promise.all([createDrain({ ...options, maxDuration }).now(), until()]);
  },
};

/** Connects as a role that has only these privileges on the user schedules. */
async function connectWith(privileges: string) {
  const role = uniqueRole("worker");
  await fixture.pool.query(`create role ${role};
    grant all on all tables in schema public to ${role}; revoke all on queue_user_schedules from ${role};
    ${privileges && `grant ${privileges} on queue_user_schedules to ${role}`}`);
  const pool = new pg.Pool({ connectionString: fixture.url, options: `-c role=${role}` });
  onTestFinished(async () => {
    await pool.end();
    await fixture.pool.query(`drop owned by ${role}; drop role ${role}`);
  });
  return drizzle({ client: pool });
}

/** A database whose transactions begin only after `before`. */
function withBeforeTransaction(before: () => Promise<unknown>) {
  const db = drizzle({ client: fixture.pool });
  const transaction = db.transaction.bind(db);
  db.transaction = (run, config) => before().then(() => transaction(run, config));
  return db;
}

const scheduleErrors = () =>
  fixture.spy.all("statement.errored").filter(({ statement }) => statement.includes("schedule"));

describe.each(Object.entries(RUNNERS))("a %s", (_, run) => {
  test.each(DRIVERS)("runs a stored schedule on $driver", async ({ open }) => {
    const { db, close } = open(fixture.url);
    onTestFinished(close);
    await storeDueSchedule();
    await run(app(db as unknown as typeof fixture.db), () => isDone("digest"));
    expect(await enqueuedJobs(fixture)).toEqual(["ada 2024"]);
  });

  test("runs it beside schedules in code", async () => {
    await storeDueSchedule();
    await run({ ...app(), schedules }, () => isDone("digest"));
    expect(await enqueuedJobs(fixture)).toEqual(["ada 2024"]);
  });

  test("runs it with the grants to select and update", async () => {
    await storeDueSchedule();
    await run(app(await connectWith("select, update")), () => isDone("digest"));
    expect(scheduleErrors()).toEqual([]);
  });

  test.each<[string, () => Promise<Options>]>([
    ["userSchedules is false", async () => ({ ...app(), userSchedules: false })],
    ["it does not run that job", async () => ({ ...app(), only: ["bill"] })],
    ["its role may not read it", async () => app(await connectWith(""))],
    ["its role may only read it", async () => app(await connectWith("select"))],
  ])("leaves it to others, without an error, if %s", async (_reason, getOptions) => {
    await storeDueSchedule();
    await enqueueBill();
    await run(await getOptions(), () => isDone("bill"));
    expect(await enqueuedJobs(fixture)).toEqual(["bob 2000"]);
    expect(scheduleErrors()).toEqual([]);
  });

  test("begins no transaction on the app's pool while no schedule is due", async () => {
    await storeSchedule(fixture, "ada", { cron: FUTURE_CRON });
    await enqueueBill();
    let transactions = 0;
    await run(app(withBeforeTransaction(async () => transactions++)), () => isDone("bill"));
    expect(transactions).toBe(0);
  });

  test("runs other jobs while the pool is busy, and the schedule afterwards", async () => {
    await storeDueSchedule();
    await enqueueBill();
    const pool = createGate();
    await run(app(withBeforeTransaction(() => pool.opened)), async () => {
      await isDone("bill");
      pool.open();
      await isDone("digest");
    });
    expect(await enqueuedJobs(fixture)).toEqual(["bob 2000", "ada 2024"]);
  });

  test("reports a transaction that is denied, but runs other jobs and does not fail", async () => {
    await storeDueSchedule();
    await enqueueBill();
    const denied = Object.assign(new Error("denied"), { code: "42501" });
    const isReported = () =>
      fixture.spy.next("statement.errored", ({ statement }) => statement === "run user schedules");
    await run(app(withBeforeTransaction(() => Promise.reject(denied))), () =>
      Promise.all([isDone("bill"), isReported()]),
    );
    expect(await enqueuedJobs(fixture)).toEqual(["bob 2000"]);
  });
});

test("a worker stays ready while its handlers hold the whole pool", async () => {
  await storeDueSchedule();
  const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
  onTestFinished(() => pool.end());
  const db = drizzle({ client: pool });
  const held = createGate();
  onTestFinished(held.open);
  const holding = db.transaction((tx) => tx.execute(sql`select`).then(() => held.opened));
  await using worker = createWorker(app(db));
  await worker.start();
  await waitUntil("it is ready and waits", () => worker.health().isReady && pool.waitingCount > 0);
  held.open();
  await holding;
  await isDone("digest");
  expect(await enqueuedJobs(fixture)).toEqual(["ada 2024"]);
});

test("a resting worker runs a schedule that is stored later", async () => {
  await using worker = createWorker({ ...app(), letDatabaseSleep: { seconds: 1 } });
  await worker.start();
  await fixture.spy.next("worker.resting");
  await storeDueSchedule();
  await isDone("digest");
  expect(await enqueuedJobs(fixture)).toEqual(["ada 2024"]);
});

test("a worker whose role may not read the schedules still rests", async () => {
  await storeDueSchedule();
  const options = app(await connectWith(""));
  await using worker = createWorker({ ...options, letDatabaseSleep: { seconds: 1 } });
  await worker.start();
  await fixture.spy.next("worker.resting");
  expect(fixture.spy.all("statement.errored").map(({ statement }) => statement)).not.toContain(
    "rest",
  );
});

describe("a drain's nextDueAt", () => {
  test.each<[string, Date | null, () => Promise<Options>]>([
    ["by default", FUTURE_DUE_AT, async () => app()],
    ["if userSchedules is false", null, async () => ({ ...app(), userSchedules: false })],
    ["for a job that it does not run", null, async () => ({ ...app(), only: ["bill"] })],
    ["if its role may not read schedules", null, async () => app(await connectWith(""))],
    ["if its role may only read them", null, async () => app(await connectWith("select"))],
  ])("%s is %s", async (_, nextDueAt, getOptions) => {
    await storeSchedule(fixture, "ada", { cron: FUTURE_CRON });
    const drain = createDrain({ ...(await getOptions()), maxDuration });
    expect([await drain.now(), await drain.now()]).toMatchObject([{ nextDueAt }, { nextDueAt }]);
  });

  test("covers the first schedule of a drain that stays in memory", async () => {
    const drain = createDrain({ ...app(), maxDuration });
    expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: null });
    await storeDueSchedule();
    await storeSchedule(fixture, "eve", { cron: FUTURE_CRON });
    expect(await drain.now()).toMatchObject({ done: 1, nextDueAt: FUTURE_DUE_AT });
  });
});

test("drainJobs runs no schedule, and does not wait for one", async () => {
  await storeDueSchedule();
  await enqueueBill();
  await drainJobs({ queue, db: fixture.db, handlers, runsScheduled: true });
  expect(await enqueuedJobs(fixture)).toEqual(["bob 2000"]);
});

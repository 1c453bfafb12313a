import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { createSkippableClock } from "../support/timing.js";
import { createTestDrain, handlerLog, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  handlerLog.length = 0;
  await fixture.clear();
});
afterAll(() => fixture.close());

const yearly = { yearly: { job: "note", cron: "0 0 1 1 *", payload: { n: 7 } } } as const;
const nextYear = new Date(Date.UTC(new Date().getUTCFullYear() + 1, 0, 1));

test("the first call registers a new schedule and returns its next occurrence as nextDueAt", async () => {
  const drain = createTestDrain(fixture, { schedules: yearly });
  expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: nextYear });
  expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: nextYear });
  expect(fixture.spy.all("scheduler.started")).toHaveLength(1);
});

test("one drain call both enqueues and runs the job of a due schedule", async () => {
  const drain = createTestDrain(fixture, { schedules: yearly });
  await drain.now();
  const missed = "now() - interval '400 days'";
  await fixture.rows(`update queue_schedules set last_due_at = ${missed}, next_due_at = ${missed}`);
  expect(await drain.now()).toMatchObject({ done: 1, nextDueAt: nextYear });
  expect(handlerLog).toEqual(["note 7"]);
});

test("a drain enqueues the job of a due schedule while a long job is still running", async () => {
  const everySecond = { often: { job: "note", cron: "* * * * * *", payload: {} } } as const;
  await queue.enqueueNow(fixture.db, "chain", {});
  const drain = createTestDrain(fixture, {
    schedules: everySecond,
    maxDuration: { seconds: 5 },
    handlers: {
      chain: async () => void (await fixture.spy.next("schedule.enqueued")),
      note: () => void handlerLog.push("note"),
    } as never,
    only: ["chain", "note"],
  });
  expect((await drain.now()).done).toBeGreaterThanOrEqual(2);
  expect(handlerLog).not.toEqual([]);
});

test("the drain postpones nextDueAt if a schedule fails to enqueue its job", async () => {
  let isBroken = false;
  const payload = () => {
    if (isBroken) throw new Error("no data");
    return { n: 1 };
  };
  const drain = createTestDrain(fixture, { schedules: { broken: { ...yearly.yearly, payload } } });
  await drain.now();
  isBroken = true;
  await fixture.rows(
    "update queue_schedules set last_due_at = now() - interval '400 days', next_due_at = now()",
  );
  const { nextDueAt } = await drain.now();
  expect(nextDueAt?.getTime()).toBeGreaterThan(Date.now() + 20_000);
  expect(fixture.spy.all("schedule.errored").length).toBeGreaterThan(0);
});

const admin = createAdmin({ queue });
const PAST = "now() - interval '400 days'";

test("a resume stores the next occurrence, so a warm drain needs no scheduler to learn it", async () => {
  const drain = createTestDrain(fixture, { schedules: yearly });
  await drain.now();
  await admin.pauseSchedule(fixture.db, "yearly");
  await fixture.rows(`update queue_schedules set last_due_at = ${PAST}, next_due_at = ${PAST}`);
  expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: null });
  await admin.resumeSchedule(fixture.db, "yearly");
  expect(await admin.listSchedules(fixture.db)).toMatchObject([{ nextDueAt: nextYear }]);
  expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: nextYear });
  expect(fixture.spy.all("scheduler.started")).toHaveLength(1);
});

describe("a row without a next due time", () => {
  const ended = { yearly: { ...yearly.yearly, endAt: new Date(Date.now() - 60_000) } };

  test.for([
    ["gets one", yearly, "last_due_at = now()", 0, nextYear],
    ["gets one if it has no pattern either", yearly, "cron = null, time_zone = null", 0, nextYear],
    ["runs the occurrence that it missed", yearly, `last_due_at = ${PAST}`, 1, nextYear],
    ["runs the last occurrence before its end", ended, `last_due_at = ${PAST}`, 1, null],
  ] as const)("%s", async ([, schedules, change, done, nextDueAt]) => {
    const drain = createTestDrain(fixture, { schedules });
    await drain.now();
    await fixture.rows(`update queue_schedules set next_due_at = null, ${change}`);
    expect(await drain.now()).toMatchObject({ done, nextDueAt });
    expect(await admin.listSchedules(fixture.db)).toMatchObject([{ nextDueAt }]);
  });

  test.for([
    ["has ended", ended, "last_due_at = now()"],
    ["is paused", yearly, "paused_at = now()"],
  ] as const)("starts no worker if its schedule %s", async ([, schedules, change]) => {
    const drain = createTestDrain(fixture, { schedules });
    await drain.now();
    await fixture.rows(`update queue_schedules set next_due_at = null, ${change}`);
    expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: null });
    expect(fixture.spy.all("worker.started")).toHaveLength(1);
  });
});

describe("a schedule that becomes due in a round without a scheduler", () => {
  async function startBusyRound() {
    const gate = createGate();
    const drain = createTestDrain(fixture, {
      schedules: yearly,
      maxDuration: { minutes: 1 },
      handlers: { chain: () => gate.opened, note: () => undefined } as never,
      only: ["chain", "note"],
    });
    await drain.now();
    await queue.enqueueNow(fixture.db, "chain", {});
    const call = drain.now();
    await fixture.spy.next("job.started");
    await fixture.rows(`update queue_schedules set last_due_at = ${PAST}, next_due_at = ${PAST}`);
    return { drain, call, gate };
  }

  test("runs while overlapping calls keep the worker busy", async () => {
    const { drain, call, gate } = await startBusyRound();
    const second = drain.now();
    createSkippableClock(fixture.spy).skip(5_000);
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "note");
    gate.open();
    await Promise.all([call, second]);
    expect(fixture.spy.all("worker.started")).toHaveLength(2);
  });

  test("costs no scheduler while it is not due", async () => {
    const { drain, call, gate } = await startBusyRound();
    await fixture.rows("update queue_schedules set last_due_at = now(), next_due_at = $1", [
      nextYear,
    ]);
    const second = drain.now();
    createSkippableClock(fixture.spy).skip(5_000);
    await queue.enqueueNow(fixture.db, "note", {});
    await fixture.spy.next("job.done");
    gate.open();
    await Promise.all([call, second]);
    expect(fixture.spy.all("scheduler.started")).toHaveLength(1);
  });

  test("runs in the same call, once the worker is idle", async () => {
    const { call, gate } = await startBusyRound();
    gate.open();
    expect(await call).toMatchObject({ done: 2, nextDueAt: nextYear });
  });
});

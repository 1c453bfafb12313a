import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { observeSchedules } from "drizzle-queue/otel";
import { createScheduler, type Schedules } from "drizzle-queue/scheduler";
import fc from "fast-check";
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { parseOccurrences } from "../../../src/features/schedules/occurrences.js";
import { createNextOccurrenceQuery } from "../../../src/features/schedules/sql.js";
import { type TimingOptions, toStoredPattern } from "../../../src/features/schedules/timing.js";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import { registerTelemetry } from "../../otel/telemetry.js";
import { openFixture } from "../../support/fixture.js";
import { enqueuedJobs, FUTURE_DUE_AT, queue } from "./user-schedules-fixture.js";

const fixture = await openFixture();
const { db } = fixture;
const admin = createAdmin({ queue });
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const every = { minutes: 90 };
const future = { every, startAt: FUTURE_DUE_AT };
/** Due once in each year from 2020 to 2022. */
const past = {
  every: { days: 366 },
  startAt: new Date("2020-01-01Z"),
  endAt: new Date("2022-06-01Z"),
};
const parse = (timing: TimingOptions) => parseOccurrences("s", toStoredPattern("s", timing));
const payload = ({ dueAt }: { dueAt: Date }) => ({ user: "code", at: dueAt.toISOString() });
const store = (timing: object) =>
  db.transaction((tx) =>
    queue.schedule(
      tx,
      "digest",
      { user: "ada" },
      { key: "ada", every, dueAtField: "at", ...timing },
    ),
  );
const inCode = (timing: object): Schedules<typeof queue.jobs> => ({
  sync: { job: "digest", every, payload, ...timing },
});
const backdate = () =>
  fixture.rows(`with code as (update queue_schedules set last_due_at = '2019-06-01Z')
    update queue_user_schedules set last_due_at = '2019-06-01Z', next_due_at = '2020-01-01Z'`);
async function run(schedules: Schedules<typeof queue.jobs> = {}) {
  await using scheduler = createScheduler({ queue, db, schedules, userSchedules: true });
  await scheduler.start();
}

test("an interval is due at the times of PostgreSQL's generate_series", async () => {
  const time = fc.integer({ min: 0, max: 4e12 });
  const interval = fc.oneof(
    fc.integer({ min: 1_000, max: 1e5 }),
    fc.integer({ min: 1_000, max: 3e10 }),
  );
  const property = fc.asyncProperty(
    time,
    interval,
    fc.nat(60),
    fc.nat(70),
    async (startMs, ms, length, read) => {
      const [startAt, endAt] = [new Date(startMs), new Date(startMs + (length * ms) / 2)];
      const afterMs = startMs + ((read - 5) * ms) / 2;
      const rows = await fixture.rows<{ at: Date }>(
        "select generate_series($1::timestamptz, $2, $3) as at",
        [startAt, endAt, `${ms / 1_000} seconds`],
      );
      const expected = rows.map(({ at }) => Number(at)).filter((at) => at > afterMs);
      const occurrences = parse({ every: { milliseconds: ms }, startAt, endAt });
      expect(occurrences.nextAfter(afterMs)).toBe(expected[0]);
      expect(occurrences.latestBetween(afterMs, 9e12, 7)).toEqual(expected.slice(-7));
      expect(occurrences.countBetween(afterMs, 9e12)).toBe(expected.length);
    },
  );
  await expect(fc.assert(property)).resolves.toBeUndefined();
});

test("an interval without a start counts from the epoch", () => {
  expect(parse({ every }).nextAfter(Date.parse("2030-05-05T02:10Z"))).toBe(
    Date.parse("2030-05-05T03:00Z"),
  );
});

test.each([
  [0, [1, 2, 3]],
  [1, [2]],
])("a start and an end %i ms inside two cron occurrences leave the days %j", (insideMs, days) => {
  const at = (day: number) => Date.UTC(2030, 0, day, 7);
  const bounds = { startAt: new Date(at(1) + insideMs), endAt: new Date(at(3) - insideMs) };
  const occurrences = parse({ cron: "0 8 * * *", timeZone: "Europe/Berlin", ...bounds });
  expect(occurrences.latestBetween(0, at(9), 9)).toEqual(days.map(at));
});

test.each([
  [{ every: undefined }, "pass every instead"],
  [{ cron: "@daily" }, "both cron and every"],
  [{ timeZone: "UTC" }, "timeZone does not apply"],
  [{ every: 5_000 }, "every must be a duration"],
  [{ every: {} }, "every must be a duration"],
  [{ every: { milliseconds: 999 } }, "from 1000 ms"],
  [{ every: { days: Infinity } }, "from 1000 ms"],
  [{ every: { months: 1 } }, 'every: unknown option "months"'],
  [{ startAt: "2030-01-01" }, "startAt must be a valid Date"],
  [{ endAt: new Date(Number.NaN) }, "endAt must be a valid Date"],
  [{ endAt: new Date(8e15) }, "endAt must be a valid Date"],
  [{ startAt: new Date(2), endAt: new Date(1) }, "before its startAt"],
  [{ endDate: new Date(1) }, "Use `endAt`"],
  [{ every: undefined, cron: "@every 1h" }, "is an interval"],
  [{ every: undefined, cron: "@daily until 2030-01-01T00:00:00.000Z" }, "colon"],
])("rejects %j at once", async (timing, text) => {
  const error = expect.objectContaining({
    code: "INVALID_OPTION",
    message: expect.stringContaining(text),
  });
  expect(() => createScheduler({ queue, db, schedules: inCode(timing) })).toThrow(error);
  await expect(store(timing)).rejects.toThrow(error);
});

test("a near end does not make a daily idempotency key count as fixed", () => {
  const daily = ({ dueAt }: { dueAt: Date }) => ({
    user: "",
    at: dueAt.toISOString().slice(0, 10),
  });
  const schedules = inCode({
    ...future,
    endAt: new Date("2070-02-01Z"),
    job: "bill",
    payload: daily,
  });
  expect(() => createScheduler({ queue, db, schedules })).not.toThrow();
});

test.each([
  ["2021-06-01Z", "2021"],
  ["2023-06-01Z", "2023"],
])("moving a user schedule's end to %s keeps it due", async (end, year) => {
  await store(past);
  await backdate();
  await store({ ...past, endAt: new Date(end) });
  await run();
  expect(await enqueuedJobs(fixture)).toEqual([`ada ${year}`]);
});

test("a later end does not catch up on the time since the schedule ended", async () => {
  await store(past);
  await run(inCode(past));
  await backdate();
  await run(inCode(past));
  const renewed = { ...past, endAt: new Date("2024-06-01Z") };
  await store(renewed);
  await run(inCode(renewed));
  expect(await enqueuedJobs(fixture)).toEqual(["code 2022", "ada 2022"]);
});

test("a deploy that adds an end drops the missed occurrences after it", async () => {
  await run(inCode({ ...past, endAt: null }));
  await backdate();
  await run(inCode(past));
  expect(await enqueuedJobs(fixture)).toEqual(["code 2022"]);
});

test.each(["code", "user"])(
  "drains and idle workers wake for the start of a %s schedule",
  async (kind) => {
    if (kind === "user") await store(future);
    const drain = createDrain({
      queue,
      db,
      handlers: { digest() {}, bill() {} },
      schedules: kind === "code" ? { sync: { job: "digest", payload, ...future } } : {},
      userSchedules: true,
      maxDuration: { minutes: 1 },
      instrumentation: fixture.spy.listener,
    });
    await drain.now();
    const starts = fixture.spy.all("scheduler.started").length;
    expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: FUTURE_DUE_AT });
    expect(fixture.spy.all("scheduler.started")).toHaveLength(starts);
    expect(
      await createNextOccurrenceQuery(queue.tables, ["digest"])(drizzleExecutor(db)),
    ).toBeGreaterThan(0);
  },
);

test("the API, the CLI and the dashboard show the timing", async () => {
  await store(future);
  await run(inCode({ every: undefined, cron: "@daily", endAt: past.endAt }));
  expect(await admin.listUserSchedules(db)).toMatchObject([
    { cron: "@every 1h30m", everyMs: 5_400_000, startAt: FUTURE_DUE_AT, nextDueAt: FUTURE_DUE_AT },
  ]);
  expect(await admin.listSchedules(db)).toMatchObject([
    { cron: "@daily", endAt: past.endAt, nextDueAt: null },
  ]);
  const { text } = await browse(fixture).get("/schedules");
  for (const [command, timing] of Object.entries({
    schedules: "@daily UTC until 2022-06-01T00:00:00Z",
    "user-schedules": "@every 1h30m from 2070-01-01T00:00:00Z",
  })) {
    expect(text).toContain(timing);
    expect((await runInProcess([command], fixture.url)).output).toContain(timing);
  }
});

test("doctor and check see an interval schedule, unless it has ended", async () => {
  const findProblems = async () => [
    (await runInProcess(["doctor"], fixture.url)).output.includes("A user schedule of"),
    !(await checkJobs({ queue, db })).ok,
  ];
  await store(past);
  await fixture.rows("update queue_user_schedules set payload = '{}'");
  expect(await findProblems()).toEqual([false, false]);
  await backdate();
  expect(await findProblems()).toEqual([true, true]);
});

test.for([-600_000, 0, 600_000])(
  "a start of new Date() is past if the app's clock is off by %i ms",
  async (skewMs) => {
    vi.useFakeTimers({ toFake: ["Date"], now: Date.now() + skewMs });
    onTestFinished(() => void vi.useRealTimers());
    const startAt = new Date();
    expect(Number((await store({ startAt })).nextDueAt) - Number(startAt)).toBe(90 * 60_000);
    const [stored] = await admin.listUserSchedules(db);
    expect(Number(stored?.lastDueAt)).toBeGreaterThanOrEqual(Number(startAt));
  },
);

test("warns once if a start in code comes from the clock", () => {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => undefined);
  onTestFinished(() => warn.mockRestore());
  const define = (startAt: Date) =>
    createScheduler({
      queue,
      db,
      schedules: { moving: { job: "digest", every, payload, startAt } },
    });
  for (const fixed of ["2020-01-01T00:00:00.123Z", "2999-01-01Z"]) define(new Date(fixed));
  expect(warn).not.toHaveBeenCalled();
  for (const ms of [998, 999]) define(new Date(new Date().setUTCMilliseconds(ms)));
  expect(warn.mock.calls).toEqual([[expect.stringContaining("schedules.moving.startAt")]]);
});

test("a gauge reports schedules that nothing runs, unless they are paused", async () => {
  const telemetry = registerTelemetry();
  onTestFinished(telemetry.unregister);
  onTestFinished(
    observeSchedules(async () => [
      ...(await admin.listSchedules(db)),
      ...(await admin.listUserSchedules(db, { stuck: true })),
    ]),
  );
  const readDays = async () =>
    (await telemetry.points("messaging.drizzle_queue.schedule.overdue")).map(({ value }) =>
      Math.round(Number(value) / 86_400),
    );
  await store(future);
  await run(inCode(future));
  expect(await readDays()).toEqual([0]);
  await fixture.rows(`update queue_schedules set next_due_at = now() - interval '3 days';
    update queue_user_schedules set next_due_at = now() - interval '2 days'`);
  expect(await readDays()).toEqual([3]);
  await admin.pauseSchedule(db, "sync");
  expect(await readDays()).toEqual([2]);
});

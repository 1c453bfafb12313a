import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler, type Scheduler } from "drizzle-queue/scheduler";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { createNextOccurrenceQuery } from "../../../src/features/schedules/sql.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import {
  BACKDATE_SQL,
  enqueuedJobs,
  FUTURE_CRON,
  FUTURE_DUE_AT,
  PAST_YEARS_CRON,
  queue,
  storeSchedule,
} from "./user-schedules-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createTestScheduler = (options: object = {}): Scheduler =>
  createScheduler({
    queue,
    db: fixture.db,
    userSchedules: true,
    instrumentation: fixture.spy.listener,
    ...options,
  });

/** Runs a scheduler until every due user schedule has been processed or has errored. */
async function runDue(options: object = {}): Promise<void> {
  const scheduler = createTestScheduler(options);
  await scheduler.start();
  const due = "select from queue_user_schedules where next_due_at < now() and errors = 0";
  await waitUntil("nothing is due", async () => (await fixture.rows(due)).length === 0);
  await scheduler.stop();
}

const storedSchedules = () =>
  fixture.rows("select key, cron from queue_user_schedules order by id");
const ada = { user: "ada", at: FUTURE_DUE_AT.toISOString() };

describe("user schedules", () => {
  test("stores, updates and removes a schedule in the caller's transaction", async () => {
    const { id, nextDueAt } = await storeSchedule(fixture, "ada", {
      cron: FUTURE_CRON,
      timeZone: "Asia/Tokyo",
    });
    expect(nextDueAt).toEqual(new Date("2069-12-31T15:00Z"));
    expect(await storeSchedule(fixture, "ada")).toEqual({ id, nextDueAt: null });
    const rolledBack = fixture.db.transaction(async (tx) => {
      await queue.schedule(tx, "digest", ada, { key: "bob", cron: FUTURE_CRON });
      await queue.unschedule(tx, "digest", { key: "ada" });
      tx.rollback();
    });
    await expect(rolledBack).rejects.toThrow("Rollback");
    expect(await storedSchedules()).toEqual([{ key: "ada", cron: PAST_YEARS_CRON }]);
    await fixture.db.transaction(async (tx) => {
      expect(await queue.unschedule(tx, "bill", { key: "ada" })).toBe(false);
      expect(await queue.unschedule(tx, "digest", { key: "ada" })).toBe(true);
    });
    expect(await storedSchedules()).toEqual([]);
  });

  test("rejects invalid arguments without aborting the transaction", async () => {
    const cases = [
      ["digets", ada, {}, "UNKNOWN_JOB", "digest"],
      ["digest", { user: 1 }, {}, "INVALID_PAYLOAD", "user"],
      ["digest", ada, { key: undefined }, "INVALID_OPTION", ".key"],
      ["digest", ada, { cron: "0 0 30 2 *" }, "INVALID_OPTION", "never due"],
      ["digest", ada, { timeZone: "Mars/Olympus" }, "INVALID_OPTION", ".timeZone"],
      ["digest", ada, { timezone: "UTC" }, "INVALID_OPTION", "Use `timeZone`"],
      ["digest", ada, { missed: "some" }, "INVALID_OPTION", ".missed"],
      ["digest", ada, { maxMissed: 3 }, "INVALID_OPTION", 'needs missed: "all"'],
      ["digest", ada, { missed: "all", maxMissed: 1_001 }, "INVALID_OPTION", "1 to 1000"],
      ["digest", ada, { missed: "all", overlap: "skip" }, "INVALID_OPTION", "orderingKey"],
      ["digest", ada, { options: { delay: { seconds: 1 } } }, "INVALID_OPTION", "delay"],
      ["digest", ada, { dueAtField: "when" }, "INVALID_OPTION", 'no field "when"'],
      ["bill", ada, {}, "INVALID_OPTION", "same idempotency key"],
    ] as const;
    const valid = { key: "ada", cron: "@daily" };
    await fixture.db.transaction(async (tx) => {
      for (const [name, payload, invalid, code, text] of cases) {
        const call = queue.schedule(
          tx,
          name as "digest",
          payload as never,
          { ...valid, ...invalid } as never,
        );
        await expect(call).rejects.toMatchObject({ code, message: expect.stringContaining(text) });
      }
      await queue.schedule(tx, "bill", ada, { ...valid, options: { idempotencyKey: null } });
    });
    await expect(queue.schedule(fixture.db as never, "digest", ada, valid)).rejects.toMatchObject({
      code: "NOT_A_TRANSACTION",
    });
    expect(await storedSchedules()).toEqual([valid]);
  });

  test("rejects calls that outlive their transaction", async () => {
    await storeSchedule(fixture, "ada");
    const client = await fixture.pool.connect();
    const { calls } = await drizzle(client).transaction(async (tx) => ({
      calls: Promise.allSettled([
        queue.schedule(tx, "digest", ada, { key: "bob", cron: FUTURE_CRON }),
        queue.unschedule(tx, "digest", { key: "ada" }),
        queue.pauseSchedule(tx, "digest", { key: "ada" }),
        queue.resumeSchedule(tx, "digest", { key: "ada" }),
      ]),
    }));
    const rejected = { reason: { code: "NOT_A_TRANSACTION" } };
    expect(await calls.finally(() => client.release())).toMatchObject(Array(4).fill(rejected));
    expect(await fixture.rows("select key, paused_at from queue_user_schedules")).toEqual([
      { key: "ada", paused_at: null },
    ]);
  });

  test("updating an overdue schedule keeps its pending run unless its timing changes", async () => {
    const { id } = await storeSchedule(fixture, "ada");
    await storeSchedule(fixture, "bob");
    await fixture.rows(BACKDATE_SQL);
    await storeSchedule(fixture, "Ada", { key: "ada" });
    await storeSchedule(fixture, "bob", { timeZone: "Asia/Tokyo" });
    await runDue();
    expect(await enqueuedJobs(fixture)).toEqual(["Ada 2024"]);
    expect(fixture.spy.all("schedule.enqueued")).toMatchObject([
      { schedule: "digest", scheduleId: id },
    ]);
  });

  const pauseOrResume = (method: "pauseSchedule" | "resumeSchedule", key = "ada") =>
    fixture.db.transaction((tx) => queue[method](tx, "digest", { key }));

  test("a pause applies only if its transaction commits, and resuming skips the missed occurrences", async () => {
    const cron = "0 0 0 1 1 * 2020-2024,2070";
    for (const user of ["ada", "bob"]) await storeSchedule(fixture, user, { cron, missed: "all" });
    await fixture.rows(BACKDATE_SQL);
    const rolledBack = fixture.db.transaction(async (tx) => {
      expect(await queue.pauseSchedule(tx, "digest", { key: "bob" })).toBe("paused");
      tx.rollback();
    });
    await expect(rolledBack).rejects.toThrow("Rollback");
    expect(await pauseOrResume("resumeSchedule", "bob")).toBe("unchanged");
    expect(await pauseOrResume("pauseSchedule")).toBe("paused");
    expect(await pauseOrResume("pauseSchedule")).toBe("unchanged");
    expect(await pauseOrResume("pauseSchedule", "eve")).toBe("missing");
    expect(await pauseOrResume("resumeSchedule", "eve")).toBe("missing");
    await runDue();
    expect(await pauseOrResume("resumeSchedule")).toBe("resumed");
    const [resumed] = await createAdmin({ queue }).listUserSchedules(fixture.db, { key: "ada" });
    expect(resumed).toMatchObject({ pausedAt: null, nextDueAt: FUTURE_DUE_AT });
    await fixture.rows("update queue_user_schedules set next_due_at = now()");
    await runDue();
    expect(await enqueuedJobs(fixture)).toEqual([0, 1, 2, 3, 4].map((year) => `bob 202${year}`));
  });

  test("a paused schedule stays paused when stored again, and resumes with the new pattern", async () => {
    const { id } = await storeSchedule(fixture, "ada");
    await pauseOrResume("pauseSchedule");
    expect(await storeSchedule(fixture, "ada", { cron: FUTURE_CRON })).toEqual({
      id,
      nextDueAt: null,
    });
    const next = () => fixture.rows("select next_due_at as at from queue_user_schedules");
    expect(await next()).toEqual([{ at: null }]);
    await pauseOrResume("resumeSchedule");
    expect(await next()).toEqual([{ at: FUTURE_DUE_AT }]);
  });

  test("a paused schedule stays paused even if another writer sets next_due_at", async () => {
    for (const user of ["ada", "bob"]) await storeSchedule(fixture, user);
    await pauseOrResume("pauseSchedule");
    await fixture.rows(BACKDATE_SQL);
    const scheduler = createTestScheduler();
    await scheduler.start();
    await scheduler.stop();
    expect(await enqueuedJobs(fixture)).toEqual(["bob 2024"]);
    expect(await createAdmin({ queue }).listUserSchedules(fixture.db, { stuck: true })).toEqual([]);
  });

  test("skips an occurrence if the previous job is unfinished or the idempotency key conflicts", async () => {
    await storeSchedule(fixture, "ada", { overlap: "skip" });
    await fixture.rows(BACKDATE_SQL);
    await runDue();
    await fixture.db.transaction(async (tx) => {
      for (const user of ["bob", "eve"])
        await queue.schedule(
          tx,
          "bill",
          { user },
          { key: user, cron: PAST_YEARS_CRON, dueAtField: "at" },
        );
    });
    await fixture.rows(BACKDATE_SQL);
    await runDue();
    expect(
      fixture.spy
        .all("schedule.skipped")
        .map(({ reason }) => reason)
        .toSorted(),
    ).toEqual(["conflict", "overlap"]);
    expect(await enqueuedJobs(fixture)).toHaveLength(2);
  });

  test('overlap: "skip" skips every occurrence until the last job has finished', async () => {
    const runOccurrence = async (): Promise<number> => {
      await fixture.rows(BACKDATE_SQL);
      await runDue();
      return (await enqueuedJobs(fixture)).length;
    };
    await storeSchedule(fixture, "ada", { overlap: "skip" });
    for (let count = 0; count < 3; count += 1) expect(await runOccurrence()).toBe(1);
    await fixture.rows(
      "update queue_jobs set status = 'done', outcome = 'done', finished_at = now()",
    );
    expect(await runOccurrence()).toBe(2);
  });

  test("scheduled jobs get the options and keys of their job definition", async () => {
    const payload = z.string().transform((text) => ({ user: `${text}!` }));
    const other = createQueue({
      jobs: {
        limited: defineJob({ payload, queue: "fair", limitKey: ({ user }) => user }),
        debounced: defineJob({
          payload,
          orderingKey: ({ user }) => user,
          debounce: { delay: { seconds: 1 }, maxDelay: { minutes: 1 } },
        }),
        plain: defineJob({ payload: z.void() }),
      },
      limits: { fair: { running: 5, perKey: { running: 1 } } },
    });
    const when = { key: ["ada", 1], cron: PAST_YEARS_CRON };
    await fixture.db.transaction(async (tx) => {
      await other.schedule(tx, "limited", "ada", when);
      await other.schedule(tx, "debounced", "ada", { ...when, missed: "all" });
      await other.schedule(tx, "plain", undefined, { ...when, options: { priority: 1 } });
    });
    await fixture.rows(BACKDATE_SQL);
    await runDue({ queue: other });
    expect(await fixture.rows("select * from queue_jobs order by name")).toMatchObject([
      { ordering_key: "ada!", payload: "ada" },
      { fair_key: "ada!", payload: "ada" },
      { priority: 1, payload: null },
    ]);
  });

  test("a schedule that fails to enqueue blocks no other schedule and loses no occurrence", async () => {
    const users = ["ada", "refused", "unreadable", "zoe"];
    for (const user of users) await storeSchedule(fixture, user);
    await fixture.rows(
      `${BACKDATE_SQL}, payload = case key when 'unreadable' then '{"user": ["secret"]}' else payload end`,
    );
    await fixture.rows(
      "alter table queue_jobs add constraint picky check (payload->>'user' <> 'refused')",
    );
    await runDue();
    await fixture.rows("alter table queue_jobs drop constraint picky");
    expect((await enqueuedJobs(fixture)).toSorted()).toEqual(["ada 2024", "zoe 2024"]);
    const errored =
      "select key, last_error from queue_user_schedules where errors > 0 order by key";
    expect(await fixture.rows(errored)).toEqual([
      { key: "refused", last_error: expect.stringContaining("picky") },
      { key: "unreadable", last_error: expect.stringContaining("payload.user: invalid_type") },
    ]);
    expect(await fixture.spy.next("schedule.errored")).toMatchObject({ retryInMs: 5_000 });
    expect(JSON.stringify(fixture.spy.all())).not.toContain("secret");
    for (const user of users) await storeSchedule(fixture, user);
    await runDue();
    expect((await enqueuedJobs(fixture)).toSorted()).toEqual(users.map((user) => `${user} 2024`));
    expect(await fixture.rows(errored)).toEqual([]);
  });

  test("enqueues nothing for a schedule that is being deleted or names an unknown job", async () => {
    for (const user of ["ada", "bob", "eve"]) await storeSchedule(fixture, user);
    await fixture.rows(
      `${BACKDATE_SQL}, name = case key when 'eve' then 'elsewhere' else name end`,
    );
    const scheduler = createTestScheduler();
    await fixture.db.transaction(async (tx) => {
      await queue.unschedule(tx, "digest", { key: "ada" });
      await scheduler.start();
    });
    await scheduler.stop();
    expect(await enqueuedJobs(fixture)).toEqual(["bob 2024"]);
    expect(fixture.spy.all("schedule.errored")).toEqual([]);
  });

  test("a drain enqueues the jobs of due user schedules and reports when the next is due", async () => {
    const handlers = { digest: () => undefined, bill: () => undefined };
    const drain = createDrain({
      queue,
      db: fixture.db,
      handlers,
      userSchedules: true,
      maxDuration: { seconds: 25 },
    });
    await storeSchedule(fixture, "ada", { missed: "all" });
    await fixture.rows(BACKDATE_SQL);
    await storeSchedule(fixture, "bob", { cron: FUTURE_CRON });
    expect(await drain.now()).toMatchObject({ done: 5, nextDueAt: FUTURE_DUE_AT });
    const dueInMs = (name: string) =>
      createNextOccurrenceQuery(queue.tables, [name])(drizzleExecutor(fixture.db));
    expect(await dueInMs("digest")).toBeCloseTo(Number(FUTURE_DUE_AT) - Date.now(), -6);
    expect(await dueInMs("bill")).toBeNull();
  });
});

describe("the schedules of a renamed job", () => {
  const summary = defineJob({ payload: queue.jobs.digest.payload, earlierNames: ["digest"] });
  const renamed = createQueue({ jobs: { summary } });
  const storeRenamed = (key: string) =>
    fixture.db.transaction((tx) =>
      renamed.schedule(tx, "summary", ada, { key, cron: PAST_YEARS_CRON }),
    );

  test("schedules survive a job rename, and either app version can replace or remove them", async () => {
    expect(await storeSchedule(fixture, "ada")).toEqual(await storeRenamed("ada"));
    expect(await storeRenamed("bob")).toEqual(await storeSchedule(fixture, "bob"));
    await fixture.db.transaction((tx) => renamed.unschedule(tx, "summary", { key: "ada" }));
    await fixture.rows(BACKDATE_SQL);
    await runDue({ queue: renamed });
    expect(await fixture.rows("select * from queue_jobs")).toMatchObject([
      { name: "summary", payload: { user: "bob" } },
    ]);
    const { listUserSchedules } = createAdmin({ queue: renamed });
    expect(await listUserSchedules(fixture.db, { name: "summary" })).toMatchObject([
      { key: "bob" },
    ]);
  });

  test("a drain runs schedules stored under the former job name", async () => {
    await storeSchedule(fixture, "ada");
    await fixture.rows(BACKDATE_SQL);
    const handlers = { summary: () => undefined };
    const drain = createDrain({
      queue: renamed,
      db: fixture.db,
      handlers,
      userSchedules: true,
      maxDuration: { seconds: 25 },
    });
    expect(await drain.now()).toMatchObject({ done: 1 });
  });

  test("replaces a schedule whether it was stored under the former or the current name", async () => {
    const first = await storeSchedule(fixture, "ada");
    await fixture.rows("update queue_user_schedules set name = 'summary'");
    expect(await storeRenamed("ada")).toEqual(first);
    expect(await storeSchedule(fixture, "ada")).toEqual(await storeRenamed("ada"));
    expect(await storedSchedules()).toHaveLength(1);
  });
});

test.each([
  { rules: { missed: "none" }, years: [], left: 4 },
  { rules: { missed: "latest" }, years: [2024], left: 4 },
  { rules: { missed: "all" }, years: [2020, 2021, 2022, 2023, 2024], left: 0 },
  { rules: { missed: "all", maxMissed: 2 }, years: [2023, 2024], left: 3 },
  {
    rules: { missed: "all", maxLate: { milliseconds: Date.now() - Date.UTC(2022, 6) } },
    years: [2023, 2024],
    left: 0,
  },
] as const)(
  "the missed option decides which past occurrences are enqueued ($rules.missed: $years)",
  async ({ rules, years, left }) => {
    await storeSchedule(fixture, "ada", rules);
    await fixture.rows(BACKDATE_SQL);
    await fixture.rows(
      "insert into queue_schedules (name, last_due_at) values ('yearly', '2019-06-01Z')",
    );
    const payload = ({ dueAt }: { dueAt: Date }) => ({ user: "code", at: dueAt.toISOString() });
    await runDue({
      schedules: { yearly: { job: "digest", cron: PAST_YEARS_CRON, payload, ...rules } },
    });
    expect(await enqueuedJobs(fixture)).toEqual(
      ["code", "ada"].flatMap((user) => years.map((year) => `${user} ${year}`)),
    );
    const missed = fixture.spy
      .all()
      .reduce((sum, event) => sum + ("missed" in event ? event.missed : 0), 0);
    expect(missed).toBe(2 * left);
  },
);

describe("a user schedule and an enqueue with the same idempotency key", () => {
  const base = z.object({ user: z.string(), at: z.string(), format: z.string().default("pdf") });
  const idempotencyKey = ({ at }: { readonly at: string }): string => at;
  const app = createQueue({
    context: { schema: z.string(), tenant: (tenant: string) => tenant },
    jobs: {
      fixed: defineJob({ payload: base, idempotencyKey, earlierNames: ["report"] }),
      lowered: defineJob({
        payload: base.extend({ user: z.string().toLowerCase() }),
        idempotencyKey,
      }),
    },
  });
  /** Cast to one name: both jobs take the same input, but `enqueue` rejects a union of names. */
  const NAMES = ["fixed", "lowered"] as readonly "fixed"[];
  type Name = (typeof NAMES)[number];
  const input = { user: "Ada", at: "2024-01-01T00:00:00.000Z" };
  const options = { context: "acme" };

  async function schedule(name: Name, extra: object = {}): Promise<void> {
    const settings = { ...options, key: "ada", cron: PAST_YEARS_CRON, dueAtField: "at" } as const;
    await fixture.db.transaction((tx) =>
      app.schedule(tx, name, { user: "Ada", ...extra }, settings),
    );
    await fixture.rows(BACKDATE_SQL);
  }

  async function expectDuplicate(name: Name, extra: object = {}): Promise<void> {
    const payload = { ...input, ...extra };
    const duplicate = { created: false };
    expect(await app.enqueueNow(fixture.db, name, payload, options)).toMatchObject(duplicate);
    const many = fixture.db.transaction((tx) => app.enqueueMany(tx, [{ name, payload, options }]));
    expect(await many).toMatchObject([duplicate]);
    const db = Object.assign(drizzle(fixture.pool), { batch: () => undefined });
    expect(await app.enqueueInBatch(db, name, payload, options)).toMatchObject({
      rows: [duplicate],
    });
    const other = app.enqueueNow(fixture.db, name, { ...payload, format: "csv" }, options);
    await expect(other).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
  }

  test.for(NAMES)("creates one job if the schedule enqueues first: %s", async (name) => {
    await schedule(name);
    await runDue({ queue: app });
    await expectDuplicate(name);
    await expectDuplicate(name, { format: "pdf" });
    expect(await enqueuedJobs(fixture)).toHaveLength(1);
  });

  test("creates one job if the earlier enqueue's payload spelled out the schema's default value", async () => {
    const { id } = await app.enqueueNow(fixture.db, "fixed", { ...input, format: "pdf" }, options);
    await schedule("fixed");
    await runDue({ queue: app });
    expect(fixture.spy.all("schedule.enqueued")).toMatchObject([{ jobId: id, created: false }]);
  });

  test("the schedule reports a payload conflict if the earlier enqueue omitted a field that has a default", async () => {
    await app.enqueueNow(fixture.db, "fixed", input, options);
    await schedule("fixed");
    await runDue({ queue: app });
    expect(fixture.spy.all("schedule.skipped")).toMatchObject([{ reason: "conflict" }]);
    expect(await enqueuedJobs(fixture)).toHaveLength(1);
  });

  test("the schedule stores its payload only after the schema has transformed it", async () => {
    await schedule("lowered" as Name);
    expect(JSON.stringify(await fixture.rows("table queue_user_schedules"))).not.toContain("Ada");
  });

  test("create only one job, even if the payload has a field that its schema strips", async () => {
    await schedule("fixed", { password: "secret" });
    expect(JSON.stringify(await fixture.rows("table queue_user_schedules"))).not.toContain(
      "secret",
    );
    await runDue({ queue: app });
    await expectDuplicate("fixed", { password: "secret" });
    expect(await enqueuedJobs(fixture)).toHaveLength(1);
  });
});

/**
 * Every method of the queue and the admin API reads its arguments before its first await. Each row
 * scrambles them as soon as the call returns its promise, and must store and return the same as a
 * call whose arguments stay unchanged.
 */
import { TransactionRollbackError } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { type Change, inDays, keep, scramble, withoutClock } from "./scramble.js";

const payload = z.object({ to: z.array(z.string()) });
const queue = createQueue({
  jobs: {
    mail: defineJob({ payload, tags: () => ({ kind: "mail" }), on: "signup", keepKey: "always" }),
    work: defineJob({ payload, result: payload, output: z.string(), maxAttempts: 1 }),
    ordered: defineJob({
      payload,
      orderingKey: () => "line",
      holdKeyWhenFailed: true,
      maxAttempts: 1,
    }),
  },
  messages: { signup: payload },
  limits: { default: { running: 10 } },
  context: { schema: z.object({ org: z.string() }).nullish(), tenant: (context) => context?.org },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

class Recipients {
  to = ["ann"];
}
const mail = () => ({ to: ["ann"] });
const context = () => ({ org: "acme" });
const options = () => ({ runAt: inDays(3), idempotencyKey: ["new", 1], context: context() });
const weekly = (key: string) => ({
  key: [key],
  every: { days: 7 },
  startAt: inDays(3),
  options: { priority: 3 },
  context: context(),
});

const enqueue = async (name: "mail" | "work" | "ordered", to: string, more = {}) =>
  (await queue.enqueueNow(db, name, { to: [to] }, { context: context(), ...more })).id;
const done = await enqueue("work", "ok");
const failed = await enqueue("work", "bad");
const blocking = await enqueue("ordered", "bad");
await drainJobs({
  queue,
  db,
  only: ["work", "ordered"],
  handlers: {
    async work({ payload: { to }, step }) {
      if (to[0] === "bad") throw new Error("No.");
      await step("write", (_key, { output }) => output.write("text"));
      return { to };
    },
    ordered: () => Promise.reject(new Error("No.")),
  },
});
const queued = await enqueue("mail", "bob", { runAt: inDays(9), idempotencyKey: "first" });
await enqueue("ordered", "next");
await db.transaction(async (tx) => {
  await queue.schedule(tx, "mail", mail(), weekly("on"));
  await queue.schedule(tx, "mail", mail(), weekly("off"));
  await queue.pauseSchedule(tx, "mail", { key: ["off"], context: context() });
  await admin.setLimit(tx, { queue: "default" }, { running: 5 });
});

const ref = (id: number) => ({ id, tenant: "acme" });
const tags = () => ({ tags: { kind: "mail", tenant: "acme" } });
const scheduleKey = (key: string) => ({ name: "mail", key: [key], tenant: "acme" });
const schedules = () => ({ daily: { job: "mail", cron: "0 8 * * *", payload: mail() } });

/** The arguments after `db`, for each method. Add a new method here. */
const QUEUE_ROWS: Record<string, (() => unknown[])[]> = {
  enqueue: [() => ["mail", mail(), options()], () => ["mail", new Recipients()]],
  enqueueNow: [() => ["mail", mail(), options()]],
  enqueueMany: [() => [[{ name: "mail", payload: mail(), options: options() }]]],
  enqueueInBatch: [() => ["mail", mail(), options()]],
  send: [() => ["signup", ["user", 1], mail(), { context: context(), idempotencyKey: ["a"] }]],
  sendNow: [() => ["signup", ["user", 1], mail(), { context: context(), idempotencyKey: ["a"] }]],
  // It takes no db, and only builds SQL.
  statusOf: [],
  schedule: [
    () => ["mail", mail(), weekly("new")],
    () => ["mail", new Recipients(), weekly("new")],
    () => ["mail", Object.assign(Object.create(null), mail()), weekly("new")],
  ],
  unschedule: [() => ["mail", { key: ["on"], context: context() }]],
  pauseSchedule: [() => ["mail", { key: ["on"], context: context() }]],
  resumeSchedule: [() => ["mail", { key: ["off"], context: context() }]],
  waitForJob: [
    () => [
      { id: done, name: "work" },
      { timeout: { minutes: 1 }, context: context() },
    ],
  ],
  watch: [
    () => [
      { id: done, name: "work" },
      { showResult: true, context: context() },
    ],
  ],
};

const ADMIN_ROWS: Record<string, (() => unknown[])[]> = {
  activity: [() => [{ period: "week" }]],
  cancel: [
    () => [ref(queued)],
    () => [ref(queued), { withChildren: true }],
    () => [{ name: "mail", idempotencyKey: "first", tenant: "acme" }],
  ],
  cancelMany: [() => [[ref(queued)]], () => [tags()]],
  clearThrottle: [() => [{ queue: "default" }]],
  countJobs: [() => [{ limit: 1 }]],
  countTaggedJobs: [() => [tags()]],
  deleteJob: [() => [ref(failed), { freeKey: true }]],
  eraseTenant: [() => ["acme", { dryRun: true }]],
  explainJob: [() => [ref(failed)]],
  findJob: [() => [{ name: "mail", idempotencyKey: "first", tenant: "acme" }]],
  findJobs: [() => [tags(), { limit: 1 }]],
  getJob: [() => [ref(done)]],
  getStepDetails: [() => [ref(done), { names: ["write"] }]],
  listBacklogs: [() => [{ limit: 1 }]],
  listBlockedKeys: [() => [{ limit: 1 }]],
  listFailures: [() => [{ name: "work" }]],
  listJobIds: [() => [{ status: "failed", name: "work" }], () => [tags()]],
  listJobs: [() => [{ status: "failed", limit: 1 }]],
  listJournal: [() => [{ name: "work" }]],
  listOpenChildren: [() => [[ref(done)]]],
  listOverrides: [() => [{ queue: "default" }]],
  listProblems: [() => [{ lateAfterByQueue: { default: { days: 1 } } }]],
  listSaturatedKeys: [() => [{ limit: 1 }]],
  listSteps: [() => [ref(done), { maxValueBytes: 100 }]],
  listThrottles: [() => [{ queue: "default" }]],
  listUserSchedules: [() => [{ name: "mail", limit: 1 }]],
  pauseUserSchedule: [() => [scheduleKey("on")]],
  readOutput: [() => [ref(done)]],
  removeUserSchedule: [() => [scheduleKey("on")]],
  requeue: [
    () => [ref(failed), { payload: mail(), fromStart: true }],
    () => [ref(failed), { payload: new Recipients(), fromStart: true }],
  ],
  requeueMany: [() => [[ref(failed)], { fromStart: true }]],
  reschedule: [() => [ref(queued), { runAt: inDays(3) }]],
  resumeUserSchedule: [() => [scheduleKey("off")]],
  runNow: [() => [ref(queued)]],
  runNowMany: [() => [[ref(queued)]]],
  runSchedule: [() => ["daily", { schedules: schedules() }]],
  runUserSchedule: [() => [scheduleKey("on")]],
  setLimit: [() => [{ queue: "default" }, { running: 2 }]],
  setThrottle: [() => [{ queue: "other" }, { duration: { hours: 1 } }]],
  skip: [() => [ref(blocking)]],
  skipMany: [() => [[ref(blocking)]]],
  updateJob: [
    () => [ref(queued), { payload: mail(), priority: 3 }],
    () => [ref(queued), { payload: new Recipients() }],
  ],
};

/** Admin methods that take only strings. */
const WITHOUT_ROWS = `
  listPausedQueues listSchedules listWorkers pauseQueue resumeQueue pauseSchedule resumeSchedule
  removeSchedule listPausedJobs pauseJobs resumeJobs`;

const STORED_SQL = `select json_build_array(
  (select json_agg(job order by id) from (
    select id, name, queue, priority, status, payload, context, tags, idempotency_key, available_at
    from queue_jobs) as job),
  (select json_agg(schedule order by key) from (
    select key, cron, settings, payload, paused_at from queue_user_schedules) as schedule),
  (select json_agg(to_jsonb(message) - 'id' - 'sent_xid') from queue_messages as message),
  (select json_agg(limits order by queue) from queue_controls)
) as stored`;

const NEED_THE_DATABASE = ["waitForJob", "watch", "runSchedule", "runUserSchedule"];

type Method = (db: unknown, ...args: unknown[]) => unknown;

/** Calls the method in a transaction that is rolled back. */
async function observe(owner: object, name: string, args: unknown[], change: Change) {
  await fixture.rows("select setval(pg_get_serial_sequence('queue_jobs', 'id'), 100)");
  await fixture.rows("select setval(pg_get_serial_sequence('queue_user_schedules', 'id'), 100)");
  let observed: unknown;
  const run = db.transaction(async (tx) => {
    const target = name === "enqueueInBatch" ? Object.assign(tx, { batch() {} }) : tx;
    const pending = (Reflect.get(owner, name) as Method)(
      NEED_THE_DATABASE.includes(name) ? db : target,
      ...args,
    );
    change(...args);
    const result = name === "watch" ? await readAll(pending) : await pending;
    const returned = name === "enqueueInBatch" ? Reflect.get(Object(result), "rows") : result;
    observed = withoutClock({ returned, stored: (await tx.execute(STORED_SQL)).rows });
    tx.rollback();
  });
  await run.catch((error: unknown) => {
    if (!(error instanceof TransactionRollbackError)) throw error;
  });
  await fixture.rows("delete from queue_jobs where id > 100");
  return observed;
}

async function readAll(updates: unknown): Promise<unknown[]> {
  const all = [];
  for await (const update of updates as AsyncIterable<unknown>) all.push(update);
  return all;
}

const toCases = (label: string, owner: object, rows: typeof QUEUE_ROWS) =>
  Object.entries(rows).flatMap(([name, all]) =>
    all.map((args, at) => ({ title: `${label}.${name} #${at + 1}`, owner, name, args })),
  );

test.each([...toCases("queue", queue, QUEUE_ROWS), ...toCases("admin", admin, ADMIN_ROWS)])(
  "$title ignores later changes to its arguments",
  async ({ owner, name, args }) => {
    const expected = await observe(owner, name, args(), keep);
    expect(await observe(owner, name, args(), scramble)).toEqual(expected);
  },
);

test("every method has a row", () => {
  const methodsOf = (owner: object) =>
    Object.entries(owner).flatMap(([name, value]) => (typeof value === "function" ? name : []));
  expect(methodsOf(queue).sort()).toEqual(Object.keys(QUEUE_ROWS).sort());
  const listed = [...Object.keys(ADMIN_ROWS), ...WITHOUT_ROWS.trim().split(/\s+/)];
  expect(methodsOf(admin).sort()).toEqual(listed.sort());
});

test("checkJobs ignores later changes to its options", async () => {
  const given = { queue, db, queues: ["none", "default"] };
  const expected = await checkJobs(given);
  const pending = checkJobs(given);
  scramble(given.queues);
  expect(await pending).toEqual(expected);
});

test("two callers that wait for one job get their own results", async () => {
  const open = createQueue({ jobs: { work: defineJob({ payload, result: z.custom() }) } });
  const wait = async (change: Change) => {
    const end = await open.waitForJob(db, { id: done, name: "work" });
    const seen = structuredClone(end);
    change(end);
    return seen;
  };
  const expected = { status: "done", id: done, result: { to: ["ok"] } };
  expect(await Promise.all([wait(scramble), wait(scramble)])).toEqual([expected, expected]);
});

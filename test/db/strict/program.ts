/** An app that uses every feature, each under the printed role that is meant for it. */
import { sql } from "drizzle-orm";
import { cancelledJob, createQueue, defineJob, FailJob, failedJob, SnoozeJob } from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { expect } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { BASE_PATH, formRequest } from "../../dashboard/fixture.js";
import type { AppDatabase, DriverUnderTest } from "../../support/drivers.js";
import { createEventSpy, type EventSpy } from "../../support/events.js";
import type { Role, StrictDatabase } from "./server.js";

/** Is part of every key, payload, tenant, tag, result, output and error of the app. */
export const SECRET = "lovelace";
/** Starts each statement that the app writes itself. */
export const APP_COMMENT = "/* app */";

const text = `${SECRET}@example.com`;
const tenant = `${SECRET}-inc`;
const options = { context: tenant };
const payload = z.string();
const key = (value: string): string => value;
const hour = { hours: 1 };
const cron = "0 0 1 1 *";

const queue = createQueue({
  messages: { note: payload },
  jobs: {
    keyed: defineJob({
      payload,
      result: payload,
      output: payload,
      idempotencyKey: key,
      tags: (email) => ({ email }),
    }),
    unique: defineJob({ payload, idempotencyKey: key, keepKey: "while open" }),
    plain: defineJob({ payload, queue: "backlog", startWithin: hour }),
    batched: defineJob({ payload }),
    retried: defineJob({ payload, retention: { failed: hour, cancelled: hour }, backoff: () => 0 }),
    ordered: defineJob({
      payload,
      orderingKey: () => [text, 1],
      sequenceNumber: ({ length }) => length,
    }),
    debounced: defineJob({ payload, debounce: { key, delay: hour, maxDelay: hour } }),
    restarted: defineJob({ payload, debounce: { key, cancelsRunning: true } }),
    limited: defineJob({ payload, queue: "limited", limitKey: () => tenant }),
    throttled: defineJob({ payload, queue: "limited", limitKey: key }),
    failing: defineJob({ payload, orderingKey: key, holdKeyWhenFailed: true, whenFailed: "alert" }),
    alert: defineJob({ payload: failedJob(payload) }),
    endless: defineJob({ payload, lease: { seconds: 5 }, whenCancelled: "undo" }),
    undo: defineJob({ payload: cancelledJob(payload) }),
    parent: defineJob({ payload, result: payload }),
    subscriber: defineJob({ payload, on: "note" }),
    scheduled: defineJob({ payload }),
  },
  limits: {
    backlog: { waiting: { jobs: 1_000, bytes: 1_000_000 } },
    limited: {
      running: 2,
      starts: { count: 100, per: hour },
      perKey: { running: 1, starts: { count: 100, per: hour } },
    },
  },
  context: { schema: z.string().optional(), tenant: (name) => name },
});
const admin = createAdmin({ queue });
const schedules = { yearly: { job: "scheduled", cron, payload: () => text } } as const;

type Db = AppDatabase["db"];

const write = (tx: Pick<Db, "execute">): Promise<unknown> =>
  tx.execute(sql`${sql.raw(APP_COMMENT)} insert into effects values (${text})`);

const createHandlers = (db: Db) =>
  defineHandlers(queue, db, {
    keyed({ output, log, progress }) {
      output.write(text);
      log.info(text);
      progress({ done: 1, of: 1 });
      return text;
    },
    async plain({ commit }) {
      await commit(write);
    },
    batched: { batch: { max: 10 }, run: async ({ commit }) => void (await commit(write)) },
    retried({ job }) {
      if (job.attempt === 1) throw new Error(text);
    },
    throttled() {
      throw new SnoozeJob({ delay: hour, throttle: "limitKey" });
    },
    failing() {
      throw new FailJob(text);
    },
    async endless({ signal }) {
      if (!signal.aborted)
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
      signal.throwIfAborted();
    },
    async parent({ step }) {
      await step(text, () => text);
      await step.commit("write", async (tx) => void (await write(tx)));
      await step.sleep("nap", { seconds: 0.01 });
      await step.jobs("plain", [text, text]);
      await step.race([step.waitFor("note", text), step.sleep("deadline", hour)]);
      return step.job("keyed", text);
    },
    unique() {},
    ordered() {},
    debounced() {},
    restarted() {},
    limited() {},
    alert() {},
    undo() {},
    subscriber() {},
    scheduled() {},
  });

interface App extends Readonly<Record<Role, Db>> {
  readonly database: StrictDatabase;
  readonly spy: EventSpy;
}

const workerOptions = ({ worker: db, spy }: App) =>
  ({
    queue,
    db,
    handlers: createHandlers(db),
    schedules,
    userSchedules: true,
    instrumentation: spy.listener,
  }) as const;

async function waitUntilDone({ spy }: App, ...names: readonly string[]): Promise<void> {
  for (const name of names) await spy.next("job.done", ({ jobName }) => jobName === name);
}

/** Enqueues a key that is taken, in every way. */
async function enqueueDuplicates(app: App, taken: string): Promise<void> {
  const item = { name: "keyed", payload: taken, options } as const;
  for (const db of [app.enqueue, app.app]) {
    const results = [
      await queue.enqueueNow(db, "keyed", taken, options),
      await db.transaction((tx) => queue.enqueue(tx, "keyed", taken, options)),
      ...(await db.transaction((tx) => queue.enqueueMany(tx, [item, item]))),
    ];
    expect(results.filter(({ created }) => created)).toEqual([]);
  }
}

async function enqueueFromSql({ app }: App): Promise<void> {
  const json = sql`to_jsonb(${text}::text)`;
  await app.execute(sql`${sql.raw(APP_COMMENT)} select
    queue_tag(queue_enqueue('keyed', ${json}, idempotency_key => ${text}), jsonb_build_object('email', ${json})),
    queue_enqueue_unique('unique', ${json}, idempotency_key => ${text}, keep_key => '0'),
    queue_debounce('debounced', ${json}, ${text}, '1 hour', '1 hour')`);
}

async function runParent(app: App): Promise<number> {
  const parent = await queue.enqueueNow(app.app, "parent", text, options);
  for (const _ of ["new", "duplicate"])
    await app.app.transaction((tx) =>
      queue.send(tx, "note", text, text, { ...options, idempotencyKey: text }),
    );
  await waitUntilDone(app, "parent", "subscriber");
  return parent.id;
}

async function runJobs(app: App): Promise<void> {
  const db = app.app;
  const keyed = await queue.enqueueNow(app.enqueue, "keyed", text, options);
  await enqueueDuplicates(app, text);
  expect(await queue.waitForJob(db, keyed, options)).toMatchObject({
    status: "done",
    result: text,
  });
  const chunks = [];
  for await (const { output } of queue.watch(db, keyed, { ...options, showOutput: true }))
    chunks.push(...output.chunks);
  expect(chunks).toEqual([text]);

  const names = [
    "unique",
    "plain",
    "batched",
    "retried",
    "ordered",
    "restarted",
    "limited",
  ] as const;
  await db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      names.map((name) => ({ name, payload: text, options })),
    ),
  );
  await waitUntilDone(app, ...names);
  for (const name of names)
    await queue.enqueueNow(db, name, name === "ordered" ? `${text}2` : text, options);
  await waitUntilDone(app, ...names);
  for (const _ of ["new", "duplicate"]) await enqueueFromSql(app);
}

async function runSchedules(app: App): Promise<void> {
  const schedule = { ...options, key: text };
  await app.app.transaction((tx) => queue.schedule(tx, "scheduled", text, { ...schedule, cron }));
  for (const table of ["queue_schedules", "queue_user_schedules"])
    await app.database.owner.query(
      `update ${table} set last_due_at = '2001-01-01Z', next_due_at = '2002-01-01Z'`,
    );
  await drain(app, "keep");
  await waitUntilDone(app, "scheduled", "scheduled");
  expect(await admin.pauseSchedule(app.operator, "yearly")).toBe("paused");
  await app.app.transaction(async (tx) => {
    expect(await queue.pauseSchedule(tx, "scheduled", schedule)).toBe("paused");
    expect(await queue.unschedule(tx, "scheduled", schedule)).toBe(true);
    await queue.schedule(tx, "scheduled", text, {
      ...schedule,
      every: { days: 1 },
      startAt: new Date("2070-01-01Z"),
    });
  });
  const found = await admin.listUserSchedules(app.operator, { key: text, anyTenant: true });
  expect(found).toHaveLength(1);
  for (const row of found)
    expect(await admin.removeUserSchedule(app.operator, row)).toBe("removed");
}

const drain = (app: App, done: "keep" | "journal" | 0): Promise<unknown> =>
  createDrain({ ...workerOptions(app), maxDuration: { minutes: 2 }, retention: { done } }).now();

async function cancelRunningJob(app: App): Promise<void> {
  const { id } = await queue.enqueueNow(app.app, "endless", text, options);
  await app.spy.next("job.started", ({ jobName }) => jobName === "endless");
  await admin.cancel(app.app, id, { withChildren: true });
  await waitUntilDone(app, "undo");
}

async function operate(app: App): Promise<void> {
  const db = app.operator;
  const failing = await queue.enqueueNow(db, "failing", `failing-${text}`, options);
  await queue.enqueueNow(db, "throttled", text, options);
  await queue.enqueueNow(db, "debounced", text, options);
  const { id } = await queue.enqueueNow(db, "debounced", text, options);
  expect(await admin.updateJob(db, id, { payload: text })).toBe("updated");
  expect(await admin.reschedule(db, id, { delay: hour })).toBe("rescheduled");
  expect(await admin.runNow(db, id)).toBe("due");
  await drain(app, "keep");
  await waitUntilDone(app, "alert", "debounced");
  expect(await admin.skip(db, failing.id)).toBe("skipped");
  expect(await admin.requeue(db, failing.id, { payload: `failing-${text}` })).toBe("requeued");
  expect(await admin.pauseQueue(db, "default")).toBe("paused");
  expect(await admin.resumeQueue(db, "default")).toBe(true);
  expect(await admin.pauseJobs(db, "alert")).toMatchObject({ result: "paused" });
  expect(await admin.resumeJobs(db, "alert")).toBe(true);
  await admin.setLimit(db, { queue: "limited", limitKey: tenant }, { running: 2 });
  const held = { queue: "limited", limitKey: text };
  const { until } = await admin.setThrottle(db, held, { duration: { days: 30 } });
  expect(await admin.listThrottles(db, held)).toEqual([{ ...held, until }]);
  expect(await admin.clearThrottle(db, { queue: "limited", limitKey: text })).toBe(true);
}

/** Looks up the keys of jobs that have left the jobs table in each possible way. */
async function removeJobs(app: App): Promise<void> {
  for (const done of ["journal", 0] as const) {
    const job = await queue.enqueueNow(app.app, "keyed", `${done}-${text}`, options);
    await drain(app, done);
    await enqueueDuplicates(app, `${done}-${text}`);
    expect(await queue.waitForJob(app.app, job, options)).toMatchObject({ status: "done" });
  }
  const { id } = await queue.enqueueNow(app.app, "keyed", `deleted-${text}`, options);
  expect(await admin.cancel(app.app, id)).toBe("cancelled");
  expect(await admin.deleteJob(app.operator, id)).toBe("deleted");
  await enqueueDuplicates(app, `deleted-${text}`);
}

async function inspect(app: App, id: number): Promise<void> {
  const db = app.viewer;
  await admin.findJobs(db, { tags: { email: text } });
  await admin.listJournal(db);
  await admin.listProblems(db);
  await checkJobs({ queue, db, handlers: createHandlers(db) });
  const settings = {
    queue,
    schedules,
    basePath: BASE_PATH,
    authorize: () => true,
    showPayloads: true,
  };
  const dashboard = createDashboard({ ...settings, db });
  for (const path of ["", "/jobs", `/jobs/${id}`, "/schedules", `/search?q=${text}`]) {
    const { status } = await dashboard(new Request(`https://app.example${BASE_PATH}${path}`));
    expect(status, path).toBeLessThan(400);
  }
  const form = formRequest(
    "/schedules",
    { action: "run-schedule", name: "yearly" },
    { "sec-fetch-site": "same-origin" },
  );
  expect(
    (await createDashboard({ ...settings, db: app.operator, allow: ["run-schedule"] })(form))
      .status,
  ).toBe(303);
  for (const args of [["status"], ["job", `${id}`], ["limits"], ["schedules"], ["doctor"]])
    expect(await runInProcess(args, app.database.urlFor("viewer"))).toMatchObject({ errors: "" });
}

/** Runs the app, and throws if a feature fails. It needs a table `effects (text)`. */
export async function runProgram(database: StrictDatabase, driver: DriverUnderTest): Promise<void> {
  const pools: AppDatabase[] = [];
  await using _ = {
    [Symbol.asyncDispose]: async () => void (await Promise.all(pools.map((pool) => pool.close()))),
  };
  const connect = (role: Role): Db => {
    const pool = driver.open(database.urlFor(role), { max: 12 });
    pools.push(pool);
    return pool.db;
  };
  const app: App = {
    database,
    spy: createEventSpy(),
    enqueue: connect("enqueue"),
    app: connect("app"),
    worker: connect("worker"),
    viewer: connect("viewer"),
    operator: connect("operator"),
  };
  await using worker = createWorker(workerOptions(app));
  await worker.start();
  await runJobs(app);
  const [parentId] = await Promise.all([runParent(app), cancelRunningJob(app)]);
  await worker.stop();

  await operate(app);
  await runSchedules(app);
  await inspect(app, parentId);
  await removeJobs(app);
  expect(await admin.eraseTenant(app.operator, tenant)).toMatchObject({ isComplete: true });
}

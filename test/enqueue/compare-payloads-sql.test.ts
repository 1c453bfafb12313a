import { createQueue, defineJob, FailJob, failedJob, migratePayload } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import { importRelease, PREVIOUS_VERSION } from "../compatibility/releases.js";
import { browse } from "../dashboard/fixture.js";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

// The job `ship` has gained the field `speed`, which its callers now pass.

const oldPayload = z.object({ id: z.string() });
const payload = oldPayload.extend({ speed: z.string().default("slow") });
type Payload = z.input<typeof payload>;
type Db = AppDatabase["db"];
const idempotencyKey = ({ id }: Payload): string => id;
const ship = defineJob({ payload, result: z.string(), idempotencyKey, comparePayloads: false });

const createApp = (comparePayloads: boolean | undefined) =>
  createQueue({
    messages: { ordered: payload },
    jobs: {
      ship: defineJob({
        payload,
        result: z.string(),
        idempotencyKey,
        on: "ordered",
        comparePayloads,
      }),
      strict: defineJob({ payload, idempotencyKey }),
      open: defineJob({ payload, idempotencyKey, keepKey: "while open" }),
      debounced: defineJob({ payload, debounce: { key: idempotencyKey, cancelsRunning: true } }),
      parent: defineJob({ payload: z.array(payload), result: z.array(z.string()) }),
    },
  });
type App = ReturnType<typeof createApp>;
const [queue, comparing] = [createApp(false), createApp(undefined)];
const { queue: released } = await importRelease(PREVIOUS_VERSION);
const previous = released.createQueue({
  jobs: { ship: released.defineJob({ payload, idempotencyKey }) },
});
const handlers = defineHandlers(queue, {
  ship: ({ payload: { speed } }) => speed,
  parent: async ({ payload: orders, step }) =>
    (await step.jobs("ship", orders)).map((end) =>
      end.status === "done" ? end.result : end.status,
    ),
  strict() {},
  open() {},
  debounced() {},
});

const FIRST = { id: "a" };
const CHANGED = { id: "a", speed: "fast" };
const CONFLICT = { code: "IDEMPOTENCY_CONFLICT" };

const fixture = await openFixture();
const db = fixture.db as unknown as Db;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const readJobs = () =>
  fixture.rows("select name, payload, status, input_hash from queue_jobs order by id");
const setStatus = (status: string) =>
  fixture.rows("update queue_jobs set status = $1, outcome = $1, finished_at = now()", [status]);
const shipMany = (app: App, on: Db, ...payloads: Payload[]) =>
  on.transaction((tx) =>
    app.enqueueMany(
      tx,
      payloads.map((each) => ({ name: "ship", payload: each })),
    ),
  );
const send = (app: App, value: Payload, key?: string) =>
  db.transaction((tx) => app.send(tx, "ordered", "k", value, { idempotencyKey: key }));

const CALLS = {
  enqueue: (app, on) => on.transaction((tx) => app.enqueue(tx, "ship", CHANGED)),
  enqueueNow: (app, on) => app.enqueueNow(on, "ship", CHANGED),
  "an explicit key": (app, on) => app.enqueueNow(on, "ship", { id: "b" }, { idempotencyKey: "a" }),
  enqueueMany: async (app, on) => (await shipMany(app, on, CHANGED))[0],
} satisfies Record<string, (app: App, on: Db) => Promise<unknown>>;

describe.for(DRIVERS)("with $driver", ({ open }) => {
  const { db: on, close } = open(fixture.url);
  afterAll(close);

  test.for(["queued", "done", "pruned", "failed", "cancelled"])(
    `a changed payload is a duplicate of a %s job that ${PREVIOUS_VERSION} enqueued`,
    async (state) => {
      const { id } = await previous.enqueueNow(on, "ship", FIRST);
      const status = state === "pruned" ? "done" : state;
      if (status === "done") await drainJobs({ queue, db, handlers });
      else if (status !== "queued") await setStatus(status);
      if (state === "pruned") await fixture.rows("delete from queue_jobs");
      const before = await readJobs();
      for (const [name, call] of Object.entries(CALLS)) {
        await expect(call(comparing, on), name).rejects.toMatchObject(CONFLICT);
        expect(await call(queue, on), name).toMatchObject({ id, status, created: false });
      }
      const batching = Object.assign(Object.create(on) as Db, { batch: () => undefined });
      await expect(comparing.enqueueInBatch(batching, "ship", CHANGED)).rejects.toMatchObject({
        cause: { message: expect.stringContaining(CONFLICT.code) },
      });
      await queue.enqueueInBatch(batching, "ship", CHANGED);
      await expect(send(comparing, CHANGED)).rejects.toMatchObject(CONFLICT);
      await send(queue, CHANGED);
      expect(await fixture.rows("select from queue_messages")).toHaveLength(1);
      expect(await readJobs()).toEqual(before);
    },
  );

  test("enqueueMany adds the new work, with the first payload of each key", async () => {
    await comparing.enqueueNow(on, "ship", FIRST);
    const results = await shipMany(queue, on, CHANGED, { id: "b" }, { ...CHANGED, id: "b" });
    expect(results.map(({ created }) => created)).toEqual([false, true, false]);
    expect(await readJobs()).toMatchObject(
      ["a", "b"].map((id) => ({ payload: { id, speed: "slow" } })),
    );
  });

  test.for(["enqueue", "enqueueMany"] as const)(
    "%s returns the job that won a race",
    async (name) => {
      const { id, loser } = await db.transaction(async (tx) => {
        const winner = await queue.enqueue(tx, "ship", FIRST);
        const call = CALLS[name](queue, on);
        const waiting =
          "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
        await waitUntil(
          "the duplicate waits",
          async () => (await fixture.rows(waiting)).length > 0,
        );
        return { id: winner.id, loser: call };
      });
      expect(await loser).toMatchObject({ id, created: false });
    },
  );

  test.for(Object.entries(CALLS))(
    `%s stores the hash, so ${PREVIOUS_VERSION} compares after a rollback`,
    async ([, call]) => {
      await call(queue, on);
      expect(await call(previous as unknown as App, on)).toMatchObject({ created: false });
      await expect(previous.enqueueNow(on, "ship", FIRST)).rejects.toMatchObject(CONFLICT);
    },
  );
});

test.for([
  ["ship", "strict"],
  ["strict", "ship"],
  ["ship", "open", "debounced", "strict"],
] as const)("another job of the same batch still conflicts (%s, %s)", async (names) => {
  const add = (value: Payload) =>
    db.transaction((tx) =>
      queue.enqueueMany(
        tx,
        names.map((name) => ({ name, payload: value })),
      ),
    );
  await add(FIRST);
  await expect(add(CHANGED)).rejects.toMatchObject({
    ...CONFLICT,
    issues: [{ path: [names.indexOf("strict")] }],
  });
});

test("covers the earlier keys of a job that was renamed and has migratePayload", async () => {
  const { id } = await previous.enqueueNow(db, "ship", FIRST);
  const deliver = defineJob({
    payload: migratePayload({
      from: oldPayload,
      to: z.object({ order: z.string() }),
      migrate: (old) => ({ order: old.id }),
    }),
    idempotencyKey: ({ order }) => order,
    earlierNames: ["ship"],
    comparePayloads: false,
  });
  const again = await createQueue({ jobs: { deliver } }).enqueueNow(db, "deliver", { order: "a" });
  expect(again).toMatchObject({ id, created: false });
});

test("a step gets the first job's result, in a worker and in the test kit", async () => {
  const orders = [CHANGED, { id: "b", speed: "first" }, { id: "b", speed: "second" }];
  await previous.enqueueNow(db, "ship", FIRST);
  const { id } = await queue.enqueueNow(db, "parent", orders);
  await drainJobs({ queue, db, handlers });
  expect((await fixture.job(id))?.result).toEqual(["slow", "first", "first"]);

  const run = { handlers, name: "parent", payload: orders } as const;
  const steps = createTestSteps(queue);
  await runHandler({ ...run, queue, steps });
  expect(steps.jobs).toMatchObject([{ payload: CHANGED }, { payload: orders[1] }]);
  const refused = await runHandler({ ...run, queue: comparing, steps: createTestSteps(comparing) });
  expect(refused).toMatchObject({ error: CONFLICT });
});

test("follow-ups with one key make one job", async () => {
  const app = createQueue({
    jobs: {
      broken: defineJob({ payload, whenFailed: "alert" }),
      alert: defineJob({
        payload: failedJob(payload),
        idempotencyKey: () => "all",
        comparePayloads: false,
      }),
    },
  });
  const failing = { broken: () => Promise.reject(new FailJob("No.")), alert() {} };
  for (const value of [FIRST, CHANGED]) {
    await app.enqueueNow(db, "broken", value);
    await drainJobs({ queue: app, db, handlers: failing });
  }
  expect((await readJobs()).map((job) => job["status"])).toEqual(["failed", "done", "failed"]);
});

test("a schedule's occurrence is a duplicate, and a constant key is still refused", async () => {
  const { id } = await previous.enqueueNow(db, "ship", FIRST);
  // The key must differ a year later, or the schedule is refused.
  const payloadAt = ({ dueAt }: { dueAt: Date }): Payload =>
    dueAt.getTime() < Date.now() + 86_400_000 ? CHANGED : { id: dueAt.toISOString() };
  const each = { job: "ship", cron: "* * * * * *", payload: payloadAt } as const;
  const scheduler = createScheduler({
    queue,
    db,
    schedules: { each },
    instrumentation: fixture.spy.listener,
  });
  await scheduler.start();
  await waitUntil("an occurrence is due", () => fixture.spy.all("schedule.enqueued").length > 0);
  await scheduler.stop();
  expect(fixture.spy.all("schedule.enqueued")[0]).toMatchObject({ jobId: id, created: false });
  const schedules = { each: { ...each, payload: FIRST } };
  expect(() => createScheduler({ queue, db, schedules })).toThrow("dropped as duplicates");
});

test("a schedule that an operator runs reports the duplicate", async () => {
  const { id } = await previous.enqueueNow(db, "ship", { id: "2020" });
  const payloadAt = ({ dueAt }: { dueAt: Date }): Payload => ({
    ...CHANGED,
    id: String(dueAt.getUTCFullYear()),
  });
  const schedules = { yearly: { job: "ship", cron: "0 0 1 1 *", payload: payloadAt } } as const;
  const scheduler = createScheduler({ queue, db, schedules });
  await scheduler.start();
  await scheduler.stop();
  const options = { schedules, requestedAt: new Date("2020-06-01") };
  expect(await createAdmin({ queue }).runSchedule(db, "yearly", options)).toMatchObject({
    outcome: "duplicate",
    jobId: id,
  });
});

test("the dashboard's form says that a duplicate was not enqueued", async () => {
  await previous.enqueueNow(db, "ship", FIRST);
  const browser = browse(fixture, { queue, showPayloads: true, allow: ["enqueue"] });
  const { text } = await browser.post("/enqueue?name=ship", { payload: JSON.stringify(CHANGED) });
  expect(text).toContain("Not enqueued");
});

test("each tenant keeps its own keys", async () => {
  const app = createQueue({
    jobs: { ship },
    context: { schema: oldPayload, tenant: ({ id }) => id },
  });
  const add = (id: string, value: Payload) =>
    app.enqueueNow(db, "ship", value, { context: { id } });
  const { id } = await add("acme", FIRST);
  expect(await add("globex", CHANGED)).toMatchObject({ created: true });
  expect(await add("acme", CHANGED)).toMatchObject({ id, created: false });
});

test("a failed job holds its ordering key despite a duplicate, until it is corrected", async () => {
  const ordered = defineJob({
    payload,
    idempotencyKey,
    comparePayloads: false,
    orderingKey: () => "all",
    holdKeyWhenFailed: true,
  });
  const app = createQueue({ jobs: { ordered }, instrumentation: fixture.spy.listener });
  const keys: unknown[] = [];
  const fastOnly = defineHandlers(app, {
    ordered({ job, payload: { speed } }) {
      keys.push(job.idempotencyKey);
      if (speed === "slow") throw new FailJob("No.");
    },
  });
  const drain = () => drainJobs({ queue: app, db, handlers: fastOnly });
  const { id } = await app.enqueueNow(db, "ordered", FIRST);
  await app.enqueueNow(db, "ordered", { ...CHANGED, id: "b" });
  await drain();
  expect(await app.enqueueNow(db, "ordered", CHANGED)).toMatchObject({ id, status: "failed" });
  expect(fixture.spy.all("enqueue.ignored")).toMatchObject([{ jobId: id }]);
  await createAdmin({ queue: app }).requeue(db, id, { payload: CHANGED });
  await drain();
  expect(keys).toEqual(["a", "a", "b"]);
});

describe("the message of a conflict", () => {
  type Case = (app: App) => Promise<unknown>;

  test.for<[string, Case]>([
    ["enqueue", (app) => CALLS.enqueue(app, db)],
    ["enqueueMany", (app) => CALLS.enqueueMany(app, db)],
    ["a key twice in one call", (app) => shipMany(app, db, FIRST, CHANGED)],
    ["a subscriber", (app) => send(app, CHANGED)],
  ])("names the option, which cures it: %s", async ([, call]) => {
    await send(comparing, FIRST);
    await expect(call(comparing)).rejects.toThrow("comparePayloads: false");
    await call(queue);
  });

  const whileCancelling =
    (call: Case): Case =>
    async (app) => {
      await app.enqueueNow(db, "open", FIRST);
      await fixture.rows(
        "update queue_jobs set status = 'running', locked_by = 'w', lease_until = 'infinity', cancel_requested_at = now(), queue = 'other'",
      );
      return call(app);
    };
  const enqueueBySql: Case = async (app) => {
    await fixture.rows(enqueueFunctionSql(app.tables, 1_000));
    await fixture.rows("select queue_enqueue('ship', $1, idempotency_key => 'a')", [CHANGED]);
  };

  test.for<[string, App, Case]>([
    ["a message's own key", queue, (app) => send(app, CHANGED, "once")],
    [
      "the keys of both a message and its subscriber",
      comparing,
      (app) => send(app, CHANGED, "once"),
    ],
    ["the SQL function", queue, enqueueBySql],
    [
      "a job that is being cancelled in another queue",
      queue,
      whileCancelling((app) => app.enqueueNow(db, "open", FIRST)),
    ],
    [
      "the same in enqueueMany",
      queue,
      whileCancelling((app) =>
        db.transaction((tx) => app.enqueueMany(tx, [{ name: "open", payload: FIRST }])),
      ),
    ],
    [
      "a failed job, whose work would still not run",
      comparing,
      (app) => setStatus("failed").then(() => CALLS.enqueue(app, db)),
    ],
  ])("does not name it: %s", async ([, app, call]) => {
    await send(app, FIRST, "once");
    await expect(call(app)).rejects.toMatchObject({
      code: call === enqueueBySql ? "23505" : CONFLICT.code,
      message: expect.not.stringContaining("comparePayloads"),
    });
  });
});

test("defineJob checks the option", () => {
  // @ts-expect-error
  expect(() => defineJob({ payload, comparePayloads: "false" })).toThrow("comparePayloads must be");
  const timed = { payload, keepKey: { days: 1 } };
  expect(() => defineJob({ ...timed, comparePayloads: true })).toThrow("never compares payloads");
  expect(defineJob({ ...timed, comparePayloads: false })).toMatchObject({ comparePayloads: false });
});

// oxlint-disable vitest/require-mock-type-parameters -- Apps write mocks like these.
import { type PauseScheduleResult, type ResumeScheduleResult, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain, type DrainResult } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, type Worker, type WorkerHealth } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test, vi } from "vitest";
import { createGate, openFixture } from "../../../support/fixture.js";
import { DAY, handlers, queue, schedules, timeout } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const admin = createAdmin({ queue });

test("a queue exposes prepareBehindProxy", () => {
  expect(queue.prepareBehindProxy).toBe(true);
});

test("a union of names is enqueued, and the values that their handlers return are dropped", async () => {
  for (const name of ["mail", "post"] as const) await queue.enqueueNow(db, name, 7);
  const result: DrainResult = await createDrain({
    queue,
    db,
    maxDuration: { minutes: 1 },
    handlers: { ...handlers, mail: () => Promise.resolve({ id: "sent" }), post: () => 7 },
  }).now();
  expect(result.done).toBe(2);
  expect(await fixture.rows("select from queue_jobs where result is not null")).toEqual([]);
});

test("migratePayload converts a stored payload", async () => {
  await queue.enqueueNow(db, "greet", { name: "" });
  await fixture.rows(`update queue_jobs set payload = '"Ada"'`);
  const names: string[] = [];
  await drainJobs({
    queue,
    db,
    timeout,
    handlers: { ...handlers, greet: ({ payload }) => names.push(payload.name) },
  });
  expect(names).toEqual(["Ada"]);
});

test("a delay can be a Temporal.Duration", async () => {
  // Not every supported version of Node has Temporal, whose fields are inherited.
  const fields = {
    years: 0,
    months: 0,
    weeks: 0,
    days: 1,
    hours: 2,
    minutes: 0,
    seconds: 0,
    milliseconds: 0,
    microseconds: 0,
    nanoseconds: 0,
    total: () => 26 * 3_600_000,
    [Symbol.toStringTag]: "Temporal.Duration",
  };
  const delay: typeof fields = Object.create(fields);
  await queue.enqueueNow(db, "mail", 7, { delay });
  const hours = "round(extract(epoch from available_at - created_at) / 3600)::int as hours";
  expect(await fixture.rows(`select ${hours} from queue_jobs`)).toEqual([{ hours: 26 }]);
});

test("a snooze throttles its limit key until the throttle is cleared", async () => {
  await queue.enqueueNow(db, "sync", 7);
  const sync = () => Promise.reject(new SnoozeJob({ delay: DAY, throttle: "limitKey" }));
  await drainJobs({ queue, db, timeout, handlers: { ...handlers, sync } });
  const target = { queue: "syncs", limitKey: "acme" };
  expect(await admin.listThrottles(db)).toMatchObject([target]);
  expect(await admin.clearThrottle(db, target)).toBe(true);
});

test("the admin lists saturated and blocked keys", async () => {
  for (const name of ["sync", "sync", "post", "post"] as const) await queue.enqueueNow(db, name, 7);
  const gate = createGate();
  await using worker = createWorker({
    queue,
    db,
    instrumentation: fixture.spy.listener,
    handlers: {
      ...handlers,
      sync: () => gate.opened,
      post: () => Promise.reject(new Error("Closed.")),
    },
  });
  await worker.start();
  await expect
    .poll(() => admin.listSaturatedKeys(db, { limit: 5 }))
    .toMatchObject([{ key: "acme" }]);
  await expect
    .poll(() => admin.listBlockedKeys(db, { limit: 5 }))
    .toMatchObject([{ orderingKey: "ledger" }]);
  gate.open();
});

test("a worker runs schedules from the code and from users", async () => {
  await db.transaction(async (tx) => {
    await queue.schedule(tx, "post", 7, { key: "ada", cron: "0/1 * * * * *" });
    const paused: PauseScheduleResult = await queue.pauseSchedule(tx, "post", { key: "ada" });
    const resumed: ResumeScheduleResult = await queue.resumeSchedule(tx, "post", { key: "ada" });
    expect([paused, resumed]).toEqual(["paused", "resumed"]);
  });
  const digest = { ...schedules.digest, cron: "0/1 * * * * *" };
  await using worker = createWorker({
    queue,
    db,
    handlers,
    schedules: { digest },
    userSchedules: true,
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  for (const name of ["mail", "post"])
    await fixture.spy.next("job.done", ({ jobName }) => jobName === name);
  const [stored] = await admin.listSchedules(db);
  expect([stored?.cron, stored?.timeZone]).toEqual([digest.cron, digest.timeZone]);
});

const STATUS_CODES: Record<WorkerHealth["status"], number> = {
  new: 503,
  starting: 503,
  running: 200,
  resting: 200,
  stopping: 503,
  stopped: 503,
};

function probe(worker: Pick<Worker, "health">): [number, string | null] {
  const { status, isReady, problem } = worker.health();
  return [isReady ? STATUS_CODES[status] : 503, problem];
}

test("a readiness probe takes a worker, a spy or a mock", async () => {
  await using worker = createWorker({ queue, db, handlers });
  await worker.start();
  await expect.poll(() => probe(worker)).toEqual([200, null]);

  const health: WorkerHealth = {
    isAlive: true,
    isReady: false,
    problem: "Offline.",
    status: "running",
    isConnected: false,
    lastClaimAt: null,
    runningHandlers: 0,
    stuckHandlers: 0,
  };
  const mock: Worker = {
    id: "mock",
    start: vi.fn(),
    stop: vi.fn(),
    health: () => health,
    [Symbol.asyncDispose]: vi.fn(),
  };
  const spy = { health: vi.fn<typeof worker.health>().mockReturnValue(health) };
  const inferred: ReturnType<typeof createWorker> = mock;
  for (const each of [inferred, spy]) expect(probe(each)).toEqual([503, "Offline."]);
});

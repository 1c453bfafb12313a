import { AsyncLocalStorage, createHook } from "node:async_hooks";
import { once } from "node:events";
import { drizzle } from "drizzle-orm/node-postgres";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { countStatements } from "../support/count-statements.js";
import { createEmptyDatabase } from "../support/database.js";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { countRoundTrips } from "../support/round-trips.js";
import { NEVER_MS, raceAgainstTimer } from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";
import { createTestDrain, EMPTY_RESULT, handlerLog, handlers, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  handlerLog.length = 0;
  await fixture.clear();
});
afterAll(() => fixture.close());

/** Tracks only the timers that `run` causes, since vitest and the fixture's pool have their own. */
function trackTimers() {
  const scope = new AsyncLocalStorage<true>();
  const timers = new Map<number, NodeJS.Timeout>();
  const hook = createHook({
    init(id, type, _, timer) {
      if (type === "Timeout" && scope.getStore()) timers.set(id, timer as NodeJS.Timeout);
    },
    destroy: (id) => void timers.delete(id),
  }).enable();
  onTestFinished(() => {
    hook.disable();
    scope.disable();
  });
  return {
    run: <T>(action: () => T): T => scope.run(true, action),
    countActive: () => [...timers.values()].filter((timer) => timer.hasRef()).length,
  };
}

describe("an idle drain", () => {
  test("sends no statements between calls, and keeps no connections or timers longer than the pool", async () => {
    const counter = await countStatements(fixture.url);
    const pool = new pg.Pool({ connectionString: counter.url, idleTimeoutMillis: 200 });
    const timers = trackTimers();
    const drain = timers.run(() => createTestDrain({ db: drizzle(pool), spy: fixture.spy }));
    await queue.enqueueNow(fixture.db, "note", {});
    expect((await timers.run(() => drain.now())).done).toBe(1);
    const before = counter.sent();
    // The pool closes its connection after `idleTimeoutMillis`.
    await waitUntil("all connections are closed", () => counter.connections() === 0);
    await new Promise((resolve) => setTimeout(resolve, 2_000));
    expect(counter.sent()).toBe(before);
    expect(timers.countActive()).toBe(0);
    await pool.end();
    await counter.close();
  });

  test("sends only its check if no jobs are due", async () => {
    const counter = await countRoundTrips(fixture.url);
    const pool = new pg.Pool({ connectionString: counter.url });
    await queue.enqueueNow(fixture.db, "note", {}, { delay: { hours: 1 } });
    const drain = createTestDrain({ db: drizzle(pool), spy: fixture.spy });
    await drain.now();
    counter.reset();
    const result = await drain.now();
    expect(result.nextDueAt?.getTime()).toBeGreaterThan(Date.now() + 3_500_000);
    // The other request is an empty one, which tests the connection that the first call has kept.
    await waitUntil("both are answered", () => counter.trips() >= 2);
    expect(counter.trips()).toBe(2);
    expect(counter.sent()).toContain("find_next_due");
    expect(counter.labels()).toContain("ping");
    expect(fixture.spy.all("worker.started")).toHaveLength(1);
    await pool.end();
    await counter.close();
  });
});

describe("concurrent drain calls", () => {
  test("concurrent calls share a worker, and each runs the jobs enqueued before it", async () => {
    const drain = createTestDrain(fixture, { maxDuration: { milliseconds: NEVER_MS } });
    await drain.now();
    const results = await Promise.all(
      Array.from({ length: 100 }, async (_, n) => {
        await queue.enqueueNow(fixture.db, "note", { n });
        return drain.now();
      }),
    );
    expect(handlerLog).toHaveLength(100);
    expect(Math.max(...results.map(({ done }) => done))).toBeGreaterThan(1);
    expect(await fixture.rows("select id from queue_jobs where status <> 'done'")).toEqual([]);
    // The initial call starts one worker, and the 100 concurrent calls rarely start more than a
    // few.
    expect(fixture.spy.all("worker.started").length).toBeLessThan(10);
  });

  test("a drain called while the previous drain is shutting down runs the newly enqueued job", async () => {
    const drain = createTestDrain(fixture);
    await queue.enqueueNow(fixture.db, "note", { n: 1 });
    let second: Promise<unknown> | undefined;
    const secondCallStarted = fixture.spy.next("worker.stopped").then(async () => {
      await queue.enqueueNow(fixture.db, "note", { n: 2 });
      second = drain.now();
    });
    await drain.now();
    await secondCallStarted;
    await second;
    expect(handlerLog).toEqual(["note 1", "note 2"]);
  });
});

describe("maxDuration", () => {
  test("at the deadline, a job that has finished a step returns to the queue without a delay and without using an attempt", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "endless", {});
    const drain = createTestDrain(fixture, {
      maxDuration: { seconds: 5 },
      handlers: {
        ...handlers,
        async endless({ step, signal }) {
          await step("first", () => null);
          if (!signal.aborted) await once(signal, "abort");
          signal.throwIfAborted();
        },
      },
    });
    const result = await raceAgainstTimer(5_000, drain.now());
    expect(result).toMatchObject({ ...EMPTY_RESULT, cutOff: 1, nextDueAt: expect.any(Date) });
    expect(result.nextDueAt?.getTime()).toBeLessThanOrEqual(Date.now());
    expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0, lockedBy: null });
  });

  test("returns by the deadline even if a handler ignores its abort signal", async () => {
    const gate = createGate();
    const { id } = await queue.enqueueNow(fixture.db, "note", {});
    const drain = createTestDrain(fixture, {
      maxDuration: { seconds: 5 },
      handlers: { ...handlers, note: () => gate.opened },
    });
    expect(await raceAgainstTimer(5_000, drain.now())).toMatchObject({ done: 0, cutOff: 1 });
    // The job stays leased, because its handler may still be running.
    expect(await fixture.job(id)).toMatchObject({ status: "running", attempts: 1 });
    gate.open();
  });

  test("a drain starts a job even if the job's timeout is longer than the drain's maxDuration", async () => {
    // Every job has a timeout, 15 minutes by default.
    await queue.enqueueNow(fixture.db, "note", {});
    expect((await createTestDrain(fixture, { maxDuration: { minutes: 1 } }).now()).done).toBe(1);
  });
});

test("gives no duplicate-worker warning when a drain and a worker handle the same jobs", async () => {
  await using worker = createWorker({
    queue,
    db: fixture.db,
    handlers,
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  await createTestDrain(fixture).now();
  await queue.enqueueNow(fixture.db, "note", {});
  await fixture.spy.next("job.done");
  expect(fixture.spy.all("worker.repeated")).toEqual([]);
});

describe("drain errors", () => {
  test("now() rejects with the database error", async () => {
    const database = await createEmptyDatabase();
    const drain = createTestDrain({ db: drizzle(database.pool), spy: fixture.spy });
    await expect(drain.now()).rejects.toMatchObject({ code: "TABLES_MISSING" });
    await database.drop();
  });

  test("createDrain() throws immediately on invalid options", () => {
    const options = { queue, db: fixture.db, handlers, maxDuration: { seconds: 10 } };
    const invalidCases: readonly [object, string][] = [
      [{ maxTime: 1 }, "createDrain(): unknown option"],
      [{ maxDuration: { milliseconds: 55 } }, "createDrain(): maxDuration must be a duration from"],
      [{ authorize: "secret" }, "createDrain(): authorize must be a function"],
      [{ queue: undefined }, "createDrain(): queue must be created by createQueue()"],
      [{ db: undefined }, "createDrain(): db must be a Drizzle database"],
      [{ concurrency: 0 }, "createDrain(): concurrency must be"],
      [{ only: ["nope"] }, "createDrain(): only: job"],
      [{ retention: { done: 1 } }, "createDrain(): retention.done must be"],
      [{ schedules: [] }, "createDrain(): schedules must be"],
      [{ handlers: {} }, 'job "note" needs a function'],
    ];
    for (const [overrides, message] of invalidCases)
      expect(() => createDrain({ ...options, ...overrides } as never)).toThrow(message);
  });

  test("a missing connection string throws when the drain is called, not when it is created at build time", async () => {
    const drain = createTestDrain({ db: drizzle(undefined as never) as never, spy: fixture.spy });
    await expect(drain.now()).rejects.toMatchObject({
      code: "UNSUPPORTED_DRIVER",
      message: expect.stringContaining("its connection string may be empty"),
    });
  });
});

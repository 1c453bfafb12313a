import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const HOUR_MS = 3_600_000;
const payload = z.string();
const jobs = defineJobs({
  ask: defineJob({ payload, queue: "llm", limitKey: (tenant) => tenant }),
  call: defineJob({ payload, queue: "calls" }),
  note: defineJob({ payload }),
});
type Name = keyof typeof jobs;

const createRateLimitedQueue = (count: number, perMs: number) =>
  createQueue({
    jobs,
    limits: { llm: { perKey: { starts: { count, perMs } } }, calls: { running: 5 } },
  });
const queue = createRateLimitedQueue(1_000, 1);
const admin = createAdmin({ queue });

type Handlers = Parameters<typeof createWorker<typeof jobs, Fixture["db"]>>[0]["handlers"];

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const noop = (): void => {};
const noopHandlers = { ask: noop, call: noop, note: noop };

async function enqueue(name: Name, payloads: readonly string[]): Promise<readonly number[]> {
  const items = payloads.map((item) => ({ name, payload: item }));
  return (await fixture.db.transaction((tx) => queue.enqueueMany(tx, items))).map(({ id }) => id);
}

/** Starts a worker whose poll interval is too long to affect the test. */
async function start(handlers: Partial<Handlers>, app = queue, concurrency = 4): Promise<void> {
  const worker = createWorker({
    queue: app,
    db: fixture.db,
    concurrency,
    pollInterval: { minutes: 1 },
    instrumentation: fixture.spy.listener,
    handlers: { ...noopHandlers, ...handlers } as Handlers,
  });
  stops.push(() => worker.stop());
  await worker.start();
}
const stops: (() => Promise<unknown>)[] = [];
afterEach(async () => {
  await Promise.all(stops.splice(0).map((stop) => stop()));
});

const count = async (condition: string): Promise<number> =>
  (await fixture.rows(`select from queue_jobs where ${condition}`)).length;
const waitForDone = (done: number) =>
  waitUntil(`${done} jobs are done`, async () => (await count("status = 'done'")) === done);
const explainReasons = async (id = 0) =>
  (await admin.explainJob(fixture.db, id))?.map((item) => item.reason);
const tenants = (number: number): string[] => Array.from({ length: number }, (_, n) => `t${n}`);

describe("per-key rate limits", () => {
  test("two workers run the jobs of 30 keys in order and within each key's rate limit", async () => {
    const PER_MS = 1_300;
    const calls = new Map<string, { readonly id: number; readonly atMs: number }[]>();
    const ask: Handlers["ask"] = ({ payload: tenant, job: { id } }) =>
      void calls.set(tenant, [...(calls.get(tenant) ?? []), { id, atMs: performance.now() }]);
    await enqueue("ask", [...tenants(30), ...tenants(30)]);
    for (const _ of [1, 2]) await start({ ask }, createRateLimitedQueue(1, PER_MS));
    await waitForDone(60);
    for (const [first, second] of calls.values()) {
      expect(Number(second?.atMs) - Number(first?.atMs)).toBeGreaterThanOrEqual(PER_MS);
      expect(second?.id).toBeGreaterThan(Number(first?.id));
    }
    expect(await count("attempts <> 1")).toBe(0);
  });

  test("explainJob reports a rate-limited job, and raising the rate starts it immediately", async () => {
    const ids = await enqueue("ask", [...tenants(30), ...tenants(30)]);
    await start({}, createRateLimitedQueue(1, HOUR_MS));
    await waitForDone(30);
    await enqueue("ask", ["new"]);
    await waitUntil(
      "the jobs are parked",
      async () => (await count("line_checked_at = 'infinity'")) > 20,
    );
    expect(await explainReasons(ids[37])).toEqual(["limited"]);
    const starts = { count: 2, perMs: HOUR_MS };
    await fixture.db.transaction((tx) =>
      admin.setLimit(tx, { queue: "llm", limitKey: "t7" }, { starts }),
    );
    await waitForDone(32);
    expect(await fixture.job(Number(ids[37]))).toMatchObject({ status: "done" });
  });

  test("a drain returns when all keys are rate-limited, and reports when the next job may start", async () => {
    await enqueue("ask", [...tenants(30), ...tenants(30)]);
    const options = {
      queue: createRateLimitedQueue(1, HOUR_MS),
      db: fixture.db,
      handlers: noopHandlers,
    };
    const drain = createDrain({ ...options, maxDuration: { seconds: 25 } });
    const { nextDueAt } = await drain.now();
    expect(Math.round((Number(nextDueAt) - Date.now()) / 60_000)).toBe(60);
    expect(await count("status = 'done'")).toBe(30);
    await admin.setLimit(
      fixture.db,
      { queue: "llm" },
      { perKey: { starts: { count: 2, perMs: HOUR_MS } } },
    );
    expect(await drain.now()).toMatchObject({ nextDueAt: null });
    expect(await count("status = 'done'")).toBe(60);
  });

  test("a job delayed by its key's rate in one drain runs before a newer job in the next drain", async () => {
    const [older] = await enqueue("ask", ["acme"]);
    await fixture.rows("update queue_jobs set line_checked_at = 'infinity'");
    await enqueue("ask", ["acme"]);
    const options = {
      queue: createRateLimitedQueue(1, HOUR_MS),
      db: fixture.db,
      handlers: noopHandlers,
    };
    await createDrain({ ...options, maxDuration: { seconds: 25 } }).now();
    expect(await count("status = 'done'")).toBe(1);
    expect(await fixture.job(Number(older))).toMatchObject({ status: "done" });
  });
});

describe("setLimit", () => {
  test("adds a per-key rate that the code does not define, for running workers and for drains", async () => {
    const plain = createQueue({ jobs, limits: { llm: { perKey: { running: 5 } } } });
    await start({}, plain);
    await enqueue("ask", ["a"]);
    await waitForDone(1);
    const starts = { count: 1, perMs: HOUR_MS };
    await fixture.db.transaction((tx) =>
      admin.setLimit(tx, { queue: "llm", limitKey: "a" }, { starts }),
    );
    await enqueue("ask", ["a", "a", "b"]);
    await waitForDone(3);
    await stops.pop()?.();
    await enqueue("ask", ["b"]);
    await createDrain({
      queue: plain,
      db: fixture.db,
      handlers: noopHandlers,
      maxDuration: { seconds: 25 },
    }).now();
    expect(await fixture.rows("select fair_key from queue_jobs where status <> 'done'")).toEqual([
      { fair_key: "a" },
    ]);
  });

  test("adds a rate limit to a queue that has only a running limit, and null removes it", async () => {
    const limit = { starts: { count: 1, perMs: HOUR_MS } };
    expect(await admin.setLimit(fixture.db, { queue: "calls" }, limit)).toBe(true);
    expect(await admin.setLimit(fixture.db, { queue: "calls" }, limit)).toBe(false);
    expect(await admin.listOverrides(fixture.db)).toEqual([
      { queue: "calls", limitKey: null, limit },
    ]);
    const [, second] = await enqueue("call", ["a", "b"]);
    await start({});
    await waitForDone(1);
    expect(await explainReasons(second)).toContain("limited");
    await admin.pauseQueue(fixture.db, "calls");
    await admin.resumeQueue(fixture.db, "calls");
    expect(await admin.setLimit(fixture.db, { queue: "calls" }, null)).toBe(true);
    await waitForDone(2);
  });

  test.each([
    [{ queue: "default" }, { running: 1 }, /has no limit to override/],
    [{ queue: "calls", limitKey: "a" }, { running: 1 }, /has no perKey to override/],
    [{ queue: "calls" }, { perKey: { running: 1 } }, /has no perKey to override/],
    [{ queue: "llm", limitKey: undefined }, { running: 1 }, /limitKey must be/],
    [{ queue: "llm", limitKey: "a" }, { perKey: { running: 1 } }, /perKey/],
    [{ queue: "llm" }, {}, /is empty/],
    [{ queue: "llm" }, undefined, /limit must be/],
    [{ queue: "llm" }, { running: 0 }, /running must be/],
  ])("rejects the target %j with the limit %j", async (target, limit, message) => {
    await expect(admin.setLimit(fixture.db, target as never, limit as never)).rejects.toMatchObject(
      {
        code: "INVALID_OPTION",
        message: expect.stringMatching(message),
      },
    );
  });

  test("rejects a concurrency override for a queue that has only a rate limit", async () => {
    const rated = createQueue({
      jobs,
      limits: { llm: { perKey: { running: 1 } }, calls: { starts: { count: 9, perMs: 1 } } },
    });
    await enqueue("call", ["a"]);
    await start({}, rated);
    await waitForDone(1);
    const withoutLimits = { jobs, tables: rated.tables };
    for (const app of [rated, withoutLimits]) {
      const { setLimit } = createAdmin({ queue: app });
      await expect(setLimit(fixture.db, { queue: "calls" }, { running: 1 })).rejects.toThrow(
        /has no running to override/,
      );
      await setLimit(fixture.db, { queue: "calls" }, { starts: { count: 1, perMs: 1 } });
      await setLimit(fixture.db, { queue: "llm" }, { running: 1 });
    }
    expect(await admin.listOverrides(fixture.db)).toHaveLength(2);
  });

  test("a worker emits an error if setLimit overrode a queue limit that the code no longer defines", async () => {
    await admin.setLimit(fixture.db, { queue: "calls" }, { running: 1 });
    await start({}, createQueue({ jobs, limits: { llm: { perKey: { running: 1 } } } }));
    const { error } = await fixture.spy.next("statement.errored");
    expect(error.message).toContain("gives that queue no limit");
  });

  test("a worker reports an error and ignores a concurrency override for a queue with only a rate limit", async () => {
    const starts = { count: 3, perMs: HOUR_MS };
    await admin.setLimit(fixture.db, { queue: "calls" }, { running: 1, starts });
    const limits = { llm: { perKey: { running: 1 } }, calls: { starts: { count: 9, perMs: 1 } } };
    const gate = createGate();
    await enqueue("call", tenants(4));
    await start({ call: () => gate.opened }, createQueue({ jobs, limits }));
    await waitUntil(
      "three jobs are running",
      async () => (await count("status = 'running'")) === 3,
    );
    gate.open();
    const { error } = await fixture.spy.next("statement.errored");
    expect(error.message).toContain("gives that queue no running");
  });

  test("the drainJobs test helper ignores limits set with setLimit", async () => {
    const starts = { count: 1, perMs: HOUR_MS };
    await admin.setLimit(fixture.db, { queue: "llm" }, { starts });
    await admin.setLimit(fixture.db, { queue: "llm", limitKey: "a" }, { starts });
    await enqueue("ask", ["a", "a"]);
    expect((await drainJobs({ queue, db: fixture.db, handlers: noopHandlers })).done).toHaveLength(
      2,
    );
  });
});

describe("throttles set by SnoozeJob", () => {
  const throwThrottle = (throttle: "limitKey" | "queue", delayMs = HOUR_MS): never => {
    throw new SnoozeJob({ delay: { milliseconds: delayMs }, throttle });
  };

  test("throttling an unlimited queue also delays its prefetched jobs until the throttle ends", async () => {
    const DELAY_MS = 300;
    const calledMs: number[] = [];
    const note = (): void => {
      if (calledMs.push(performance.now()) === 200) throwThrottle("queue", DELAY_MS);
    };
    await enqueue("note", tenants(400));
    await start({ note }, queue, 1);
    await waitForDone(400);
    expect(Number(calledMs[200]) - Number(calledMs[199])).toBeGreaterThanOrEqual(DELAY_MS - 1);
    expect(await count("attempts <> 1")).toBe(0);
    await fixture.spy.next("job.released");
  });

  test("resuming a queue does not end its throttle, and ending the throttle does not resume a paused queue", async () => {
    const [, second] = await enqueue("note", ["first", "second"]);
    await start(
      { note: ({ payload: item }) => (item === "first" ? throwThrottle("queue") : undefined) },
      queue,
      1,
    );
    await fixture.spy.next("job.snoozed");
    await admin.pauseQueue(fixture.db, "default");
    await admin.resumeQueue(fixture.db, "default");
    expect(await explainReasons(second)).toContain("held");
    await admin.pauseQueue(fixture.db, "default");
    expect(await admin.clearThrottle(fixture.db, { queue: "default" })).toBe(true);
    expect(await admin.clearThrottle(fixture.db, { queue: "default" })).toBe(false);
    expect(await explainReasons(second)).toContain("paused");
    await admin.resumeQueue(fixture.db, "default");
    await waitForDone(1);
  });

  test.each<[string, (mayThrow: () => void) => Handlers["ask"]]>([
    ["a handler", (mayThrow) => mayThrow],
    [
      "a step",
      (mayThrow) =>
        async ({ step }) => {
          await step("ask", mayThrow, { maxAttempts: 3 });
        },
    ],
    ["a batch", (mayThrow) => ({ batch: { max: 1 }, run: mayThrow })],
  ])(
    "%s can throttle its limit key, and drainJobs can fast-forward the throttle",
    async (_, createHandler) => {
      let calls = 0;
      const ask = createHandler(() => void (++calls === 1 && throwThrottle("limitKey")));
      const options = { queue, db: fixture.db, handlers: { ...noopHandlers, ask } as Handlers };
      const [, second] = await enqueue("ask", ["a", "a", "b"]);
      expect(await drainJobs(options)).toMatchObject({
        snoozed: [{ holds: "limitKey" }],
        done: [{ name: "ask" }],
      });
      expect(await explainReasons(second)).toContain("held");
      expect((await drainJobs({ ...options, runsScheduled: true })).done).toHaveLength(2);
    },
  );

  test("throttling the limit key is an error in a job without a limitKey", async () => {
    const handlers = {
      ...noopHandlers,
      note: () => throwThrottle("limitKey"),
      ask: () => throwThrottle("limitKey"),
    };
    expect(await runHandler({ queue, handlers, name: "ask", payload: "a" })).toMatchObject({
      kind: "snooze",
      holds: "limitKey",
    });
    expect(await runHandler({ queue, handlers, name: "note", payload: "a" })).toMatchObject({
      kind: "retry",
      error: { code: "INVALID_OPTION", message: expect.stringContaining("has no limitKey") },
    });
    expect(() => throwThrottle("key" as never)).toThrow('throttle must be "limitKey" or "queue"');
  });
});

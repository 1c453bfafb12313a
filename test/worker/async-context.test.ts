import { AsyncLocalStorage } from "node:async_hooks";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, type QueueEvent } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const tenant = new AsyncLocalStorage<string>();
const payload = z.number();
const queue = createQueue({
  jobs: defineJobs({
    plain: defineJob({ payload }),
    other: defineJob({ payload }),
  }),
});

let fixture: Fixture;
/** The AsyncLocalStorage values observed by handlers and callbacks. */
let contexts: (string | undefined)[] = [];
const recordContext = (): undefined => void contexts.push(tenant.getStore());
/** One "context: event type" entry per emitted event. */
let eventLog: string[] = [];
const listener = {
  event: ({ type }: QueueEvent): void => void eventLog.push(`${tenant.getStore()}: ${type}`),
};
const eventsInOtherContexts = (): string[] =>
  eventLog.filter((line) => !line.startsWith("creator"));

beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  vi.unstubAllGlobals();
  [contexts, eventLog] = [[], []];
  await fixture.clear();
});
afterAll(() => fixture.close());

const JOBS_PER_NAME = 20;
const enqueueAlternating = () =>
  fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: 2 * JOBS_PER_NAME }, (_, index) => ({
        name: index % 2 === 0 ? ("other" as const) : ("plain" as const),
        payload: index,
      })),
    ),
  );
const waitForPlainJobs = () =>
  waitUntil("all plain jobs have run", () => contexts.length === JOBS_PER_NAME);
const asCreator = <T>(create: () => T): T => tenant.run("creator", create);
const baseOptions = () => ({
  queue,
  db: fixture.db,
  instrumentation: [listener, fixture.spy.listener],
});

test("a suspended handler does not leak its async context to other handlers or listeners", async () => {
  await enqueueAlternating();
  await using worker = asCreator(() =>
    createWorker({
      ...baseOptions(),
      concurrency: 2,
      handlers: {
        plain: recordContext,
        other: ({ step, progress }) =>
          tenant.run("job", async () => {
            progress({ done: 1 });
            await step("first", () => 1);
            await step.sleep("rest", { hours: 1 });
          }),
      },
    }),
  );
  await worker.start();
  await waitForPlainJobs();
  await worker.stop();
  expect(new Set(contexts)).toEqual(new Set(["creator"]));
  // Step events are emitted in their own handler's context.
  expect(new Set(eventsInOtherContexts())).toEqual(new Set(["job: step.done"]));
});

test.each(["handler", "batch handler"])(
  "enterWith in a %s does not leak to other jobs",
  async (kind) => {
    await enqueueAlternating();
    const enter = (): undefined => {
      tenant.enterWith("job");
    };
    await using worker = asCreator(() =>
      createWorker({
        ...baseOptions(),
        concurrency: 3,
        handlers: {
          plain: recordContext,
          other: kind === "handler" ? enter : { batch: { max: 2 }, run: enter },
        },
      }),
    );
    await worker.start();
    await waitForPlainJobs();
    await worker.stop();
    expect(new Set(contexts)).toEqual(new Set(["creator"]));
    expect(eventsInOtherContexts().filter((line) => !line.endsWith("job.started"))).toEqual([]);
  },
);

test("a worker keeps its creator's async context when started, woken and stopped from other contexts", async () => {
  const worker = asCreator(() =>
    createWorker({
      ...baseOptions(),
      letDatabaseSleep: { seconds: 2 },
      handlers: {
        plain: recordContext,
        other: ({ signal }) =>
          new Promise<undefined>((resolve) => {
            recordContext();
            signal.addEventListener("abort", () => resolve(recordContext()));
          }),
      },
    }),
  );
  await tenant.run("starter", () => worker.start());
  await fixture.spy.next("worker.resting");
  await tenant.run("waker", () => queue.enqueueNow(fixture.db, "other", 1));
  await waitUntil("the handler is running", () => contexts.length === 1);
  await tenant.run("stopper", () => worker.stop({ gracePeriod: { seconds: 0 } }));
  expect(contexts).toEqual(["creator", "creator"]);
  expect(eventLog).toContain("creator: worker.awake");
  expect(eventsInOtherContexts()).toEqual([]);
});

test("a commit callback runs in its handler's async context, even after waiting for a pool connection", async () => {
  await enqueueAlternating();
  const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
  const worker = createWorker({
    queue,
    db: drizzle(pool),
    concurrency: 10,
    only: ["plain"],
    handlers: {
      plain: ({ payload: nth, commit }) =>
        tenant.run(String(nth), () =>
          commit(() => void contexts.push(tenant.getStore() === String(nth) ? "own" : "foreign")),
        ),
    },
  });
  await worker.start();
  await waitForPlainJobs();
  await worker.stop();
  await pool.end();
  expect(new Set(contexts)).toEqual(new Set(["own"]));
});

const createTestDrain = (other: () => Promise<void>) =>
  asCreator(() =>
    createDrain({
      ...baseOptions(),
      maxDuration: { seconds: 30 },
      handlers: { plain: recordContext, other },
    }),
  );

test("overlapping drain calls run all jobs in the async context that created the drain", async () => {
  const gate = createGate();
  const drain = createTestDrain(() => (recordContext(), gate.opened));
  await queue.enqueueNow(fixture.db, "other", 1);
  const first = tenant.run("first", drain.now);
  await waitUntil("the handler is running", () => contexts.length === 1);
  await queue.enqueueNow(fixture.db, "plain", 2);
  const second = tenant.run("second", drain.now);
  gate.open();
  await Promise.all([first, second]);
  expect(contexts).toEqual(["creator", "creator"]);
  expect(eventsInOtherContexts()).toEqual([]);
});

test("on Cloudflare Workers, a drain call does not wait for a concurrent call", async () => {
  vi.stubGlobal("navigator", { userAgent: "Cloudflare-Workers" });
  const gate = createGate();
  const drain = createTestDrain(() => (recordContext(), gate.opened));
  await queue.enqueueNow(fixture.db, "other", 1);
  const first = drain.now();
  await waitUntil("the handler is running", () => contexts.length === 1);
  expect(await drain.now()).toMatchObject({ done: 0, cutOff: 0 });
  gate.open();
  expect(await first).toMatchObject({ done: 1 });
});

test("a scheduler calls payload functions and listeners in its creator's context", async () => {
  const schedule = {
    job: "plain",
    cron: "* * * * * *",
    payload: (): number => {
      recordContext();
      tenant.enterWith("payload");
      return 1;
    },
  } as const;
  const scheduler = asCreator(() =>
    createScheduler({ ...baseOptions(), schedules: { a: schedule, b: schedule } }),
  );
  contexts = [];
  await tenant.run("starter", () => scheduler.start());
  await waitUntil("both schedules have fired", () => contexts.length >= 2);
  await tenant.run("stopper", () => scheduler.stop());
  expect(new Set(contexts)).toEqual(new Set(["creator"]));
  expect(eventsInOtherContexts()).toEqual([]);
});

test("drainJobs and runHandler start handlers in the test's async context without changing it", async () => {
  const handlers = {
    plain: recordContext,
    other: (): undefined => {
      tenant.enterWith("job");
    },
  };
  await enqueueAlternating();
  await tenant.run("test", async () => {
    await drainJobs({ queue, db: fixture.db, handlers });
    await runHandler({ queue, handlers, name: "other", payload: 1 });
    await runHandler({ queue, handlers, name: "plain", payload: 1 });
    recordContext();
  });
  expect(contexts).toEqual(Array.from({ length: JOBS_PER_NAME + 2 }, () => "test"));
});

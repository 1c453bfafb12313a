import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, logEvents, type WorkerOptions } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, createEmptyDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { createTcpProxy } from "../support/tcp-proxy.js";

const queue = createQueue({
  jobs: defineJobs({ report: defineJob({ payload: z.object({}) }) }),
});
const handlers = { report: () => {} };
const db = drizzle(new pg.Pool());

type Options = WorkerOptions<typeof queue.jobs, typeof db, "report">;
const create = (options: unknown) => () => createWorker(options as Options);

/** Creates a worker on `pool`, with a spy that records its events. */
function createSpiedWorker(pool: pg.Pool) {
  const spy = createEventSpy();
  const worker = createWorker({
    queue,
    db: drizzle(pool),
    handlers,
    instrumentation: spy.listener,
  });
  return { worker, spy };
}

describe("createWorker option validation", () => {
  test.each<[string, unknown, string]>([
    ["no options", undefined, "createWorker() must be an object, got undefined."],
    ["no queue", { db, handlers }, "createWorker(): queue must be created by createQueue()"],
    ["no db", { queue, handlers }, "createWorker(): db must be a Drizzle database"],
    ["a URL for db", { queue, handlers, db: "postgres://" }, "got string"],
    ["a bare pool for db", { queue, handlers, db: new pg.Pool() }, "such as drizzle(pool)"],
    ["no handlers", { queue, db }, "createWorker(): handlers must be an object"],
    [
      "an empty registry",
      { queue: createQueue({ jobs: {} }), db, handlers: {} },
      "createWorker(): queue.jobs must be a registry of at least one job",
    ],
    [
      "a handler for an unknown job",
      { queue, db, handlers: { ...handlers, other: () => {} } },
      'handlers: "other" is not a defined job',
    ],
    ["null for the queues", { queue, db, handlers, queues: null }, "queues must be a list"],
    [
      "null for the instrumentation",
      { queue, db, handlers, instrumentation: null },
      "createWorker(): instrumentation.event must be a function",
    ],
    [
      "an option of a job",
      { queue, db, handlers, lease: { seconds: 1 } },
      'unknown option "lease". It is an option of defineJob().',
    ],
    [
      "a concurrency for an unknown queue",
      { queue, db, handlers, queueConcurrency: { report: 1 } },
      'queueConcurrency lists queue "report", which no job uses',
    ],
    [
      "a queue concurrency of 0",
      { queue, db, handlers, queueConcurrency: { default: 0 } },
      "queueConcurrency.default must be",
    ],
    [
      "a number for queueConcurrency",
      { queue, db, handlers, queueConcurrency: 5 },
      "must be a plain object",
    ],
    [
      "a Map for queueConcurrency",
      { queue, db, handlers, queueConcurrency: new Map() },
      "must be a plain object",
    ],
    ["a misspelt option", { queue, db, handlers, concurency: 3 }, 'unknown option "concurency"'],
  ])("throws INVALID_OPTION if given %s", (_, options, message) => {
    expect(create(options)).toThrow(
      expect.objectContaining({
        code: "INVALID_OPTION",
        message: expect.stringContaining(message) as string,
      }),
    );
  });

  test.each<[string, object, string]>([
    ["a single client", drizzle(new pg.Client()), "a single Client: give drizzle() a Pool"],
    [
      "nothing",
      Object.assign(Object.create(db) as object, { $client: undefined }),
      "uses no client",
    ],
  ])("throws UNSUPPORTED_DRIVER for a database backed by %s", (_, input, message) => {
    expect(create({ queue, db: input, handlers })).toThrow(
      expect.objectContaining({
        code: "UNSUPPORTED_DRIVER",
        message: expect.stringContaining(message) as string,
      }),
    );
  });
});

describe("batch handler validation", () => {
  const run = () => undefined;
  const singleAttemptQueue = createQueue({
    jobs: defineJobs({ report: defineJob({ payload: z.object({}), maxAttempts: 1 }) }),
  });
  test.each<[string, unknown, string]>([
    ["an empty object", {}, "batch.max must be a number from 1 to 1000, got undefined"],
    ["no size", { batch: {}, run }, "batch.max must be a number from 1 to 1000, got undefined"],
    ["null for its size", { batch: null, run }, "batch must be an object, got null"],
    ["a size of 0", { batch: { max: 0 }, run }, "from 1 to 1000, got 0"],
    ["fractional max", { batch: { max: 1.5 }, run }, "must be an integer, got 1.5"],
    ["unknown option", { batch: { max: 2, waitMs: 5 }, run }, 'unknown option "waitMs"'],
    ["no function", { batch: { max: 2 } }, "run must be a function, got undefined"],
    ["a list", [run], 'unknown option "0"'],
  ])("rejects an invalid batch handler: %s", (_, report, message) => {
    expect(create({ queue, db, handlers: { report } })).toThrow(
      expect.objectContaining({
        code: "INVALID_OPTION",
        message: expect.stringMatching(/^handlers: job "report"/) as string,
      }),
    );
    expect(create({ queue, db, handlers: { report } })).toThrow(message);
  });

  test("rejects a batch handler for a job with maxAttempts: 1", () => {
    const report = { batch: { max: 2 }, run };
    expect(create({ queue: singleAttemptQueue, db, handlers: { report } })).toThrow(
      "maxAttempts: 1",
    );
  });
});

describe("handlers shared between workers", () => {
  const shared = createQueue({
    jobs: defineJobs({
      a: defineJob({ payload: z.object({}) }),
      b: defineJob({ payload: z.object({}) }),
    }),
  });

  test("accepts extra handlers for jobs that the `only` option does not list", () => {
    const allHandlers = { a: () => {}, b: () => {} };
    expect(createWorker({ queue: shared, db, only: ["a"], handlers: allHandlers }).id).toBeTypeOf(
      "string",
    );
  });

  test("rejects a handler that matches no job definition, even if `only` does not list it", () => {
    const allHandlers = { a: () => {}, b: () => {}, toString: () => {} };
    expect(() => createWorker({ queue: shared, db, only: ["a"], handlers: allHandlers })).toThrow(
      expect.objectContaining({
        code: "INVALID_OPTION",
        message: expect.stringContaining('"toString" is not a defined job') as string,
      }),
    );
  });
});

describe("stop", () => {
  const worker = createWorker({ queue, db, handlers });
  const stop = worker.stop as (...input: unknown[]) => Promise<unknown>;

  test.each([["SIGTERM", 15], [0], [undefined]])(
    "ignores the argument %j, so stop can be used as an event listener",
    async (...input) => {
      expect(await stop(...input)).toEqual({ released: 0, abandoned: [] });
    },
  );

  test.each([
    [null],
    [{ gracePeriod: { milliseconds: -1 } }],
    [{ gracePeriod: { milliseconds: "5" } }],
    [{ grace: 5 }],
  ])("rejects asynchronously for the invalid options %j", async (input) => {
    await expect(stop(input)).rejects.toMatchObject({ code: "INVALID_OPTION" });
  });
});

test.each([
  ["nothing", undefined, "debug of the logger"],
  ["a logger without a level", { ...console, warn: undefined }, "warn of the logger"],
])("logEvents throws if given %s", (_, logger, message) => {
  expect(() => logEvents(logger as never)).toThrow(
    expect.objectContaining({
      code: "INVALID_OPTION",
      message: expect.stringContaining(message) as string,
    }),
  );
});

describe("missing tables", () => {
  let empty: TestDatabase;
  beforeAll(async () => {
    empty = await createEmptyDatabase();
  });
  afterAll(() => empty.drop());

  test("start() rejects with TABLES_MISSING and explains how to migrate", async () => {
    const worker = createWorker({ queue, db: drizzle(empty.pool), handlers });
    await expect(worker.start()).rejects.toMatchObject({
      code: "TABLES_MISSING",
      message: expect.stringContaining("run drizzle-kit generate and migrate") as string,
    });
  });

  test("reports TABLES_MISSING later if the database was unreachable at startup", async () => {
    const proxy = await createTcpProxy(empty.url);
    proxy.refuse();
    const pool = new pg.Pool({ connectionString: proxy.url });
    const { worker, spy } = createSpiedWorker(pool);
    await worker.start();
    proxy.resume();
    const event = await spy.next(
      "statement.errored",
      ({ error }) => error.code === "TABLES_MISSING",
    );
    expect(event.error.message).toContain("run drizzle-kit generate and migrate");
    await worker.stop();
    await pool.end();
    await proxy.close();
  });
});

test("a worker started during a database outage checks its tables once it connects", async () => {
  const database = await createDatabase();
  // An idle worker never queries this column, so only the table check can notice that it is
  // missing.
  await database.pool.query("alter table queue_steps drop column after_position");
  const proxy = await createTcpProxy(database.url);
  proxy.refuse();
  const pool = new pg.Pool({ connectionString: proxy.url });
  const { worker, spy } = createSpiedWorker(pool);
  await worker.start();
  proxy.resume();
  const event = await spy.next(
    "statement.errored",
    ({ statement, error }) => statement === "check tables" && error.code === "TABLES_MISSING",
  );
  expect(event.error.message).toContain('"queue_steps" (after_position)');
  await worker.stop();
  await pool.end();
  await proxy.close();
  await database.drop();
});

test("a worker that has never reached its database stops immediately", async () => {
  // Nothing listens on port 1.
  const pool = new pg.Pool({ connectionString: "postgres://postgres@127.0.0.1:1/app" });
  const { worker, spy } = createSpiedWorker(pool);
  await worker.start();
  await spy.next("statement.errored", ({ statement }) => statement === "claim");
  // The grace period exceeds the test timeout, so waiting for it would fail the test.
  expect(await worker.stop({ gracePeriod: { minutes: 10 } })).toEqual({
    released: 0,
    abandoned: [],
  });
  const errored = spy.all("statement.errored").map(({ statement }) => statement);
  expect(errored).not.toContain("release strays");
  await pool.end();
});

test("start() on a running worker rejects and leaves it running", async () => {
  const database = await createDatabase();
  const { worker, spy } = createSpiedWorker(database.pool);
  await worker.start();
  await expect(worker.start()).rejects.toMatchObject({ code: "WORKER_STATE" });
  await queue.enqueueNow(drizzle(database.pool), "report", {});
  await spy.next("job.done");
  await worker.stop();
  await database.drop();
});

test("worker.started lists the worker's queues and job names", async () => {
  const database = await createDatabase();
  const spy = createEventSpy();
  const worker = createWorker({
    queue,
    db: drizzle(database.pool),
    handlers,
    queues: ["reports"],
    instrumentation: spy.listener,
  });
  await worker.start();
  expect(await spy.next("worker.started")).toMatchObject({
    queues: ["reports"],
    names: ["report"],
  });
  await worker.stop();
  await database.drop();
});

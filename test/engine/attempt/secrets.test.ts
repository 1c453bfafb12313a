import { inspect } from "node:util";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  defineJobs,
  type Instrumentation,
  isQueueError,
} from "drizzle-queue";
import { createWorker, logEvents } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";

const MARKER = "s3cret-marker-4711";

const queue = createQueue({
  jobs: defineJobs({
    insert: defineJob({
      payload: z.object({ value: z.string() }),
      idempotencyKey: ({ value }) => value.length.toString(),
      maxAttempts: 2,
      backoff: { seconds: 0 },
    }),
    result: defineJob({
      payload: z.object({ value: z.string() }),
      result: z.object({ pages: z.number(), kind: z.enum(["a", "b"]) }),
      maxAttempts: 1,
    }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (value text unique, big text check (length(big) < 3))");
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

/** Records a worker's events and its log output in both console and pino format. */
function createRecorder(): { readonly listener: Instrumentation; text(): string } {
  const entries: unknown[] = [];
  const write = (...args: unknown[]) => void entries.push(args);
  const console = logEvents({ debug: write, info: write, warn: write, error: write });
  const pino = logEvents({
    bindings: () => ({}),
    debug: write,
    info: write,
    warn: write,
    error: write,
  });
  return {
    listener: {
      event(event) {
        entries.push(event);
        console.event(event);
        pino.event(event);
        fixture.spy.listener.event(event);
      },
    },
    text: () => JSON.stringify(entries),
  };
}

const readStoredErrors = async () => {
  const rows = await fixture.rows("select last_error, error_history from queue_jobs");
  return JSON.stringify(rows);
};

test("keeps the parameters of a handler's failed query out of events and job rows", async () => {
  const recorded = createRecorder();
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: recorded.listener,
    handlers: {
      insert: async ({ payload, job, commit }) => {
        const statement = sql`insert into effects values (${payload.value}, ${payload.value})`;
        if (job.attempt === 1) await fixture.db.execute(statement);
        await commit(async (tx) => {
          await tx.execute(statement);
        });
      },
      result: () => ({ pages: 1, kind: "a" }),
    },
  });
  await worker.start();
  await queue.enqueueNow(fixture.db, "insert", { value: MARKER });
  await fixture.spy.next("attempt.errored");
  await fixture.spy.next("job.failed");
  expect(await readStoredErrors()).toContain("effects_big_check");
  expect(await readStoredErrors()).not.toContain(MARKER);
  expect(recorded.text()).toContain("effects_big_check");
  expect(recorded.text()).not.toContain(MARKER);
});

test("redacts the value in an invalid input syntax error from events and job rows", async () => {
  const recorded = createRecorder();
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: recorded.listener,
    handlers: {
      insert: async ({ payload, job }) => {
        if (job.attempt === 1) await fixture.db.execute(sql`select ${payload.value}::int`);
        await fixture.pool.query("select $1::uuid", [payload.value]);
      },
      result: () => ({ pages: 1, kind: "a" }),
    },
  });
  await worker.start();
  await queue.enqueueNow(fixture.db, "insert", { value: MARKER });
  await fixture.spy.next("job.failed");
  expect(await readStoredErrors()).toContain("invalid input syntax for type integer");
  expect(await readStoredErrors()).toContain("invalid input syntax for type uuid");
  expect(`${await readStoredErrors()}${recorded.text()}`).not.toContain(MARKER);
});

test.for<[string, (error: Error) => string]>([
  ["message", (error) => error.message],
  ["message on one line", (error) => error.message.replaceAll("\n", " ")],
  ["message in JSON", (error) => JSON.stringify({ reason: error.message })],
  ["stack", (error) => String(error.stack)],
  ["JSON", (error) => JSON.stringify(error)],
  ["inspected form", (error) => inspect(error)],
  ["cause", (error) => String(error.cause)],
])("redacts bound parameters from strings that quote a query error's %s", async ([, quote]) => {
  const recorded = createRecorder();
  // A parameter may itself look like a stack trace.
  const value = `${MARKER}\n    at ${MARKER}`;
  const text = await fixture.db
    .execute(sql`select ${value}::uuid`)
    .then(String, (error: Error) => `Saving failed: ${quote(error)}`);
  expect(text).toContain(MARKER);
  const error = Object.assign(new Error(text, { cause: text }), { reason: text });
  await using worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: recorded.listener,
    only: ["insert"],
    handlers: {
      async insert({ job, log, step, progress }) {
        log.error(text, { reason: text, error });
        progress({ done: 1, note: text });
        for (const thrown of [text, error])
          await step(typeof thrown, () => Promise.reject(thrown), { maxAttempts: 1 }).catch(String);
        await step("fallback", () => undefined);
        await Promise.reject(job.attempt === 1 ? text : error);
      },
    },
  });
  const { id } = await queue.enqueueNow(fixture.db, "insert", { value: "" });
  await worker.start();
  await fixture.spy.next("job.failed");
  await worker.stop();
  for (const table of ["queue_jobs", "queue_steps", "queue_output"]) {
    const dump = JSON.stringify(await fixture.rows(`table ${table}`));
    expect(dump).toContain("Saving failed: ");
    expect(dump).not.toContain(MARKER);
  }
  expect(recorded.text()).not.toContain(MARKER);
  expect((await fixture.job(id))?.errors.at(-1)?.stack).toContain("secrets.test.ts");
});

test("the error for an invalid job result does not reveal the result's values", async () => {
  const recorded = createRecorder();
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: recorded.listener,
    handlers: {
      insert: () => {},
      result: ({ payload }) => ({ pages: payload.value, kind: payload.value }) as never,
    },
  });
  await worker.start();
  await queue.enqueueNow(fixture.db, "result", { value: MARKER });
  await fixture.spy.next("job.failed");
  expect(await readStoredErrors()).toContain("RESULT_INVALID");
  expect(`${await readStoredErrors()}${recorded.text()}`).not.toContain(MARKER);
});

test("rejects an invalid payload without including its values in the error", async () => {
  const invalid = await queue
    .enqueueNow(fixture.db, "insert", { value: { text: MARKER } as never })
    .catch((error: unknown) => error);
  expect(isQueueError(invalid, "INVALID_PAYLOAD")).toBe(true);
  expect(inspect(invalid, { depth: 9 })).not.toContain(MARKER);
});

test("reports a lost connection without the database password", async () => {
  const recorded = createRecorder();
  const proxy = await createTcpProxy(fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  const worker = createWorker({
    queue,
    db: drizzle(pool),
    pollInterval: { milliseconds: 50 },
    instrumentation: recorded.listener,
    handlers: { insert: () => {}, result: () => ({ pages: 1, kind: "a" }) },
  });
  await worker.start();
  proxy.refuse();
  proxy.cut();
  await fixture.spy.next("connection.lost");
  await fixture.spy.next("statement.errored");
  proxy.resume();
  await queue.enqueueNow(fixture.db, "insert", { value: MARKER });
  await fixture.spy.next("job.done");
  await worker.stop();
  await pool.end();
  await proxy.close();
  const { password } = new URL(fixture.url);
  expect(password.length).toBeGreaterThan(8);
  expect(recorded.text()).not.toContain(password);
});

test("an HTTP client's error is stored and reported without its URL's password and query", async () => {
  const message = `GET https://ann:${MARKER}@example.com/orders?key=${MARKER} failed`;
  const cause = Object.assign(new Error(message), { request: {} });
  const { db, spy } = fixture;
  const { id } = await queue.enqueueNow(db, "result", { value: "" });
  const handlers = { result: () => Promise.reject(new Error(`Not sent: ${message}`, { cause })) };
  await createWorker({
    queue,
    db,
    handlers,
    only: ["result"],
    instrumentation: spy.listener,
  }).start();
  const text = JSON.stringify([await spy.next("job.failed"), await fixture.job(id)]);
  expect(text).toContain("GET https://example.com/orders failed");
  expect(text).not.toContain(MARKER);
});

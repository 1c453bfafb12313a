/**
 * No job's data ends the worker's process or leaves a job running. `STORED` lists where the worker
 * reads data that SQL may have written, and `GIVEN` where it takes a value from a handler.
 */
import { cancelledJob, createQueue, defineJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { openTelemetry } from "drizzle-queue/otel";
import { createWorker, logEvents } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import { openFixture } from "../support/fixture.js";
import { watchProcessErrors } from "../support/process-errors.js";

// oxlint-disable-next-line typescript/no-explicit-any -- Each row has its own job and handler.
type Untyped = any;

const LEVELS = 10_000;
const DEEP_JSON = `${'{"cause":'.repeat(LEVELS)}1${"}".repeat(LEVELS)}`;

const VALUES: Record<string, () => object> = {
  "a deep value": () => JSON.parse(DEEP_JSON),
  "a cycle": () => {
    const value: Record<string, unknown> = {};
    return Object.assign(value, { cause: value, errors: [value] });
  },
  "a BigInt": () => ({ cause: 1n, code: 1n, message: 1n }),
};

interface Row {
  readonly options?: object;
  readonly handler?: (argument: Untyped, value: Untyped) => unknown;
  readonly isBatch?: true;
  /** The job's status and error. */
  readonly end: RegExp;
}

interface StoredRow extends Row {
  /** Statements that change the job `:id` before it runs. `:deep` is the deep value. */
  readonly sql?: string;
  readonly hasFollowUp?: true;
}

const DONE = /^done/;
const FAILED = /^failed.*Handler error/;
const REJECTED = /^failed.*(nested deeper|contains itself|bigint)/;
/** Results and the values of steps turn a BigInt into a string. */
const COERCED = /^done|^failed.*(nested deeper|contains itself)/;

const nothing = (): void => {};
const raise = (thrown: unknown): never => {
  throw thrown;
};
const fail = (): never => raise(new Error("Handler error."));
const failing = {
  options: { whenFailed: "failed" },
  handler: fail,
  end: FAILED,
  hasFollowUp: true,
} as const;
const set = (assignments: string): string => `update queue_jobs set ${assignments} where id = :id`;
const DEEP_CONTEXT = set("context = :deep");

/** Each of these jobs has a deep payload from `queue_enqueue`. */
const STORED: Record<string, StoredRow> = {
  "a payload": { end: DONE },
  "a payload with a recursive schema": {
    options: { payload: z.json() },
    end: /^(failed.*PAYLOAD_INVALID|done)/,
  },
  "a rejected payload": { options: { payload: z.int() }, end: /^failed.*PAYLOAD_INVALID/ },
  "a payload with startWithin": {
    options: { startWithin: { hours: 1 } },
    sql: set("payload_version = 1, start_by = now() + '1 hour'"),
    end: DONE,
  },
  "a payload that is late": {
    ...failing,
    options: { whenFailed: "failed", startWithin: { hours: 1 } },
    sql: set("payload_version = 1, start_by = now()"),
    end: /^failed.*START_DEADLINE_MISSED/,
  },
  "a payload with whenFailed": failing,
  "a payload without attempts left": {
    ...failing,
    sql: set(
      "status = 'running', attempts = max_attempts, locked_by = 'dead', lease_until = now()",
    ),
    end: /^failed/,
  },
  "a payload with whenCancelled": {
    options: { whenCancelled: "cancelled" },
    handler: async ({ job, signal }) => {
      await createAdmin({ queue }).cancel(db, job.id);
      if (!signal.aborted) await new Promise((end) => signal.addEventListener("abort", end));
    },
    end: /^cancelled/,
    hasFollowUp: true,
  },
  "a payload of a batch": { ...failing, isBatch: true },
  "a payload of a commit": { handler: ({ commit }) => commit(nothing), end: DONE },
  "a payload of a durable function": {
    handler: ({ step }) => step.sleep("a", { milliseconds: 1 }),
    end: DONE,
  },
  "a context": { ...failing, sql: DEEP_CONTEXT },
  "a context of a batch": { isBatch: true, sql: DEEP_CONTEXT, end: DONE },
  "a context that a child inherits": {
    handler: ({ step }) => step.job("neighbour", 1),
    sql: DEEP_CONTEXT,
    end: DONE,
  },
  "a context that an enqueue inherits": {
    handler: ({ commit }) => commit((tx: unknown) => queue.enqueue(tx, "neighbour", 1)),
    sql: DEEP_CONTEXT,
    end: DONE,
  },
  "a trace context": { ...failing, sql: set("trace_context = :deep") },
  "a stored step": {
    async handler({ step, job }) {
      await step("a", () => 1);
      await fixture.rows("update queue_steps set value = $2 where job_id = $1 and name = 'a'", [
        job.id,
        DEEP_JSON,
      ]);
      await step.sleep("b", { milliseconds: 20 });
    },
    end: /^(done|failed)/,
  },
};

const GIVEN: Record<string, Row> = {
  "a result": { options: { result: z.any() }, handler: (_, value) => value, end: COERCED },
  "a commit's result": {
    options: { result: z.any() },
    handler: ({ commit }, value) => commit(() => value),
    end: COERCED,
  },
  "a batch's result": {
    options: { result: z.any() },
    isBatch: true,
    handler: (_, value) => [value],
    end: COERCED,
  },
  "a step's value": { handler: ({ step }, value) => step("a", () => value), end: COERCED },
  "a child's payload": {
    handler: ({ step }, value) => step.job("neighbour", value),
    end: REJECTED,
  },
  "a child's context": {
    handler: ({ step }, context) => step.job("neighbour", 1, { context }),
    end: REJECTED,
  },
  "a restart's payload": { handler: ({ step }, value) => step.restart(value), end: REJECTED },
  "a message": {
    handler: ({ commit }, value) => commit((tx: unknown) => queue.send(tx, "note", "a", value)),
    end: REJECTED,
  },
  "a chunk": {
    options: { output: z.any() },
    handler: ({ output }, value) => output.write(value),
    end: /^failed.*(nested too deeply|circular|BigInt)/,
  },
  progress: {
    handler: ({ progress }, note) => progress({ note }),
    end: /^failed.*must be a string/,
  },
  "log fields": { handler: ({ log }, value) => log.info("A line.", value), end: DONE },
  "a logged error": {
    handler: ({ log }, cause) => log.error(new Error("No.", { cause })),
    end: DONE,
  },
  "a thrown value": {
    options: { whenFailed: "failed" },
    handler: (_, value) => raise(value),
    end: /^failed/,
  },
  "a step's error": {
    handler: ({ step }, value) =>
      step("a", () =>
        raise(
          Object.assign(new Error("Handler error."), value, {
            body: value,
            message: "Handler error.",
          }),
        ),
      ),
    end: FAILED,
  },
  "a step's thrown value": {
    handler: ({ step }, value) =>
      step("a", () => raise(value))
        .catch(nothing)
        .then(() => step.sleep("b", { milliseconds: 1 })),
    end: DONE,
  },
  "a deferred function's error": {
    handler: ({ defer }, value) => defer(() => raise(value)),
    end: DONE,
  },
  "an edited payload": {
    ...failing,
    handler: ({ payload }, value) => {
      Object.assign(payload, { value });
      fail();
    },
  },
  "an edited context": {
    ...failing,
    handler: ({ context }, value) => {
      Object.assign(context, { value });
      fail();
    },
  },
};

const rows: [string, Row][] = Object.entries({ ...STORED, ...GIVEN });
const define = (options?: object) => defineJob({ payload: z.any(), maxAttempts: 1, ...options });
const queue: Untyped = createQueue({
  jobs: {
    ...Object.fromEntries(
      rows.map(([name, { options, isBatch }]) => [
        name,
        define({ ...options, ...(isBatch && { maxAttempts: 2, retryIf: () => false }) }),
      ]),
    ),
    neighbour: define(),
    failed: define({ payload: failedJob(z.any()) }),
    cancelled: define({ payload: cancelledJob(z.any()) }),
  },
  messages: { note: z.any() },
  context: { schema: z.any(), tenant: () => "tenant", current: () => ({}) },
} as Untyped);

let createValue: () => unknown = nothing;
const followedUp = new Set<number>();
const onFollowUp = ({ payload }: Untyped): void => void followedUp.add(payload.id);
const toHandler = ({ handler = nothing, isBatch }: Row) => {
  const call = (argument: unknown) => handler(argument, createValue());
  return isBatch ? { batch: { max: 2 }, run: call } : call;
};

const fixture = await openFixture();
const { db } = fixture;
await fixture.rows(enqueueFunctionSql(queue.tables, 1_000_000));
const worker = createWorker({
  queue,
  db,
  pollInterval: { milliseconds: 10 },
  instrumentation: [
    logEvents({ debug: nothing, info: nothing, warn: nothing, error: nothing }),
    openTelemetry(),
  ],
  handlers: {
    ...Object.fromEntries(rows.map(([name, row]) => [name, toHandler(row)])),
    neighbour: nothing,
    failed: onFollowUp,
    cancelled: onFollowUp,
  },
} as Untyped);
beforeAll(() => worker.start());
afterAll(async () => {
  await worker.stop();
  await fixture.close();
});

const POLL = { interval: 2 };
const readEnd = async (id: number): Promise<string> => {
  const job = await fixture.job(id);
  return `${job?.status} ${job?.lastError}`;
};

/** Runs a job and its neighbour, and returns the errors that would have ended the process. */
async function run(enqueue: () => Promise<number>, { end, hasFollowUp }: StoredRow) {
  const processErrors = watchProcessErrors();
  const id = await enqueue();
  const neighbour = await queue.enqueueNow(db, "neighbour", 1);
  await expect.poll(() => readEnd(id), POLL).toMatch(end);
  await expect.poll(() => readEnd(neighbour.id), POLL).toMatch(DONE);
  await expect.poll(() => !hasFollowUp || followedUp.has(id), POLL).toBe(true);
  return processErrors();
}

test.each(Object.entries(STORED))(`a worker survives ${LEVELS} levels in %s`, async (name, row) => {
  const deep = `'${DEEP_JSON}'`;
  const enqueue = () =>
    db.transaction(async (tx) => {
      const call = `queue_enqueue('${name}', ${deep}, max_attempts => 1)`;
      const id = Number((await tx.execute(`select ${call} as id`)).rows[0]?.["id"]);
      if (row.sql) await tx.execute(row.sql.replace(":id", `${id}`).replace(":deep", deep));
      return id;
    });
  expect(await run(enqueue, row)).toEqual([]);
});

const cases = Object.entries(GIVEN).flatMap(([name, row]) =>
  Object.entries(VALUES).map(([value, create]) => [value, name, create, row] as const),
);

test.each(cases)("a worker survives %s in %s", async (_, name, create, row) => {
  createValue = create;
  expect(await run(async () => (await queue.enqueueNow(db, name, {})).id, row)).toEqual([]);
});

/**
 * No function of the app ends the worker's process or leaves a job running, whether it throws,
 * rejects, or is async where a plain function is expected. Give each new callback a row in `ROWS`.
 */
import {
  cancelledJob,
  createQueue,
  defineJob,
  failedJob,
  migratePayload,
  SnoozeJob,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker, logEvents } from "drizzle-queue/worker";
import * as v from "valibot";
import { afterAll, afterEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { watchProcessErrors } from "../support/process-errors.js";

const FAULTS = {
  throws(): never {
    throw new Error("Broken.");
  },
  rejects: (): Promise<never> => Promise.reject(new Error("Broken.")),
  resolves: (value: unknown): Promise<unknown> => Promise.resolve(value),
};
let fault: keyof typeof FAULTS | undefined;

/** Wraps a correct callback, so that it shows the current fault. */
const bad =
  <A extends unknown[], R>(good: (...args: A) => R) =>
  (...args: A): R =>
    fault === undefined
      ? good(...args)
      : (FAULTS[fault](fault === "resolves" && good(...args)) as R);

// oxlint-disable-next-line typescript/no-explicit-any -- Each row has its own jobs and handlers.
type Untyped = any;

/** An app whose job "work" reaches one bad callback. */
interface Row {
  readonly work?: object;
  /** The options of the job "other": a child, follow-up or subscriber. */
  readonly other?: object;
  readonly queue?: object;
  readonly worker?: object;
  readonly handler?: (argument: Untyped, queue: Untyped) => unknown;
  readonly batch?: (argument: Untyped) => unknown;
  /** Replaces the payload after the enqueue. */
  readonly stored?: string;
  /** The job's status and error after a throw, a rejection and a resolved promise. */
  readonly ends: readonly [RegExp, RegExp, RegExp];
}

const DONE = /^done/;
const BROKEN = /^failed.*Broken/;
const IS_ASYNC = /^failed.*(async|is a Promise)/;
const RETRIED = /^queued.*Handler error/;
const UNREADABLE = /^queued.*STORED_PAYLOAD_INVALID.*async/;
const FAILED = /^failed.*Handler error/;

const always = (end: RegExp): Row["ends"] => [end, end, end];
const MUST_BE_PLAIN: Row["ends"] = [BROKEN, IS_ASYNC, IS_ASYNC];
const MAY_BE_ASYNC: Row["ends"] = [BROKEN, BROKEN, DONE];
const SCHEMA_ON_WRITE: Row["ends"] = [/^failed.*threw an error/, IS_ASYNC, IS_ASYNC];
const SCHEMA_ON_READ: Row["ends"] = [/^queued.*threw an error/, UNREADABLE, UNREADABLE];

const same = <T>(value: T): T => value;
const nothing = (): void => {};
const fail = (): void => {
  if (fault !== undefined) throw new Error("Handler error.");
};
const VALUE = { text: "a" };
const plain = z.object({ text: z.string() });

const KEY_OPTIONS: Record<string, object> = {
  idempotencyKey: { idempotencyKey: bad(() => null) },
  orderingKey: { orderingKey: bad(() => null) },
  limitKey: { limitKey: bad(() => "key") },
  sequenceNumber: { orderingKey: () => crypto.randomUUID(), sequenceNumber: bad(() => 1) },
  "debounce.key": {
    debounce: { key: bad(() => null), delay: { milliseconds: 1 }, maxDelay: { milliseconds: 1 } },
  },
  tags: { tags: bad(() => ({ tag: "a" })) },
};

const SCHEMAS: Record<string, object> = {
  "a zod transform": plain.transform(bad(same)),
  "a zod transform of a field": z.object({ text: z.string().transform(bad(same)) }),
  "a zod preprocess": z.preprocess(bad(same), plain),
  "a zod refinement": plain.refine(bad(() => true)),
  "a zod refinement of a field": z.object({ text: z.string().superRefine(bad(nothing)) }),
  "a custom zod type": z.object({ text: z.lazy(() => z.custom(bad(() => true))) }),
  "a Standard Schema": {
    "~standard": { version: 1, vendor: "app", validate: bad((value: unknown) => ({ value })) },
  },
};

const context = { schema: plain, tenant: false, current: () => VALUE };
const enqueueOther: Row["handler"] = ({ commit }, queue) =>
  commit(async (tx: unknown) => void (await queue.enqueue(tx, "other", VALUE)));
const logAndStep: Row["handler"] = async ({ log, step }) => {
  log.info("A line.");
  await step("step", nothing);
};
const logger = { debug: bad(nothing), info: bad(nothing), warn: bad(nothing), error: bad(nothing) };
const listening = (instrumentation: object): Row => ({
  worker: { instrumentation },
  handler: logAndStep,
  ends: always(DONE),
});
/** A getter cannot be async, so it throws at every fault. */
const withGetter = (target: object, key: string): object =>
  Object.defineProperty(target, key, { enumerable: true, get: FAULTS.throws });
const throwing = (create: () => unknown): Row => ({
  handler() {
    if (fault !== undefined) throw create();
  },
  ends: always(/^failed/),
});

/** Builds rows for each entry of `variants`. */
const forEach = (
  variants: Record<string, object>,
  toRows: (variant: object) => Record<string, Row>,
): Record<string, Row> =>
  Object.fromEntries(
    Object.entries(variants).flatMap(([name, variant]) =>
      Object.entries(toRows(variant)).map(([place, row]) => [`${name} ${place}`, row]),
    ),
  );

const ROWS: Record<string, Row> = {
  "a handler": { handler: bad(nothing), ends: MAY_BE_ASYNC },
  "a batch handler": { batch: bad(nothing), ends: MAY_BE_ASYNC },
  commit: { handler: ({ commit }) => commit(bad(nothing)), ends: MAY_BE_ASYNC },
  "a batch's commit": { batch: ({ commit }) => commit(bad(nothing)), ends: MAY_BE_ASYNC },
  "a step": { handler: ({ step }) => step("a", bad(nothing)), ends: MAY_BE_ASYNC },
  "step.commit": { handler: ({ step }) => step.commit("a", bad(nothing)), ends: MAY_BE_ASYNC },
  defer: { handler: ({ defer }) => defer(bad(nothing)), ends: always(DONE) },
  around: { worker: { around: bad((_: unknown, run: Untyped) => run()) }, ends: MAY_BE_ASYNC },
  beforeCommit: {
    worker: { beforeCommit: bad(nothing) },
    handler: ({ commit }) => commit(nothing),
    ends: MAY_BE_ASYNC,
  },
  ...forEach(
    { backoff: { backoff: bad(() => 60_000) }, retryIf: { retryIf: bad(() => true) } },
    (option) => ({
      "of a job": { work: { maxAttempts: 2, ...option }, handler: fail, ends: always(RETRIED) },
      "of a step": {
        handler: ({ step }) => step("a", fail, { maxAttempts: 2, ...option }),
        ends: always(/^queued.*after 1 claims/),
      },
    }),
  ),
  ...forEach(KEY_OPTIONS, (other) => ({
    "of a child": { other, handler: ({ step }) => step.job("other", VALUE), ends: MUST_BE_PLAIN },
    "of a follow-up": {
      work: { whenFailed: "other" },
      other: { ...other, payload: failedJob(plain) },
      handler: fail,
      ends: always(FAILED),
    },
  })),
  "a part of a key": {
    other: { orderingKey: () => [bad(() => "a")(), bad(() => "b")()] },
    handler: enqueueOther,
    ends: [BROKEN, /^failed.*must be a string/, /^failed.*must be a string/],
  },
  "a tag's value": {
    other: { tags: () => ({ a: bad(() => "a")(), b: bad(() => "b")() }) },
    handler: enqueueOther,
    ends: [BROKEN, /^failed.*must be a string/, /^failed.*must be a string/],
  },
  ...forEach(SCHEMAS, (schema) => ({
    "in a payload": { work: { payload: schema }, ends: SCHEMA_ON_READ },
    "in a result": { work: { result: schema }, handler: () => VALUE, ends: SCHEMA_ON_WRITE },
  })),
  ...forEach({ "a schema": plain.refine(bad(() => true)) }, (schema) => ({
    "of a context": { queue: { context: { ...context, schema } }, ends: SCHEMA_ON_READ },
    "of a batch": { work: { payload: schema }, batch: nothing, ends: SCHEMA_ON_READ },
    "with startWithin": {
      work: { payload: schema, startWithin: { hours: 1 } },
      ends: SCHEMA_ON_READ,
    },
    "of a child": {
      other: { payload: schema },
      handler: ({ step }) => step.job("other", VALUE),
      ends: SCHEMA_ON_WRITE,
    },
    "of a follow-up": {
      work: { whenFailed: "other" },
      other: { payload: failedJob(schema as typeof plain) },
      handler: fail,
      ends: always(FAILED),
    },
    "of a message": {
      queue: { messages: { note: schema } },
      handler: ({ commit }, queue) => commit((tx: unknown) => queue.send(tx, "note", "a", VALUE)),
      ends: SCHEMA_ON_WRITE,
    },
    "of output": {
      work: { output: schema },
      handler: ({ output }) => output.write(VALUE),
      ends: SCHEMA_ON_WRITE,
    },
  })),
  "a valibot transform of a result": {
    work: { result: v.pipe(v.any(), v.transform(bad(same))) },
    handler: () => VALUE,
    ends: [/^failed.*threw an error/, /^(failed|done)/, /^(failed|done)/],
  },
  migrate: {
    work: { payload: migratePayload({ from: z.int(), to: plain, migrate: bad(() => VALUE) }) },
    stored: "1",
    ends: SCHEMA_ON_READ,
  },
  "context.tenant": {
    queue: { context: { ...context, tenant: bad(() => "a") } },
    handler: enqueueOther,
    ends: MUST_BE_PLAIN,
  },
  "context.tenant of a batch, a log and a follow-up": {
    queue: { context: { ...context, tenant: bad(() => "a") } },
    work: { whenFailed: "other" },
    other: { payload: failedJob(plain) },
    batch: ({ jobs }) => {
      jobs[0].log.info("A line.");
      fail();
    },
    ends: always(FAILED),
  },
  // A handler's enqueues inherit the job's context, so they do not depend on it.
  "context.current": {
    queue: { context: { ...context, tenant: () => "a", current: bad(() => VALUE) } },
    handler: enqueueOther,
    ends: always(DONE),
  },
  "a child's context": {
    queue: { context },
    handler: ({ step }) => step.jobs("other", [VALUE], { context: bad(() => VALUE) }),
    ends: MUST_BE_PLAIN,
  },
  ...forEach(
    {
      toJSON: () => ({ toJSON: bad(() => "a") }),
      "a getter": () => withGetter({}, "text"),
    },
    (create: Untyped) => ({
      "of a result": { work: { result: z.any() }, handler: create, ends: always(/^failed/) },
      "of a step's value": { handler: ({ step }) => step("a", create), ends: always(/^failed/) },
      "of a child's payload": {
        other: { payload: z.any() },
        handler: ({ step }) => step.job("other", create()),
        ends: always(/^failed/),
      },
      "of a chunk": {
        work: { output: z.any() },
        handler: ({ output }) => output.write(create()),
        ends: [BROKEN, /^(failed|done)/, /^(failed|done)/],
      },
      "of log fields": { handler: ({ log }) => log.info("a", create()), ends: always(DONE) },
      "of a thrown object": throwing(create),
      "of a step's error": {
        handler: ({ step }) =>
          step(
            "a",
            () => fault && Promise.reject(Object.assign(new Error("No."), { a: create() })),
          ),
        ends: always(/^failed/),
      },
    }),
  ),
  "a getter of a batch's results": {
    batch: () => withGetter([], "0"),
    ends: always(BROKEN),
  },
  "a getter of progress": {
    handler: ({ progress }) => progress(withGetter({}, "note")),
    ends: always(/^failed/),
  },
  "a getter of an error's cause": throwing(() => withGetter(new Error("No."), "cause")),
  "a getter of SnoozeJob": {
    ...throwing(() => withGetter(new SnoozeJob({ delay: { seconds: 1 } }), "holds")),
    ends: always(BROKEN),
  },
  "an event listener": listening({ event: bad(nothing) }),
  "a listener's around": listening({ event: nothing, around: bad(nothing) }),
  "a listener's handlerLog": listening({ event: nothing, handlerLog: bad(nothing) }),
  "a listener's claimTimed": listening({ event: nothing, claimTimed: bad(nothing) }),
  "a listener that does not await a failing step": {
    worker: { instrumentation: { event: nothing, around: (work: Untyped) => void work.run() } },
    handler: ({ step }) => step("a", bad(nothing)),
    ends: MAY_BE_ASYNC,
  },
  "a logger": listening(logEvents(logger)),
  "a pino logger": listening(logEvents({ ...logger, bindings: () => ({}) })),
};

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => {
  fault = undefined;
  vi.restoreAllMocks();
});
afterAll(() => fixture.close());

const readEnd = async (id: number): Promise<string> => {
  const job = await fixture.job(id);
  return `${job?.status} ${job?.lastError}, after ${job?.leaseVersion} claims`;
};
const pollEnd = (id: number) => expect.poll(() => readEnd(id), { interval: 2 });

test.each(Object.entries(ROWS))("a worker survives %s", async (name, row) => {
  vi.spyOn(console, "warn").mockImplementation(nothing);
  const processErrors = watchProcessErrors();
  // Each row has its own queues, which is quicker than emptying the tables.
  const define = (options?: object) =>
    defineJob({ queue: name, payload: plain, maxAttempts: 1, ...options });
  const queue: Untyped = createQueue({
    jobs: {
      work: define({ ...(row.batch && { maxAttempts: 2, retryIf: () => false }), ...row.work }),
      other: define(row.other),
      neighbour: define(),
    },
    ...(row.other && "limitKey" in row.other && { limits: { [name]: { perKey: { running: 9 } } } }),
    ...row.queue,
  } as Untyped);
  const work = row.batch
    ? { batch: { max: 2 }, run: row.batch }
    : (argument: unknown) => row.handler?.(argument, queue);
  await using worker = createWorker({
    queue,
    db,
    pollInterval: { milliseconds: 10 },
    instrumentation: { event: nothing },
    handlers: { work, other: nothing, neighbour: nothing },
    ...row.worker,
  } as Untyped);
  await worker.start();

  for (const [index, next] of (["throws", "rejects", "resolves"] as const).entries()) {
    const id = await db.transaction(async (tx) => {
      const job = await queue.enqueue(tx, "work", VALUE);
      if (row.stored)
        await tx.execute(`update queue_jobs set payload = '${row.stored}' where id = ${job.id}`);
      fault = next;
      return job.id;
    });
    await pollEnd(id).toMatch(row.ends[index] as RegExp);
    expect(await processErrors()).toEqual([]);
    fault = undefined;
  }
  await pollEnd((await queue.enqueueNow(db, "neighbour", VALUE)).id).toMatch(DONE);
});

test.each(["throws", "rejects", "resolves"] as const)(
  "a drain enqueues whenCancelled jobs whose callbacks are bad: %s",
  async (next) => {
    await fixture.clear();
    const processErrors = watchProcessErrors();
    const jobs = Object.entries(KEY_OPTIONS).flatMap(([name, options]) => [
      [name, defineJob({ payload: plain, whenCancelled: `after ${name}` })],
      [`after ${name}`, defineJob({ payload: cancelledJob(plain), ...options })],
    ]);
    const queue: Untyped = createQueue({
      jobs: Object.fromEntries(jobs),
      limits: { default: { perKey: { running: 9 } } },
    } as Untyped);
    const handlers = Object.fromEntries(jobs.map(([name]) => [name, nothing]));
    const { listener } = fixture.spy;
    const options = { queue, db, handlers, instrumentation: listener, maxDuration: { minutes: 1 } };
    const drain = createDrain({ ...options, authorize: bad(() => true) } as Untyped);
    await drain.now();
    for (const name of Object.keys(KEY_OPTIONS))
      await createAdmin({ queue }).cancel(db, (await queue.enqueueNow(db, name, VALUE)).id);
    fault = next;
    const response = drain(new Request("http://localhost/", { method: "POST" }));
    const answer = await response.then(({ status }) => status, String);
    expect(answer).toBe(next === "resolves" ? 200 : "Error: Broken.");
    await drain.now();
    expect(await fixture.rows("select from queue_jobs where name like 'after %'")).toHaveLength(6);
    expect(await processErrors()).toEqual([]);
  },
);

test("a scheduler reports the schedules whose callbacks reject, and runs the others", async () => {
  await fixture.clear();
  const processErrors = watchProcessErrors();
  const options: Record<string, object> = {
    ...KEY_OPTIONS,
    schema: { payload: plain.refine(bad(() => true)) },
    payload: {},
    neighbour: {},
  };
  const byName = (create: (name: string) => unknown) =>
    Object.fromEntries(Object.keys(options).map((name) => [name, create(name)]));
  const queue: Untyped = createQueue({
    jobs: byName((name) => defineJob({ payload: plain, ...options[name] })),
    limits: { default: { perKey: { running: 9 } } },
  } as Untyped);
  const schedules = byName((job) => ({
    job,
    cron: "* * * * * *",
    payload: job === "payload" ? bad(() => VALUE) : VALUE,
  }));
  const { spy } = fixture;
  await using scheduler = createScheduler({
    queue,
    db,
    schedules,
    instrumentation: spy.listener,
  } as Untyped);
  fault = "rejects";
  await scheduler.start();
  await spy.next("schedule.enqueued", ({ schedule }) => schedule === "neighbour");
  for (const name of Object.keys(options).slice(0, -1)) {
    const { error } = await spy.next("schedule.errored", ({ schedule }) => schedule === name);
    expect(error.message).toMatch(/async/);
  }
  expect(await processErrors()).toEqual([]);
});

import { once } from "node:events";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, runBatch, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor, type Hooks } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../../support/events.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";

const jobs = {
  plain: defineJob({ payload: z.void() }),
  timed: defineJob({ payload: z.void(), timeout: { milliseconds: 50 } }),
};
const queue = createQueue({ jobs });
type Handler = HandlerFor<typeof queue, "plain", Fixture["db"]>;
type Around = NonNullable<Hooks<unknown>["around"]>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const HANDLER_ERROR = new Error("of the handler");
const HOOK_ERROR = new Error("of around");
const returningHandler: Handler = () => undefined;
const throwingHandler: Handler = () => Promise.reject(HANDLER_ERROR);
const committingHandler: Handler = ({ commit }) => commit(() => undefined);
const sleepingHandler: Handler = ({ step }) => step.sleep("nap", { days: 1 });
const waitForAbort: Handler = async ({ signal }) => {
  if (!signal.aborted) await once(signal, "abort");
  throw signal.reason;
};

const runWithHook = (around: Around, plain: Handler, abort?: "LEASE_LOST" | "JOB_CANCELLED") =>
  runHandler({
    queue,
    db: fixture.db,
    name: "plain",
    payload: undefined,
    steps: createTestSteps(queue),
    around,
    handlers: { plain },
    abort,
  });

describe("run() in the around hook", () => {
  const snooze = new SnoozeJob({ delay: { milliseconds: 1 } });
  const code = (input: string) => expect.objectContaining({ code: input });

  test.for<[string, Handler, string, unknown, Parameters<typeof runWithHook>[2]?]>([
    ["a return", returningHandler, "done", { isDone: true }],
    ["a commit", committingHandler, "done", { isDone: true }],
    ["a wait", sleepingHandler, "wait", { isDone: false }],
    ["a restart", ({ step }) => step.restart(undefined), "wait", { isDone: false }],
    ["an error", throwingHandler, "retry", HANDLER_ERROR],
    [
      "an error of a step",
      ({ step }) => step("a", () => Promise.reject(HANDLER_ERROR)),
      "retry",
      HANDLER_ERROR,
    ],
    [
      "an error after a commit",
      ({ commit }) => commit(() => {}).then(() => Promise.reject(HANDLER_ERROR)),
      "done",
      HANDLER_ERROR,
    ],
    ["a snooze", () => Promise.reject(snooze), "snooze", { isDone: false }],
    ["a lost lease", waitForAbort, "lost", code("LEASE_LOST"), "LEASE_LOST"],
    ["a cancel", waitForAbort, "cancel", { isDone: false }, "JOB_CANCELLED"],
  ])(
    "resolves or rejects only after the defer callbacks have run, if the attempt ends with %s",
    async ([, body, kind, settled, abort]) => {
      const observed: unknown[] = [];
      const end = await runWithHook(
        // Catching the error does not change the attempt's outcome.
        async (_, run) => void observed.push(await run().catch((error: unknown) => error)),
        (context) => {
          context.defer(() => observed.push("deferred"));
          return body(context);
        },
        abort,
      );
      expect([end.kind, ...observed]).toEqual([kind, "deferred", settled]);
      expect(end.deferErrors).toBeUndefined();
      expect(observed[1] === settled).toBe(settled instanceof Error);
    },
  );

  test("does not hang if the job times out or its handler ignores worker shutdown", async () => {
    const observed: unknown[] = [];
    await queue.enqueueNow(fixture.db, "timed", undefined, { maxAttempts: 1 });
    await queue.enqueueNow(fixture.db, "plain", undefined);
    const worker = createWorker({
      queue,
      db: fixture.db,
      instrumentation: fixture.spy.listener,
      around: async ({ job }, run) => {
        const error = await run().catch((thrown: unknown) => thrown);
        observed.push([job.name, error, (await fixture.job(job.id))?.status]);
      },
      handlers: {
        timed: (input) => waitForAbort(input as never),
        plain: () => new Promise<never>(() => {}),
      },
    });
    await worker.start();
    await fixture.spy.next("job.failed");
    await worker.stop({ gracePeriod: { seconds: 0 } });
    expect(observed).toEqual([
      ["timed", code("ATTEMPT_TIMED_OUT"), "running"],
      ["plain", { isDone: false }, "running"],
    ]);
  });

  test("skips the handler if the job was cancelled before run() was called", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "plain", undefined);
    const gate = createGate();
    const observed: unknown[] = [];
    await using worker = createWorker({
      queue: createQueue({
        jobs: { plain: defineJob({ payload: z.void(), lease: { seconds: 1 } }) },
      }),
      db: fixture.db,
      instrumentation: fixture.spy.listener,
      around: async (_, run) => {
        await gate.opened;
        await run().catch((error: unknown) => observed.push(error));
      },
      handlers: { plain: () => void observed.push("called") },
    });
    await worker.start();
    await fixture.spy.next("job.started");
    await createAdmin({ queue }).cancel(fixture.db, id);
    await fixture.spy.next("job.cancelled");
    gate.open();
    await worker.stop();
    expect([observed, fixture.spy.all("job.started").length]).toEqual([[code("JOB_CANCELLED")], 1]);
  });
});

describe("the around hook", () => {
  const gone = new FailJob("gone");
  const throwsAfter: Around = (_, run) =>
    run().finally(() => {
      throw HOOK_ERROR;
    });
  const usageError = (text: string) => ({
    kind: "retry",
    error: { code: "INVALID_OPTION", message: expect.stringContaining(text) },
  });

  test.for<[string, Around, Handler, object, number]>([
    [
      "throws FailJob first",
      () => Promise.reject(gone),
      returningHandler,
      { kind: "fail", error: gone },
      0,
    ],
    [
      "turns an error into FailJob",
      (_, run) => run().catch(() => Promise.reject(gone)),
      throwingHandler,
      { kind: "fail", error: gone },
      1,
    ],
    [
      "throws after a return",
      throwsAfter,
      returningHandler,
      { kind: "retry", error: HOOK_ERROR },
      1,
    ],
    [
      "throws after a commit",
      throwsAfter,
      committingHandler,
      { kind: "done", errorAfterCommit: { message: HOOK_ERROR.message } },
      1,
    ],
    [
      "throws after a wait",
      throwsAfter,
      sleepingHandler,
      { kind: "wait", deferErrors: [{ message: HOOK_ERROR.message }] },
      1,
    ],
    [
      "throws after a snooze",
      throwsAfter,
      () => Promise.reject(new SnoozeJob({ delay: { milliseconds: 1 } })),
      { kind: "retry", error: HOOK_ERROR },
      1,
    ],
    [
      "replaces a FailJob",
      throwsAfter,
      () => Promise.reject(gone),
      { kind: "retry", error: HOOK_ERROR },
      1,
    ],
    [
      "does not await run",
      async (_, run) => void run(),
      throwingHandler,
      { kind: "retry", error: HANDLER_ERROR },
      1,
    ],
    [
      "never calls run",
      async () => {},
      returningHandler,
      usageError("before the handler was called"),
      0,
    ],
    [
      "calls run twice",
      (_, run) => run().catch(() => run()),
      throwingHandler,
      usageError("twice"),
      1,
    ],
    [
      "replaces commit",
      (_, run) => run({ commit: 1 } as never),
      returningHandler,
      usageError('"commit"'),
      0,
    ],
    [
      "passes a class instance to run",
      (_, run) => run(new Map() as never),
      returningHandler,
      usageError("around: the argument of run must be a plain object"),
      0,
    ],
  ])(
    "determines the job's outcome and whether its handler is called, when the hook %s",
    async ([, around, body, expected, calls]) => {
      let callCount = 0;
      const end = await runWithHook(around, (context) => {
        callCount += 1;
        return body(context);
      });
      expect([end, callCount]).toMatchObject([expected, calls]);
    },
  );

  test.for([
    { rejected: [0], kinds: ["retry", "done"], observed: { isDone: true } },
    { rejected: [0, 1], kinds: ["retry", "retry"], observed: HANDLER_ERROR },
  ])(
    "wraps a batch once, and sees an error only if every job fails (failing jobs: $rejected)",
    async (input) => {
      const observed: unknown[] = [];
      const outcomes = await runBatch({
        queue,
        name: "plain",
        payloads: [undefined, undefined],
        around: async ({ jobs: all }, run) =>
          void observed.push(all.length, await run().catch((error: unknown) => error)),
        handlers: {
          plain: {
            batch: { max: 2 },
            run: ({ jobs: all }) =>
              input.rejected.map((index) => all[index]?.reject(HANDLER_ERROR)),
          },
        },
      });
      expect([outcomes.map(({ kind }) => kind), observed]).toEqual([
        input.kinds,
        [2, input.observed],
      ]);
    },
  );
});

test.for([
  { body: returningHandler, end: { status: "queued", attempts: 0 } },
  { body: committingHandler, end: { status: "done" } },
] as const)(
  "stopping the worker mid-hook requeues the job unless it has committed (status: $end.status)",
  async ({ body, end }) => {
    const { id } = await queue.enqueueNow(fixture.db, "plain", undefined);
    const [returned, finishHook] = [createGate(), createGate()];
    const worker = createWorker({
      queue,
      db: fixture.db,
      only: ["plain"],
      around: async (_, run) => {
        await run();
        returned.open();
        await finishHook.opened;
      },
      handlers: { plain: body },
    });
    await worker.start();
    await returned.opened;
    await worker.stop({ gracePeriod: { seconds: 0 } });
    finishHook.open();
    expect(await fixture.job(id)).toMatchObject(end);
  },
);

test("a drain supports the around, beforeCommit and addInstrumentation options", async () => {
  const [queueSpy, addedSpy] = [createEventSpy(), createEventSpy()];
  const instrumentedQueue = createQueue({
    jobs: { plain: jobs.plain },
    instrumentation: queueSpy.listener,
  });
  const observed: unknown[] = [];
  await queue.enqueueNow(fixture.db, "plain", undefined);
  await createDrain({
    queue: instrumentedQueue,
    db: fixture.db,
    maxDuration: { seconds: 20 },
    addInstrumentation: addedSpy.listener,
    around: (_, run) => run({ mailer: "fake" }),
    beforeCommit: async (_, { job }) => observed.push(job.name),
    handlers: { plain: ({ mailer, commit }) => commit(() => observed.push(mailer)) },
  }).now();
  expect(observed).toEqual(["plain", "fake"]);
  expect([queueSpy.all("job.done").length, addedSpy.all()]).toEqual([1, queueSpy.all()]);
});

test("rejects a hook that is not a function", () => {
  const options = { queue, db: fixture.db, handlers: { plain: () => {}, timed: () => {} } };
  expect(() => createWorker({ ...options, around: 1 as never })).toThrow("around must be");
  expect(() => createWorker({ ...options, beforeCommit: 1 as never })).toThrow("beforeCommit must");
});

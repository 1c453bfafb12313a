import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { setTimeout as pause, setImmediate as turn } from "node:timers/promises";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, runBatch, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { quickSingleAttempts } from "../../support/longest-run.js";

const queue = createQueue({
  jobs: defineJobs({
    plain: defineJob({ payload: z.void(), maxAttempts: 1 }),
    timed: defineJob({ payload: z.void(), maxAttempts: 1, timeout: { milliseconds: 100 } }),
    many: defineJob({ payload: z.void() }),
  }),
});
type JobName = "plain" | "timed";
type Handler = HandlerFor<typeof queue, JobName, Fixture["db"]>;
type Context = Parameters<Handler>[0];

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const hangForever = (): Promise<never> => new Promise(() => {});
const waitForAbort = async ({ signal }: Context): Promise<never> => {
  if (!signal.aborted) await once(signal, "abort");
  throw signal.reason;
};
const buildWorkerOptions = (handler: Handler) => ({
  queue,
  db: fixture.db,
  handlers: { plain: handler, timed: handler, many: () => undefined },
});
const start = async (handler: Handler) => {
  const worker = createWorker({
    ...buildWorkerOptions(handler),
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  return worker;
};
const enqueue = async (name: JobName): Promise<number> =>
  (await queue.enqueueNow(fixture.db, name as "plain", undefined)).id;

describe("deferred functions", () => {
  test.each<
    [string, JobName, (context: Context) => unknown, Parameters<Fixture["spy"]["next"]>[0]]
  >([
    ["a return", "plain", () => undefined, "job.done"],
    ["an error", "plain", () => Promise.reject(new Error("no")), "job.failed"],
    ["a wait", "plain", ({ step }) => step.sleep("nap", { days: 1 }), "job.waits"],
    ["a time-out", "timed", waitForAbort, "job.failed"],
    [
      "a cancel",
      "plain",
      async (context) => {
        await fixture.db.transaction((tx) => createAdmin({ queue }).cancel(tx, context.job.id));
        await waitForAbort(context);
      },
      "job.cancelled",
    ],
  ])(
    "calls deferred functions in reverse order after %s, before the outcome is written",
    async (_, name, body, end) => {
      const observed: unknown[] = [];
      await using _worker = await start(async (context) => {
        context.defer(async () => observed.push((await fixture.job(context.job.id))?.status));
        context.defer(async () => {
          await fixture.rows("select pg_sleep(0.05)");
          observed.push("last");
          throw new Error("cannot release");
        });
        await body(context);
      });
      const jobId = await enqueue(name);
      await fixture.spy.next(end);
      expect(observed).toEqual(["last", "running"]);
      expect(fixture.spy.all("defer.errored")).toMatchObject([
        { jobId, error: { message: "cannot release" } },
      ]);
    },
  );

  test("a slow deferred function does not extend step.sleep", async () => {
    await using _worker = await start(async ({ defer, step }) => {
      defer(() => pause(250));
      await step.sleep("nap", { seconds: 100 });
    });
    await enqueue("plain");
    expect((await fixture.spy.next("job.waits")).dueInMs).toBeLessThan(99_800);
  });

  test("a suspended job stays suspended if its handler returns while deferred functions run", async () => {
    const deferStarted = createGate();
    const end = await runHandler({
      ...buildWorkerOptions(async ({ defer, step }) => {
        defer(async () => {
          deferStarted.open();
          for (let count = 0; count < 20; count += 1) await turn();
        });
        await Promise.race([step.sleep("nap", { days: 1 }), deferStarted.opened]);
      }),
      name: "plain",
      payload: undefined,
      steps: createTestSteps(queue),
    });
    expect(end.kind).toBe("wait");
  });

  test("stop() awaits deferred functions, even if the handler ignores its abort signal", async () => {
    const released: number[] = [];
    const [cooperativeId, ignoresAbortId, hangingDeferId] = [
      await enqueue("plain"),
      await enqueue("plain"),
      await enqueue("plain"),
    ];
    const worker = await start(async (context) => {
      const { id } = context.job;
      context.defer(async () => {
        await turn();
        released.push(id);
      });
      if (id === hangingDeferId) context.defer(hangForever);
      else await (id === cooperativeId ? waitForAbort(context) : hangForever());
    });
    for (let count = 0; count < 3; count += 1) await fixture.spy.next("job.started");
    expect((await worker.stop({ gracePeriod: { seconds: 0 } })).abandoned).toEqual([
      ignoresAbortId,
    ]);
    expect(released).toEqual([cooperativeId, ignoresAbortId, hangingDeferId]);
    expect(await fixture.job(hangingDeferId)).toMatchObject({ status: "done" });
  });

  test("calls the remaining deferred functions if the handler or a deferred function hangs", async () => {
    const released = new Set<number>();
    const [ignoresAbortId, hangingDeferId] = [await enqueue("timed"), await enqueue("timed")];
    const testEndGate = createGate();
    await using _worker = await start(async ({ job, defer }) => {
      defer(() => released.add(job.id));
      if (job.id === hangingDeferId) defer(() => testEndGate.opened);
      else await testEndGate.opened;
    });
    await fixture.spy.next("job.failed", ({ jobId }) => jobId === ignoresAbortId);
    await fixture.spy.next("job.done", ({ jobId }) => jobId === hangingDeferId);
    expect(released).toEqual(new Set([ignoresAbortId, hangingDeferId]));
    testEndGate.open();
  });

  test("a drain awaits deferred functions, even after a commit", async () => {
    let isReleased = false;
    await enqueue("plain");
    const drain = createDrain({
      ...buildWorkerOptions(async ({ defer, commit }) => {
        defer(async () => {
          await fixture.rows("select pg_sleep(0.1)");
          isReleased = true;
        });
        await commit(() => undefined);
      }),
      longestRun: quickSingleAttempts(queue),
      maxDuration: { seconds: 20 },
    });
    expect(await drain.now()).toMatchObject({ done: 1 });
    expect(isReleased).toBe(true);
  });
});

describe("defer", () => {
  const run = (handler: Handler, abort?: "LEASE_LOST") =>
    runHandler({
      ...buildWorkerOptions(handler),
      name: "plain",
      payload: undefined,
      abort,
      steps: createTestSteps(queue),
    });

  test("calls the function after a lost lease, in the async context of the defer() call", async () => {
    const tenant = new AsyncLocalStorage<string>();
    const observed: unknown[] = [];
    const end = await run(async (context) => {
      tenant.run("ada", () => context.defer(() => observed.push(tenant.getStore())));
      await waitForAbort(context);
    }, "LEASE_LOST");
    expect([end.kind, observed]).toEqual(["lost", ["ada"]]);
  });

  test("calls the function immediately if the run has already ended", async () => {
    let savedContext: Context | undefined;
    await run((context) => void (savedContext = context));
    let isCalled = false;
    savedContext?.defer(() => (isCalled = true));
    expect(isCalled).toBe(true);
  });

  test.each(["done", "wait"])(
    "rejects step and commit calls inside a deferred function (outcome: %s)",
    async (kind) => {
      const calls: string[] = [];
      const end = await run(async (context) => {
        context.defer(() => context.step("late", () => void calls.push("step")));
        context.defer(() => context.step.sleep("late nap", { days: 1 }));
        context.defer(() => context.commit(() => calls.push("commit")));
        if (kind === "wait") await context.step.sleep("nap", { days: 1 });
      });
      const misuseError = {
        code: "STEP_MISUSED",
        message: expect.stringContaining("deferred function"),
      };
      expect(end).toMatchObject({ kind, deferErrors: [misuseError, misuseError, misuseError] });
      expect(calls).toEqual([]);
    },
  );

  test("rejects a late commit while deferred functions are running", async () => {
    const deferStarted = createGate();
    const end = await run(({ defer, commit }) => {
      const late = deferStarted.opened.then(() => commit(() => undefined));
      defer(() => {
        deferStarted.open();
        return late;
      });
      throw new Error("no");
    });
    expect(end).toMatchObject({ kind: "fail", deferErrors: [{ code: "LEASE_LOST" }] });
  });

  test("rejects an argument that is not a function", async () => {
    expect(await run(({ defer }) => defer(Promise.resolve() as never))).toMatchObject({
      error: { code: "INVALID_OPTION", message: expect.stringContaining("() => lock.release()") },
    });
  });

  test("calls each deferred function once per batch", async () => {
    const calls: number[] = [];
    const outcomes = await runBatch({
      queue,
      name: "many",
      payloads: [undefined, undefined],
      handlers: {
        many: {
          batch: { max: 2 },
          run({ defer }) {
            for (const nth of [1, 2]) defer(() => turn().then(() => calls.push(nth)));
          },
        },
      },
    });
    expect([outcomes.map(({ kind }) => kind), calls]).toEqual([
      ["done", "done"],
      [2, 1],
    ]);
  });
});

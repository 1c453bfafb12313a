import { AsyncLocalStorage } from "node:async_hooks";
import process from "node:process";
import { addAbortSignal, PassThrough } from "node:stream";
import { finished } from "node:stream/promises";
import { setTimeout as pause } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { skipTime } from "../../support/timing.js";

const settings = { payload: z.null(), backoff: { hours: 1 } };
const queue = createQueue({
  jobs: defineJobs({
    flow: defineJob(settings),
    hurried: defineJob({ ...settings, timeout: { minutes: 1 }, lease: { hours: 1 } }),
  }),
});
type Flow = HandlerFor<typeof queue, "flow" | "hurried", Fixture["db"]>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  vi.restoreAllMocks();
  await fixture.clear();
});
afterAll(() => fixture.close());

const HOUR_MS = 3_600_000;
const partialResult = (): string => "half";

/** Resolves with a partial result on abort instead of throwing, as some streaming clients do. */
const resolveOnAbort = (signal: AbortSignal): Promise<string> =>
  new Promise((resolve) => signal.addEventListener("abort", () => resolve(partialResult())));

/**
 * Runs a handler with `runHandler`, and simulates a worker shutdown when the handler calls `stop`.
 *
 * @returns The kind of outcome and the names of the recorded steps.
 */
async function runUntilStopped(createHandler: (stop: () => Promise<void>) => Flow) {
  const steps = createTestSteps(queue);
  const gate = createGate();
  const stop = async (): Promise<void> => {
    gate.open();
    await new Promise(setImmediate);
  };
  const { kind } = await runHandler({
    queue,
    db: fixture.db,
    name: "flow",
    payload: null,
    handlers: { flow: createHandler(stop) },
    steps,
    abort: gate.opened.then(() => "WORKER_STOPPING" as const),
  });
  return { kind, recorded: steps.taken.map(({ name }) => name) };
}

/**
 * Ways to use a signal. Each is set up before the abort and returns a function to call after it.
 */
const SIGNAL_USES: Record<string, (signal: AbortSignal) => () => unknown> = {
  "a listener": (signal) => toThunk(resolveOnAbort(signal)),
  onabort: (signal) => toThunk(new Promise((resolve) => (signal.onabort = resolve))),
  "AbortSignal.any": (signal) => toThunk(resolveOnAbort(AbortSignal.any([signal]))),
  "a request": (signal) => {
    const request = new Request("http://localhost/", { signal });
    return () => request.signal.aborted;
  },
  "a timer": (signal) => toThunk(pause(HOUR_MS, "whole", { signal }).catch(partialResult)),
  "a stream": (signal) =>
    toThunk(finished(addAbortSignal(signal, new PassThrough())).catch(partialResult)),
  aborted: (signal) => () => signal.aborted,
  reason: (signal) => () => signal.reason as unknown,
  throwIfAborted: (signal) => () => expect(() => signal.throwIfAborted()).toThrow("stopping"),
};
const toThunk = (promise: Promise<unknown>) => (): Promise<unknown> => promise;

function signalAnyReadsAborted(): boolean {
  const { signal } = new AbortController();
  const get = vi.fn<() => boolean>(() => false);
  AbortSignal.any([Object.defineProperty(signal, "aborted", { get })]);
  return get.mock.calls.length > 0;
}

/**
 * Whether this runtime lets the library detect which steps use a signal that was read outside any
 * step. Must be true on Node 20 and 22.
 */
const CAN_TRACK_SIGNAL_USE =
  Number.parseInt(process.versions.node, 10) <= 22 || signalAnyReadsAborted();

type Context = Parameters<Flow>[0];

/**
 * Where the handler reads its signal, and whether the "charge" step, which ignores the signal, is
 * then recorded.
 */
const SIGNAL_READ_CASES = [
  {
    where: "inside of one step",
    createSignalReader: (context: Context) => (): AbortSignal => context.signal,
    recorded: ["charge"],
  },
  {
    where: "outside of steps",
    createSignalReader:
      ({ signal }: Context) =>
      (): AbortSignal =>
        signal,
    recorded: CAN_TRACK_SIGNAL_USE ? ["charge"] : [],
  },
];

describe.each(SIGNAL_READ_CASES)(
  "with the signal read $where",
  ({ createSignalReader, recorded }) => {
    test.each(Object.entries(SIGNAL_USES))(
      `discards an aborted step that used the signal via %s, and records ${JSON.stringify(recorded)}`,
      async (_, use) => {
        const outcome = await runUntilStopped((stop) => async (context) => {
          const readSignal = createSignalReader(context);
          const abortGate = createGate();
          await Promise.all([
            context.step("charge", () => abortGate.opened),
            context.step("answer", async () => {
              const finish = use(readSignal());
              await stop();
              await finish();
              abortGate.open();
            }),
          ]);
        });
        expect(outcome).toEqual({ kind: "release", recorded });
      },
    );
  },
);

describe("a step that returns after its job was aborted", () => {
  test("is recorded, and not repeated, if only an earlier step used the signal", async () => {
    const steps = createTestSteps(queue);
    const sending = createGate();
    let emails = 0;
    const flow: Flow = async (context) => {
      await context.step("page", () => pause(1, "text", { signal: context.signal }));
      await context.step("email", async () => {
        emails += 1;
        sending.open();
        await new Promise(setImmediate);
      });
      await context.step("close", () => undefined);
    };
    const job = { queue, db: fixture.db, name: "flow", payload: null, steps } as const;
    const abort = sending.opened.then(() => "WORKER_STOPPING" as const);
    const first = await runHandler({ ...job, handlers: { flow }, abort });
    const second = await runHandler({ ...job, handlers: { flow } });
    expect([first.kind, second.kind, emails]).toEqual(["release", "done", 1]);
  });

  test("is not recorded if the handler read the abort signal earlier, since its result may be partial", async () => {
    const outcome = await runUntilStopped((stop) => async (context) => {
      const shared = AbortSignal.any([context.signal]);
      await context.step("before", () => undefined);
      await context.step("answer", () =>
        Promise.all([resolveOnAbort(shared), stop()]).then(partialResult),
      );
    });
    expect(outcome).toEqual({ kind: "release", recorded: ["before"] });
  });

  test("is not recorded if it read the signal in the async context of a finished step, as in a limiter", async () => {
    const outcome = await runUntilStopped((stop) => async (context) => {
      let inLimiter = AsyncLocalStorage.snapshot();
      await context.step("before", () => void (inLimiter = AsyncLocalStorage.snapshot()));
      await inLimiter(() => context.step("between", () => undefined));
      await context.step("answer", () =>
        inLimiter(() => Promise.all([resolveOnAbort(context.signal), stop()]).then(partialResult)),
      );
    });
    expect(outcome).toEqual({ kind: "release", recorded: ["before", "between"] });
  });

  test("is not recorded if it read its own abort signal, since its result may be partial", async () => {
    const outcome = await runUntilStopped((stop) => async ({ step }) => {
      await Promise.all([
        step("charge", stop, { maxAttempts: 1 }),
        step("answer", (_key, { signal }) => resolveOnAbort(signal), { maxAttempts: 1 }),
      ]);
    });
    expect(outcome).toEqual({ kind: "release", recorded: ["charge"] });
  });

  test("is stored if the handler only called signal.throwIfAborted(), on runtimes that can detect that", async () => {
    const outcome = await runUntilStopped((stop) => async ({ step, signal }) => {
      signal.throwIfAborted();
      await step("charge", stop);
    });
    expect(outcome).toEqual(
      CAN_TRACK_SIGNAL_USE
        ? { kind: "done", recorded: ["charge"] }
        : { kind: "release", recorded: [] },
    );
  });

  test("returns the job to the queue even if the handler catches the abort error", async () => {
    const outcome = await runUntilStopped((stop) => async ({ step, signal }) => {
      const answer = () => Promise.all([resolveOnAbort(signal), stop()]).then(partialResult);
      await step("answer", answer).catch(() => undefined);
    });
    expect(outcome).toEqual({ kind: "release", recorded: [] });
  });

  test("has its step.commit writes rolled back if it read the abort signal, since they may be partial", async () => {
    await fixture.rows("create table answers (text text)");
    const outcome = await runUntilStopped((stop) => async ({ step, signal }) => {
      await step.commit("answer", async (tx) => {
        const [text] = await Promise.all([resolveOnAbort(signal), stop()]);
        await tx.execute(sql`insert into answers values (${text})`);
      });
    });
    expect(outcome).toEqual({ kind: "release", recorded: [] });
    expect(await fixture.rows("select from answers")).toEqual([]);
  });
});

describe.each(SIGNAL_READ_CASES)(
  "an aborted step on a worker, with the signal read $where",
  (read) => {
    const expected = read.recorded.map((name) => ({ name }));

    async function run(name: "flow" | "hurried", inParallel: "a wait" | "nothing" = "nothing") {
      const started = createGate();
      const flow: Flow = async (context) => {
        const { step } = context;
        const readSignal = read.createSignalReader(context);
        const abortGate = createGate();
        await Promise.all([
          step("charge", async () => {
            await abortGate.opened;
            // Give the worker time to settle the attempt prematurely, without waiting for this
            // step.
            await vi.waitUntil(hasEnded, { timeout: 200 }).catch(() => undefined);
          }),
          step("answer", () => {
            started.open();
            return resolveOnAbort(readSignal()).finally(abortGate.open);
          }),
          inParallel === "a wait" && step.sleep("nap", { days: 1 }),
        ]);
      };
      const worker = createWorker({
        queue,
        db: fixture.db,
        handlers: { flow, hurried: flow },
        instrumentation: fixture.spy.listener,
      });
      const { id } = await queue.enqueueNow(fixture.db, name as "flow", null);
      await worker.start();
      await started.opened;
      return { worker, id, [Symbol.asyncDispose]: worker[Symbol.asyncDispose] };
    }
    const hasEnded = (): boolean =>
      fixture.spy.all("attempt.errored").length + fixture.spy.all("job.cancelled").length > 0;
    const recorded = () => fixture.rows("select name from queue_steps where kind <> 'sleep'");

    test.each(["nothing", "a wait"] as const)(
      "does not record the step's partial result when the attempt times out, with %s in parallel",
      async (inParallel) => {
        await using _running = await run("hurried", inParallel);
        skipTime(60_000);
        expect((await fixture.spy.next("attempt.errored")).error.code).toBe("ATTEMPT_TIMED_OUT");
        expect(await recorded()).toEqual(expected);
      },
    );

    test("does not record the step's partial result when the job is cancelled", async () => {
      await using running = await run("flow");
      await createAdmin({ queue }).cancel(fixture.db, running.id);
      await fixture.spy.next("job.cancelled");
      expect(await recorded()).toEqual(expected);
    });

    test("does not record the step's partial result when worker.stop() aborts it", async () => {
      const { worker, id } = await run("flow");
      await worker.stop({ gracePeriod: { seconds: 0 } });
      expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
      expect(await recorded()).toEqual(expected);
    });
  },
);

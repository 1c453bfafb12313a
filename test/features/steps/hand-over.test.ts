import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { quickSingleAttempts } from "../../support/longest-run.js";

/** The payload lists the duration of each step, in seconds. */
const settings = { payload: z.array(z.number()), maxAttempts: 1, lease: { hours: 1 } };
const queue = createQueue({
  jobs: defineJobs({
    free: defineJob({ ...settings, timeout: null }),
    limited: defineJob({ ...settings, timeout: { seconds: 100 }, orderingKey: () => "one" }),
  }),
});
type Flow = HandlerFor<typeof queue, "free" | "limited", Fixture["db"]>;

let fixture: Fixture;
/** The index of each started step, with "|" marking the start of each run. */
let log: string;
let skippedMs = 0;

/** Advances `performance.now`, to simulate a slow step without waiting. */
const advanceClock = (seconds: number): void => {
  skippedMs += seconds * 1_000;
};

beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => {
  log = "";
  skippedMs = 0;
  const now = performance.now.bind(performance);
  vi.spyOn(performance, "now").mockImplementation(() => now() + skippedMs);
});
afterEach(async () => {
  vi.restoreAllMocks();
  await fixture.clear();
});
afterAll(() => fixture.close());

const runTimedSteps: Flow = async ({ payload, step }) => {
  log += "|";
  for (const [index, seconds] of payload.entries())
    await step(`part ${index}`, () => {
      log += index;
      advanceClock(seconds);
    });
};

const workerOptions = (flow: Flow) => ({
  queue,
  db: fixture.db,
  handlers: { free: flow, limited: flow },
  instrumentation: fixture.spy.listener,
});

/**
 * Starts a worker that effectively never polls, so it must reclaim released jobs without a poll.
 */
async function startWorker(flow: Flow = runTimedSteps, options: { concurrency?: number } = {}) {
  const worker = createWorker({ ...workerOptions(flow), pollInterval: { hours: 1 }, ...options });
  await worker.start();
  return worker;
}

const enqueue = async (name: "free" | "limited", seconds: number[]): Promise<number> =>
  (await queue.enqueueNow(fixture.db, name as "free", seconds)).id;
const waitUntilDone = (id: number) => fixture.spy.next("job.done", ({ jobId }) => jobId === id);
const releaseReasons = () => fixture.spy.all("job.released").map(({ handOver }) => handOver);

describe("releasing a job between steps before its timeout expires", () => {
  const cases = [
    { is: "once half of the timeout has elapsed", seconds: [20, 20, 20, 49], runs: "|012|3" },
    { is: "if its longest step would not fit", seconds: [45, 45, 45], runs: "|0|1|2" },
    { is: "only once if short steps follow a long one", seconds: [90, 1, 1, 1], runs: "|0|123" },
  ];

  test.each(cases)(
    "a worker spreads the steps over several runs without using an attempt ($is)",
    async ({ seconds, runs }) => {
      const id = await enqueue("limited", seconds);
      await using _worker = await startWorker();
      await waitUntilDone(id);
      expect(log).toBe(runs);
      expect(new Set(releaseReasons())).toEqual(new Set(["timeout"]));
      expect(await fixture.job(id)).toMatchObject({ attempts: 1, errors: [] });
    },
  );

  test.each(cases)(
    "runHandler spreads the steps over several runs, as a worker does ($is)",
    async ({ seconds, runs }) => {
      const steps = createTestSteps(queue);
      const handlers = { limited: runTimedSteps };
      const run = () => runHandler({ queue, name: "limited", payload: seconds, handlers, steps });
      for (const _ of runs.split("|").slice(2)) expect(await run()).toEqual({ kind: "release" });
      expect(await run()).toMatchObject({ kind: "done" });
      expect(log).toBe(runs);
    },
  );

  test("the job still blocks later jobs with its ordering key until it resumes and finishes", async () => {
    await enqueue("limited", [60, 1]);
    const successor = await enqueue("limited", [1]);
    await using _worker = await startWorker();
    await waitUntilDone(successor);
    expect(log).toBe("|0|1|0");
  });

  test("every run executes at least one step, however late it reaches that step", async () => {
    const id = await enqueue("limited", [1, 1]);
    await using _worker = await startWorker((context) => {
      advanceClock(70);
      return runTimedSteps(context);
    });
    await waitUntilDone(id);
    expect(log).toBe("|0|1");
  });

  test("job.isLastAttempt is false while the job is being released, even with maxAttempts: 1", async () => {
    const lastAttemptFlags: boolean[] = [];
    const id = await enqueue("limited", [60, 1]);
    await using _worker = await startWorker(async (context) => {
      try {
        await runTimedSteps(context);
      } finally {
        lastAttemptFlags.push(context.job.isLastAttempt);
      }
    });
    await waitUntilDone(id);
    expect(lastAttemptFlags).toEqual([false, true]);
  });

  test("the remaining steps still run later if the handler catches the error that interrupts it", async () => {
    const id = await enqueue("limited", [60, 1]);
    await using _worker = await startWorker((context) =>
      Promise.resolve(runTimedSteps(context)).catch(() => undefined),
    );
    await waitUntilDone(id);
    expect(log).toBe("|0|1");
  });
});

describe("a stopping worker", () => {
  /** Stops the worker with a 30 s grace period after the job's first step. */
  async function stopAfterFirstStep(seconds: number[]): Promise<number> {
    const id = await enqueue("free", seconds);
    const stopping = createGate();
    const flow: Flow = async (context) => {
      await runTimedSteps({ ...context, payload: seconds.slice(0, 1) });
      await stopping.opened;
      for (const [index, time] of seconds.slice(1).entries())
        await context.step(`later ${index}`, () => {
          log += index + 1;
          advanceClock(time);
        });
    };
    // Use one slot. With a free slot, a claim in flight during the stop could reclaim the job and
    // release it a second time.
    const worker = await startWorker(flow, { concurrency: 1 });
    await fixture.spy.next("step.done");
    const stopped = worker.stop({ gracePeriod: { seconds: 30 } });
    stopping.open();
    expect(await stopped).toEqual({ released: 0, abandoned: [] });
    return id;
  }

  test("lets a job with short steps finish", async () => {
    const id = await stopAfterFirstStep([5, 5, 5]);
    expect(await fixture.job(id)).toMatchObject({ status: "done" });
  });

  test("starts no step that might outlast the grace period", async () => {
    const id = await stopAfterFirstStep([12, 12, 12, 12]);
    expect(log).toBe("|012");
    expect(releaseReasons()).toEqual(["deadline"]);
    expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
  });

  test("starts no new step if a step in the job's previous run took longer than the grace period", async () => {
    const id = await enqueue("limited", [60, 1]);
    const stopping = createGate();
    const worker = await startWorker(async (context) => {
      if (log !== "") await stopping.opened;
      await runTimedSteps(context);
    });
    await fixture.spy.next("job.started", ({ leaseVersion }) => leaseVersion === 2);
    const stopped = worker.stop({ gracePeriod: { seconds: 30 } });
    stopping.open();
    await stopped;
    expect(log).toBe("|0|");
    expect(await fixture.job(id)).toMatchObject({ status: "queued" });
  });
});

describe("a drain with a 100 s time budget", () => {
  const createTestDrain = (flow: Flow = runTimedSteps) =>
    createDrain({
      ...workerOptions(flow),
      longestRun: quickSingleAttempts(queue),
      maxDuration: { seconds: 103 },
      concurrency: 1,
    });

  test("needs three invocations for five 35 s steps", async () => {
    await enqueue("free", [35, 35, 35, 35, 35]);
    const drain = createTestDrain();
    for (const runs of ["|01", "|01|23"]) {
      const { nextDueAt, ...counts } = await drain.now();
      expect(log).toBe(runs);
      expect(counts).toEqual({ done: 0, failed: 0, retrying: 0, cutOff: 0 });
      expect(nextDueAt?.getTime()).toBeLessThanOrEqual(Date.now());
    }
    expect(await drain.now()).toMatchObject({ done: 1, nextDueAt: null });
    expect(log).toBe("|01|23|4");
    expect(fixture.spy.all("job.cut_off")).toEqual([]);
  });

  test("still runs a short job after postponing a job whose next step would exceed the budget", async () => {
    await enqueue("free", [60, 60]);
    await enqueue("free", [1]);
    expect(await createTestDrain().now()).toMatchObject({ done: 1, cutOff: 0 });
    expect(log).toBe("|0|0");
  });

  test("starts a step that needs nearly the whole budget", async () => {
    await enqueue("free", [90, 90]);
    const drain = createTestDrain((context) => {
      advanceClock(1);
      return runTimedSteps(context);
    });
    await drain.now();
    expect(await drain.now()).toMatchObject({ done: 1 });
    expect(log).toBe("|0|1");
  });

  test("postpones a step to the next drain if other jobs have used too much of the time", async () => {
    await enqueue("free", [60, 60]);
    const drain = createTestDrain();
    await drain.now();
    await queue.enqueueNow(fixture.db, "free", [40], { priority: 0 });
    // A drain that had timed the first step would not even claim the job.
    expect(await createTestDrain().now()).toMatchObject({ done: 1, cutOff: 0 });
    expect(await drain.now()).toMatchObject({ done: 1 });
    expect(log).toBe("|0|0||1");
  });

  test("extends its deadline when invoked again during a step", async () => {
    await enqueue("free", []);
    let second: Promise<unknown> | undefined;
    const drain = createTestDrain(async ({ step }) => {
      await step("long", () => {
        advanceClock(60);
        second = drain.now();
      });
      await step("next", () => undefined);
    });
    expect(await drain.now()).toMatchObject({ done: 1 });
    await second;
    expect(releaseReasons()).toEqual([]);
  });

  test("resumes a job that ran out of time when a second drain call extends the deadline", async () => {
    const id = await enqueue("free", [60, 60]);
    await enqueue("free", []);
    const otherBegun = createGate();
    const otherMayEnd = createGate();
    const drain = createTestDrain(async (context) => {
      if (context.job.id === id) return runTimedSteps(context);
      otherBegun.open();
      await otherMayEnd.opened;
    });
    const first = drain.now();
    await otherBegun.opened;
    const second = drain.now();
    await fixture.spy.next("job.released");
    otherMayEnd.open();
    await Promise.all([first, second]);
    expect(log).toBe("|0|1");
  });
});

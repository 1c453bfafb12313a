import { format } from "node:util";
import { createQueue, defineJob, defineJobs, type Instrumentation } from "drizzle-queue";
import { createWorker, logEvents, runUntilSignal } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createInternalWorker } from "../../src/worker/create-worker.js";
import { createGate, openFixture } from "../support/fixture.js";
import { setTiming } from "../support/timing.js";

const fixture = await openFixture();
const queue = createQueue({ jobs: defineJobs({ work: defineJob({ payload: z.object({}) }) }) });
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Stops a worker whose handler ignores its signal, and returns the warnings about that. */
async function abandonJob(
  instrumentation: Instrumentation | [] | undefined,
  how: "stop" | "runUntilSignal" | "drain" | "test",
): Promise<readonly string[]> {
  // runUntilSignal joins a stop that lasts until its next poll.
  setTiming({ afterAbortMs: how === "runUntilSignal" ? 600 : 10 });
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  const started = createGate();
  const work = (): Promise<void> => {
    started.open();
    return new Promise(() => {});
  };
  const options = { queue, db: fixture.db, handlers: { work }, instrumentation };
  const worker =
    how === "drain" || how === "test"
      ? createInternalWorker({ purpose: how }, options).worker
      : createWorker(options);
  await queue.enqueueNow(fixture.db, "work", {});
  const running = how === "runUntilSignal" ? runUntilSignal(worker) : worker.start();
  await started.opened;
  expect((await worker.stop({ gracePeriod: { seconds: 0 } })).abandoned).toHaveLength(1);
  await running;
  return warn.mock.calls.map((call) => format(...call)).filter((line) => /abandoned/i.test(line));
}

const WARNING = expect.stringMatching(/1 job .*last attempt fails.*signal.*gracePeriod/);

test.each(["stop", "runUntilSignal"] as const)("%s warns once for each worker", async (how) => {
  expect(await abandonJob(undefined, how)).toEqual([WARNING]);
});

test.each(["stop", "runUntilSignal"] as const)("%s warns once with logEvents", async (how) => {
  expect(await abandonJob(logEvents(console), how)).toEqual([WARNING]);
});

test("runUntilSignal warns if no listener has logged it", async () => {
  expect(await abandonJob({ event() {} }, "runUntilSignal")).toEqual([WARNING]);
});

const ignore = (): void => {};
const errorsOnly = { debug: ignore, info: ignore, warn: ignore, error: ignore };

test.each([
  ["a logger", errorsOnly],
  ["pino", { ...errorsOnly, bindings: () => ({}) }],
  ["a copy of the console", { ...console, warn: ignore }],
])("runUntilSignal warns if %s hides warnings", async (_, logger) => {
  expect(await abandonJob(logEvents(logger), "runUntilSignal")).toEqual([WARNING]);
});

test.each(["drain", "test"] as const)("the worker of a %s does not warn", async (how) => {
  expect(await abandonJob(undefined, how)).toEqual([]);
});

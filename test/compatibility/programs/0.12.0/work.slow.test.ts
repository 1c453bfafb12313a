import { once } from "node:events";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, logEvents } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { openFixture } from "../../../support/fixture.js";
import { createSkippableClock } from "../../../support/timing.js";
import { idle, queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const options = { queue, db, concurrency: 1, maxDuration: { minutes: 50 }, instrumentation: [] };

test("a drain leaves a job for the next call if its `longestRun` no longer fits", async () => {
  const clock = createSkippableClock(fixture.spy);
  await queue.enqueueNow(db, "report", 25);
  const { id } = await queue.enqueueNow(db, "report", 1);
  const drain = createDrain({
    ...options,
    handlers: { ...idle, report: ({ payload: minutes }) => clock.skip(minutes * 60_000) },
    longestRun: { report: { minutes: 30 }, deliver: undefined },
  });

  expect(await drain.now()).toMatchObject({ done: 1, cutOff: 0 });
  expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
  expect(await drain.now()).toMatchObject({ done: 1, cutOff: 0 });
});

test("the `longestRun` of a durable function applies to each step", async () => {
  const clock = createSkippableClock(fixture.spy);
  const steps: string[] = [];
  await queue.enqueueNow(db, "report", 25);
  const drain = createDrain({
    ...options,
    handlers: {
      ...idle,
      async report({ payload: minutes, step }) {
        for (const name of ["fetch", "render"])
          await step(name, () => {
            steps.push(name);
            clock.skip(minutes * 60_000);
          });
      },
    },
    longestRun: { report: { minutes: 30 } },
  });

  expect(await drain.now()).toMatchObject({ done: 0 });
  expect(steps).toEqual(["fetch"]);
  expect(await drain.now()).toMatchObject({ done: 1 });
  expect(steps).toEqual(["fetch", "render"]);
});

test("a drain refuses a `longestRun` that no call could hold", () => {
  expect(() =>
    createDrain({ ...options, handlers: idle, longestRun: { report: { hours: 1 } } }),
  ).toThrow(expect.objectContaining({ code: "INVALID_OPTION" }));
});

test("a worker that abandons a job logs `worker.stopped` as a warning, with advice", async () => {
  const testEnd = new AbortController();
  onTestFinished(() => testEnd.abort());
  const stops: { abandoned: readonly number[]; advice: string | undefined }[] = [];
  const warnings: unknown[] = [];
  const ignore = (): void => {};
  const warn = (...args: unknown[]): void => void warnings.push(args);
  const { id } = await queue.enqueueNow(db, "report", 0);
  await using worker = createWorker({
    queue,
    db,
    handlers: { ...idle, report: async () => void (await once(testEnd.signal, "abort")) },
    instrumentation: [
      fixture.spy.listener,
      logEvents({ debug: ignore, info: ignore, warn, error: ignore }),
      {
        event(event) {
          if (event.type === "worker.stopped")
            stops.push({ abandoned: event.abandoned, advice: event.advice });
        },
      },
    ],
  });
  await worker.start();
  await fixture.spy.next("job.started");
  await worker.stop({ gracePeriod: { seconds: 0.02 } });

  expect(stops).toEqual([{ abandoned: [id], advice: expect.any(String) }]);
  expect(JSON.stringify(warnings)).toContain("worker.stopped");
});

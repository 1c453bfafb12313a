import { createQueue, FailJob, type QueueEvent, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { observeSchedules } from "drizzle-queue/otel";
import { runHandler } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, onTestFinished, test } from "vitest";
import { registerTelemetry } from "../../../otel/telemetry.js";
import { openFixture } from "../../../support/fixture.js";
import { ADA, backoff, handlers, jobs, queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("the backoff of a job and of a step gets the error", async () => {
  const call = (): Promise<void> => Promise.reject(new Error("429", { cause: 70 }));
  await queue.enqueueNow(db, "mail", 7);
  await queue.enqueueNow(db, "invoice", ADA);
  await using worker = createWorker({
    queue,
    db,
    instrumentation: fixture.spy.listener,
    handlers: { mail: call, invoice: ({ step }) => step("call", call, { backoff }) },
  });
  await worker.start();
  expect(await fixture.spy.next("attempt.errored")).toMatchObject({ retryInMs: 70_000 });
  expect(await fixture.spy.next("step.errored")).toMatchObject({ retryInMs: 70_000 });
});

test("a returned FailJob or SnoozeJob counts as thrown, and a negative delay as zero", async () => {
  const run = (mail: () => void) =>
    runHandler({ queue, handlers: { ...handlers, mail }, name: "mail", payload: 7 });
  expect(await run(() => new FailJob("No address."))).toMatchObject({ kind: "fail" });
  expect(await run(() => new SnoozeJob({ delay: { hours: -1 } }))).toMatchObject({
    kind: "snooze",
    delayMs: 0,
  });
});

test("a job that returns early at a shutdown stays queued", async () => {
  const { id } = await queue.enqueueNow(db, "mail", 7);
  let hasStarted = false;
  await using worker = createWorker({
    queue,
    db,
    instrumentation: fixture.spy.listener,
    handlers: {
      ...handlers,
      async mail({ signal }) {
        hasStarted = true;
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
      },
    },
  });
  await worker.start();
  await expect.poll(() => hasStarted).toBe(true);
  await worker.stop({ gracePeriod: { seconds: 0 } });
  expect(await createAdmin({ queue }).getJob(db, id)).toMatchObject({ status: "queued" });
});

test("a gauge reports the most overdue schedule that is not paused", async () => {
  const telemetry = registerTelemetry();
  onTestFinished(() => telemetry.unregister());
  const daysAgo = (days: number): Date => new Date(Date.now() - days * 86_400_000);
  const stop = observeSchedules(async () => [
    ...(await createAdmin({ queue }).listSchedules(db)),
    { nextDueAt: daysAgo(1) },
    { nextDueAt: daysAgo(5), pausedAt: daysAgo(6) },
  ]);
  const [point] = await telemetry.points("messaging.drizzle_queue.schedule.overdue");
  stop();
  expect(Math.round(Number(point?.value) / 86_400)).toBe(1);
});

/** An app's alerts. Most of these events need a fault, so they are only type-checked. */
function toAlert(event: QueueEvent): readonly (string | number)[] {
  if (event.type === "enqueue.ignored") return [event.jobName, event.advice];
  if (event.type === "schedule.unserved") return [event.workerId, event.jobName, event.advice];
  if (event.type === "indexes.missing") return [...event.indexes, event.remedy];
  if (event.type === "pool.busy") return [event.workerId, event.waitedMs, event.remedy];
  return [];
}

test("enqueueing the key of a cancelled job warns", async () => {
  const watched = createQueue({ jobs, instrumentation: fixture.spy.listener });
  const { id } = await watched.enqueueNow(db, "invoice", ADA);
  await createAdmin({ queue }).cancel(db, id);
  await watched.enqueueNow(db, "invoice", ADA);
  expect(toAlert(await fixture.spy.next("enqueue.ignored"))).toEqual([
    "invoice",
    expect.any(String),
  ]);
});

import { createAdmin } from "drizzle-queue/admin";
import { observeBacklogs, observeSchedules, openTelemetry } from "drizzle-queue/otel";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { registerTelemetry, type Telemetry } from "../../../otel/telemetry.js";
import { openFixture } from "../../../support/fixture.js";
import { idle, queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

let telemetry: Telemetry;
beforeEach(async () => {
  await fixture.clear();
  telemetry = registerTelemetry();
  return () => telemetry.unregister();
});

const admin = createAdmin({ queue });
const readValues = async (metric: string): Promise<readonly unknown[]> =>
  (await telemetry.points(metric)).map(({ value }) => value);

class SoldOutError extends Error {}

test("events and metrics report a failed job, its error's class and its follow-up", async () => {
  const classes: unknown[] = [];
  const followUps: string[] = [];
  await queue.enqueueNow(db, "book", "12A");
  const worker = createWorker({
    queue,
    db,
    handlers: { ...idle, book: () => Promise.reject(new SoldOutError("No seats.")) },
    instrumentation: [
      openTelemetry(),
      {
        event(event) {
          if (event.type === "job.failed") classes.push(event.error.className);
          if (event.type === "job.enqueued" && event.isFollowUp) followUps.push(event.jobName);
        },
      },
    ],
  });
  onTestFinished(async () => {
    await worker.stop();
  });
  await worker.start();
  await expect.poll(() => followUps, { timeout: 20_000 }).toEqual(["refund"]);
  await worker.stop();

  expect(classes).toEqual(["SoldOutError"]);
  expect(await readValues("messaging.drizzle_queue.failed.messages")).toEqual([1]);
  expect(await readValues("messaging.client.sent.messages")).toEqual([1]);
  const attempts = await telemetry.points("messaging.client.consumed.messages");
  expect(attempts.map(({ attributes }) => attributes["error.type"])).toContain("SoldOutError");
});

test("the staleness gauges rise while reads fail, and return to 0", async () => {
  let isDown = false;
  const unlessDown = <T>(list: () => Promise<T>) => {
    return () => (isDown ? Promise.reject(new Error("Down.")) : list());
  };
  onTestFinished(observeBacklogs(unlessDown(() => admin.listBacklogs(db))));
  onTestFinished(observeSchedules(unlessDown(() => admin.listSchedules(db))));
  const readStale = async () =>
    [
      ...(await readValues("messaging.drizzle_queue.backlog.staleness")),
      ...(await readValues("messaging.drizzle_queue.schedule.staleness")),
    ].map((seconds) => Number(seconds) > 0);

  for (const down of [false, true, false]) {
    isDown = down;
    await expect.poll(readStale, { timeout: 20_000 }).toEqual([down, down]);
  }
});

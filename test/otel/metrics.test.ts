import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { openTelemetry } from "drizzle-queue/otel";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { registerTelemetry, type Telemetry, unregisterTelemetry } from "./telemetry.js";

const jobs = defineJobs({
  report: defineJob({
    payload: z.object({ reportId: z.string(), fails: z.boolean().default(false) }),
    idempotencyKey: ({ reportId }) => reportId,
    maxAttempts: 2,
    backoff: { seconds: 0 },
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  unregisterTelemetry();
  await fixture.clear();
});
afterAll(() => fixture.close());

const commonAttributes = {
  "messaging.system": "drizzle_queue",
  "messaging.destination.name": "default",
  "messaging.drizzle_queue.job.name": "report",
};
const enqueueAttributes = {
  ...commonAttributes,
  "messaging.operation.name": "enqueue",
  "messaging.operation.type": "send",
};
const processAttributes = {
  ...commonAttributes,
  "messaging.operation.name": "process",
  "messaging.operation.type": "process",
};
const outcomeAttributes = (outcome: string) => ({
  ...processAttributes,
  "messaging.drizzle_queue.outcome": outcome,
});

/** Returns a counter's value, or a histogram's sample count, for each attribute set. */
async function getCounts(telemetry: Telemetry, metric: string) {
  const points = await telemetry.points(metric);
  return new Set(
    points.map(({ attributes, value }) => [
      attributes,
      typeof value === "number" ? value : (value as { count: number }).count,
    ]),
  );
}

/** Returns the sum of all values that a histogram has recorded. */
async function getHistogramSum(telemetry: Telemetry, metric: string): Promise<number> {
  const points = await telemetry.points(metric);
  return points.reduce((sum, { value }) => sum + (value as { sum: number }).sum, 0);
}

test("records counts and durations by job name, queue and outcome, without high-cardinality attributes", async () => {
  // Create the queue before registering the SDK, as happens if its module is imported first.
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  await queue.enqueueNow(fixture.db, "report", { reportId: "0" });
  const telemetry = registerTelemetry();
  const { db } = fixture;
  await db.transaction((tx) =>
    queue.enqueueMany(tx, [
      { name: "report", payload: { reportId: "1" } },
      { name: "report", payload: { reportId: "2", fails: true } },
    ]),
  );
  await queue.enqueueNow(db, "report", { reportId: "1" });
  const conflict = queue.enqueueNow(db, "report", { reportId: "1", fails: true });
  await expect(conflict).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
  await using worker = createWorker({
    queue,
    db,
    handlers: {
      report: ({ payload }) => {
        if (payload.fails) throw new RangeError("no paper");
      },
    },
  });
  await worker.start();
  await telemetry.spans("process report", 4);

  const sent = new Set([
    [enqueueAttributes, 2],
    [{ ...enqueueAttributes, "error.type": "IDEMPOTENCY_CONFLICT" }, 1],
  ]);
  expect(await getCounts(telemetry, "messaging.client.sent.messages")).toEqual(sent);
  expect(await getCounts(telemetry, "messaging.client.operation.duration")).toEqual(sent);
  const attempts = new Set([
    [outcomeAttributes("done"), 2],
    [{ ...outcomeAttributes("retry"), "error.type": "RangeError" }, 1],
    [{ ...outcomeAttributes("failed"), "error.type": "RangeError" }, 1],
  ]);
  expect(await getCounts(telemetry, "messaging.client.consumed.messages")).toEqual(attempts);
  expect(await getCounts(telemetry, "messaging.process.duration")).toEqual(attempts);
  expect(await getCounts(telemetry, "messaging.drizzle_queue.wait.duration")).toEqual(
    new Set([[processAttributes, 4]]),
  );
});

test("process duration covers only the handler, and wait duration starts at the job's due time", async () => {
  const telemetry = registerTelemetry();
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  const runAt = new Date(Date.now() - 3_600_000);
  await queue.enqueueNow(fixture.db, "report", { reportId: "1" }, { runAt });
  await fixture.rows("update queue_jobs set created_at = now() - interval '1 day'");
  // The handler takes two seconds by this clock, and saving its outcome an hour.
  let skippedMs = 0;
  const now = performance.now.bind(performance);
  const clock = vi.spyOn(performance, "now").mockImplementation(() => now() + skippedMs);
  onTestFinished(() => clock.mockRestore());
  await using worker = createWorker({
    queue,
    db: fixture.db,
    handlers: { report: () => void (skippedMs += 2_000) },
    addInstrumentation: {
      event({ type }) {
        if (type === "job.done") skippedMs += 3_600_000;
      },
    },
  });
  await worker.start();
  const [span] = await telemetry.spans("process report");
  const [spanSeconds = 0] = span?.duration ?? [];
  const ranSeconds = await getHistogramSum(telemetry, "messaging.process.duration");
  for (const seconds of [spanSeconds, ranSeconds]) {
    expect(seconds).toBeGreaterThanOrEqual(2);
    expect(seconds).toBeLessThan(60);
  }
  const waited = await getHistogramSum(telemetry, "messaging.drizzle_queue.wait.duration");
  expect(Math.floor(waited / 3_600)).toBe(1);
});

test("wait duration starts at the enqueue if the job's runAt is earlier", async () => {
  const telemetry = registerTelemetry();
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  const runAt = new Date(Date.now() - 86_400_000);
  await queue.enqueueNow(fixture.db, "report", { reportId: "1" }, { runAt });
  await fixture.rows("update queue_jobs set created_at = now() - interval '2 hours'");
  await using worker = createWorker({ queue, db: fixture.db, handlers: { report() {} } });
  await worker.start();
  await telemetry.spans("process report");
  const waited = await getHistogramSum(telemetry, "messaging.drizzle_queue.wait.duration");
  expect(Math.round(waited / 3_600)).toBe(2);
});

test("reports queue names beyond the first 100 as _OTHER, except queues that a worker serves", async () => {
  const telemetry = registerTelemetry();
  const { db } = fixture;
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  const enqueueInto = (queueName: string) =>
    queue.enqueueNow(db, "report", { reportId: queueName }, { queue: queueName });
  for (let nth = 1; nth <= 150; nth += 1) await enqueueInto(`customer ${nth}`);
  await using worker = createWorker({ queue, db, handlers: { report: () => undefined } });
  await worker.start();
  await enqueueInto("default");
  await enqueueInto("customer 1");
  const sent = await telemetry.points("messaging.client.sent.messages");
  const counts = new Map(
    sent.map(({ attributes, value }) => [attributes["messaging.destination.name"], value]),
  );
  expect(counts.size).toBe(102);
  expect(counts.get("_OTHER")).toBe(50);
  expect(counts.get("default")).toBe(1);
  expect((await telemetry.points("messaging.client.operation.duration")).length).toBe(102);
  // Spans still have the real queue name.
  const spans = await telemetry.spans("enqueue report", 152);
  expect(spans[149]?.attributes["messaging.destination.name"]).toBe("customer 150");
});

test.each([
  ["no limit", undefined],
  ["a limit", { default: { running: 1 } }],
])("records the duration of claims in a queue with %s", async (_, limits) => {
  const telemetry = registerTelemetry();
  const instrumentation = [openTelemetry(), fixture.spy.listener];
  const queue = createQueue({ jobs, limits, instrumentation });
  await queue.enqueueNow(fixture.db, "report", { reportId: "1" });
  await using worker = createWorker({ queue, db: fixture.db, handlers: { report() {} } });
  await worker.start();
  await fixture.spy.next("job.done");
  const metric = "messaging.drizzle_queue.claim.duration";
  expect(await getHistogramSum(telemetry, metric)).toBeGreaterThan(0);
  expect((await telemetry.points(metric))[0]?.attributes).toEqual({
    "messaging.system": "drizzle_queue",
    "messaging.drizzle_queue.statement": expect.stringMatching(/claim|scan|poll/),
  });
});

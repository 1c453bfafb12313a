import { SpanStatusCode, trace } from "@opentelemetry/api";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { openTelemetry } from "drizzle-queue/otel";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { queueAttributes, registerTelemetry, type Telemetry } from "../../otel/telemetry.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

const jobs = defineJobs({
  onboard: defineJob({ payload: z.object({}), backoff: { seconds: 0 } }),
});

let fixture: Fixture;
let telemetry: Telemetry;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => {
  telemetry = registerTelemetry();
});
afterEach(async () => {
  telemetry.unregister();
  await fixture.clear();
});
afterAll(() => fixture.close());

test("a step's function runs in a child span of the attempt", async () => {
  const tracer = trace.getTracer("app");
  const attempt = { jobId: 7, jobName: "onboard", queue: "default", attempt: 1, leaseVersion: 1 };
  const { around } = openTelemetry();
  await tracer.startActiveSpan("attempt", async (span) => {
    const run = async (): Promise<void> => tracer.startSpan("request").end();
    await around?.({ type: "step", ...attempt, step: "customer", run });
    await around?.({
      type: "step",
      ...attempt,
      step: "account",
      run: () => Promise.reject(new TypeError("no paper")),
    });
    span.end();
  });
  const [outer] = await telemetry.spans("attempt");
  const [customer] = await telemetry.spans("step customer");
  const [account] = await telemetry.spans("step account");
  const [request] = await telemetry.spans("request");
  expect(customer?.parentSpanContext?.spanId).toBe(outer?.spanContext().spanId);
  expect(request?.parentSpanContext?.spanId).toBe(customer?.spanContext().spanId);
  expect(queueAttributes(customer?.attributes ?? {})).toEqual({
    "job.name": "onboard",
    step: "customer",
  });
  expect(account?.status).toEqual({ code: SpanStatusCode.ERROR, message: "no paper" });
});

test("the wait duration metric of a resumed job counts from when the job became due", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  const { id } = await queue.enqueueNow(fixture.db, "onboard", {});
  await fixture.rows("insert into queue_steps (job_id, kind, name) values ($1, 'sleep', 'nap')", [
    id,
  ]);
  await fixture.rows(
    "update queue_jobs set available_at = now() - interval '1 hour', created_at = now() - interval '1 day' where id = $1",
    [id],
  );
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    handlers: { onboard: () => undefined },
  });
  await worker.start();
  await telemetry.spans("process onboard");
  const [waited] = await telemetry.points("messaging.drizzle_queue.wait.duration");
  expect(waited?.value).toMatchObject({ count: 1, min: expect.closeTo(3_600, -2) });
});

test("a worker creates a child span for each executed step, including failed ones", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  let calls = 0;
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    handlers: {
      onboard: async ({ step }) => {
        await step("customer", () => trace.getTracer("app").startSpan("POST /customers").end());
        await step.sleep("nap", { seconds: 0.05 });
        await step.commit("account", () => {
          calls += 1;
          if (calls === 1) throw new TypeError("no paper");
        });
      },
    },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "onboard", {});
  const attempts = await telemetry.spans("process onboard", 3);
  const [customer] = await telemetry.spans("step customer");
  const [request] = await telemetry.spans("POST /customers");
  const accounts = await telemetry.spans("step account", 2);

  const ids = attempts.map((span) => span.spanContext().spanId);
  expect([customer, ...accounts].map((span) => span?.parentSpanContext?.spanId)).toEqual(ids);
  expect(request?.parentSpanContext?.spanId).toBe(customer?.spanContext().spanId);
  expect(customer?.attributes).toEqual({
    "messaging.message.id": String(id),
    "messaging.drizzle_queue.job.name": "onboard",
    "messaging.drizzle_queue.step": "customer",
  });
  expect(accounts.map(({ status }) => status)).toEqual([
    { code: SpanStatusCode.ERROR, message: "no paper" },
    { code: SpanStatusCode.UNSET },
  ]);
  expect(attempts.map(({ attributes }) => queueAttributes(attributes)["outcome"])).toEqual([
    "waits",
    "retry",
    "done",
  ]);
  expect(attempts.map(({ attributes }) => queueAttributes(attributes)["step"])).toEqual([
    undefined,
    "account",
    undefined,
  ]);
});

test("the step duration metric is labelled by job and error type, not by step name", async () => {
  const attempt = { jobId: 7, jobName: "onboard", queue: "default", attempt: 1, leaseVersion: 1 };
  const { around } = openTelemetry();
  const startedMs = performance.now();
  for (const step of ["page 1", "page 2"])
    await around?.({ type: "step", ...attempt, step, run: () => Promise.resolve() });
  const elapsedSeconds = (performance.now() - startedMs) / 1_000;
  const run = (): Promise<never> => Promise.reject(new TypeError("no paper"));
  await around?.({ type: "step", ...attempt, step: "page 3", run });

  const shared = {
    "messaging.system": "drizzle_queue",
    "messaging.operation.name": "process",
    "messaging.operation.type": "process",
    "messaging.destination.name": "default",
    "messaging.drizzle_queue.job.name": "onboard",
  };
  const points = await telemetry.points("messaging.drizzle_queue.step.duration");
  expect(points.map(({ attributes }) => attributes)).toEqual([
    shared,
    { ...shared, "error.type": "TypeError" },
  ]);
  expect(points.map(({ value }) => value)).toMatchObject([
    { count: 2, sum: expect.toSatisfy((sum: number) => sum > 0 && sum <= elapsedSeconds) },
    { count: 1 },
  ]);
});

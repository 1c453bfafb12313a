import { context, propagation, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import type { ReadableSpan } from "@opentelemetry/sdk-trace-base";
import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { openTelemetry } from "drizzle-queue/otel";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker } from "drizzle-queue/worker";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { queueAttributes, registerTelemetry, type Telemetry } from "./telemetry.js";

const jobs = defineJobs({
  report: defineJob({ payload: z.object({ reportId: z.string() }), queue: "reports" }),
  letter: defineJob({
    payload: z.object({ secret: z.string() }),
    idempotencyKey: ({ secret }) => secret,
    maxAttempts: 3,
    backoff: { seconds: 0 },
  }),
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

const app = trace.getTracer("app");
const getParentSpanId = (span: ReadableSpan | undefined) => span?.parentSpanContext?.spanId;
const getSpanId = (span: ReadableSpan | undefined) => span?.spanContext().spanId;
const getTraceId = (span: ReadableSpan | undefined) => span?.spanContext().traceId;

/** Runs a function in a new active span, like an instrumented HTTP request. */
const inSpan = <T>(name: string, act: () => Promise<T>): Promise<T> =>
  app.startActiveSpan(name, async (span) => {
    try {
      return await act();
    } finally {
      span.end();
    }
  });

test("a request, its enqueue, the handler and the jobs that the handler enqueues share one trace", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  const { db } = fixture;
  await using worker = createWorker({
    queue,
    db,
    handlers: {
      report: async ({ commit }) => {
        await inSpan("render", async () => undefined);
        await commit((tx) => queue.enqueue(tx, "letter", { secret: "follow-up" }));
      },
      letter: () => undefined,
    },
  });
  await worker.start();
  const job = await inSpan("POST /reports", () =>
    db.transaction((tx) => queue.enqueue(tx, "report", { reportId: "7" })),
  );
  const [processLetter] = await telemetry.spans("process letter");
  const [request] = await telemetry.spans("POST /reports");
  const [enqueue] = await telemetry.spans("enqueue report");
  const [attempt] = await telemetry.spans("process report");
  const [render] = await telemetry.spans("render");
  const [enqueueLetter] = await telemetry.spans("enqueue letter");

  expect(getParentSpanId(enqueue)).toBe(getSpanId(request));
  expect(getParentSpanId(attempt)).toBe(getSpanId(enqueue));
  expect(getParentSpanId(render)).toBe(getSpanId(attempt));
  expect(getParentSpanId(enqueueLetter)).toBe(getSpanId(attempt));
  expect(getParentSpanId(processLetter)).toBe(getSpanId(enqueueLetter));
  expect(getTraceId(processLetter)).toBe(getTraceId(request));

  const shared = {
    "messaging.system": "drizzle_queue",
    "messaging.destination.name": "reports",
    "messaging.message.id": String(job.id),
    "messaging.drizzle_queue.job.name": "report",
  };
  expect(enqueue).toMatchObject({
    kind: SpanKind.PRODUCER,
    status: { code: SpanStatusCode.UNSET },
  });
  expect(enqueue?.attributes).toEqual({
    ...shared,
    "messaging.operation.name": "enqueue",
    "messaging.operation.type": "send",
    "messaging.drizzle_queue.created": true,
  });
  expect(attempt).toMatchObject({
    kind: SpanKind.CONSUMER,
    status: { code: SpanStatusCode.UNSET },
  });
  expect(attempt?.attributes).toEqual({
    ...shared,
    "messaging.operation.name": "process",
    "messaging.operation.type": "process",
    "messaging.drizzle_queue.attempt": 1,
    "messaging.drizzle_queue.outcome": "done",
  });
  expect(attempt?.links.map((link) => link.context.spanId)).toEqual([getSpanId(enqueue)]);
});

test("each attempt has its own span, which records the error but not the payload", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  await using worker = createWorker({
    queue,
    db: fixture.db,
    only: ["letter"],
    handlers: {
      letter: async ({ job }) => {
        if (job.attempt === 1) await fixture.db.execute("select 1 / 0 as hidden");
        throw new TypeError("no paper", { cause: new Error("the tray is empty") });
      },
    },
  });
  await worker.start();
  await queue.enqueueNow(fixture.db, "letter", { secret: "hush" });
  const attempts = await telemetry.spans("process letter", 3);
  const [enqueue] = await telemetry.spans("enqueue letter");
  expect(attempts.map(getParentSpanId)).toEqual(Array(3).fill(getSpanId(enqueue)));
  expect(
    attempts.map(({ attributes }) => [queueAttributes(attributes), attributes["error.type"]]),
  ).toEqual([
    [{ "job.name": "letter", attempt: 1, outcome: "retry" }, "22012"],
    [{ "job.name": "letter", attempt: 2, outcome: "retry" }, "TypeError"],
    [{ "job.name": "letter", attempt: 3, outcome: "failed" }, "TypeError"],
  ]);
  expect(attempts.map(({ status }) => status)).toEqual([
    { code: SpanStatusCode.ERROR, message: "division by zero" },
    { code: SpanStatusCode.ERROR, message: "no paper" },
    { code: SpanStatusCode.ERROR, message: "no paper" },
  ]);
  const [last] = attempts[2]?.events ?? [];
  expect(last).toMatchObject({
    name: "exception",
    attributes: {
      "exception.type": "TypeError",
      "exception.message": "no paper",
      "exception.stacktrace": expect.stringMatching(
        /^TypeError: no paper\n +at .*traces\.test\.ts[^]*\nCaused by: Error: the tray is empty\n +at /,
      ),
    },
  });
  const recorded = [...attempts, enqueue].map((span) => [
    span?.attributes,
    span?.events,
    span?.links,
  ]);
  expect(JSON.stringify(recorded)).not.toMatch(/hush|hidden/);
});

test("a duplicate enqueue does not overwrite the trace context stored by the first enqueue", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  await queue.enqueueNow(fixture.db, "letter", { secret: "once" });
  await queue.enqueueNow(fixture.db, "letter", { secret: "once" });
  const [first, second] = await telemetry.spans("enqueue letter", 2);
  expect(first?.parentSpanContext).toBeUndefined();
  expect(second?.attributes["messaging.drizzle_queue.created"]).toBe(false);
  expect(await fixture.rows("select trace_context from queue_jobs")).toEqual([
    { trace_context: { traceparent: `00-${getTraceId(first)}-${getSpanId(first)}-01` } },
  ]);
});

test("enqueueMany creates one span, and stores its context on every job", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(tx, [
      { name: "letter", payload: { secret: "a" } },
      { name: "report", payload: { reportId: "b" } },
    ]),
  );
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(tx, Array(2).fill({ name: "report", payload: { reportId: "c" } })),
  );
  const [mixed] = await telemetry.spans("enqueue");
  const [sameName] = await telemetry.spans("enqueue report");
  expect(mixed?.attributes).toEqual({
    "messaging.system": "drizzle_queue",
    "messaging.operation.name": "enqueue",
    "messaging.operation.type": "send",
    "messaging.batch.message_count": 2,
  });
  const rows = await fixture.rows<{ parent: string }>(
    "select split_part(trace_context->>'traceparent', '-', 3) as parent from queue_jobs order by id",
  );
  expect(rows.map(({ parent }) => parent)).toEqual(
    [mixed, mixed, sameName, sameName].map(getSpanId),
  );
});

test("with startsNewTrace, an attempt starts a new trace that links to the enqueue span", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry({ startsNewTrace: true }) });
  const handlers = { report: () => undefined };
  await using worker = createWorker({ queue, db: fixture.db, only: ["report"], handlers });
  await worker.start();
  await queue.enqueueNow(fixture.db, "report", { reportId: "7" });
  const [attempt] = await telemetry.spans("process report");
  const [enqueue] = await telemetry.spans("enqueue report");
  expect(attempt?.parentSpanContext).toBeUndefined();
  expect(getTraceId(attempt)).not.toBe(getTraceId(enqueue));
  expect(attempt?.links.map((link) => link.context.spanId)).toEqual([getSpanId(enqueue)]);
});

test("48 concurrent handlers on two workers each keep their own trace context", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  const traceIds = new Map<string, string | undefined>();
  const yieldToEventLoop = () => new Promise((resolve) => setImmediate(resolve));
  const worker = () =>
    createWorker({
      queue,
      db: fixture.db,
      concurrency: 24,
      only: ["report"],
      handlers: {
        report: async ({ payload }) => {
          for (let turns = Number(payload.reportId) % 7; turns >= 0; turns -= 1)
            await yieldToEventLoop();
          traceIds.set(payload.reportId, trace.getActiveSpan()?.spanContext().traceId);
        },
      },
    });
  const expected = new Map<string, string | undefined>();
  for (let id = 0; id < 300; id += 1) {
    await inSpan("request", async () => {
      expected.set(String(id), trace.getActiveSpan()?.spanContext().traceId);
      await queue.enqueueNow(fixture.db, "report", { reportId: String(id) });
    });
  }
  await using first = worker();
  await using second = worker();
  await Promise.all([first.start(), second.start()]);
  await telemetry.spans("process report", 300);
  expect(new Set(expected.values()).size).toBe(300);
  expect(Object.fromEntries(traceIds)).toEqual(Object.fromEntries(expected));
});

test("spans record a snooze, an error after commit, a lost lease and a cancellation", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  await using worker = createWorker({
    queue,
    db: fixture.db,
    only: ["letter"],
    handlers: {
      letter: async ({ payload, job, commit }) => {
        if (payload.secret === "snoozed") throw new SnoozeJob({ delay: { minutes: 1 } });
        if (payload.secret === "late") {
          await commit(() => undefined);
          throw new Error("too late to matter");
        }
        // Simulate a takeover by another worker, or a cancel request.
        await fixture.rows(
          payload.secret === "lost"
            ? "update queue_jobs set lease_version = lease_version + 1 where id = $1"
            : "update queue_jobs set cancel_requested_at = now() where id = $1",
          [job.id],
        );
        if (payload.secret === "cancelled") throw new Error("no paper");
      },
    },
  });
  await worker.start();
  const scenarios = ["snoozed", "late", "lost", "cancelled"];
  const ids = new Map<string, string>();
  for (const secret of scenarios)
    ids.set(String((await queue.enqueueNow(fixture.db, "letter", { secret })).id), secret);
  const spans = await telemetry.spans("process letter", scenarios.length);
  const recorded = spans.map(({ attributes, events, status }) => [
    ids.get(String(attributes["messaging.message.id"])),
    [queueAttributes(attributes)["outcome"], attributes["error.type"], status.code, events.length],
  ]);
  expect(Object.fromEntries(recorded)).toEqual({
    snoozed: ["snoozed", undefined, SpanStatusCode.UNSET, 0],
    late: ["done", undefined, SpanStatusCode.UNSET, 1],
    lost: ["lost", "LEASE_LOST", SpanStatusCode.ERROR, 0],
    cancelled: ["cancelled", "Error", SpanStatusCode.ERROR, 1],
  });
});

test("spans record jobs that a stopping worker releases or abandons", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  const gate = createGate();
  const started: string[] = [];
  const worker = createWorker({
    queue,
    db: fixture.db,
    only: ["report"],
    handlers: {
      report: ({ payload: { reportId }, signal }) => {
        started.push(reportId);
        if (reportId === "stubborn") return gate.opened;
        return new Promise((_, reject) => {
          signal.addEventListener("abort", () => reject(signal.reason));
        });
      },
    },
  });
  await worker.start();
  for (const reportId of ["polite", "stubborn"])
    await queue.enqueueNow(fixture.db, "report", { reportId });
  await waitUntil("both handlers have started", () => started.length === 2);
  await worker.stop({ gracePeriod: { seconds: 0 } });
  gate.open();
  const spans = await telemetry.spans("process report", 2);
  expect(spans.map(({ attributes }) => queueAttributes(attributes)["outcome"])).toEqual([
    "released",
    "lost",
  ]);
});

test("a scheduled enqueue starts a new trace, even if the scheduler was started inside a span", async () => {
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  await fixture.rows(
    "insert into queue_schedules (name, last_due_at) values ('daily', now() - interval '2 days')",
  );
  const payload = { reportId: "7" };
  const schedules = { daily: { job: "report", cron: "@daily", payload } } as const;
  await using scheduler = createScheduler({ queue, db: fixture.db, schedules });
  const boot = trace.getTracer("boot").startSpan("boot");
  await context.with(trace.setSpan(context.active(), boot), () => scheduler.start());
  const [enqueue] = await telemetry.spans("enqueue report");
  expect(getTraceId(enqueue)).not.toBe(boot.spanContext().traceId);
  expect(getParentSpanId(enqueue)).toBeUndefined();
});

test("an enqueue passes the active trace context to the propagator, as Sentry requires", async () => {
  // Sentry's context manager activates a copy of the context that it is given.
  const activate = context.with.bind(context);
  const copying = vi
    .spyOn(context, "with")
    .mockImplementation((otelContext, run) =>
      activate(otelContext.setValue(Symbol("scopes"), {}), run),
    );
  const injected: unknown[] = [];
  const injecting = vi.spyOn(propagation, "inject").mockImplementation((otelContext) => {
    if (otelContext === context.active()) injected.push(trace.getSpanContext(otelContext)?.spanId);
  });
  onTestFinished(() => {
    copying.mockRestore();
    injecting.mockRestore();
  });
  const queue = createQueue({ jobs, instrumentation: openTelemetry() });
  await queue.enqueueNow(fixture.db, "report", { reportId: "7" });
  expect(injected).toEqual((await telemetry.spans("enqueue report")).map(getSpanId));
});

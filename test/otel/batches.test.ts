import { SpanKind, trace } from "@opentelemetry/api";
import type { ReadableSpan } from "@opentelemetry/sdk-trace-base";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { openTelemetry } from "drizzle-queue/otel";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { queueAttributes, registerTelemetry, type Telemetry } from "./telemetry.js";

const queue = createQueue({
  jobs: { embed: defineJob({ payload: z.object({}), backoff: { seconds: 0 } }) },
  instrumentation: openTelemetry(),
});

let fixture: Fixture;
let telemetry: Telemetry;
let enqueues: readonly ReadableSpan[];
let attempts: readonly ReadableSpan[];

// Runs a batch of three jobs: the first completes, the second fails, and the third is retried
// alone.
beforeAll(async () => {
  fixture = await openFixture();
  telemetry = registerTelemetry();
  for (let nth = 0; nth < 3; nth += 1) await queue.enqueueNow(fixture.db, "embed", {});
  await using worker = createWorker({
    queue,
    db: fixture.db,
    concurrency: 1,
    pollInterval: { milliseconds: 50 },
    handlers: {
      embed: {
        batch: { max: 10 },
        run({ jobs }) {
          trace.getTracer("app").startSpan(`request for ${jobs.length}`).end();
          jobs[1]?.reject(new FailJob("too long"));
          jobs[2]?.reject(new Error("busy"));
        },
      },
    },
  });
  await worker.start();
  enqueues = await telemetry.spans("enqueue embed", 3);
  attempts = await telemetry.spans("process embed", 4);
});
afterAll(async () => {
  telemetry.unregister();
  await fixture.close();
});

const getSpanId = (span: ReadableSpan): string => span.spanContext().spanId;
const getLinkedSpanIds = ({ links }: ReadableSpan): string[] =>
  links.map(({ context }) => context.spanId);
const getParentSpanId = (span: ReadableSpan): string | undefined => span.parentSpanContext?.spanId;
const spansForAttempt = (nth: number): readonly ReadableSpan[] =>
  attempts.filter(({ attributes }) => queueAttributes(attributes)["attempt"] === nth);

test("each job in a batch has its own span and outcome, as a child of its enqueue span", () => {
  const outcomes = enqueues.map((enqueue) =>
    attempts
      .filter((span) => getParentSpanId(span) === getSpanId(enqueue))
      .map(({ attributes, status }) => [queueAttributes(attributes)["outcome"], status.message]),
  );
  expect(outcomes).toEqual([
    [["done", undefined]],
    [["failed", "too long"]],
    [
      ["retry", "busy"],
      ["done", undefined],
    ],
  ]);
});

test("a batch handler runs in its own trace, with span links to and from each job", async () => {
  const batches = await telemetry.spans("batch embed");
  expect(batches.map(getParentSpanId)).toEqual([undefined]);
  expect(batches.map(({ kind }) => kind)).toEqual([SpanKind.CONSUMER]);
  expect(batches.flatMap(getLinkedSpanIds)).toEqual(enqueues.map(getSpanId));
  expect(batches[0]?.attributes["messaging.batch.message_count"]).toBe(3);
  const [id] = batches.map(getSpanId);
  expect((await telemetry.spans("request for 3")).map(getParentSpanId)).toEqual([id]);
  expect(spansForAttempt(1).map((span) => getLinkedSpanIds(span).at(-1))).toEqual([id, id, id]);
});

test("a batch handler with a single job runs in that job's span", async () => {
  const requests = await telemetry.spans("request for 1");
  expect(requests.map(getParentSpanId)).toEqual(spansForAttempt(2).map(getSpanId));
});

import {
  context,
  propagation,
  ROOT_CONTEXT,
  type Span,
  SpanKind,
  SpanStatusCode,
  type Tracer,
  trace,
} from "@opentelemetry/api";
import type { AttemptEndEvent } from "../instrumentation/instrumentation.js";
import type { QueueWork } from "../instrumentation/listener.js";
import { attributesOf, spanName } from "./attributes.js";
import type { Meters } from "./meters.js";
import { recordFailure } from "./record-error.js";
import { traceBatch } from "./trace-batch.js";

/** What {@link traceAttempt} needs. */
export interface AttemptTracing {
  readonly tracer: Tracer;
  readonly meters: () => Meters;
  readonly startsNewTrace: boolean;
}

const OUTCOMES: Readonly<Record<AttemptEndEvent["type"], string>> = {
  "job.done": "done",
  "attempt.errored": "retry",
  "job.failed": "failed",
  "job.waits": "waits",
  "job.restarted": "restarted",
  "job.snoozed": "snoozed",
  "job.released": "released",
  "job.cancelled": "cancelled",
  "lease.lost": "lost",
};

/**
 * Traces an attempt. Its handler runs within the span, which is a child of the enqueue's span or
 * linked to it. A handler that runs several jobs at once runs within the span of their batch.
 */
export async function traceAttempt(
  work: Extract<QueueWork, { type: "attempt" }>,
  { tracer, meters, startsNewTrace }: AttemptTracing,
): Promise<void> {
  const shared = attributesOf("process", [work]);
  // Not the worker's own context, which has nothing to do with the job.
  const origin = propagation.extract(ROOT_CONTEXT, work.context ?? {});
  const creation = trace.getSpanContext(origin);
  const batch = traceBatch(work, tracer);
  const span = tracer.startSpan(
    spanName("process", [work]),
    {
      kind: SpanKind.CONSUMER,
      root: startsNewTrace,
      links: [creation, batch?.span.spanContext()].flatMap((to) => (to ? [{ context: to }] : [])),
      attributes: {
        ...shared,
        "messaging.message.id": String(work.jobId),
        "messaging.drizzle_queue.attempt": work.attempt,
      },
    },
    origin,
  );
  const active = batch ? trace.setSpan(ROOT_CONTEXT, batch.span) : trace.setSpan(origin, span);
  const startedMs = performance.now();
  const { end, handlerMs } = await context.with(active, work.run);
  const attributes = { ...shared, ...recordEnd(span, end, startedMs + handlerMs) };
  span.end(startedMs + handlerMs);
  batch?.leave(startedMs + handlerMs, "error.type" in attributes);
  const { consumed, processDuration, waitDuration } = meters();
  consumed.add(1, attributes);
  processDuration.record(handlerMs / 1_000, attributes);
  if (work.waitedMs !== undefined) waitDuration.record(work.waitedMs / 1_000, shared);
}

/** Adds the outcome to the span. Returns the attributes that are also fit for metrics. */
function recordEnd(span: Span, end: AttemptEndEvent | undefined, atMs: number) {
  // The worker has stopped, and gives up the leases that it still holds.
  const outcome = end === undefined ? "lost" : OUTCOMES[end.type];
  span.setAttribute("messaging.drizzle_queue.outcome", outcome);
  const attributes = { "messaging.drizzle_queue.outcome": outcome };
  if (outcome === "lost") {
    span.setStatus({ code: SpanStatusCode.ERROR, message: "The lease was lost." });
    span.setAttribute("error.type", "LEASE_LOST");
    return { ...attributes, "error.type": "LEASE_LOST" };
  }
  if (end === undefined || !("error" in end) || end.error === undefined) return attributes;
  // Not for metrics: in a loop the name holds an id, and each would be a series.
  if (end.error.step !== undefined)
    span.setAttribute("messaging.drizzle_queue.step", end.error.step);
  return { ...attributes, "error.type": recordFailure(span, end.error, atMs) };
}

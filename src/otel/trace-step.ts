import { context, type Tracer, trace } from "@opentelemetry/api";
import { attemptEventError } from "../instrumentation/event-error.js";
import type { QueueWork } from "../instrumentation/listener.js";
import { attributesOf } from "./attributes.js";
import type { Meters } from "./meters.js";
import { recordFailure } from "./record-error.js";

/** Times a step, and puts a span around it, within which its function runs: a child of the attempt's span. */
export async function traceStep(
  work: Extract<QueueWork, { type: "step" }>,
  tracer: Tracer,
  meters: () => Meters,
): Promise<void> {
  const { step, jobName, jobId } = work;
  const span = tracer.startSpan(`step ${step}`, {
    attributes: {
      "messaging.message.id": String(jobId),
      "messaging.drizzle_queue.job.name": jobName,
      "messaging.drizzle_queue.step": step,
    },
  });
  // Without the step's name: in a loop it holds an id, and each would be a series.
  const attributes = attributesOf("process", [work]);
  const startedMs = performance.now();
  try {
    await context.with(trace.setSpan(context.active(), span), work.run);
  } catch (error) {
    attributes["error.type"] = recordFailure(span, attemptEventError(error));
  }
  span.end();
  meters().stepDuration.record((performance.now() - startedMs) / 1_000, attributes);
}

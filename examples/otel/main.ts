/** One trace covers a request, its job and the handler's spans, including retries. */

import { context, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import {
  BasicTracerProvider,
  InMemorySpanExporter,
  SimpleSpanProcessor,
} from "@opentelemetry/sdk-trace-base";
import { createQueue, defineJob } from "drizzle-queue";
import { openTelemetry } from "drizzle-queue/otel";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { nextEvent } from "../support/next-event.js";
import { openExample } from "../support/open-example.js";

// In a real app, `new NodeSDK().start()` from @opentelemetry/sdk-node does this setup.
const exporter = new InMemorySpanExporter();
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
propagation.setGlobalPropagator(new W3CTraceContextPropagator());
trace.setGlobalTracerProvider(
  new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }),
);

const welcome = defineJob({
  payload: z.object({ name: z.string() }),
  backoff: { seconds: 0 },
});
const events = nextEvent();
const queue = createQueue({
  jobs: { welcome },
  instrumentation: [openTelemetry(), events.instrumentation],
});

await using example = await openExample(queueSchema);
const { db } = example;
const app = trace.getTracer("app");

const worker = createWorker({
  queue,
  db,
  handlers: {
    welcome: ({ job }) =>
      app.startActiveSpan("write letter", (span) => {
        span.end();
        if (job.attempt === 1) throw new Error("no ink");
      }),
  },
});
await worker.start();

await app.startActiveSpan("POST /sign-up", async (span) => {
  await db.transaction((tx) => queue.enqueue(tx, "welcome", { name: "Ada" }));
  span.end();
});
await events.next("job.done");
await worker.stop();

const spans = exporter.getFinishedSpans();
function show(parent?: string, indent = ""): void {
  for (const span of spans.filter((span) => span.parentSpanContext?.spanId === parent)) {
    const outcome = span.attributes["messaging.drizzle_queue.outcome"];
    console.log(indent + [span.name, outcome, span.status.message].filter(Boolean).join(", "));
    show(span.spanContext().spanId, `${indent}  `);
  }
}
show();
console.log(`Traces: ${new Set(spans.map((span) => span.spanContext().traceId)).size}`);

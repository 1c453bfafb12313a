import { type Attributes, context, metrics, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import {
  AggregationTemporality,
  type DataPoint,
  MeterProvider,
  MetricReader,
} from "@opentelemetry/sdk-metrics";
import {
  BasicTracerProvider,
  InMemorySpanExporter,
  type ReadableSpan,
  SimpleSpanProcessor,
  type SpanProcessor,
} from "@opentelemetry/sdk-trace-base";
import { waitUntil } from "../support/wait-until.js";

/** A globally registered OpenTelemetry SDK that keeps its spans and metrics in memory. */
export interface Telemetry {
  /** Waits until at least `count` spans with this name have ended, and returns them. */
  spans(name: string, count?: number): Promise<readonly ReadableSpan[]>;
  /** Collects the data points of a metric, without the callbacks that outlast `timeoutMillis`. */
  points(metric: string, timeoutMillis?: number): Promise<readonly DataPoint<unknown>[]>;
  unregister(): void;
}

class Reader extends MetricReader {
  protected override async onForceFlush(): Promise<void> {}
  protected override async onShutdown(): Promise<void> {}
}

/** Registers the SDK. `processors` run before the in-memory exporter. */
export const registerTelemetry = (...processors: SpanProcessor[]): Telemetry =>
  register(new Reader(), processors);

/** Registers an SDK that exports only the gauges that a collection has observed. */
export const registerDeltaTelemetry = (): Telemetry =>
  register(new Reader({ aggregationTemporalitySelector: () => AggregationTemporality.DELTA }), []);

function register(reader: Reader, processors: readonly SpanProcessor[]): Telemetry {
  const exporter = new InMemorySpanExporter();
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  propagation.setGlobalPropagator(new W3CTraceContextPropagator());
  trace.setGlobalTracerProvider(
    new BasicTracerProvider({
      spanProcessors: [...processors, new SimpleSpanProcessor(exporter)],
    }),
  );
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));
  return {
    async spans(name, count = 1) {
      const matchingSpans = () => exporter.getFinishedSpans().filter((span) => span.name === name);
      await waitUntil(`there are ${count} spans "${name}"`, () => matchingSpans().length >= count);
      return matchingSpans();
    },
    async points(metric, timeoutMillis) {
      const { resourceMetrics } = await reader.collect(timeoutMillis ? { timeoutMillis } : {});
      return resourceMetrics.scopeMetrics
        .flatMap((scope) => scope.metrics)
        .filter(({ descriptor }) => descriptor.name === metric)
        .flatMap(({ dataPoints }): DataPoint<unknown>[] => dataPoints);
    },
    unregister: unregisterTelemetry,
  };
}

/** Restores the no-op API of an app without an SDK. */
export function unregisterTelemetry(): void {
  for (const api of [context, propagation, trace, metrics]) api.disable();
}

/** Returns the `messaging.drizzle_queue.*` attributes, without that prefix. */
export const queueAttributes = (attributes: Attributes): Attributes =>
  Object.fromEntries(
    Object.entries(attributes)
      .filter(([name]) => name.startsWith("messaging.drizzle_queue."))
      .map(([name, value]) => [name.replace("messaging.drizzle_queue.", ""), value]),
  );

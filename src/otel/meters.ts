import {
  type Counter,
  type Histogram,
  type MeterProvider,
  type MetricOptions,
  metrics,
} from "@opentelemetry/api";
import type { BoundedQueues } from "./bounded-queues.js";

type Count = Pick<Counter, "add">;
type Timing = Pick<Histogram, "record">;

/** What is counted and measured. docs/events.md lists it. */
export interface Meters {
  readonly sent: Count;
  readonly sendDuration: Timing;
  readonly consumed: Count;
  readonly processDuration: Timing;
  readonly waitDuration: Timing;
  readonly stepDuration: Timing;
}

/**
 * The buckets of the semantic conventions, and three more: theirs end at ten seconds, and jobs may
 * take longer.
 */
const SECONDS: MetricOptions = {
  unit: "s",
  advice: {
    explicitBucketBoundaries: [
      0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10, 30, 60, 300, 900,
    ],
  },
};
const MESSAGES: MetricOptions = { unit: "{message}" };

/**
 * Gives the meters of the provider that is registered now.
 *
 * A tracer may be created before the SDK is registered. A meter that is created too early never
 * reports anything.
 */
export function createMeters(queues: BoundedQueues): () => Meters {
  let provider: MeterProvider | undefined;
  let meters: Meters | undefined;
  return () => {
    const registered = metrics.getMeterProvider();
    if (meters === undefined || provider !== registered) meters = metersOf(registered, queues);
    provider = registered;
    return meters;
  };
}

function metersOf(provider: MeterProvider, queues: BoundedQueues): Meters {
  const meter = provider.getMeter("drizzle-queue");
  const counter = (name: string, description: string): Count => {
    const made = meter.createCounter(name, { ...MESSAGES, description });
    return { add: (count, attributes) => made.add(count, queues.of(attributes)) };
  };
  const histogram = (name: string, description: string): Timing => {
    const made = meter.createHistogram(name, { ...SECONDS, description });
    return { record: (seconds, attributes) => made.record(seconds, queues.of(attributes)) };
  };
  return {
    sent: counter("messaging.client.sent.messages", "Jobs that were enqueued, or were to be."),
    sendDuration: histogram(
      "messaging.client.operation.duration",
      "How long the statement of an enqueue took.",
    ),
    consumed: counter("messaging.client.consumed.messages", "Attempts, by how they ended."),
    processDuration: histogram("messaging.process.duration", "How long handlers ran."),
    waitDuration: histogram(
      "messaging.drizzle_queue.wait.duration",
      "How long jobs had been due when their handler was called.",
    ),
    stepDuration: histogram("messaging.drizzle_queue.step.duration", "How long steps ran."),
  };
}

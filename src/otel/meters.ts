/** The queue's OpenTelemetry metrics, with bounded cardinality. */
import {
  type Attributes,
  type BatchObservableResult,
  type Counter,
  type Histogram,
  type MeterProvider,
  type MetricOptions,
  metrics,
} from "@opentelemetry/api";
import { checkFunction } from "../base/options.js";
import { observeReads } from "./observed-reads.js";

export const QUEUE_ATTRIBUTE = "messaging.destination.name";

type JobCounter = Pick<Counter, "add">;
type DurationHistogram = Pick<Histogram, "record">;

/** The counters and histograms, which docs/reference/events.md lists. */
export interface Meters {
  readonly sent: JobCounter;
  readonly sendDuration: DurationHistogram;
  readonly consumed: JobCounter;
  readonly failed: JobCounter;
  readonly processDuration: DurationHistogram;
  readonly waitDuration: DurationHistogram;
  readonly stepDuration: DurationHistogram;
  readonly claimDuration: DurationHistogram;
}

/**
 * The histogram buckets of the semantic conventions end at ten seconds. We add larger buckets,
 * because jobs may take longer.
 */
const HISTOGRAM_OPTIONS: MetricOptions = {
  unit: "s",
  advice: {
    explicitBucketBoundaries: [
      0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10, 30, 60, 300, 900,
    ],
  },
};
/** A healthy claim takes about a millisecond. */
const CLAIM_BUCKETS = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5, 10];
const COUNTER_OPTIONS: MetricOptions = { unit: "{message}" };

/**
 * Returns a getter for the instruments of the currently registered meter provider.
 *
 * Unlike a tracer, a meter that is created before the SDK is registered never reports anything.
 */
export function createMeters(queues: CardinalityLimiter): () => Meters {
  let provider: MeterProvider | undefined;
  let meters: Meters | undefined;
  return () => {
    const registered = metrics.getMeterProvider();
    if (meters === undefined || provider !== registered)
      meters = createInstruments(registered, queues);
    provider = registered;
    return meters;
  };
}

function createInstruments(provider: MeterProvider, queues: CardinalityLimiter): Meters {
  const meter = provider.getMeter("drizzle-queue");
  const relabel = (attributes: Attributes | undefined): Attributes | undefined => {
    const queue = attributes?.[QUEUE_ATTRIBUTE];
    const label = typeof queue === "string" ? queues.getLabel(queue) : queue;
    return label === queue ? attributes : { ...attributes, [QUEUE_ATTRIBUTE]: label };
  };
  const counter = (name: string, description: string): JobCounter => {
    const instrument = meter.createCounter(name, { ...COUNTER_OPTIONS, description });
    return { add: (count, attributes) => instrument.add(count, relabel(attributes)) };
  };
  const histogram = (name: string, description: string): DurationHistogram => {
    const instrument = meter.createHistogram(name, { ...HISTOGRAM_OPTIONS, description });
    return { record: (seconds, attributes) => instrument.record(seconds, relabel(attributes)) };
  };
  return {
    sent: counter("messaging.client.sent.messages", "Jobs that were enqueued, or were to be."),
    sendDuration: histogram(
      "messaging.client.operation.duration",
      "How long the statement of an enqueue took.",
    ),
    consumed: counter("messaging.client.consumed.messages", "Attempts, by how they ended."),
    failed: counter("messaging.drizzle_queue.failed.messages", "Jobs that failed permanently."),
    processDuration: histogram("messaging.process.duration", "How long handlers ran."),
    waitDuration: histogram(
      "messaging.drizzle_queue.wait.duration",
      "How long jobs had been due when their handler was called.",
    ),
    stepDuration: histogram("messaging.drizzle_queue.step.duration", "How long steps ran."),
    claimDuration: meter.createHistogram("messaging.drizzle_queue.claim.duration", {
      unit: "s",
      description: "How long the database took to answer a claim.",
      advice: { explicitBucketBoundaries: CLAIM_BUCKETS },
    }),
  };
}

interface BacklogStats {
  readonly jobs: number;
  readonly bytes: number;
  readonly oldestAgeMs: number;
  readonly readyAgeMs?: number | undefined;
}

const EMPTY_BACKLOG: BacklogStats = { jobs: 0, bytes: 0, oldestAgeMs: 0 };

/**
 * Reports the job count, size and age of each queue's backlog as gauges, and how long its oldest
 * ready job has waited. Call it after the SDK is registered, in a process that is not a worker.
 *
 * @param list Called whenever the SDK collects metrics, unless two calls are still open. Its errors
 * are passed to the SDK. It gets twice as long as the last call took, but 2 to 8 seconds, and then
 * the previous result is reported. The first call gets 25 seconds.
 * @returns A function that stops the reporting.
 * @throws {QueueError} `INVALID_OPTION` when `list` is not a function.
 * @example
 * import { observeBacklogs } from "drizzle-queue/otel";
 *
 * observeBacklogs(() => admin.listBacklogs(db, { limit: 100_000 }));
 */
export function observeBacklogs(
  list: () => Promise<readonly (BacklogStats & { readonly queue: string })[]>,
): () => void {
  checkFunction("observeBacklogs(): list", list);
  const meter = metrics.getMeter("drizzle-queue");
  const jobs = meter.createObservableGauge("messaging.drizzle_queue.backlog.messages", {
    unit: "{message}",
    description: "Jobs that are queued, due or not.",
  });
  const bytes = meter.createObservableGauge("messaging.drizzle_queue.backlog.size", {
    unit: "By",
    description: "What the payloads of queued jobs take in the table.",
  });
  const age = meter.createObservableGauge("messaging.drizzle_queue.backlog.age", {
    unit: "s",
    description: "How long ago the oldest queued job was enqueued.",
  });
  const readyAge = meter.createObservableGauge("messaging.drizzle_queue.backlog.ready_age", {
    unit: "s",
    description: "How long the oldest job that is ready to run has waited. 0 in a paused queue.",
  });
  const gauges = [jobs, bytes, age, readyAge];
  const queues = createCardinalityLimiter();
  const series = new Map<string, BacklogStats>();
  const report = (
    result: BatchObservableResult,
    backlogs: Awaited<ReturnType<typeof list>>,
  ): void => {
    // Reset all series first: an emptied queue is no longer listed, and its gauges would keep their
    // last values.
    for (const name of series.keys()) series.set(name, EMPTY_BACKLOG);
    for (const backlog of backlogs) {
      const name = queues.getLabel(backlog.queue);
      series.set(name, mergeBacklogStats(series.get(name) ?? EMPTY_BACKLOG, backlog));
    }
    for (const [name, stats] of series) {
      const attributes = { "messaging.system": "drizzle_queue", [QUEUE_ATTRIBUTE]: name };
      result.observe(jobs, stats.jobs, attributes);
      result.observe(bytes, stats.bytes, attributes);
      result.observe(age, stats.oldestAgeMs / 1_000, attributes);
      result.observe(readyAge, (stats.readyAgeMs ?? 0) / 1_000, attributes);
    }
  };
  return observeReads({
    stalenessName: "messaging.drizzle_queue.backlog.staleness",
    gauges,
    list,
    report,
  });
}

/**
 * Reports how late the most overdue schedule is, as a gauge. A schedule that nothing runs enqueues
 * no jobs, so the backlog does not show it. Call it in a process that is not a worker.
 *
 * @param list Called like that of {@link observeBacklogs}.
 * @returns A function that stops the reporting.
 * @throws {QueueError} `INVALID_OPTION` when `list` is not a function.
 * @example
 * import { observeSchedules } from "drizzle-queue/otel";
 *
 * observeSchedules(() => admin.listSchedules(db));
 */
export function observeSchedules(
  list: () => Promise<
    readonly { readonly nextDueAt: Date | null; readonly pausedAt?: Date | null }[]
  >,
): () => void {
  checkFunction("observeSchedules(): list", list);
  const meter = metrics.getMeter("drizzle-queue");
  const gauge = meter.createObservableGauge("messaging.drizzle_queue.schedule.overdue", {
    unit: "s",
    description: "How long the most overdue schedule has waited for a scheduler.",
  });
  return observeReads({
    stalenessName: "messaging.drizzle_queue.schedule.staleness",
    gauges: [gauge],
    async list() {
      let lateMs = 0;
      for (const { nextDueAt, pausedAt } of await list())
        if (nextDueAt && !pausedAt) lateMs = Math.max(lateMs, Date.now() - nextDueAt.getTime());
      return lateMs;
    },
    report: (result, lateMs) =>
      result.observe(gauge, lateMs / 1_000, { "messaging.system": "drizzle_queue" }),
  });
}

const mergeBacklogStats = (a: BacklogStats, b: BacklogStats): BacklogStats => ({
  jobs: a.jobs + b.jobs,
  bytes: a.bytes + b.bytes,
  oldestAgeMs: Math.max(a.oldestAgeMs, b.oldestAgeMs),
  readyAgeMs: Math.max(a.readyAgeMs ?? 0, b.readyAgeMs ?? 0),
});

/** The label for all queues beyond the cardinality limit, as in the semantic conventions. */
const OTHER_QUEUES_LABEL = "_OTHER";
/**
 * How many queues get their own time series, in addition to the queues that this process's workers
 * serve.
 */
const MAX_QUEUE_LABELS = 100;

/**
 * Limits metric cardinality. An app may have a queue per customer, and each queue would add a time
 * series.
 */
type CardinalityLimiter = ReturnType<typeof createCardinalityLimiter>;

export function createCardinalityLimiter() {
  const served = new Set<string>();
  const labeled = new Set<string>();
  return {
    /** Exempts the queues that a worker serves from the cardinality limit. */
    add(queues: readonly string[]): void {
      for (const queue of queues) served.add(queue);
    },
    /** Returns the queue's name, or `_OTHER` if the queue exceeds the cardinality limit. */
    getLabel(queue: string): string {
      if (served.has(queue)) return queue;
      if (labeled.size < MAX_QUEUE_LABELS) labeled.add(queue);
      return labeled.has(queue) ? queue : OTHER_QUEUES_LABEL;
    },
  };
}

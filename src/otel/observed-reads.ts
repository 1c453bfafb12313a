/**
 * Registers gauges whose values come from the database. The SDK keeps exporting the last values of
 * a gauge that throws, so another gauge shows how long reads have not succeeded.
 */
import {
  type BatchObservableCallback,
  type BatchObservableResult,
  metrics,
  type Observable,
} from "@opentelemetry/api";
import { createGaugeReads, type GaugeReads } from "./gauge-reads.js";

/** By gauge. All observers of a process share a series, so each reports the stalest of them. */
const observersByGauge = new Map<string, Set<GaugeReads<unknown>>>();

interface ObservedReads<T> {
  readonly stalenessName: string;
  readonly gauges: readonly Observable[];
  readonly list: () => Promise<T>;
  /** Observes the gauges. */
  readonly report: (result: BatchObservableResult, listed: T) => void;
}

/** @returns A function that stops the reporting. */
export function observeReads<T>(options: ObservedReads<T>): () => void {
  const { stalenessName, gauges, list, report } = options;
  const meter = metrics.getMeter("drizzle-queue");
  const staleness = meter.createObservableGauge(stalenessName, {
    unit: "s",
    description: "How long reads of the database have not succeeded. 0 if the values are current.",
  });
  const reads = createGaugeReads(list);
  const observers = observersByGauge.get(stalenessName) ?? new Set();
  observersByGauge.set(stalenessName, observers.add(reads));

  const reportLatest = (result: BatchObservableResult): void => {
    const latest = reads.getLatest();
    if (latest !== undefined) report(result, latest);
  };
  const reportStalest = (result: BatchObservableResult, staleMs: readonly number[]): void =>
    result.observe(staleness, Math.max(0, ...staleMs) / 1_000, {
      "messaging.system": "drizzle_queue",
    });
  const callbacks: BatchObservableCallback[] = [
    // These values stand only if the SDK's export timeout ends before the callbacks below do.
    (result) => {
      if (!reads.hasFailed()) reportLatest(result);
      const agesMs = [...observers].map((observer) => observer.getAgeMs());
      // Before the first read, 0 would say that the values are current.
      if (agesMs.some((ms) => ms > 0)) reportStalest(result, agesMs);
    },
    async (result) => {
      await reads.read();
      reportLatest(result);
    },
    async (result) => {
      // The SDK calls all callbacks of a collection at once, so its reads have begun after this line.
      await Promise.resolve();
      reportStalest(
        result,
        await Promise.all([...observers].map((observer) => observer.awaitStaleMs())),
      );
    },
  ];
  const instruments = [...gauges, staleness];
  for (const callback of callbacks) meter.addBatchObservableCallback(callback, instruments);
  return () => {
    observers.delete(reads);
    for (const callback of callbacks) meter.removeBatchObservableCallback(callback, instruments);
  };
}

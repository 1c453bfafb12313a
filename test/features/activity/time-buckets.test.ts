import fc from "fast-check";
import { expect, test } from "vitest";
import {
  getBucketIndex,
  HISTOGRAM_SIZE,
  mergeHistograms,
  percentileMs,
} from "../../../src/features/activity/sql.js";

const MONTH_MS = 30 * 86_400_000;
/** Durations from a microsecond to a month, spread evenly over the orders of magnitude. */
const durations = fc.array(
  fc.double({ min: -3, max: Math.log10(MONTH_MS), noNaN: true }).map((power) => 10 ** power),
  { minLength: 1, maxLength: 300 },
);

function toHistogram(durationsMs: readonly number[]): readonly number[] {
  const counts = Array<number>(HISTOGRAM_SIZE).fill(0);
  for (const ms of durationsMs) counts[getBucketIndex(ms)] = (counts[getBucketIndex(ms)] ?? 0) + 1;
  return counts;
}

/** The exact percentile, by the nearest-rank method. */
const exactPercentileMs = (durationsMs: readonly number[], percent: number): number =>
  durationsMs.toSorted((a, b) => a - b)[Math.ceil((durationsMs.length * percent) / 100) - 1] ?? 0;

test("a percentile estimated from the duration histogram is accurate to 10% before rounding", () => {
  fc.assert(
    fc.property(durations, fc.constantFrom(1, 50, 90, 99, 100), (durationsMs, percent) => {
      const exact = Math.max(1, exactPercentileMs(durationsMs, percent));
      const estimate = percentileMs(toHistogram(durationsMs), percent) ?? Number.NaN;
      expect(estimate).toBeGreaterThanOrEqual(Math.round(exact * 0.9));
      expect(estimate).toBeLessThanOrEqual(Math.round(exact * 1.1));
    }),
    { numRuns: 2_000, examples: [[[11.3], 50]] },
  );
});

test("merging two histograms equals one histogram of all their durations", () => {
  fc.assert(
    fc.property(durations, durations, (one, other) => {
      expect(mergeHistograms([toHistogram(one), toHistogram(other)])).toEqual(
        toHistogram([...one, ...other]),
      );
    }),
  );
});

test("negative, NaN and infinite durations map to a valid bucket", () => {
  const odd = [0, -1, Number.NaN, Number.POSITIVE_INFINITY, Number.NEGATIVE_INFINITY, 1e300];
  expect(odd.map(getBucketIndex)).toEqual([0, 0, 0, HISTOGRAM_SIZE - 1, 0, HISTOGRAM_SIZE - 1]);
});

test("an empty histogram has no percentile", () => {
  expect([[], [0, 0]].map((counts) => percentileMs(counts, 50))).toEqual([undefined, undefined]);
});

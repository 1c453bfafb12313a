import fc from "fast-check";
import { expect, test } from "vitest";
import { createAxis } from "../../src/dashboard/run/axis.js";
import type { TimeSpan } from "../../src/operator/job/timeline.js";

const START_MS = Date.UTC(2026, 0, 1) + 123;
const UNIT_MS: Record<string, number> = { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5 };

const parseLabel = (text: string): number =>
  [...text.matchAll(/([\d.]+) (\w+)/g)].reduce(
    (ms, [, count, unit = ""]) => ms + Math.round(Number(count) * Number(UNIT_MS[unit])),
    0,
  );

/** Returns consecutive spans, alternately busy and idle. */
function toSpans(durationsMs: readonly number[]): readonly TimeSpan[] {
  let at = START_MS;
  return durationsMs.map((ms, index) => ({ from: at, to: (at += ms), isBusy: index % 2 === 0 }));
}

test.each([
  [[9_000, 30_000, 6_000], "2 s, 4 s, 6 s, 8 s, 40 s, 42 s, 44 s"],
  [[50, 86_400_000, 50], "20 ms, 40 ms, 1 d"],
  [[300_000], "30 s, 1 min, 1 min 30 s, 2 min, 2 min 30 s, 3 min, 3 min 30 s, 4 min, 4 min 30 s"],
  [[0], ""],
])("the labels for the durations %j count from the start", (durationsMs, labels) => {
  const { ticks } = createAxis(toSpans(durationsMs));
  expect(ticks.map(({ text }) => text).join(", ")).toBe(labels);
});

test("labels strictly increase, do not overlap, and give the time at their position", () => {
  const duration = fc.nat(10).chain((digits) => fc.integer({ min: 0, max: 10 ** digits }));
  const property = fc.property(fc.array(duration, { maxLength: 20 }), (durationsMs) => {
    const { ticks, toPercent } = createAxis(toSpans(durationsMs));
    for (const [index, { left, text }] of ticks.entries()) {
      const previous = ticks[index - 1] ?? { left: -Infinity, text: "0 s" };
      const ms = parseLabel(text);
      expect(ms).toBeGreaterThan(parseLabel(previous.text));
      expect(left - previous.left).toBeGreaterThan(8);
      // A label omits its third unit, which is less than one hour in a day.
      expect(left).toBeGreaterThanOrEqual(toPercent(START_MS + ms));
      expect(left).toBeLessThanOrEqual(toPercent(START_MS + (ms * 25) / 24));
    }
  });
  fc.assert(property, { numRuns: 500 });
});

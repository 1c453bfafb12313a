import { expect, test } from "vitest";
import { createArrivalRate } from "../../../src/engine/listen/arrivals.js";

function createTestArrivals() {
  let nowMs = 0;
  const arrivals = createArrivalRate(() => nowMs);
  return {
    arrivals,
    /** Advances the clock by `seconds`, with `count` jobs arriving each second. */
    advance(seconds: number, count: number) {
      for (let second = 0; second < seconds; second += 1) {
        arrivals.observe(count);
        nowMs += 1_000;
      }
    },
  };
}

test("a new worker assumes that the job arrival rate is low", () => {
  expect(createTestArrivals().arrivals.isFrequent()).toBe(false);
});

test("the worker classifies job arrivals as frequent once they stay above 20 per second", () => {
  const { arrivals, advance } = createTestArrivals();
  advance(10, 100);
  expect(arrivals.isFrequent()).toBe(true);
});

test("at 10 to 20 jobs per second, a worker keeps its current mode, whether polling or notifications", () => {
  const { arrivals, advance } = createTestArrivals();
  advance(10, 15);
  expect(arrivals.isFrequent()).toBe(false);
  advance(10, 100);
  advance(10, 15);
  expect(arrivals.isFrequent()).toBe(true);
});

test("job arrivals count as infrequent again after an idle period", () => {
  const { arrivals, advance } = createTestArrivals();
  advance(10, 10_000);
  advance(3_600, 0);
  expect(arrivals.isFrequent()).toBe(false);
});

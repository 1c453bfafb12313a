import { expect, test } from "vitest";
import { createArrivalRate } from "../../../src/engine/listen/arrivals.js";
import { claimResult } from "../../support/claims.js";
import { capacity, claim, createStrategy } from "./strategy-fixture.js";

test.each([
  { tookMs: 20, pauseMs: 180 },
  { tookMs: 200, pauseMs: 1_000 },
  { tookMs: 3_000, pauseMs: 3_000 },
])(
  "after a scan for late commits takes $tookMs ms, the next one waits $pauseMs ms",
  ({ tookMs, pauseMs }) => {
    const strategy = createStrategy(["default"], true, { needsFastPolling: () => true });
    claim(strategy, 0);
    expect(claim(strategy, 99, claimResult({ tookMs }))).toBe(10_000);
    expect(claim(strategy, 100 + pauseMs - 30)).toBe("no scan");
    expect(claim(strategy, 100 + pauseMs)).toBe(10_000);
  },
);

test.each([
  { tookMs: 300, pauseMs: 2_700 },
  { tookMs: 2_000, pauseMs: 5_000 },
  { tookMs: 6_000, pauseMs: 6_000 },
])("after a full scan takes $tookMs ms, the next one waits $pauseMs ms", ({ tookMs, pauseMs }) => {
  const strategy = createStrategy(["default"], false, { pollIntervalMs: 1_000 });
  expect(claim(strategy, 0, claimResult({ tookMs }))).toBeNull();
  strategy.wake();
  expect(claim(strategy, pauseMs - 100)).not.toBeNull();
  strategy.wake();
  expect(claim(strategy, pauseMs + 1)).toBeNull();
});

/** Simulates one second at the given arrival rate and claim duration, and counts the polls. */
function pollsPerSecond(jobsPerSecond: number, tookMs: number): number {
  let nowMs = 0;
  const arrivals = createArrivalRate(() => nowMs);
  for (nowMs = 500; nowMs < 10_000; nowMs += 1_000) arrivals.observe(jobsPerSecond);
  const strategy = createStrategy(["default"], true, {
    needsFastPolling: arrivals.isFrequent,
    meanJobIntervalMs: arrivals.meanIntervalMs,
    minPollDelayMs: arrivals.minPollDelayMs,
  });
  let polls = 0;
  for (let atMs = 0; atMs < 1_000; atMs = strategy.nextMs(capacity), polls += 1)
    claim(strategy, atMs, claimResult({ tookMs }));
  return polls;
}

test("a worker that has just asked for notifications polls soon, and then less often", () => {
  let nowMs = 0;
  const { mayMissNotifyUntil, needsFastPolling, minPollDelayMs } = createArrivalRate(() => nowMs);
  const strategy = createStrategy(["default"], true, { needsFastPolling, minPollDelayMs });
  mayMissNotifyUntil(1_200);
  const gaps: number[] = [];
  for (; nowMs < 1_200; nowMs = strategy.nextMs(capacity)) {
    claim(strategy, nowMs);
    gaps.push(strategy.nextMs(capacity) - nowMs);
  }
  expect(gaps.length).toBeLessThan(13);
  expect(gaps[0]).toBeLessThan(30);
  expect(Math.max(...gaps)).toBeLessThan(260);
});

test("a worker that gets 400 jobs a second polls every few milliseconds", () => {
  expect(pollsPerSecond(400, 0.3)).toBeGreaterThan(240);
});

test.each([1, 2, 4, 16, 100])(
  "%i workers that share 400 jobs per second poll fewer than four times per job",
  (workers) => {
    expect(workers * pollsPerSecond(400 / workers, 0.3)).toBeLessThan(4 * 400);
  },
);

test("a worker slows to one claim every 10 to 25 ms when its claims are expensive for the server", () => {
  const polls = pollsPerSecond(5_000, 10);
  expect(polls).toBeGreaterThan(38);
  expect(polls).toBeLessThan(92);
});
